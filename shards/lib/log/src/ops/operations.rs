//! The operations in progress: which of them can continue, what the others wait for, and the answers of those that have
//! ended.

use std::{collections::VecDeque, hash::Hash, mem, sync::Arc};

use queen_coop as coop;
use queen_ids::TenantId;
use queen_model::{
    homes::Terms,
    id::{PartitionId, QueueId, Uuid},
    kafka::{groups::GroupId, transactions::TransactionalId},
    key::KeyName,
    request::{Answer, Failure},
    segment::Format,
    store::{JobId, Load},
    stream::StateOwner,
    timer::TimerName,
    transaction::Receipt,
};

use super::Kind;
use crate::{
    GroupSlot, PartitionSlot,
    appends::{Originals, Probe},
    meter::{HashMap, HashSet},
    pops::{PopOp, Progress},
    reads::PacedLoads,
    rows::Table,
    writes::{Class, Row},
};

/// Identifies an operation. The slot is reused, the serial number is not.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct OpKey {
    slot: usize,
    serial: u64,
}

/// A request in progress.
#[derive(Debug)]
pub(crate) struct Op<F> {
    serial: u64,
    /// Whom to answer. `None` if it is the log's own.
    token: Option<usize>,
    pub(crate) kind: Kind<F>,
    pub(crate) class: Class,
    /// Number of things that it still waits for.
    waits: u32,
    /// Whether it is in the queue of operations that can continue.
    queued: bool,
    /// Whether it waits for messages.
    pub(crate) parked: bool,
    /// Whether it did so before it was queued.
    pub(crate) is_woken: bool,
    /// Whether it pushes to a partition whose routing the result has to name.
    pub(crate) is_routed: bool,
    /// Whether it has waited for another broker's turn.
    pub(crate) has_paused: bool,
    /// The last job that started before the operation came.
    pub(crate) last_job_before: JobId,
    /// When it has to be answered at the latest: the end of its wait for messages, or its timeout.
    pub(crate) due_us: u64,
    /// What does not exist, as the store has answered since the operation came. Only valid for this operation.
    pub(crate) absent: HashSet<Load>,
    /// The queues whose rows the store has returned since the operation came.
    pub(crate) confirmed: Vec<QueueId>,
    /// How often it has waited for reads. After a few rounds it takes what is cached, because everything that it needs
    /// may not fit into the cache at once.
    pub(crate) rounds: u32,
    /// Its searches for ids that are older than the indexes in memory.
    pub(crate) probes: Vec<Probe>,
    /// The originals of its duplicates that it has found before it had to wait for more.
    pub(crate) originals: Vec<Originals>,
    pub(crate) paced: Option<Box<PacedLoads>>,
    /// Present if its queue has a home.
    pub(crate) terms: Option<Box<Terms>>,
}

/// What an operation waits for.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(crate) enum Wait {
    Load(Load),
    /// The messages of a partition in a format, from an offset on.
    Conversion(PartitionId, Format, u64),
    CreateQueue(TenantId, Arc<str>),
    CreatePartition(QueueId, Arc<str>),
    CreateGroup(QueueId, Arc<str>),
    /// A first pop, and whether it is stored if it is missing.
    FirstPop(queen_model::store::FirstPop, bool),
    Epochs(QueueId),
    /// The next count of a queue's pending messages.
    Count(QueueId),
    Adoption(GroupId),
    Scan(GroupSlot),
    Append(PartitionSlot),
    /// The end of a pause.
    Turn(Row),
    Lock(Lock),
    /// Something that only this operation reads.
    Own(OpKey),
    Cursor(GroupSlot, PartitionSlot),
    /// A read or a write of its row, or its finisher.
    TransactionalId(TransactionalId),
}

/// A row that one transaction at a time may write.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Lock {
    Key(TenantId, KeyName),
    Timer(TenantId, TimerName),
    Letter(Uuid),
    Receipt(TenantId, Receipt),
    State(StateOwner),
}

