//! Transactions: pushes, acks and operations on keys and timers that are committed together or not at all.
//!
//! A transaction first [locks](super::locks) its keys, timers, dead letters and receipt. Then it reads the rows that it needs,
//! decides what every part does, and adds all writes to one [bundle](crate::features::transactions::bundles). Another broker may have changed
//! something in the meantime. The store rejects the bundle then, and the transaction starts again.
//!
//! Reads of several keys come last. They see what the transaction has written.

mod acks;
mod bounds;
mod growth;
mod results;
mod rights;
mod stream;

use std::{mem, sync::Arc};

use queen_ids::TenantId;
use queen_model::{
    id::{LeaseId, Uuid},
    key::{KeyName, KeyOp, KeyResult},
    request::{AckRequest, Acked, Answer, Failure, PushPart, PushPartResult, Pushed},
    row::CursorRow,
    store::{LeaseWrite, Load, Loaded},
    stream::{StateWrite, StreamStep},
    timer::TimersFound,
    transaction::{Committed, Rollback, TransactionOutcome, TransactionRequest},
};

use self::acks::{guard_write, plan_bundled_cursor};
use super::{
    Transactions,
    bundles::Member,
    keys::{self, KeyPlan, KeyRows},
};
use crate::{
    OpKey, Operations, PartitionSlot, Resolution, StepResult, Wait,
    appends::PartCheck,
    features::{
        Core, FeatureOp,
        bounds::counts::Bounds,
        timers::{Firing, TimerPlan, ops::decide_timer_ops},
    },
    meter::HashMap,
    ops::{AckOp, Lock},
    pops::{AckWrite, CursorRef},
    writes::{AppendPlan, PartPlan, Route, WritePurpose},
};

/// A transaction of the spool with more bytes of messages does not keep them beside its segments, because they may not fit
/// into memory so often. It fails if it has to be planned again, and the spool reads them anew.
const KEPT_BYTES_MAX: usize = 16 * 1024 * 1024;

/// The state of a transaction.
#[derive(Debug, Default)]
pub(crate) struct TransactionOp {
    request: TransactionRequest,
    /// Its acks, one per consumer group.
    acks: Vec<AckOp>,
    /// The search for the message that the ack of its cycle names.
    cycle_search: stream::CycleSearch,
    pub(crate) stage: Stage,
    pub(crate) locks: Vec<Lock>,
    /// The rows of its keys, once they are read.
    pub(crate) rows: Option<KeyRows>,
    /// Its timers, once they are read.
    pub(crate) timers: Option<Box<TimersFound>>,
    /// The timers that it fires, if it is the log's own.
    pub(crate) firing: Option<Box<Firing>>,
    /// The cursors that have its required leases, as far as they are read.
    leases: HashMap<LeaseId, Vec<CursorRow>>,
    /// How many pending messages its acks complete, as far as a bound has needed to know.
    freed: HashMap<Load, u64>,
    /// Whether the same request was committed before, if that is known.
    pub(crate) repeats: Option<bool>,
    /// A dead letter that does not exist.
    pub(crate) missing_letter: Option<usize>,
    /// Whether it must not share a bundle, because the store has refused one that it was in.
    pub(crate) alone: bool,
    /// Whether the store has rejected its bundle.
    pub(crate) was_rejected: bool,
    /// Whether only its bundle has its messages.
    has_dropped_pushes: bool,
    keys: KeyPlan,
    results: Committed,
    /// What the last read of several keys has found so far.
    partial: Partial,
    /// Size of the values that were read for the answer.
    read_bytes: usize,
}

/// How far a transaction is.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Stage {
    /// It reads rows, and decides what to write.
    #[default]
    Preparing,
    /// Its bundle is being built or committed.
    Committing,
    /// It is committed, and reads several keys for the answer.
    Reading,
}

/// A read of several keys that is not complete.
#[derive(Debug, Default)]
struct Partial {
    /// Number of keys that were asked for.
    asked: usize,
    found: HashMap<Arc<str>, Option<queen_model::key::KeyRow>>,
    /// Of a page: the keys that the client may read, and the last of all that were looked at.
    page: Vec<queen_model::key::KeyRow>,
    scanned: Option<Arc<str>>,
}

/// What a transaction writes, once all its parts are decided.
#[derive(Default)]
pub(crate) struct Writes {
    /// The parts of the pushes that have new messages.
    parts: Vec<PartWrite>,
    /// The results of the others, with their places.
    duplicates: Vec<(usize, PushPartResult)>,
    acks: Vec<AckWrite>,
    /// Cursors with required leases, which have to stay as they are.
    guards: Vec<CursorRef>,
    /// Cursors that a stream's claim creates, as they are to be.
    new_cursors: Vec<(CursorRef, LeaseWrite)>,
    state: Option<StateWrite>,
    keys: KeyPlan,
    timers: TimerPlan,
    results: Vec<Vec<Acked>>,
}

