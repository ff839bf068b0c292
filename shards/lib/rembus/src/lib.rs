//! Rembus: components call each other's methods and publish to each other through brokers, which form a mesh.
//!
//! A [`Router`](router::Router) is the broker's side of all its links. Messages and time go in, and what to send comes
//! out. It has no sockets and no clock, so that whole meshes can be simulated.
//!
//! ```text
//! component ── link ──► Router ── link ──► component
//!                         │ a link to another broker is one like any other: calls and publications go from
//!                         ▼ broker to broker by the same rules
//!                       Router
//! ```
//!
//! | term | meaning |
//! |---|---|
//! | link | a WebSocket connection |
//! | peer | the component or broker at the other end of a link |
//! | upstream broker | one that this broker dials (`QUEEN_REMBUS_LINKS`); the log and the manual say "broker above" |
//! | exposer | a peer that answers the calls of a topic |
//! | live subscription | gets what is published while the subscriber is connected |
//! | durable subscription | also gets what the subscriber missed, through a consumer group with its name |

pub mod cbor;
pub mod frame;
pub mod json;
pub mod pattern;
mod recent;
pub mod router;
pub mod value;
