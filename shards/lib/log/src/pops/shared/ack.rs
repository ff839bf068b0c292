//! Decides acks at a shared cursor. Each settles only its own message.

use std::{collections::BTreeMap, mem};

use queen_model::{
    id::LeaseId,
    request::{Ack, AckRefusal, AckStatus, AckSuccess, Acked},
    row::{DeadLetter, Lease},
    spans::{Hold, Span},
};

use crate::{
    Core, Feature, OpKey, PartitionSlot, Wait,
    meter::tick,
    ops::{AckGroup, AckOp},
    picker::{Fate, Ledger, Limits, Settlement, severity},
    pops::{AckOrigin, AckSearch, AckTarget, CursorRef, ack::RETRIES_EXHAUSTED, renewal},
    reads::segment_at,
    rows::ReadFor,
};

const NOOP: AckSuccess = AckSuccess { noop: true, dead: false, conflated: None };

/// What one group of acks does to a shared cursor.
pub(crate) struct SharedAcks {
    pub(crate) cursor: CursorRef,
    pub(crate) letters: Vec<DeadLetter>,
    /// Their results if that is stored, by place in the request.
    pub(crate) results: Vec<(usize, Acked)>,
    settled: Vec<(u64, Settlement)>,
    /// The leases of messages that have failed. The published clients skip the rest of such a batch.
    released: Vec<LeaseId>,
    renewed: Option<Lease>,
    /// Whether the results only hold if no other broker has changed the shelf.
    needs_write: bool,
}

impl SharedAcks {
    pub(crate) fn changes_nothing(&self) -> bool {
        self.settled.is_empty() && !self.needs_write
    }

    pub(crate) fn drop_changes(&mut self) {
        (self.letters, self.settled, self.released, self.renewed) = Default::default();
    }

    /// Decides which of the live leases in these spans are renewed, and which have anything to release. Returns how many
    /// messages each has afterwards.
    fn decide_leases(&mut self, own: &[Span], now_us: i64) -> BTreeMap<LeaseId, u64> {
        let mut left = BTreeMap::<LeaseId, u64>::new();
        for (span, lease) in own.iter().filter_map(|span| Some((span, span.hold.live_lease(now_us)?))) {
            *left.entry(lease.id).or_default() += span.to - span.from;
        }
        for lease in self.settled.iter().filter_map(|&(offset, _)| Span::find(own, offset)?.hold.live_lease(now_us)) {
            left.entry(lease.id).and_modify(|left| *left -= 1);
            self.renewed = renewal::after_ack(lease, now_us);
        }
        self.released.retain(|lease| left.get_mut(lease).is_some_and(|left| mem::take(left) > 0));
        left
    }

    /// Returns whether messages are to be delivered again.
    pub(crate) fn apply(&self, ledger: &mut Ledger) -> bool {
        self.settled.iter().for_each(|&(offset, settlement)| ledger.settle(offset..offset + 1, settlement));
        self.released.iter().for_each(|&lease| ledger.release(lease));
        self.renewed.into_iter().for_each(|lease| ledger.extend(0..u64::MAX, lease));
        !self.released.is_empty() || self.settled.iter().any(|(_, settlement)| *settlement != Settlement::Done)
    }
}

/// What an ack names.
#[derive(Clone, Copy)]
enum Named {
    /// A message that it may settle.
    Message(u64),
    /// The same, but retention or compaction has removed it.
    Removed(u64),
    /// Anything else, for which it gets this result.
    Other(Result<AckSuccess, AckRefusal>),
}

impl Named {
    fn offset(self) -> Option<u64> {
        if let Self::Message(offset) | Self::Removed(offset) = self { Some(offset) } else { None }
    }
}

/// The offsets that acks settle, each with its most severe ack. A removed message has none, because it is simply done.
fn verdicts<'a>(acks: impl Iterator<Item = (&'a Ack, Named)>) -> BTreeMap<u64, Option<&'a Ack>> {
    let mut verdicts = BTreeMap::<u64, Option<&Ack>>::new();
    for (ack, named) in acks.inspect(|_| tick()) {
        let Some(offset) = named.offset() else { continue };
        let known = verdicts.entry(offset).or_default();
        if matches!(named, Named::Message(_)) && known.is_none_or(|known| severity(known.status) < severity(ack.status))
        {
            *known = Some(ack);
        }
    }
    verdicts
}

