//! Leases per message: many consumers share a cursor, which lists its unfinished messages as [spans](queen_model::spans).
//!
//! The row decides which rules hold. One with spans follows those here until it has none, and a queue's option only says
//! whether new messages join them. So a broker with stale options does no harm.
//!
//! An operation decides on a copy of the cursor's [ledger](crate::picker::ledger::Ledger), and in the same step joins its [write](mod@write).

pub(crate) mod ack;
pub(crate) mod cached;
pub(crate) mod pick;
pub(crate) mod retries;
pub(crate) mod write;