/// The result of a step.
#[expect(clippy::large_enum_variant, reason = "it lives on the stack, between a step and its caller")]
pub(crate) enum StepResult {
    /// The operation waits, is parked, or is in a batch.
    Pending,
    /// The operation only needs room in the next batch.
    Stalled,
    /// The operation is finished.
    Answer(Answer),
}

impl From<Failure> for StepResult {
    fn from(failure: Failure) -> Self {
        Self::Answer(Answer::Failed(failure))
    }
}

impl OpKey {
    /// Operations that came later have higher numbers.
    pub(crate) fn serial(self) -> u64 {
        self.serial
    }
}

impl<F> Op<F> {
    /// Number of things that it still waits for.
    pub(crate) fn waits(&self) -> u32 {
        self.waits
    }

    /// Its state, if it is a pop.
    pub(crate) fn pop(&mut self) -> Option<&mut PopOp> {
        if let Kind::Pop(pop) = &mut self.kind { Some(pop) } else { None }
    }

    pub(crate) fn is_claiming(&self) -> bool {
        matches!(&self.kind, Kind::Pop(pop) if pop.progress == Progress::Claiming)
    }
}

/// The operations in progress. The lists may have keys of operations that have ended; those are skipped.
pub(crate) struct Operations<F> {
    ops: Table<usize, Op<F>>,
    /// How many of them have no client.
    own: usize,
    last_serial: u64,
    /// Operations that can continue.
    ready: VecDeque<OpKey>,
    /// Operations that only need room in the next batch.
    stalled: Vec<OpKey>,
    waits: HashMap<Wait, Vec<OpKey>>,
    answers: Vec<(usize, Answer)>,
    /// Those that have ended, until they are cleaned up after.
    ended: VecDeque<(OpKey, Kind<F>)>,
}

impl<F> Operations<F> {
    pub(crate) fn new() -> Self {
        Self {
            ops: Table::default(),
            own: 0,
            last_serial: 0,
            ready: VecDeque::new(),
            stalled: Vec::new(),
            waits: HashMap::default(),
            answers: Vec::new(),
            ended: VecDeque::new(),
        }
    }

    /// Adds an operation. It is not queued yet.
    pub(crate) fn insert(&mut self, token: Option<usize>, kind: Kind<F>, due_us: u64, last_job_before: JobId) -> OpKey {
        self.own += usize::from(token.is_none());
        self.last_serial += 1;
        let serial = self.last_serial;
        let slot = self.ops.insert(Op {
            serial,
            token,
            kind,
            class: Class::Ordinary,
            waits: 0,
            queued: false,
            parked: false,
            is_woken: false,
            is_routed: false,
            has_paused: false,
            last_job_before,
            due_us,
            absent: HashSet::default(),
            confirmed: Vec::new(),
            rounds: 0,
            probes: Vec::new(),
            originals: Vec::new(),
            paced: None,
            terms: None,
        });
        OpKey { slot, serial }
    }

    /// Answers an operation and removes it. Returns its deadline, unless it had ended already.
    pub(crate) fn answer(&mut self, key: OpKey, answer: Answer) -> Option<u64> {
        self.get(key)?;
        let op = self.ops.remove(key.slot);
        match op.token {
            Some(token) => self.answers.push((token, answer)),
            None => self.own -= 1,
        }
        self.ended.push_back((key, op.kind));
        Some(op.due_us)
    }

    pub(crate) fn shrink_ended(&mut self, capacity: usize) {
        self.ended.shrink_to(capacity);
    }

    pub(crate) fn take_ended(&mut self) -> Option<(OpKey, Kind<F>)> {
        self.ended.pop_front()
    }

    /// Answers an operation, which goes on as one of the log's own.
    pub(crate) fn answer_and_keep(&mut self, key: OpKey, answer: Answer) {
        if let Some(token) = self[key].token.take() {
            self.answers.push((token, answer));
            self.own += 1;
        }
    }