/// Whether acks that name this lease, or none, may settle a span. A lease has expired if it ends by `now_us`.
fn may_settle(span: &Span, named: Option<Option<LeaseId>>, origin: AckOrigin<'_>, now_us: i64) -> bool {
    let holder = span.hold.lease_id().filter(|_| matches!(span.hold, Hold::Released(_)) || span.hold.due_us() > now_us);
    match (named, origin) {
        (Some(named), _) => holder.is_some() && holder == named,
        (None, AckOrigin::Request) => true,
        (None, AckOrigin::Transaction(required)) => {
            holder.is_some() && (required.is_empty() || required.contains(&holder))
        }
    }
}

impl<F: Feature> Core<F> {
    /// Whether acks of a cursor follow these rules. A run that was leased as a whole keeps its own.
    pub(crate) fn are_acks_shared(&self, CursorRef { group, partition, position }: CursorRef) -> bool {
        let has_run = position.lease.is_some() || position.next < position.run_end;
        self.groups[group].spans.has(partition)
            || self.is_open(group, partition)
            || !has_run && self.groups[group].leases_messages(self.cache.queue_of(partition))
    }

    /// Decides one group of acks, and writes nothing. Returns `None` while rows are being read or written.
    pub(crate) fn decide_shared_acks(
        &mut self,
        key: OpKey,
        (ack, index): (&mut AckOp, usize),
        cursor: CursorRef,
        origin: AckOrigin<'_>,
    ) -> Option<SharedAcks> {
        self.cache.expire(cursor.partition, self.mono_us);
        let (ledger, now_us) = (self.ledger(cursor.group, cursor.partition), self.now_us());
        let (acks, group) = (&ack.request.acks, &mut ack.groups[index]);
        // An expired lease still has the messages that nobody else has claimed.
        let expired_by_us = if matches!(origin, AckOrigin::Request) { i64::MIN } else { now_us };
        let own = ledger.spans().iter().filter(|span| may_settle(span, group.lease, origin, expired_by_us));
        let own: Vec<_> = own.copied().collect();
        let targets = self.search_spans(key, (acks, group), cursor, &own, &ledger)?;
        let found =
            targets.iter().filter_map(|target| if let AckTarget::InRun(at) = target { Some(*at) } else { None });
        // Neither a lease nor a transaction has a claim on a shelved message, and they are refused whether it is done or not.
        let may_be_judged = matches!(origin, AckOrigin::Request) && (group.lease.is_none() || !own.is_empty());
        let needs_write =
            may_be_judged && self.unshelve(key, (cursor.group, cursor.partition), &ledger, found.collect())?;
        let named = self.judge_targets((acks, group), targets, cursor, (&own, &ledger), origin);

        let named_acks = || group.items.iter().map(|&item| &acks[item]).zip(named.iter().copied());
        let (letters, results, settled, released) = Default::default();
        let mut decided = SharedAcks { cursor, letters, results, settled, released, renewed: None, needs_write };
        let mut dead = Vec::new();
        for (offset, ack) in verdicts(named_acks()) {
            let span = ledger.span_at(offset).expect("the ack may settle it");
            let (settlement, has_letter) =
                ack.map_or(Some((Settlement::Done, false)), |ack| self.settlement(key, cursor, span, ack))?;
            decided.settled.push((offset, settlement));
            dead.extend(ack.filter(|_| has_letter).map(|ack| (offset, span.failures, ack)));
        }
        let kept = group.search.as_mut().map(|search| &mut search.letters);
        decided.letters = kept.map_or(Some(Vec::new()), |kept| self.copy_letters(key, cursor, &dead, kept))?;
        let uncopied = &dead[decided.letters.len()..];
        let is_uncopied = |offset: u64| uncopied.binary_search_by_key(&offset, |dead| dead.0).is_ok();
        decided.settled.retain(|&(offset, _)| !is_uncopied(offset));

        let lease_at = |offset| ledger.span_at(offset)?.hold.live_lease(now_us);
        let failed = named_acks().filter(|(ack, _)| matches!(ack.status, AckStatus::Failed | AckStatus::Dead));
        decided.released.extend(failed.filter_map(|(_, named)| Some(lease_at(named.offset()?)?.id)));
        let left = decided.decide_leases(&own, now_us);
        let result_of = |named| {
            let (offset, success) = match named {
                Named::Other(result) => return Acked { result, lease_released: false },
                Named::Message(offset) if is_uncopied(offset) => {
                    return Acked { result: Err(AckRefusal::Unavailable), lease_released: false };
                }
                Named::Message(offset) => {
                    let dead = dead.binary_search_by_key(&offset, |dead| dead.0).is_ok();
                    (offset, AckSuccess { dead, ..AckSuccess::default() })
                }
                Named::Removed(offset) => (offset, NOOP),
            };
            Acked { result: Ok(success), lease_released: lease_at(offset).is_some_and(|lease| left[&lease.id] == 0) }
        };
        decided.results = group.items.iter().copied().zip(named.into_iter().map(result_of)).collect();
        Some(decided)
    }

