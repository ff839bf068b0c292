//! Rembus: components call each other's methods and publish to each other through brokers, which form a mesh.
//!
//! A [`Router`](router::Router) is the broker's side of all its links. Messages and time go in, and what to send comes
//! out. It has no sockets and no clock, so that whole meshes can be simulated.
//!
//! ```text
//! component ── link ──► Router ── link ──► component
//!                         │ a link to another broker is one like any other: calls and publications walk from
//!                         ▼ broker to broker by the same rules
//!                       Router
//! ```

pub mod cbor;
pub mod frame;
pub mod json;
pub mod pattern;
mod recent;
pub mod router;
pub mod value;
