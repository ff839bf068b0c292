//! Transactions: pushes, acks and key operations that are committed together or not at all.
//!
//! A transaction first [locks](super::locks) its keys, dead letters and receipt. Then it reads the rows that it needs,
//! decides what every part does, and adds all writes to one [bundle](super::bundles). Another broker may have changed
//! something in the meantime. The store rejects the bundle then, and the transaction starts again.
//!
//! Reads of several keys come last. They see what the transaction has written.

use std::{mem, sync::Arc};

use hashbrown::HashMap;
use queen_ids::TenantId;

use super::{
    Log, StepResult,
    ack::{AckDecision, AckWrite, CursorRef, kept},
    batch::{AppendPlan, CursorPlan, PartPlan, WritePurpose},
    bundles::Member,
    group::Position,
    jobs::Job,
    keys::{self, KeyPlan, KeyRows},
    kind::{AckOp, Kind},
    locks::Lock,
    operations::{OpKey, Wait},
    push::PartCheck,
    resolve::Resolution,
    table::PartitionSlot,
};
use crate::{
    id::{LeaseId, Uuid},
    key::{KeyName, KeyOp, KeyResult, Written},
    request::{AckRequest, AckSuccess, Acked, Answer, PushPart, PushPartResult, Pushed},
    row::CursorRow,
    store::{LeaseWrite, Load, Loaded, StoreFailure, Work},
    transaction::{Committed, Rollback, TransactionOutcome, TransactionRequest},
};

/// Maximum size in bytes of the values that reads of several keys return in one transaction.
const READ_BYTES_MAX: usize = 4 * 1024 * 1024;

/// The dead letters that a transaction makes are copies, and may have a quarter of the cache's size, or this much. A single
/// one may have any size.
const LETTER_BYTES_MIN: usize = 1024 * 1024;

/// Number of keys that one read of several keys asks for at a time. Their values fit into [`READ_BYTES_MAX`].
const KEYS_AT_ONCE: usize = 64;

/// The state of a transaction.
#[derive(Debug)]
pub(super) struct TransactionOp {
    request: TransactionRequest,
    /// Its acks, one per consumer group.
    acks: Vec<AckOp>,
    pub(super) stage: Stage,
    pub(super) locks: Vec<Lock>,
    /// The rows of its keys, once they are read.
    pub(super) rows: Option<KeyRows>,
    /// The cursors that have its required leases, as far as they are read.
    leases: HashMap<LeaseId, Vec<CursorRow>>,
    /// Whether the same request was committed before, if that is known.
    pub(super) repeats: Option<bool>,
    /// A dead letter that does not exist.
    pub(super) missing_letter: Option<usize>,
    /// Whether it must not share a bundle, because the store has refused one that it was in.
    pub(super) alone: bool,
    /// Whether the store has rejected its bundle.
    pub(super) was_rejected: bool,
    keys: KeyPlan,
    results: Committed,
    /// What the last read of several keys has found so far.
    partial: Partial,
    /// Size of the values that were read for the answer.
    read_bytes: usize,
}

/// How far a transaction is.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Stage {
    /// It reads rows, and decides what to write.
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
    found: HashMap<Arc<str>, Option<crate::key::KeyRow>>,
}

/// What a transaction writes, once all its parts are decided.
#[derive(Default)]
struct Writes {
    partitions: Vec<PartitionSlot>,
    acks: Vec<AckWrite>,
    /// Cursors with required leases, which have to stay as they are.
    guards: Vec<CursorRef>,
    keys: KeyPlan,
    results: Vec<Vec<Acked>>,
}

impl TransactionOp {
    pub(super) fn new(mut request: TransactionRequest) -> Self {
        let acks = mem::take(&mut request.acks).into_iter().map(|acks| AckOp::new(with_one_lease(acks))).collect();
        Self {
            request,
            acks,
            stage: Stage::Preparing,
            locks: Vec::new(),
            rows: None,
            leases: HashMap::new(),
            repeats: None,
            missing_letter: None,
            alone: false,
            was_rejected: false,
            keys: KeyPlan::default(),
            results: Committed::default(),
            partial: Partial::default(),
            read_bytes: 0,
        }
    }