    /// Finds the messages of acks: among those that they may settle, and only failing that elsewhere.
    fn search_spans(
        &mut self,
        key: OpKey,
        (acks, group): (&[Ack], &mut AckGroup),
        cursor: CursorRef,
        own: &[Span],
        ledger: &Ledger,
    ) -> Option<Vec<AckTarget>> {
        let ids: Vec<_> =
            group.items.iter().map(|&item| acks[item].transaction_id.as_deref().expect("it is in a group")).collect();
        let search = AckSearch::resume_in_spans(&mut group.search, ids.len(), &self.groups[cursor.group].name);
        self.search_own_spans(key, search, &ids, cursor.partition, own).then_some(())?;
        if !search.has_found_all_in(own) && !self.confirm_rows(key, cursor) {
            // Another broker may have delivered the messages, or extended their lease.
            group.search = None;
            return None;
        }
        if own.is_empty() && group.lease.is_some() && !self.may_have_removed(cursor) {
            return Some(vec![AckTarget::NotFound; ids.len()]);
        }
        self.search_other_spans(key, search, &ids, cursor.partition, ledger)
    }

    /// Whether a cursor and its partition were read or written since an operation came. If not, it waits for that.
    pub(crate) fn confirm_rows(&mut self, key: OpKey, CursorRef { group, partition, .. }: CursorRef) -> bool {
        if !self.may_cursor_be_old(key, group, partition) {
            return self.confirm_partition(key, partition);
        }
        if self.groups[group].is_busy(partition) {
            self.ops.wait(key, Wait::Cursor(group, partition));
        } else {
            self.need(key, self.row_load(self.cache[partition].id, ReadFor::Group(&self.groups[group].name)));
        }
        false
    }

    fn may_have_removed(&self, CursorRef { partition, .. }: CursorRef) -> bool {
        self.cache[partition].log_start > 0 || self.cache.queue_of(partition).may_be_compacted()
    }