    pub(crate) fn take_answers(&mut self) -> Vec<(usize, Answer)> {
        mem::take(&mut self.answers)
    }

    /// The number of clients' operations.
    pub(crate) fn len(&self) -> usize {
        self.ops.len() - self.own
    }

    /// The number of the log's own.
    pub(crate) fn own(&self) -> usize {
        self.own
    }

    /// The state of a feature's operation, unless it has ended or its step is running.
    pub(crate) fn feature(&mut self, key: OpKey) -> Option<&mut F> {
        if let Kind::Feature(op) = &mut self.get_mut(key)?.kind { Some(op) } else { None }
    }

    /// An operation, unless it has ended.
    pub(crate) fn get(&self, key: OpKey) -> Option<&Op<F>> {
        self.ops.get(key.slot).filter(|op| op.serial == key.serial)
    }

    pub(crate) fn get_mut(&mut self, key: OpKey) -> Option<&mut Op<F>> {
        self.ops.get_mut(key.slot).filter(|op| op.serial == key.serial)
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (OpKey, &Op<F>)> {
        self.ops.iter().map(|(slot, op)| (OpKey { slot, serial: op.serial }, op))
    }

    pub(crate) fn iter_mut(&mut self) -> impl Iterator<Item = &mut Op<F>> {
        self.ops.iter_mut().map(|(_, op)| op)
    }

    /// Queues an operation for its next step.
    pub(crate) fn make_ready(&mut self, key: OpKey) {
        if let Some(op) = self.get_mut(key)
            && !mem::replace(&mut op.queued, true)
        {
            op.is_woken = mem::take(&mut op.parked);
            self.ready.push_back(key);
        }
    }

    /// Notes that an operation is in no group's line any more. Returns whether it was waiting there.
    pub(crate) fn unlist(&mut self, key: OpKey) -> bool {
        let Some(op) = self.get_mut(key) else { return false };
        op.pop().into_iter().for_each(|pop| pop.listed = false);
        op.parked
    }

    /// The result of a step that has not finished, and has planned all that it could.
    pub(crate) fn unfinished(&self, key: OpKey) -> StepResult {
        if self[key].waits == 0 { StepResult::Stalled } else { StepResult::Pending }
    }

    pub(crate) fn has_ready(&self) -> bool {
        !self.ready.is_empty()
    }

    /// Takes the next operation from the queue.
    pub(crate) fn pop_ready(&mut self) -> Option<OpKey> {
        while let Some(key) = self.ready.pop_front() {
            if let Some(op) = self.get_mut(key) {
                op.queued = false;
                return Some(key);
            }
        }
        None
    }

    /// Keeps an operation until the next batch has room.
    pub(crate) fn stall(&mut self, key: OpKey) {
        self.stalled.push(key);
    }

    /// Queues the operations that have waited for room in the next batch.
    pub(crate) fn resume_stalled(&mut self) {
        for key in mem::take(&mut self.stalled) {
            self.make_ready(key);
        }
    }

    /// Makes an operation wait for something. Returns whether it is the first one to wait for that.
    pub(crate) fn wait(&mut self, key: OpKey, wait: Wait) -> bool {
        let waiters = self.waits.entry(wait).or_default();
        let first = waiters.is_empty();
        coop::spend_bytes(waiters.len());
        if !waiters.contains(&key) {
            waiters.push(key);
            self.ops[key.slot].waits += 1;
        }
        first
    }

    /// Begins a wait for which no operation waits yet. Returns `false` if it has begun already.
    pub(crate) fn begin_wait(&mut self, wait: Wait) -> bool {
        self.waits.try_insert(wait, Vec::new()).is_ok()
    }

    /// The operations that wait for something, the first one first.
    pub(crate) fn waiters(&self, wait: &Wait) -> &[OpKey] {
        self.waits.get(wait).map_or(&[], Vec::as_slice)
    }

    /// Sorts them by the rank of their kind.
    pub(crate) fn sort_waiters(&mut self, wait: &Wait, rank: impl Fn(&Kind<F>) -> u8) {
        if let Some(waiters) = self.waits.get_mut(wait) {
            waiters.sort_by_cached_key(|key| (self.ops.get(key.slot).map(|op| rank(&op.kind)), key.serial));
        }
    }

    /// Ends a wait, and queues the operations that now wait for nothing else.
    pub(crate) fn wake(&mut self, wait: &Wait) {
        for key in self.release(wait) {
            if self.get(key).is_some_and(|op| op.waits == 0) {
                self.make_ready(key);
            }
        }
    }

    /// Ends a wait and returns the operations that were waiting.
    pub(crate) fn release(&mut self, wait: &Wait) -> Vec<OpKey> {
        let waiters = self.waits.remove(wait).unwrap_or_default();
        for &key in &waiters {
            if let Some(op) = self.get_mut(key) {
                op.waits -= 1;
            }
        }
        waiters
    }

    /// Counts a wait of an operation whose key the caller keeps, until it calls [`resume`](Self::resume).
    pub(crate) fn suspend(&mut self, key: OpKey) {
        self[key].waits += 1;
    }

    /// Ends such a wait, and queues the operation if it waits for nothing else.
    pub(crate) fn resume(&mut self, key: OpKey) {
        if let Some(op) = self.get_mut(key) {
            op.waits -= 1;
            if op.waits == 0 {
                self.make_ready(key);
            }
        }
    }
}

/// For operations that have not ended, such as the one whose step is running.
impl<F> std::ops::Index<OpKey> for Operations<F> {
    type Output = Op<F>;