/// A part of the pushes, with the originals of its duplicates.
struct PartWrite {
    index: usize,
    partition: PartitionSlot,
    known: Vec<Option<(u64, i64)>>,
}

impl TransactionOp {
    pub(crate) fn new(mut request: TransactionRequest) -> Self {
        let acks = mem::take(&mut request.acks).into_iter().map(|acks| AckOp::new(with_one_lease(acks))).collect();
        Self { request, acks, ..Self::default() }
    }

    /// A transaction, unless it has ended or its step is running.
    pub(crate) fn of(ops: &mut Operations<FeatureOp>, key: OpKey) -> Option<&mut Self> {
        if let FeatureOp::Transaction(tx) = ops.feature(key)? { Some(tx) } else { None }
    }

    /// A transaction that fires timers. Their messages begin a segment, so it joins no other bundle.
    pub(crate) fn of_firing(firing: Firing) -> Self {
        let request = firing.request();
        Self { firing: Some(Box::new(firing)), alone: true, ..Self::new(request) }
    }

    /// Notes that the timers that it fires have changed, and returns its answer.
    pub(crate) fn lost(&mut self) -> Answer {
        self.firing.iter_mut().for_each(|firing| firing.lost());
        Answer::Failed(Failure::Unavailable("the timers have changed".into()))
    }

    /// Notes that the store has refused it, and returns its answer.
    pub(crate) fn refused(&mut self, reason: &str) -> Answer {
        self.firing.iter_mut().for_each(|firing| firing.refused(reason));
        if self.request.skips_duplicates {
            Answer::Transaction(TransactionOutcome::RolledBack(Rollback::Refused { reason: reason.into() }))
        } else {
            Answer::Failed(Failure::Unavailable(reason.into()))
        }
    }

    pub(crate) fn tenant(&self) -> TenantId {
        self.request.tenant
    }

    /// How many partitions it pushes to, or acks in or claims if those are more.
    pub(crate) fn width(&self) -> usize {
        let claims = match self.request.stream.as_deref() {
            Some(StreamStep::Claim(claim)) => claim.partitions.len(),
            _ => 0,
        };
        self.request.pushes.len().max(self.acks.iter().map(|acks| acks.groups.len()).sum()).max(claims)
    }

    /// Notes the results of one part of its pushes.
    pub(crate) fn part_done(&mut self, part: usize, result: PushPartResult) {
        self.results.pushes[part] = result;
    }

    /// Notes that another transaction has removed one of its dead letters.
    pub(crate) fn letter_is_gone(&mut self, letter: Uuid) {
        self.missing_letter = self.request.letters.iter().position(|own| *own == letter);
    }

    /// Notes that its bundle was written.
    pub(crate) fn committed(&mut self, now_us: i64, versions: &[u64], numbers: &[u64]) {
        self.keys.complete(now_us, versions);
        TimerPlan::complete(&mut self.results.timers, &self.request.timers.ops, now_us, numbers);
        if let Some(firing) = &mut self.firing {
            firing.committed(&self.results.pushes);
        }
        if let (Some(claimed), Some(StreamStep::Claim(claim))) =
            (&mut self.results.claimed, self.request.stream.as_deref())
        {
            claimed.until_us = now_us + claim.for_us;
        }
        self.stage = Stage::Reading;
    }

    /// Notes an answer that only this transaction needs.
    pub(crate) fn loaded(&mut self, load: &Load, loaded: Loaded) {
        match (load, loaded) {
            (Load::Lease { lease, .. }, Loaded::Cursors(rows)) => {
                self.leases.insert(*lease, rows.into_iter().map(|(_, row)| row).collect());
            }
            (Load::Timers(_), Loaded::Timers(found)) => self.timers = Some(Box::new(found)),
            (Load::Freed(..), Loaded::Freed(messages)) => drop(self.freed.insert(load.clone(), messages)),
            (Load::Receipt(..), Loaded::Receipt(is_kept)) => {
                self.repeats = Some(is_kept);
                // Its keys and timers may have been read before the first attempt was committed.
                self.rows.take_if(|_| is_kept);
                self.timers.take_if(|_| is_kept);
            }
            (Load::KeyPage { range, max_bytes, .. }, Loaded::KeyPage { rows, truncated }) => {
                let Some((rows, truncated)) = self.fill_page(rows, truncated, *max_bytes) else { return };
                self.read_bytes += rows.iter().map(|row| row.value.len()).sum::<usize>();
                // Without any row, the next page starts where this one did.
                let next_after = rows.last().map(|row| Arc::clone(&row.key)).or_else(|| range.after.clone());
                let next_after = next_after.filter(|_| truncated);
                let read = self.keys.results.iter_mut().find(|result| result.is_none()).expect("it was asked for");
                *read = Some(KeyResult::Page { rows, truncated, next_after });
            }
            (load, loaded) => panic!("{load:?} was answered with {loaded:?}"),
        }
    }

