//! Adds messages to partitions: pushes and Kafka's batches, their duplicates, and the segments that they go into.

pub(crate) mod body;
pub(crate) mod dedup;
pub(crate) mod ids;
pub(crate) mod inflight;
pub(crate) mod produce;
pub(crate) mod producer_state;
pub(crate) mod push;
pub(crate) mod push_order;
pub(crate) mod pushed_batches;
pub(crate) mod routing;
pub(crate) mod segment_transactions;
pub(crate) mod senders;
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