    #[track_caller]
    fn index(&self, key: OpKey) -> &Op<F> {
        debug_assert!(self.get(key).is_some(), "the operation has ended");
        &self.ops[key.slot]
    }
}

impl<F> std::ops::IndexMut<OpKey> for Operations<F> {
    #[track_caller]
    fn index_mut(&mut self, key: OpKey) -> &mut Op<F> {
        debug_assert!(self.get(key).is_some(), "the operation has ended");
        &mut self.ops[key.slot]
    }
}

#[cfg(feature = "invariants")]
impl<F> Operations<F> {
    /// Checks that each wait will end, and that operations agree with the lists that they are in.
    pub(crate) fn check(&self, suspended: impl Iterator<Item = OpKey>, will_end: impl Fn(&Wait) -> bool) {
        assert_eq!(self.own, self.ops.iter().filter(|(_, op)| op.token.is_none()).count(), "the log's own operations");
        assert!(self.ended.is_empty(), "a turn cleans up after all that have ended");
        // By slot: in how many lists of waiters an operation is, and how often in the queue.
        let mut listed = vec![(0, 0); self.ops.slots()];
        let is_live = |key: &OpKey| self.get(*key).is_some();
        for (wait, keys) in &self.waits {
            assert!(will_end(wait), "nothing will end {wait:?}");
            for key in keys {
                listed[key.slot].0 += u32::from(is_live(key));
            }
        }
        suspended.filter(is_live).for_each(|key| listed[key.slot].0 += 1);
        self.ready.iter().copied().filter(is_live).for_each(|key| listed[key.slot].1 += 1);
        for (slot, op) in self.ops.iter() {
            let (waits, queued) = listed[slot];
            assert_eq!(op.waits, waits, "an operation counts what it waits for");
            assert_eq!(u32::from(op.queued), queued, "an operation knows whether it is queued");
        }
    }

    /// Whether an operation is queued, waits for something, or is stalled.
    pub(crate) fn will_run(&self, key: OpKey) -> bool {
        self[key].queued || self[key].waits > 0 || self.stalled.contains(&key)
    }
}