    /// Notes the rows of keys.
    pub(crate) fn keys_loaded(
        &mut self,
        names: Vec<KeyName>,
        rows: impl Iterator<Item = Option<queen_model::key::KeyRow>>,
    ) {
        if self.stage == Stage::Reading {
            for (name, row) in names.into_iter().zip(rows) {
                self.read_bytes += row.as_ref().map_or(0, |row| row.value.len());
                self.partial.found.insert(name.key, row);
            }
        } else {
            self.rows = Some(names.into_iter().zip(rows).inspect(|_| queen_coop::spend(1)).collect());
        }
    }

    fn check_placement(&self, core: &Core) -> Result<(), Rollback> {
        use queen_model::placement::Subject;
        let tenant = self.tenant();
        let queues = self.request.pushes.iter().map(|part| (Subject::Queue(&part.queue), &part.queue));
        let timers = self.request.timers.ops.iter().map(|op| (Subject::Queue(&op.name().queue), &op.name().queue));
        let keys = self.request.keys.iter().filter_map(|op| match op {
            KeyOp::Get(name) | KeyOp::Write { name, .. } => Some(name),
            KeyOp::GetMany { .. } | KeyOp::GetPrefix(_) => None,
        });
        let keys = keys.map(|name| (Subject::Key { namespace: &name.namespace, key: &name.key }, &name.key));
        let mut first = None;
        for (subject, name) in queues.chain(keys).chain(timers) {
            let placement = (core.config.placement)(tenant, &subject);
            if *first.get_or_insert(placement) != placement {
                return Err(Rollback::Placement { name: Arc::clone(name) });
            }
        }
        Ok(())
    }
}

/// Acks of the same partition without a lease get the lease that the others name, so that they are decided together.
fn with_one_lease(mut request: AckRequest) -> AckRequest {
    let named: HashMap<_, _> = request.acks.iter().filter_map(|ack| Some((ack.partition, ack.lease?))).collect();
    for ack in &mut request.acks {
        ack.lease = ack.lease.or_else(|| named.get(&ack.partition).copied());
    }
    request
}

impl Transactions {
    pub(crate) fn step(
        &mut self,
        core: &mut Core,
        bounds: &mut Bounds,
        key: OpKey,
        tx: &mut TransactionOp,
    ) -> StepResult {
        match tx.stage {
            Stage::Committing => return StepResult::Pending,
            Stage::Reading => return self.read_for_answer(core, key, tx),
            Stage::Preparing if tx.has_dropped_pushes => {
                return StepResult::Answer(Answer::Failed(Failure::Unavailable("another write came first".into())));
            }
            Stage::Preparing => {}
        }
        if !tx.was_rejected
            && tx.locks.is_empty()
            && let Some(until_us) = self.bundles.pause_until_us(core.mono_us)
        {
            core.deadlines.wake_at(until_us, key);
            return StepResult::Pending;
        }
        if let Some(step) = tx.check_rights(core, key) {
            return step;
        }
        let prepared = match tx.repeats {
            Some(true) => self.prepare_repeated(core, key, tx),
            _ => self.prepare(core, key, tx),
        };
        match prepared {
            Ok(None) => StepResult::Pending,
            Ok(Some(writes)) => {
                if let Some(step) = tx.check_bounds_after_acks(core, bounds, key, &writes) {
                    return step;
                }
                self.plan_transaction(core, key, tx, writes);
                if tx.stage == Stage::Reading { self.read_for_answer(core, key, tx) } else { StepResult::Pending }
            }
            Err(rollback) => match tx.request.receipt.filter(|_| tx.repeats.is_none()) {
                // What stands in the way may be this very request, whose answer was lost.
                Some(receipt) => {
                    core.read_own(key, Load::Receipt(tx.tenant(), receipt));
                    StepResult::Pending
                }
                None => StepResult::Answer(Answer::Transaction(TransactionOutcome::RolledBack(rollback))),
            },
        }
    }

