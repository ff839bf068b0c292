//! The peer link between data shards of two nodes: requests for partitions that the other node owns, and their answers.
//!
//! ```text
//! dialer                                             listener
//!   (the mesh's handshake under the label queen-peer/1)
//!         ◀──────────────────────────────── CREDIT 256
//!   REQUEST 7: pop, wait 30 s       ───────────────▶
//!   REQUEST 8: push                 ───────────────▶
//!         ◀──────────────────────────────── ANSWER 8: pushed
//!         ◀──────────────────────────────── ANSWER 7: popped, with a claim
//!   SETTLED 7, or REQUEUE 7       ───────────────▶
//! ```
//!
//! [`Dialing`] is the end that sends requests, [`Accepted`] the one that answers them. For requests in the other
//! direction, the other node dials a connection of its own. The data shard is the caller: it moves bytes between a
//! socket and one of the two ends, and serves the requests. No sockets, no clock: the caller watches for a handshake
//! that takes too long and for a peer that has gone silent. It then drops the connection and calls `end`.
//!
//! - A request gets exactly one answer, even if it was cancelled. So both ends can use its number again after the
//!   answer, and nothing is ambiguous when an answer and a CANCEL cross.
//! - A request that does not wait needs a credit, which comes back with its answer. A request that waits costs the
//!   owner only a parked pop, and needs no credit. Without a credit the request is not sent, and the client is told to
//!   try again.
//! - An answer with messages leaves a claim at the listener until SETTLED or REQUEUE arrives, or the connection ends.
//! - Everything is bounded, see [`Limits`]. A request that hits a bound is refused at once; it does not wait.
//!
//! [`Frame`] lists the frames. A message that is larger than [`PART_BYTES`] is sent in several of them.

mod accepted;
mod answer;
mod ask;
mod batch;
mod codec;
mod declaration;
mod dialing;
mod frame;
mod handover;
mod legacy;
mod link;
mod purpose;
mod share;

pub use accepted::{Accepted, AcceptedEvent, AnswerError, PendingWork};
pub use answer::{Answer, CODE_BYTES_MAX, REFUSAL_BYTES_MAX, Refusal, UNSUPPORTED};
pub use ask::{Ack, Ask, MESSAGE_ID_BYTES_MAX, Pop, Push, ReportAsk, Request, RequestReply};
pub use batch::{BATCH_PUSHES_MAX, Batch, BatchedPush};
pub use codec::FieldError;
pub use declaration::{Declaration, DeclarationState, OPTIONS_BYTES_MAX};
pub use dialing::{Dialing, DialingEvent, SendError, SendFailure};
pub use frame::Frame;
pub use handover::{CHUNK_BYTES_MAX, Chunk};
pub use link::{LABEL, Limits, PART_BYTES, PeerError, Read};
pub use purpose::Purpose;
pub use queen_ids::{AckOutcome, AckStatus};
pub use share::{DEPTH_ROWS_MAX, DepthShare, QUEUES_MAX, QueueLimits, QueueShare};
