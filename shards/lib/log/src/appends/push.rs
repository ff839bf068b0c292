//! Push: finds the partitions, looks for duplicates, and adds the messages to segments.

use queen_coop as coop;
use queen_ids::TenantId;
use queen_model::{
    homes::VALID_US,
    id::Uuid,
    record::{Records, decode},
    request::{Answer, Failure, PushPart, PushPartResult, PushRequest, Pushed},
    segment::{BatchesBuilder, Format},
    store::Load,
};

use super::{
    AppendBody, InflightAppend, Lookup, Originals, SegmentTransactions, Verdicts,
    ids::{CLOCK_SKEW_US, time_of_id},
};
use crate::{
    Core, Feature, OpKey, PartitionSlot, Resolution, StepResult, Wait,
    meter::{HashMap, HashSet, tick},
    ops::{PartState, PushOp},
    rights::required_queues,
    rows::Partition,
    writes::{AppendPlan, Class, MessagePlan, PartPlan, Route},
};

/// The result of checking one part of a push.
pub(crate) enum PartCheck {
    /// The part can be planned. Has the partition, and for each message that is a duplicate the offset and the
    /// timestamp of the original.
    Ready(PartitionSlot, Vec<Option<(u64, i64)>>),
    /// Something is being read, created or written.
    Pending,
    /// The queue that it demands is gone.
    QueueGone,
}

impl<F: Feature> Core<F> {
    /// Checks that the queues exist which a push may not create. Returns `None` if it may go on.
    pub(crate) fn check_push(&mut self, key: OpKey, push: &mut PushOp) -> Option<StepResult> {
        if !push.is_unchecked {
            return None;
        }
        let step = self.require_queues(key, push.request.tenant, required_queues(&push.request.parts));
        push.is_unchecked = step.is_some();
        step
    }

    pub(crate) fn step_push(&mut self, key: OpKey, push: &mut PushOp) -> StepResult {
        let mut stalled = false;
        for index in 0..push.parts.len() {
            if !matches!(push.parts[index], PartState::Todo) {
                continue;
            }
            // A wide push would otherwise check all its parts again for each step.
            if stalled && matches!(self.ops[key].class, Class::Wide { .. })
                || self.push_order.is_behind(key, &push.request, index)
            {
                stalled = true;
                break;
            }
            let part = &push.request.parts[index];
            match self.check_part(key, push.request.tenant, part) {
                PartCheck::Pending => {}
                PartCheck::QueueGone if part.must_exist => return Failure::needs_create(&part.queue).into(),
                PartCheck::QueueGone => {
                    push.verdicts.withdraw(index);
                    push.parts[index] = PartState::Done { number: 0, messages: Vec::new() };
                    push.left -= 1;
                }
                PartCheck::Ready(partition, _) if !self.could_be_repeated(key, partition, &part.records) => {
                    return Failure::Unavailable("the queue's deduplication window is too short for a home".into())
                        .into();
                }
                PartCheck::Ready(partition, known) if !part.batches.is_empty() => {
                    stalled |= self.step_pushed_batches(key, push, index, partition, &known);
                }
                PartCheck::Ready(partition, known) => {
                    let repeats = known.iter().any(Option::is_some);
                    if repeats && !(self.confirm_partition(key, partition) && self.confirm_options(key, partition)) {
                        // The store is asked first. It may have lost the originals, or another broker may have deleted
                        // the queue or shortened its window.
                        continue;
                    }
                    if repeats {
                        let own_ids = self.own_ids(partition, &known);
                        push.own_ids.extend((!own_ids.is_empty()).then_some((index, own_ids)));
                    }
                    if known.iter().all(Option::is_some) {
                        let messages = known.into_iter().flatten();
                        let messages = messages.map(|(offset, stamp_us)| Pushed::Duplicate { offset, stamp_us });
                        self.counters.duplicates += part.records.len() as u64;
                        let number = self.cache[partition].number;
                        push.parts[index] = PartState::Done { number, messages: messages.collect() };
                        push.left -= 1;
                    } else if self.can_plan_writes() {
                        self.plan_part(key, index, partition, &mut push.request.parts[index], known);
                        push.parts[index] = PartState::Committing;
                    } else {
                        stalled = true;
                    }
                }
            }
            if !matches!(push.parts[index], PartState::Todo) {
                self.push_order.remove(key, &push.request, index, &mut self.ops);
            }
        }
        if push.left == 0 {
            if push.request.parts.first().is_some_and(|part| !part.batches.is_empty()) {
                return StepResult::Answer(push.verdicts.answer(&push.request.parts));
            }
            let mut results = push.results();
            self.add_routing(key, push.request.tenant, &push.request.parts, &mut results);
            return StepResult::Answer(Answer::Pushed(results));
        }
        if stalled { self.ops.unfinished(key) } else { StepResult::Pending }
    }