    /// Decides what every part of a transaction does. Returns `None` while rows are being read or written.
    fn prepare(&mut self, core: &mut Core, key: OpKey, tx: &mut TransactionOp) -> Result<Option<Writes>, Rollback> {
        tx.check_placement(core)?;
        if let Some(letter) = tx.missing_letter {
            return Err(Rollback::Letter { letter });
        }
        if tx.locks.is_empty() {
            let Some(locks) = self.lock(core, key, &tx.request, tx.firing.as_deref()) else { return Ok(None) };
            tx.locks = locks;
        }
        let mut writes = Writes::default();
        let mut is_ready = true;
        let names = keys::names_to_read(&tx.request.keys, tx.request.storage_left.is_some());
        if tx.rows.is_none() && !names.is_empty() {
            self.read_keys(core, key, names);
            is_ready = false;
        } else {
            let none = KeyRows::default();
            let planned = keys::plan(tx.tenant(), &tx.request.keys, tx.rows.as_ref().unwrap_or(&none));
            writes.keys = planned.map_err(|(op, written)| Rollback::Key { op, written })?;
            if !self.lock_chosen_slots(core, key, tx, &writes.keys) {
                return Ok(None);
            }
        }
        let (tenant, held) = (tx.request.tenant, tx.timers.as_deref());
        let timers = match &mut tx.firing {
            Some(firing) => firing.decide(core, key, held)?,
            None if tx.request.timers.ops.is_empty() => Some(TimerPlan::default()),
            None => decide_timer_ops(core, key, tenant, &tx.request.timers, held, tx.was_rejected)?,
        };
        let Some(timers) = timers else { return Ok(None) };
        writes.timers = timers;
        if is_ready {
            tx.check_growth(&writes)?;
        }
        is_ready &= tx.decide_all_acks(core, key, &mut writes)?;
        if is_ready && !writes.timers.writes.is_empty() {
            let acks = tx.acks.iter().flat_map(|acks| &acks.request.acks).zip(writes.results.iter().flatten());
            writes.timers.follow_acks(core, acks);
        }
        is_ready &= tx.decide_stream(core, key, &mut writes)?;
        is_ready &= tx.check_leases(core, key, &mut writes)?;
        for (index, part) in tx.request.pushes.iter().enumerate() {
            let mut check = self.check_bundled_part(core, key, tx, part, is_ready);
            if let (PartCheck::Ready(_, known), Some(firing)) = (&mut check, &tx.firing) {
                firing.ignore_acked_originals(known);
            }
            match check {
                PartCheck::Pending => is_ready = false,
                PartCheck::QueueGone => return Err(Rollback::QueueGone { part: index }),
                PartCheck::Ready(partition, known) => match known.iter().position(Option::is_some) {
                    None => writes.parts.push(PartWrite { index, partition, known }),
                    // The store may have lost the original, or another broker may have shortened the window.
                    Some(_) if !(core.confirm_partition(key, partition) && core.confirm_options(key, partition)) => {
                        is_ready = false;
                    }
                    Some(message) if !tx.request.skips_duplicates => {
                        return Err(Rollback::Duplicate { part: index, message });
                    }
                    Some(_) if known.iter().all(Option::is_some) => {
                        let (number, messages) = (core.cache[partition].number, duplicates(&known));
                        writes.duplicates.push((index, PushPartResult { number, messages, ..Default::default() }));
                    }
                    Some(_) => writes.parts.push(PartWrite { index, partition, known }),
                },
            }
        }
        Ok(is_ready.then_some(writes))
    }

    /// Checks one part of a transaction's pushes. With `reserves`, ordinary pushes to the partition wait if this one has
    /// to: only the partition is missing.
    fn check_bundled_part(
        &mut self,
        core: &mut Core,
        key: OpKey,
        tx: &TransactionOp,
        part: &PushPart,
        reserves: bool,
    ) -> PartCheck {
        let partition = match core.resolve_part(key, tx.tenant(), part) {
            Resolution::Found(partition) => partition,
            Resolution::Pending => return PartCheck::Pending,
            Resolution::Absent => return PartCheck::QueueGone,
        };
        let open = self.bundles.open_append(partition);
        let can_join = open.is_some_and(|open| !tx.alone && !open.is_full() && !open.has_any_id(&part.records));
        if !can_join && core.cache[partition].inflight.any() {
            if reserves {
                core.cache[partition].inflight.reserve(key);
            }
            core.ops.wait(key, Wait::Append(partition));
            return PartCheck::Pending;
        }
        if !can_join && core.yield_to_other_brokers(key, partition, false) {
            return PartCheck::Pending;
        }
        core.check_ids(key, partition, &part.records)
    }