    pub(super) fn tenant(&self) -> TenantId {
        self.request.tenant
    }

    /// Notes the results of one part of its pushes.
    pub(super) fn part_done(&mut self, part: usize, result: PushPartResult) {
        self.results.pushes[part] = result;
    }

    /// Notes that another transaction has removed one of its dead letters.
    pub(super) fn letter_is_gone(&mut self, letter: Uuid) {
        self.missing_letter = self.request.letters.iter().position(|own| *own == letter);
    }

    /// Notes that its bundle was written.
    pub(super) fn committed(&mut self, now_us: i64, versions: &[u64]) {
        self.keys.complete(now_us, versions);
        self.stage = Stage::Reading;
    }

    /// Notes an answer that only this transaction needs.
    fn loaded(&mut self, load: &Load, loaded: Loaded) {
        match (load, loaded) {
            (Load::Lease { lease, .. }, Loaded::Cursors(rows)) => {
                self.leases.insert(*lease, rows.into_iter().map(|(_, row)| row).collect());
            }
            (Load::Receipt(..), Loaded::Receipt(is_kept)) => self.repeats = Some(is_kept),
            (Load::KeyPage { range, .. }, Loaded::KeyPage { rows, truncated }) => {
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
    pub(super) fn keys_loaded(&mut self, names: Vec<KeyName>, rows: impl Iterator<Item = Option<crate::key::KeyRow>>) {
        if self.stage == Stage::Reading {
            for (name, row) in names.into_iter().zip(rows) {
                self.read_bytes += row.as_ref().map_or(0, |row| row.value.len());
                self.partial.found.insert(name.key, row);
            }
        } else {
            self.rows = Some(names.into_iter().zip(rows).collect());
        }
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

impl<T: Copy> Log<T> {
    pub(super) fn step_transaction(&mut self, key: OpKey, tx: &mut TransactionOp) -> StepResult {
        match tx.stage {
            Stage::Committing => return StepResult::Pending,
            Stage::Reading => return self.read_for_answer(key, tx),
            Stage::Preparing => {}
        }
        if !tx.was_rejected
            && tx.locks.is_empty()
            && let Some(until_us) = self.bundles.pause_until_us(self.mono_us)
        {
            self.timers.wake_at(until_us, key);
            return StepResult::Pending;
        }
        let prepared = match tx.repeats {
            Some(true) => self.prepare_repeated(key, tx),
            _ => self.prepare(key, tx),
        };
        match prepared {
            Ok(None) => StepResult::Pending,
            Ok(Some(writes)) => {
                self.plan_transaction(key, tx, writes);
                if tx.stage == Stage::Reading { self.read_for_answer(key, tx) } else { StepResult::Pending }
            }
            Err(rollback) => match tx.request.receipt.filter(|_| tx.repeats.is_none()) {
                // What stands in the way may be this very request, whose answer was lost.
                Some(receipt) => {
                    self.read_own(key, Load::Receipt(tx.tenant(), receipt));
                    StepResult::Pending
                }
                None => StepResult::Answer(Answer::Transaction(TransactionOutcome::RolledBack(rollback))),
            },
        }
    }

    /// Decides what every part of a transaction does. Returns `None` while rows are being read or written.
    fn prepare(&mut self, key: OpKey, tx: &mut TransactionOp) -> Result<Option<Writes>, Rollback> {
        self.check_placement(tx)?;
        if let Some(letter) = tx.missing_letter {
            return Err(Rollback::Letter { letter });
        }
        if tx.locks.is_empty() {
            let Some(locks) = self.lock(key, &tx.request) else { return Ok(None) };
            tx.locks = locks;
        }
        let mut writes = Writes::default();
        let mut is_ready = true;
        let names = keys::names_to_read(&tx.request.keys, false);
        if tx.rows.is_none() && !names.is_empty() {
            self.read_keys(key, names);
            is_ready = false;
        } else {
            let none = KeyRows::new();
            let planned = keys::plan(tx.tenant(), &tx.request.keys, tx.rows.as_ref().unwrap_or(&none));
            writes.keys = planned.map_err(|(op, written)| Rollback::Key { op, written })?;
        }
        is_ready &= self.decide_all_acks(key, tx, &mut writes)?;
        is_ready &= self.check_leases(key, tx, &mut writes)?;
        for (index, part) in tx.request.pushes.iter().enumerate() {
            match self.check_bundled_part(key, tx, part, is_ready) {
                PartCheck::Pending => is_ready = false,
                PartCheck::QueueGone => return Err(Rollback::QueueGone { part: index }),
                PartCheck::Ready(partition, known) => match known.iter().position(Option::is_some) {
                    None => writes.partitions.push(partition),
                    // The store may have lost the original.
                    Some(_) if !self.is_confirmed(key, partition) => is_ready = false,
                    Some(message) => return Err(Rollback::Duplicate { part: index, message }),
                },
            }
        }
        Ok(is_ready.then_some(writes))
    }

    fn check_placement(&self, tx: &TransactionOp) -> Result<(), Rollback> {
        use crate::placement::Subject;
        let tenant = tx.tenant();
        let queues = tx.request.pushes.iter().map(|part| (Subject::Queue(&part.queue), &part.queue));
        let keys = tx.request.keys.iter().filter_map(|op| match op {
            KeyOp::Get(name) | KeyOp::Write { name, .. } => Some(name),
            KeyOp::GetMany { .. } | KeyOp::GetPrefix(_) => None,
        });
        let keys = keys.map(|name| (Subject::Key { namespace: &name.namespace, key: &name.key }, &name.key));
        let mut first = None;
        for (subject, name) in queues.chain(keys) {
            let placement = (self.config.placement)(tenant, &subject);
            if *first.get_or_insert(placement) != placement {
                return Err(Rollback::Placement { name: Arc::clone(name) });
            }
        }
        Ok(())
    }

    /// Decides the acks. Returns whether all are decided.
    fn decide_all_acks(&mut self, key: OpKey, tx: &mut TransactionOp, writes: &mut Writes) -> Result<bool, Rollback> {
        let mut is_ready = true;
        let (mut letter_bytes, bytes_max) = (0, (self.config.cache_bytes / 4).max(LETTER_BYTES_MIN));
        for (request, acks) in tx.acks.iter_mut().enumerate() {
            let mut results = acks.results.clone();
            for index in 0..acks.groups.len() {
                match self.decide_acks(key, acks, index) {
                    AckDecision::Pending => is_ready = false,
                    AckDecision::Refused(refusal) => {
                        return Err(Rollback::Ack { request, ack: acks.groups[index].items[0], refusal });
                    }
                    AckDecision::Unchanged(unchanged) => {
                        unchanged.into_iter().for_each(|(item, result)| results[item] = Some(result));
                    }
                    AckDecision::Write(mut write) => {
                        mem::take(&mut write.results).into_iter().for_each(|(item, result)| {
                            results[item] = Some(result);
                        });
                        if let Some(letter) = &write.dead {
                            let is_first = letter_bytes == 0;
                            letter_bytes += letter.record.len();
                            if !is_first && letter_bytes > bytes_max {
                                return Err(Rollback::LetterBytes { bytes_max });
                            }
                        }
                        writes.acks.push(*write);
                    }
                }
            }
            let refused =
                results.iter().enumerate().find_map(|(ack, result)| Some((ack, result.as_ref()?.result.err()?)));
            if let Some((ack, refusal)) = refused {
                return Err(Rollback::Ack { request, ack, refusal });
            }
            writes.results.push(results.into_iter().flatten().collect());
        }
        Ok(is_ready)
    }

    /// Checks the required leases. Those that no ack needs are guarded by a cursor that must not change. Returns whether
    /// all are checked.
    fn check_leases(&mut self, key: OpKey, tx: &TransactionOp, writes: &mut Writes) -> Result<bool, Rollback> {
        let now_us = self.now_us();
        let has =
            |position: &Position, lease: LeaseId| position.live_lease(now_us).is_some_and(|live| live.id == lease);
        for (index, lease) in tx.request.leases.iter().enumerate() {
            let lost = Rollback::Lease { lease: index };
            let Some(lease) = *lease else { return Err(lost) };
            let guarded = writes.acks.iter().map(|write| &write.cursor).chain(&writes.guards);
            if guarded.into_iter().any(|cursor| has(&cursor.position, lease)) {
                continue;
            }
            let Some(rows) = tx.leases.get(&lease) else {
                self.read_own(key, Load::Lease { tenant: tx.tenant(), lease });
                return Ok(false);
            };
            let mut guard = None;
            for row in rows {
                match self.cursor_of(key, tx.tenant(), &row.group, row.partition) {
                    Ok(Some(cursor)) if has(&cursor.position, lease) => guard = Some(cursor),
                    Ok(Some(cursor)) if !self.is_cursor_confirmed(key, cursor.group, cursor.partition) => {
                        return Ok(false);
                    }
                    Ok(Some(_)) | Err(_) => {}
                    Ok(None) => return Ok(false),
                }
            }
            writes.guards.push(guard.ok_or(lost)?);
        }
        Ok(true)
    }

    /// Checks one part of a transaction's pushes. With `reserves`, ordinary pushes to the partition wait if this one has
    /// to: only the partition is missing.
    fn check_bundled_part(&mut self, key: OpKey, tx: &TransactionOp, part: &PushPart, reserves: bool) -> PartCheck {
        let partition = match self.resolve_part(key, tx.tenant(), part) {
            Resolution::Found(partition) => partition,
            Resolution::Pending => return PartCheck::Pending,
            Resolution::Absent => return PartCheck::QueueGone,
        };
        let open = self.bundles.open_append(partition);
        let can_join = open.is_some_and(|open| !tx.alone && !open.is_full() && !open.has_any_id(&part.records));
        if !can_join && self.cache[partition].inflight.any() {
            if reserves {
                self.cache[partition].inflight.reserve(key);
            }
            self.ops.wait(key, Wait::Append(partition));
            return PartCheck::Pending;
        }
        self.check_ids(key, partition, &part.records)
    }

    /// Adds a transaction's writes to a bundle. Without any, it is committed already.
    fn plan_transaction(&mut self, key: OpKey, tx: &mut TransactionOp, writes: Writes) {
        let Writes { partitions, acks, guards, keys, results } = writes;
        let is_repeated = tx.repeats == Some(true);
        tx.keys = keys;
        tx.results.acks = results;
        let letters = if is_repeated { Vec::new() } else { tx.request.letters.clone() };
        let writes_nothing =
            partitions.is_empty() && acks.is_empty() && tx.keys.writes.is_empty() && letters.is_empty();
        if writes_nothing {
            let asks_to_write = tx.request.keys.iter().any(|op| matches!(op, KeyOp::Write { .. }));
            tx.results.wrote_nothing = is_repeated || asks_to_write || !tx.acks.is_empty();
            tx.stage = Stage::Reading;
            self.unlock(mem::take(&mut tx.locks));
            return;
        }
        let now_us = self.now_us();
        let mut plan = self.bundles.take_merged(&partitions);
        tx.results.pushes = vec![PushPartResult { number: 0, messages: Vec::new() }; partitions.len()];
        let mut places: HashMap<_, _> = plan.appends.iter().map(|append| append.partition).zip(0..).collect();
        for (index, (&partition, part)) in partitions.iter().zip(&tx.request.pushes).enumerate() {
            let at = *places.entry(partition).or_insert_with(|| {
                plan.appends.push(self.begin_bundled_append(partition));
                plan.appends.len() - 1
            });
            let row = &self.cache[partition];
            let across_pushes = self.cache[row.queue].row.options.dedup_window_s > 0;
            let append = &mut plan.appends[at];
            let first = if across_pushes { 0 } else { append.ends.len() as u32 };
            append.add_time(part.time_max_ms, now_us);
            let records = 0..part.records.len();
            let messages = records.map(|record| append.take_record(&part.records, record, None, first, now_us));
            let messages = messages.collect();
            append.planned_us = now_us;
            append.parts.push(PartPlan { op: key, part: index, messages });
        }
        let mut cursors = Vec::with_capacity(acks.len() + guards.len());
        for AckWrite { cursor, after, lease, dead, .. } in acks {
            cursors.push(self.plan_bundled_cursor(cursor, after, lease));
            cursors.last_mut().expect("just added").dead = dead;
        }
        for cursor in guards {
            let after = Position { version: self.new_version(), ..cursor.position };
            cursors.push(self.plan_bundled_cursor(cursor, after, cursor.position.lease.map(kept)));
        }
        plan.members.push(Member {
            op: key,
            tenant: tx.tenant(),
            cursors,
            keys: tx.keys.writes.clone(),
            locks: mem::take(&mut tx.locks),
            letters,
            receipt: tx.request.receipt,
        });
        self.bundles.push(plan);
        tx.stage = Stage::Committing;
    }

    /// Starts a segment of a bundle. No other segment of the partition is being built or committed.
    fn begin_bundled_append(&mut self, key: PartitionSlot) -> AppendPlan {
        let mark = self.new_version();
        let partition = &mut self.cache[key];
        let follows = partition.inflight.begin();
        debug_assert!(follows.is_none(), "the partition is free");
        AppendPlan::new(key, partition, None, mark)
    }

    /// Plans a cursor write and locks the cursor.
    fn plan_bundled_cursor(&mut self, cursor: CursorRef, after: Position, lease: Option<LeaseWrite>) -> CursorPlan {
        let CursorRef { group, partition, position } = cursor;
        self.lock_cursor(group, partition);
        self.cursor_plan(group, partition, Some(position.version), after, lease, WritePurpose::Bundle)
    }

    /// The results of a request that was committed before: its pushes are duplicates, its acks change nothing, and its
    /// keys show what they hold now. Returns `None` while rows are being read.
    fn prepare_repeated(&mut self, key: OpKey, tx: &mut TransactionOp) -> Result<Option<Writes>, Rollback> {
        let names = keys::names_to_read(&tx.request.keys, true);
        if tx.rows.is_none() && !names.is_empty() {
            self.read_keys(key, names);
            return Ok(None);
        }
        let mut pushes = Vec::with_capacity(tx.request.pushes.len());
        for part in &tx.request.pushes {
            let partition = match self.resolve_queue(key, tx.tenant(), &part.queue, false) {
                Resolution::Found(queue) => self.resolve_partition(key, queue, &part.partition, false),
                Resolution::Pending => Resolution::Pending,
                Resolution::Absent => Resolution::Absent,
            };
            let (number, known) = match partition {
                Resolution::Pending => return Ok(None),
                Resolution::Absent => (0, vec![None; part.records.len()]),
                Resolution::Found(partition) => {
                    let Some(known) = self.known_ids(key, partition, &part.records) else { return Ok(None) };
                    (self.cache[partition].number, known)
                }
            };
            let number = if known.iter().all(Option::is_some) { number } else { 0 };
            pushes.push(PushPartResult { number, messages: duplicates(&known) });
        }
        tx.results.pushes = pushes;
        let rows = tx.rows.take().unwrap_or_default();
        let held = |name: &KeyName| rows.get(name).cloned().flatten();
        let results = tx.request.keys.iter().map(|op| match op {
            KeyOp::Get(name) => Some(KeyResult::Found(held(name))),
            KeyOp::Write { name, .. } => Some(KeyResult::Written(match held(name) {
                Some(row) => Written { refusal: None, value: Some(row.value), version: row.version },
                None => Written::default(),
            })),
            KeyOp::GetMany { .. } | KeyOp::GetPrefix(_) => None,
        });
        let keys = KeyPlan { results: results.collect(), ..KeyPlan::default() };
        let noop = Acked { result: Ok(AckSuccess { noop: true, ..AckSuccess::default() }), lease_released: false };
        let results = tx.acks.iter().map(|acks| vec![noop.clone(); acks.results.len()]).collect();
        Ok(Some(Writes { keys, results, ..Writes::default() }))
    }

    /// Reads several keys, one operation after the other, and answers when all are read.
    fn read_for_answer(&mut self, key: OpKey, tx: &mut TransactionOp) -> StepResult {
        let tenant = tx.tenant();
        while let Some(index) = tx.keys.results.iter().position(Option::is_none) {
            let left = READ_BYTES_MAX.saturating_sub(tx.read_bytes);
            let result = match &tx.request.keys[index] {
                KeyOp::GetPrefix(range) if left == 0 => {
                    KeyResult::Page { rows: Vec::new(), truncated: true, next_after: range.after.clone() }
                }
                KeyOp::GetPrefix(range) => {
                    self.read_own(key, Load::KeyPage { tenant, range: range.clone(), max_bytes: left as u32 });
                    return StepResult::Pending;
                }
                KeyOp::GetMany { namespace, keys } => {
                    let asked = tx.partial.asked;
                    if asked < keys.len() && left > 0 {
                        let next = &keys[asked..keys.len().min(asked + KEYS_AT_ONCE)];
                        let name = |key: &Arc<str>| KeyName { namespace: Arc::clone(namespace), key: Arc::clone(key) };
                        self.read_keys(key, next.iter().map(name).collect());
                        tx.partial.asked += next.len();
                        return StepResult::Pending;
                    }
                    many(&keys[..asked], asked < keys.len(), &tx.partial.found)
                }
                KeyOp::Get(_) | KeyOp::Write { .. } => unreachable!("it has a result since the commit"),
            };
            tx.keys.results[index] = Some(result);
            tx.partial = Partial::default();
        }
        let keys = mem::take(&mut tx.keys.results).into_iter().flatten().collect();
        let committed = Committed { keys, ..mem::take(&mut tx.results) };
        StepResult::Answer(Answer::Transaction(TransactionOutcome::Committed(committed)))
    }

    /// Reads something for one operation alone, which waits for it.
    fn read_own(&mut self, key: OpKey, load: Load) {
        if self.ops.wait(key, Wait::Own(key)) {
            self.start(Job::Own(key, load.clone()), Work::Load(load));
        }
    }

    pub(super) fn own_read(&mut self, key: OpKey, load: &Load, outcome: Result<Loaded, StoreFailure>) {
        match outcome {
            Ok(loaded) => {
                if let Loaded::Cursors(rows) = &loaded {
                    for (_, row) in rows {
                        self.cursor_read(row.partition, &row.group, Some(row));
                    }
                }
                if let Some(tx) = self.transaction(key) {
                    tx.loaded(load, loaded);
                }
                self.ops.wake(&Wait::Own(key));
            }
            Err(failure) => self.fail_all(&Wait::Own(key), &failure),
        }
    }

    pub(super) fn transaction(&mut self, key: OpKey) -> Option<&mut TransactionOp> {
        match &mut self.ops.get_mut(key)?.kind {
            Kind::Transaction(tx) => Some(tx),
            _ => None,
        }
    }
}

fn duplicates(known: &[Option<(u64, i64)>]) -> Vec<Pushed> {
    let known = known.iter().map(|known| known.unwrap_or_default());
    known.map(|(offset, stamp_us)| Pushed::Duplicate { offset, stamp_us }).collect()
}

/// The result of a read of several keys, of which `keys` were asked for.
fn many(keys: &[Arc<str>], truncated: bool, found: &HashMap<Arc<str>, Option<crate::key::KeyRow>>) -> KeyResult {
    let mut rows: Vec<_> = keys.iter().filter_map(|key| found.get(key).cloned().flatten()).collect();
    rows.sort_by(|a, b| a.key.cmp(&b.key));
    let missing = keys.iter().filter(|key| matches!(found.get(*key), Some(None))).cloned().collect();
    KeyResult::Many { rows, missing, truncated }
}
