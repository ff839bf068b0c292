//! A pop's state, and how far it has come.

use std::sync::Arc;

use queen_model::{
    id::QueueId,
    request::{Conflation, PopRequest, Popped},
};

use super::{discovery::Discovery, first_pops::Earlier};
use crate::GroupSlot;

/// The state of a pop.
#[derive(Debug)]
pub(crate) struct PopOp {
    pub(crate) request: PopRequest,
    pub(crate) progress: Progress,
    /// The groups that it takes messages from, as far as they are known.
    pub(crate) groups: Vec<GroupSlot>,
    pub(crate) discovery: Discovery,
    /// How often it has waited for pages of candidates.
    pub(crate) page_rounds: u32,
    /// Whether it was cancelled while it was claiming.
    pub(crate) is_cancelled: bool,
    /// The store's time when the pop came. A group that it creates starts here.
    pub(crate) arrived_us: Option<i64>,
    /// Its group's first pop of this kind, as far as the store was asked since it last waited.
    pub(crate) earlier: Earlier,
    pub(crate) first_read: FirstRead,
    /// Until when it waits for a fuller batch.
    pub(crate) linger_until_us: Option<u64>,
    /// Whether the store was asked for other brokers' changes since the pop came.
    pub(crate) refreshed: bool,
    /// Whether the groups of its queue were read again since the pop came.
    pub(crate) has_read_groups: bool,
    /// Whether it waited before its queue or partition existed. If so, all messages are newer than the pop.
    pub(crate) awaited_creation: bool,
    /// Whether it is in the waiting list of its only group.
    pub(crate) listed: bool,
    pub(crate) conflation: Conflation,
    /// Queues on which it has registered its group without saying where to start, until what the group skips there is
    /// counted.
    pub(crate) registered: Vec<QueueId>,
    /// The messages that its group skips, as far as they are counted.
    pub(crate) skipped: u64,
    /// Where its group stood before a damaged segment when it last found nothing.
    pub(crate) damage: Option<(queen_model::id::PartitionId, u64)>,
    /// Whether a partition was full then.
    pub(crate) is_full: bool,
}

/// The stages of a pop.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Progress {
    /// Its group has yet to follow what facades had committed when it came.
    Arrived,
    /// It looks for messages, or is parked until there may be some. Nothing is locked meanwhile, so each step looks anew.
    Searching,
    /// The same, after another broker has claimed the last messages that it knew of.
    Outrun,
    /// Its claims are in a commit. Only the outcome of that decides its answer.
    Claiming,
}

/// How far a pop is with its first look at the store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum FirstRead {
    /// It does not know yet whether there are messages for it.
    Pending,
    /// The same, and its wait is over: it is answered as soon as it knows.
    Late,
    /// It has found no messages, or the store is unavailable.
    Done,
}

impl PopOp {
    pub(crate) fn new(request: PopRequest) -> Self {
        Self {
            request,
            progress: Progress::Arrived,
            groups: Vec::new(),
            discovery: Discovery::default(),
            page_rounds: 0,
            is_cancelled: false,
            arrived_us: None,
            earlier: Default::default(),
            first_read: FirstRead::Pending,
            linger_until_us: None,
            refreshed: false,
            has_read_groups: false,
            awaited_creation: false,
            listed: false,
            conflation: Conflation::No,
            registered: Vec::new(),
            skipped: 0,
            damage: None,
            is_full: false,
        }
    }

    /// How many partitions it may claim. Each has a message at least.
    pub(crate) fn partitions_max(&self) -> usize {
        self.request.partitions.min(self.request.batch) as usize
    }

    /// Whether it has had its refresh, and has not waited for new messages yet.
    pub(super) fn has_just_refreshed(&self) -> bool {
        self.refreshed && self.first_read != FirstRead::Done
    }

    /// An answer without messages.
    pub(crate) fn empty(&self) -> Popped {
        Popped {
            tenant: self.request.tenant,
            group: Arc::clone(&self.request.group),
            conflation: self.conflation,
            skipped: self.skipped,
            damage: self.damage.map(Box::new),
            is_full: self.is_full,
            ..Popped::default()
        }
    }
}
