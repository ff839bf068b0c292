//! What the broker's data shards and the facade share: connections of any protocol, and all of Kafka's listener.
//!
//! A module uses its own layer and those below it, which `tests/layers.rs` checks. From the highest to the lowest:
//!
//! - [`kafka`] has the connections of Kafka's clients, and the handlers of their requests. It knows neither a shard nor
//!   the store role: the broker and the facade each implement the two traits through which it reaches them.
//! - [`net`] has what a connection of any protocol needs, [`slow`] keeps the slowest requests, and [`audit`] names the
//!   audit log.
//!
//! Its log lines have targets below `queen_data`, by which operators filter them.

pub mod audit;
pub mod kafka;
pub mod net;
pub mod slow;