    /// Whether the first broker would find these messages, if they are forwarded and it has to repeat them.
    fn could_be_repeated(&self, key: OpKey, partition: PartitionSlot, records: &Records) -> bool {
        self.terms(key).is_none_or(|terms| terms.until_us.is_none())
            || self.cache.queue_of(partition).row.options.dedup_window_s * 1_000_000
                >= self.config.timeout_us.cast_signed() + 2 * VALID_US
            || (0..records.len()).all(|index| records.get(index).id.is_none())
    }

    fn check_part(&mut self, key: OpKey, tenant: TenantId, part: &PushPart) -> PartCheck {
        let partition = match self.resolve_part(key, tenant, part) {
            Resolution::Found(partition) => partition,
            Resolution::Pending => return PartCheck::Pending,
            Resolution::Absent => return PartCheck::QueueGone,
        };
        if self.wait_for_segment(key, partition, Format::Records, self.route_of(partition)) {
            return PartCheck::Pending;
        }
        if self.may_be_in_commit(partition, &part.records) {
            self.ops.wait(key, Wait::Append(partition));
            return PartCheck::Pending;
        }
        self.check_ids(key, partition, &part.records)
    }

    /// Makes an operation wait if it can neither join the segment that is being built for a partition nor start one.
    /// Returns whether it has to.
    pub(crate) fn wait_for_segment(
        &mut self,
        key: OpKey,
        partition: PartitionSlot,
        format: Format,
        route: Route,
    ) -> bool {
        let (open, taken) = (self.commits.open_append(partition), self.cache[partition].inflight.route());
        let is_new = open.is_none();
        if open.is_some_and(|append| append.format != format) || taken.is_some_and(|taken| taken != route) {
            // Otherwise a steady stream in one format, or on one route, would keep the other one out.
            self.cache[partition].inflight.reserve(key);
            self.await_appends(key, partition);
        } else if open.map_or_else(|| taken.is_some() && !self.can_follow(partition), AppendPlan::is_full) {
            self.await_appends(key, partition);
        } else if route == Route::Direct && !self.commits.has_room_in(self.direct_batch_of(partition), self.mono_us) {
            self.commits.direct_mut().wait(key);
        } else {
            return is_new && self.yield_to_other_brokers(key, partition, format == Format::Records);
        }
        true
    }

    /// The last check of a part: finds its duplicates once the end of the partition is known.
    pub(crate) fn check_ids(&mut self, key: OpKey, partition: PartitionSlot, records: &Records) -> PartCheck {
        if self.read_log_end(key, partition) {
            return PartCheck::Pending;
        }
        match self.known_ids(key, partition, records) {
            Some(known) => PartCheck::Ready(partition, known),
            None => PartCheck::Pending,
        }
    }