    /// Adds a transaction's writes to a bundle. Without any, it is committed already.
    fn plan_transaction(&mut self, core: &mut Core, key: OpKey, tx: &mut TransactionOp, writes: Writes) {
        let Writes { parts, duplicates, mut acks, guards, new_cursors, state, keys, timers, results } = writes;
        let is_repeated = tx.repeats == Some(true);
        tx.keys = keys;
        tx.results.acks = results;
        tx.results.timers = timers.results;
        if !is_repeated {
            tx.results.pushes = vec![PushPartResult::default(); tx.request.pushes.len()];
            duplicates.into_iter().for_each(|(index, result)| tx.results.pushes[index] = result);
        }
        let letters = if is_repeated { Vec::new() } else { tx.request.letters.clone() };
        let of_stream = new_cursors.len() + usize::from(state.is_some());
        if [parts.len(), acks.len(), tx.keys.writes.len(), timers.writes.len(), letters.len(), of_stream] == [0; 6] {
            let asks_to_write = tx.request.keys.iter().any(|op| matches!(op, KeyOp::Write { .. }));
            tx.results.wrote_nothing = is_repeated
                || asks_to_write
                || [tx.acks.len(), tx.request.pushes.len(), tx.request.timers.ops.len()] != [0; 3];
            tx.stage = Stage::Reading;
            self.unlock(core, mem::take(&mut tx.locks));
            return;
        }
        let now_us = core.now_us();
        let mut plan = self.bundles.take_merged(parts.iter().map(|part| part.partition));
        let mut places: HashMap<_, _> = plan.appends.iter().map(|append| append.partition).zip(0..).collect();
        for PartWrite { index, partition, known } in parts {
            let part = &tx.request.pushes[index];
            let at = *places.entry(partition).or_insert_with(|| {
                plan.appends.push(begin_bundled_append(core, partition));
                plan.appends.len() - 1
            });
            let row = &core.cache[partition];
            let across_pushes = core.cache[row.queue].row.options.dedup_window_s > 0;
            let append = &mut plan.appends[at];
            let first = match (across_pushes, &tx.firing) {
                (true, _) => 0,
                (false, None) => append.ends.len() as u32,
                // Each timer is a push of its own.
                (false, Some(_)) => u32::MAX,
            };
            append.begins_millisecond |= tx.firing.is_some();
            append.add_time(part.time_max_ms, now_us);
            let records = known.into_iter().enumerate();
            let messages = records.map(|(at, known)| append.take_record(&part.records, at, known, first, now_us));
            let messages = messages.collect();
            append.planned_us = now_us;
            append.parts.push(PartPlan { op: key, part: index, messages });
        }
        let renewed = acks.iter_mut().filter_map(|write| core.renew_with(write)).collect();
        core.renew_other_partitions(tx.tenant(), renewed);
        acks.extend(guards.into_iter().map(|cursor| guard_write(core, cursor)));
        let mut cursors: Vec<_> = acks.into_iter().map(|write| plan_bundled_cursor(core, write)).collect();
        for (CursorRef { group, partition, position }, lease) in new_cursors {
            core.lock_cursor(group, partition);
            cursors.push(core.cursor_plan(group, partition, None, position, Some(lease), WritePurpose::Bundle));
        }
        plan.members.push(Member {
            op: key,
            tenant: tx.tenant(),
            cursors,
            keys: tx.keys.writes.clone(),
            timers: timers.writes,
            dead: timers.letter.map(Box::new),
            locks: mem::take(&mut tx.locks),
            letters,
            receipt: tx.request.receipt,
            state,
        });
        self.bundles.push(plan);
        let pushed_bytes = || tx.request.pushes.iter().map(|part| part.records.bytes.len()).sum::<usize>();
        if tx.request.skips_duplicates && tx.firing.is_none() && pushed_bytes() > KEPT_BYTES_MAX {
            tx.request.pushes.clear();
            tx.has_dropped_pushes = true;
        }
        tx.stage = Stage::Committing;
    }
}

/// Starts a segment of a bundle. No other segment of the partition is being built or committed.
fn begin_bundled_append(core: &mut Core, key: PartitionSlot) -> AppendPlan {
    let mark = core.new_version();
    let partition = &mut core.cache[key];
    let follows = partition.inflight.begin(Route::Plain);
    debug_assert!(follows.is_none(), "the partition is free");
    AppendPlan::new(key, partition, None, mark)
}

fn duplicates(known: &[Option<(u64, i64)>]) -> Vec<Pushed> {
    let known = known.iter().map(|known| known.unwrap_or_default());
    known.map(|(offset, stamp_us)| Pushed::Duplicate { offset, stamp_us }).collect()
}
