//! What tests share. Helpers panic if something does not happen as it should.
//!
//! | module | has |
//! |---|---|
//! | `random` | random numbers that follow from a seed |
//! | `broker`, `process` | a broker as a child process, and other child processes |
//! | `connection`, `verbs` | an HTTP client, and the requests for ephemeral queues |
//! | `server` | an HTTP server, to stand in for a broker |
//! | `postgres` | a private PostgreSQL server |
//! | `values` | random values, each in all its ways of JSON and CBOR |
//! | `wait`, `names` | waiting for a condition; names and ports that no other test uses |

pub mod postgres;
pub mod values;

mod broker;
mod connection;
mod names;
mod process;
mod random;
mod server;
mod verbs;
mod wait;

pub use broker::Broker;
pub use connection::{Connection, Response, request};
pub use names::{free_port, unique};
pub use process::Process;
pub use random::Random;
pub use server::{Request, serve};
pub use verbs::{Message, outcomes, payloads};
pub use wait::{TIMEOUT, eventually};