    /// Looks for duplicates of stored messages. For each record that is a duplicate, returns the original's offset and
    /// timestamp. Returns `None` while the store is asked. The window lies between the two pushes, however long either has
    /// waited in a spool.
    pub(crate) fn known_ids(
        &mut self,
        key: OpKey,
        partition: PartitionSlot,
        records: &Records,
    ) -> Option<Vec<Option<(u64, i64)>>> {
        let queue = self.cache[partition].queue;
        let window_us = self.cache[queue].row.options.dedup_window_s * 1_000_000;
        // The other attempt of a push is no older than the first.
        let sent_us = self.terms(key).map(|terms| terms.sent_us - CLOCK_SKEW_US);
        if window_us == 0 && sent_us.is_none() || records.hashes.iter().all(|&hash| hash == 0) {
            return Some(vec![None; records.len()]);
        }
        let has_time = |index| records.get(index).id.and_then(time_of_id).is_some();
        if self.clock.is_old(self.mono_us) && (0..records.len()).any(has_time) {
            // The segment records how far its ids are ahead of the store's clock, which may have been set since.
            self.need(key, Load::Clock);
            return None;
        }
        let (now_us, row) = (self.now_us(), &self.cache[partition]);
        let is_idle = row.next > 0 && row.stamp_us < now_us - window_us;
        if is_idle && self.is_store_shared() && !self.clock.was_read_since(row.confirmed_by) {
            // Another broker may just have written here, after the store's clock was set back.
            self.need(key, Load::Clock);
            return None;
        }
        let first_us = records.get(0).pushed_us().map_or(now_us, |pushed_us| pushed_us.min(now_us));
        let is_own = |it: &Originals| (it.partition, it.forgotten_by) == (row.id, row.forgotten_by);
        let kept = self.ops[key].originals.iter().position(is_own);
        let mut originals = match kept {
            Some(at) => self.ops[key].originals.swap_remove(at),
            None => Originals { partition: row.id, forgotten_by: row.forgotten_by, found: Default::default() },
        };
        if window_us > 0 {
            self.cache.forget_ids_before(partition, first_us.saturating_sub(window_us));
        }
        let mut known = vec![None; records.len()];
        let mut indexes: Option<Load> = None;
        let mut waits = false;
        for (index, known) in known.iter_mut().enumerate() {
            if records.hashes[index] == 0 {
                continue;
            }
            let record = records.get(index);
            let since_us = match (record.id, sent_us) {
                (None, Some(sent_us)) => sent_us,
                _ if window_us == 0 => continue,
                _ => record.pushed_us().unwrap_or(now_us).saturating_sub(window_us),
            };
            let kept = record.id.and_then(|id| originals.found.get(id)).filter(|(_, stamp_us)| *stamp_us >= since_us);
            let until_us = record.pushed_us().map_or(i64::MAX, |pushed_us| pushed_us.saturating_add(window_us));
            match self.find_hash(key, partition, (records.hashes[index], record.id), since_us, |pushed_us| {
                (since_us..=until_us).contains(&pushed_us)
            }) {
                Lookup::At { offset, stamp_us } => *known = Some((offset, stamp_us)),
                Lookup::Need(_) if kept.is_some() => *known = kept.copied(),
                Lookup::NotFound => {}
                Lookup::Need(load @ Load::Indexes { .. }) => {
                    // The read that goes back the furthest serves all records.
                    indexes = Some(match indexes {
                        Some(other) if since_of(&other) <= since_of(&load) => other,
                        _ => load,
                    });
                }
                Lookup::Need(load) => {
                    self.need_in_turn(key, load);
                    waits = true;
                }
            }
        }
        if let Some(load) = indexes {
            self.start_probe(key, partition, records.hashes.iter().copied().collect::<HashSet<_>>());
            self.need(key, load);
            waits = true;
        }
        if self.ops[key].paced.is_some() {
            let ids = known.iter().enumerate().filter_map(|(at, known)| Some((records.get(at).id?, (*known)?)));
            for (id, original) in ids {
                originals.found.insert(id.into(), original);
            }
            self.ops[key].originals.extend(Some(originals).filter(|originals| !originals.found.is_empty()));
        }
        (!waits).then_some(known)
    }