    /// Says what each ack names. The id of a removed message went with it, so an unknown id stands for any that the lease has.
    fn judge_targets(
        &self,
        (acks, group): (&[Ack], &AckGroup),
        targets: Vec<AckTarget>,
        cursor: CursorRef,
        (own, ledger): (&[Span], &Ledger),
        origin: AckOrigin<'_>,
    ) -> Vec<Named> {
        let row = &self.cache[cursor.partition];
        let was_hole = |offset| group.search.as_ref().is_some_and(|search| search.has_seen_hole(offset));
        let is_removed = |offset: u64| offset < row.log_start || was_hole(offset) || row.hole(offset).is_some();
        let mut removed =
            own.iter().flat_map(|span| span.from..span.to).inspect(|_| tick()).filter(|&at| is_removed(at));
        let is_strict = matches!(origin, AckOrigin::Transaction(_));
        let lacks_lease = own.is_empty() && group.lease.is_some();
        // A full bound drops removed messages before their acks come.
        let may_be_dropped = !is_strict
            && group.lease != Some(None)
            && self.may_have_removed(cursor)
            && (own.first().is_none_or(|first| first.from <= row.log_start)
                || self.cache[row.queue].may_be_compacted());
        let judge = |(target, &item): (AckTarget, &usize)| match target {
            AckTarget::InRun(offset) if Span::find(own, offset).is_some() => {
                if is_removed(offset) {
                    Named::Removed(offset)
                } else {
                    Named::Message(offset)
                }
            }
            AckTarget::InRun(offset) if !is_removed(offset) => Named::Other(match acks[item].status {
                _ if is_strict || lacks_lease || ledger.span_at(offset).is_some() => Err(AckRefusal::Lease),
                _ if offset >= ledger.run_end() => Err(AckRefusal::Unresolvable),
                AckStatus::Completed => Ok(NOOP),
                _ => Err(AckRefusal::Committed),
            }),
            _ => match removed.next() {
                Some(offset) => Named::Removed(offset),
                None if may_be_dropped => Named::Other(Ok(NOOP)),
                None => Named::Other(Err(if lacks_lease { AckRefusal::Lease } else { AckRefusal::Unresolvable })),
            },
        };
        targets.into_iter().zip(&group.items).map(judge).collect()
    }

    /// What an ack does to its message, and whether that leaves a dead letter. `None` while the queue's options are read.
    fn settlement(&mut self, key: OpKey, cursor: CursorRef, span: &Span, ack: &Ack) -> Option<(Settlement, bool)> {
        let options = &self.cache.queue_of(cursor.partition).row.options;
        match Limits::of(options).fate(span, ack.status) {
            Fate::Done => Some((Settlement::Done, false)),
            Fate::Rejected => Some((Settlement::Done, true)),
            Fate::GivenUp => {
                let given_up = (Settlement::Done, options.keeps_dead_letters());
                self.confirm_options(key, cursor.partition).then_some(given_up)
            }
            Fate::Retry { has_failed } => {
                Some((self.retry_of(cursor.partition, span, has_failed, ack.retry_after_ms.map(u64::from)), false))
            }
        }
    }

    /// Schedules a retry after the delay that the consumer names, or else after the queue's backoff.
    pub(crate) fn retry_of(
        &mut self,
        partition: PartitionSlot,
        span: &Span,
        has_failed: bool,
        named_delay_ms: Option<u64>,
    ) -> Settlement {
        if let (None, Hold::Delayed(until_us)) = (named_delay_ms, span.hold) {
            return Settlement::Retry { has_failed, at_us: Some(until_us) };
        }
        let nth_failure = has_failed.then(|| i64::from(span.failures) + 1);
        let delay_ms = self.retry_delay_ms(partition, named_delay_ms, nth_failure).unwrap_or(0);
        Settlement::Retry { has_failed, at_us: (delay_ms > 0).then(|| self.delay_end_us(delay_ms)) }
    }

    /// Makes the dead letters of these messages, up to twice the size of a pop. Their segments may not fit into the cache
    /// together, so it keeps what it has while the next one is read, and returns `None`.
    fn copy_letters(
        &mut self,
        key: OpKey,
        CursorRef { group, partition, .. }: CursorRef,
        dead: &[(u64, u32, &Ack)],
        kept: &mut Vec<DeadLetter>,
    ) -> Option<Vec<DeadLetter>> {
        kept.truncate(kept.iter().zip(dead).take_while(|(letter, dead)| letter.offset == dead.0).count());
        let mut bytes: usize = kept.iter().map(|letter| letter.record.len()).sum();
        for &(offset, failures, ack) in &dead[kept.len()..] {
            if bytes / 2 > self.config.answer_bytes_max {
                break;
            }
            if self.cache[partition].segment(offset).is_none() {
                self.need_in_turn(key, segment_at(self.cache[partition].id, offset));
                return None;
            }
            let error = ack.error.as_deref().filter(|error| !error.is_empty()).unwrap_or(RETRIES_EXHAUSTED);
            let letter = self.letter_of((group, partition), offset, failures.into(), error.to_owned());
            queen_coop::spend_bytes(letter.record.len());
            bytes += letter.record.len();
            kept.push(letter);
        }
        Some(mem::take(kept))
    }
}
