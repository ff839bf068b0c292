//! Adds messages to partitions: pushes and Kafka's batches, their duplicates, and the segments that they go into.

mod body;
pub(crate) mod dedup;
mod ids;
pub(crate) mod inflight;
pub(crate) mod produce;
mod producer_state;
mod push;
mod push_order;
mod pushed_batches;
mod routing;
mod segment_transactions;
mod senders;
pub(crate) use self::{
    body::AppendBody,
    dedup::{ID_BYTES, Index},
    ids::{Lookup, Originals, Probe},
    inflight::{InflightAppend, InflightAppends},
    produce::{BatchState, ProduceOp, ProduceQueues},
    producer_state::ProducerState,
    push::PartCheck,
    push_order::PushOrder,
    pushed_batches::Verdicts,
    routing::{HiddenPush, HiddenPushes},
    segment_transactions::SegmentTransactions,
    senders::{Markers, Sender},
};