    /// The ids of those originals of duplicates that timers have appended, by their offsets. Only cached ones are looked
    /// at.
    pub(crate) fn own_ids(&self, partition: PartitionSlot, known: &[Option<(u64, i64)>]) -> Vec<(u64, Uuid)> {
        let own_id = |&(offset, _): &(u64, i64)| {
            let segment = &self.cache[partition].segment(offset)?.segment;
            let record = (segment.format() == Format::Records).then(|| segment.record(offset))?;
            Some((offset, record.message_id?))
        };
        let mut own_ids: Vec<_> = known.iter().flatten().filter_map(own_id).collect();
        own_ids.sort_unstable();
        own_ids
    }

    /// Adds the new messages of a part to the segment that is being built for its partition.
    fn plan_part(
        &mut self,
        op: OpKey,
        part: usize,
        key: PartitionSlot,
        PushPart { records, time_max_ms, .. }: &mut PushPart,
        known: Vec<Option<(u64, i64)>>,
    ) {
        let now_us = self.now_us();
        let across_pushes = self.cache.queue_of(key).row.options.dedup_window_s > 0;
        self.begin_append(key, Format::Records, self.route_of(key));
        self.commits.extend_append(key, |append| {
            append.add_time(*time_max_ms, now_us);
            let has_ids = records.hashes.iter().any(|&hash| hash != 0);
            let messages = if !has_ids && append.ends.is_empty() {
                // The common case is a push without ids. The segment takes over its bytes without a copy.
                *append.bytes.records_mut() = std::mem::take(&mut records.bytes);
                append.ends = std::mem::take(&mut records.ends);
                append.hashes = std::mem::take(&mut records.hashes);
                (append.base..)
                    .take(append.ends.len())
                    .inspect(|_| tick())
                    .map(|offset| MessagePlan::New { offset })
                    .collect()
            } else {
                coop::reserve(append.bytes.records_mut(), records.bytes.len());
                let first = if across_pushes { 0 } else { append.ends.len() as u32 };
                let plans = known.into_iter().enumerate();
                plans.map(|(index, known)| append.take_record(records, index, known, first, now_us)).collect()
            };
            append.planned_us = now_us;
            append.parts.push(PartPlan { op, part, messages });
        });
    }

    /// Starts a segment for a partition unless one is being built, behind the one in commit if there is one.
    pub(crate) fn begin_append(&mut self, key: PartitionSlot, format: Format, route: Route) {
        if self.commits.open_append(key).is_some() {
            return;
        }
        coop::spend(1);
        let mark = self.new_version();
        let partition = &mut self.cache[key];
        let follows = partition.inflight.begin(route);
        let mut append = AppendPlan { format, ..AppendPlan::new(key, partition, follows, mark) };
        if format == Format::Batches {
            append.bytes = AppendBody::Batches(BatchesBuilder::new(append.base, partition.epochs.at(append.base)));
        }
        match route {
            Route::Plain => self.commits.begin_append(append, follows.map(|sent| sent.job)),
            Route::Direct => {
                let batch = self.direct_batch_of(key);
                self.commits.direct_mut().begin_append(batch, append, self.mono_us);
            }
        }
    }
}

impl AppendPlan {
    /// Starts a segment for a partition, behind the one in commit that it follows.
    pub(crate) fn new(key: PartitionSlot, partition: &Partition, follows: Option<InflightAppend>, mark: i64) -> Self {
        Self {
            partition: key,
            id: partition.id,
            base: follows.map_or(partition.next, |sent| sent.next),
            ahead_us: follows.map_or(partition.ahead_us, |sent| sent.ahead_us),
            planned_us: 0,
            floor_us: follows.map_or(0, |sent| sent.floor_us),
            mark,
            follows: follows.map_or(partition.mark, |sent| Some(sent.mark)),
            begins_millisecond: false,
            is_small: true,
            format: Format::Records,
            bytes: AppendBody::Records(Vec::new()),
            batched: 0,
            time_max_ms: None,
            ends: Vec::new(),
            hashes: Vec::new(),
            ids: HashMap::default(),
            parts: Vec::new(),
            transactions: SegmentTransactions::after(follows.map_or(partition.visibility(), |sent| sent.visibility)),
        }
    }

