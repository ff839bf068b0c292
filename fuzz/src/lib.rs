//! The fuzz targets. Each takes any bytes and panics if the code under test handles them wrongly.
//!
//! The binaries in `fuzz_targets/` call them from libFuzzer. `tests/bounded.rs` calls them with seeded mutations, so
//! that every `cargo test` runs them for a few seconds.

mod answers;
mod binary;
mod compacted;
mod connection_string;
mod durable;
mod exchange;
mod expiries;
mod facade;
mod features;
mod frame;
mod http;
mod input;
mod json;
mod kafka;
mod kafka_group;
mod locks_timers;
mod login;
mod mesh;
mod message_id;
mod peer;
mod push;
mod recording;
mod reference;
mod rembus;
mod sealed;
mod sla;
mod spool;
mod streams;
mod token;
mod transaction;

pub use answers::broker_answers;
pub use binary::binary_body;
pub use compacted::compacted;
pub use connection_string::connection_string;
pub use durable::{durable_bodies, durable_push_body, durable_query};
pub use exchange::exchange_body;
pub use expiries::expiries;
pub use facade::{child_output, facade_key};
pub use features::features_body;
pub use frame::journal_frame;
pub use http::http;
pub use input::typed_input;
pub use json::json;
pub use kafka::{kafka, kafka_batch};
pub use kafka_group::kafka_group;
pub use locks_timers::lock_and_timer_bodies;
pub use login::{scram, subject};
pub use mesh::mesh;
pub use message_id::message_id;
pub use peer::peer;
pub use push::push_body;
pub use recording::recording;
pub use reference::reference;
pub use rembus::rembus;
pub use sealed::sealed;
pub use sla::sla;
pub use spool::spool_file;
pub use streams::stream_bodies;
pub use token::token;
pub use transaction::transaction_bodies;
