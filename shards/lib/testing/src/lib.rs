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
//! | `jwt` | keys that sign tokens |
//! | `forms` | sizes and seeds for the short and the long form of a test |
//! | `left_out` | the note of a test that this machine cannot run |
//! | `pauses` | how often long work would let others run |
//! | `wait`, `names` | waiting for a condition; names and ports that no other test uses |

pub mod jwt;
pub mod postgres;
pub mod values;

mod broker;
mod connection;
mod forms;
mod left_out;
mod names;
mod pauses;
mod process;
mod random;
mod server;
mod verbs;
mod wait;

pub use broker::Broker;
pub use connection::{Connection, Response, request};
pub use forms::{Seeds, is_one_seed, rounds, sample, seeds, share, short_or_long, spare_seeds};
pub use left_out::leave_out;
pub use names::{free_port, unique};
pub use pauses::pauses_in;
pub use process::Process;
pub use random::Random;
pub use server::{Request, serve};
pub use verbs::{Message, outcomes, payloads};
pub use wait::{TIMEOUT, eventually};
