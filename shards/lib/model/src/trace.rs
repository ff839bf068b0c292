//! Traces: what consumers report about the processing of a message.
//!
//! They are kept for [`TRACE_KEPT_US`], and at most [`TRACES_MAX`] per tenant.

use std::sync::Arc;

use queen_ids::TenantId;

use crate::id::{PartitionId, Uuid};

/// How long a trace is kept, in microseconds: a week.
pub const TRACE_KEPT_US: i64 = 7 * 86_400_000_000;

/// About this many traces are kept per tenant. When there are more, the oldest are removed.
pub const TRACES_MAX: u32 = 100_000;

/// The names of a tenant are those of its newest traces, up to this number.
pub const TRACES_WITH_NAMES: u32 = 10_000;

/// A trace to store.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NewTrace {
    /// Its id.
    pub id: Uuid,
    /// The tenant.
    pub tenant: TenantId,
    /// What it is about.
    pub trace: Trace,
}

/// A trace.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Trace {
    /// The message's partition. Need not exist.
    pub partition: PartitionId,
    /// The message's transaction id.
    pub transaction_id: Box<str>,
    /// The consumer group, if the client named one.
    pub group: Option<Arc<str>>,
    /// The type of the event, such as `info`.
    pub event: Arc<str>,
    /// Names under which it can be found.
    pub names: Vec<Arc<str>>,
    /// JSON text.
    pub data: Box<[u8]>,
}

/// Which traces to read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TraceFilter {
    /// Those of a message.
    Message {
        /// Its partition.
        partition: PartitionId,
        /// Its transaction id.
        transaction_id: Box<str>,
    },
    /// Those with a name.
    Name(Arc<str>),
}

/// A stored trace.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TraceRow {
    /// Its id.
    pub id: Uuid,
    /// What it is about.
    pub trace: Trace,
    /// When it was stored.
    pub created_us: i64,
    /// The names of the message's queue and partition, if they still exist.
    pub place: Option<(Arc<str>, Arc<str>)>,
}

/// A name of traces.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TraceName {
    /// The name.
    pub name: Arc<str>,
    /// Number of traces.
    pub traces: u64,
    /// Number of messages that they are about.
    pub messages: u64,
    /// When the newest was stored.
    pub last_us: i64,
}

/// Part of a list.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Page {
    /// Number of rows to skip.
    pub offset: u32,
    /// Maximum number of rows.
    pub limit: u32,
}