    /// Notes the [latest timestamp](PushPart::time_max_ms) of a part whose records are about to be added. Beside records
    /// that have one, those without count with the present time.
    pub(crate) fn add_time(&mut self, time_max_ms: Option<i64>, now_us: i64) {
        let or_now = |time_ms: Option<i64>| time_ms.unwrap_or(now_us / 1000);
        if self.ends.is_empty() {
            self.time_max_ms = time_max_ms;
        } else if self.time_max_ms.or(time_max_ms).is_some() {
            self.time_max_ms = Some(or_now(self.time_max_ms).max(or_now(time_max_ms)));
        }
    }

    /// Whether it may have a record with the id of one of these.
    pub(crate) fn has_any_id(&self, records: &Records) -> bool {
        !self.ids.is_empty() && records.hashes.iter().any(|hash| *hash != 0 && self.ids.contains_key(hash))
    }

    /// Adds a record, unless it is a duplicate of a stored message or of a record in this segment from position `first`
    /// on.
    pub(crate) fn take_record(
        &mut self,
        records: &Records,
        index: usize,
        known: Option<(u64, i64)>,
        first: u32,
        now_us: i64,
    ) -> MessagePlan {
        tick();
        if let Some((offset, stamp_us)) = known {
            return MessagePlan::StoredDuplicate { offset, stamp_us };
        }
        let (hash, encoded) = (records.hashes[index], records.encoded(index));
        if hash != 0 {
            let id = records.get(index).id;
            let duplicate =
                self.ids.get(&hash).and_then(|at| at.iter().find(|&&at| at >= first && self.id_at(at) == id));
            if let Some(&at) = duplicate {
                return MessagePlan::SegmentDuplicate { offset: self.base + u64::from(at) };
            }
            self.ids.entry(hash).or_default().push(self.ends.len() as u32);
            if let Some(made_us) = id.and_then(time_of_id) {
                // Searches rely on how far the id is ahead of the timestamp. The floor keeps that true if the store's
                // clock has been set back unnoticed.
                self.ahead_us = self.ahead_us.max(made_us - now_us);
                self.floor_us = self.floor_us.max(now_us - CLOCK_SKEW_US);
            }
        }
        let offset = self.base + self.ends.len() as u64;
        coop::append(self.bytes.records_mut(), encoded);
        self.ends.push(u32::try_from(self.bytes.len()).expect("the size of a segment is limited"));
        self.hashes.push(hash);
        MessagePlan::New { offset }
    }

    pub(crate) fn id_at(&self, at: u32) -> Option<&[u8]> {
        let at = at as usize;
        let start = if at == 0 { 0 } else { self.ends[at - 1] as usize };
        decode(&self.bytes.records()[start..self.ends[at] as usize])?.0.id
    }
}

impl PushOp {
    pub(crate) fn new(request: PushRequest) -> Self {
        let parts: Vec<_> = request.parts.iter().map(|_| PartState::Todo).collect();
        // A single part finds out by itself.
        let is_unchecked = parts.len() > 1;
        let (own_ids, verdicts) = (Vec::new(), Verdicts::default());
        Self { left: parts.len(), parts, request, own_ids, verdicts, is_unchecked, is_admitted: false }
    }

    fn results(&mut self) -> Vec<PushPartResult> {
        let parts = self.parts.drain(..).map(|part| match part {
            PartState::Done { number, messages } => PushPartResult { number, messages, ..Default::default() },
            PartState::Todo | PartState::Committing => unreachable!("nothing is left to do"),
        });
        let mut parts: Vec<_> = parts.collect();
        for (part, own_ids) in self.own_ids.drain(..) {
            parts[part].own_ids = own_ids;
        }
        parts
    }
}

fn since_of(load: &Load) -> i64 {
    if let Load::Indexes { since_us, .. } = load { *since_us } else { i64::MAX }
}
