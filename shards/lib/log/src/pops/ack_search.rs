//! Finds the messages that acks name.
//!
//! The segments of a lease may not fit into the cache together. So a search goes through them in order, and keeps what it
//! has found while it waits for the next one.
//!
//! A run may have the same id twice, after a timer has brought a job back or in a queue without deduplication. The first
//! ack with that id means the first message: the later one would complete all that lie between them.
//!
//! A message for another group is not found, even if it lies in the run.

use std::{ops::Range, sync::Arc};

use queen_model::{
    id::{hash_of_id, offset_of_message_id},
    row::DeadLetter,
    spans::Span,
    store::Load,
};

use crate::{
    Core, Feature, OpKey, PartitionSlot,
    appends::Lookup,
    meter::{HashMap, tick},
    picker::{Ledger, Position},
    reads::segments_from,
    rows::{CachedSegment, Partition},
};

/// Acks find messages that are up to this old, even if the queue's deduplication window is shorter.
const ACK_INDEX_S: i64 = 900;

/// Where the message of an ack is.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum AckTarget {
    /// In the delivered run, at this offset.
    InRun(u64),
    /// Below the cursor.
    Passed,
    /// Presumably in one of the run's holes. Its id went with it.
    Removed,
    NotFound,
}

/// What is known of the messages of one group of acks.
#[derive(Debug)]
pub(crate) struct AckSearch {
    scope: Scope,
    group: Arc<str>,
    /// One for each ack.
    targets: Vec<Option<AckTarget>>,
    /// The run is searched up to this offset.
    offset: u64,
    /// Whether that part has a hole, and the offset after its last message.
    has_hole: bool,
    messages_end: u64,
    /// The offsets of the holes in its own spans, in order. Their segments may have left the cache by its end.
    holes: Vec<u64>,
    /// The dead letters that the acks make. They are kept while those of other acks are read.
    pub(crate) letters: Vec<DeadLetter>,
}

/// What a search goes through. Spans change with every neighbour's ack, so what it finds there is judged anew each time.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Scope {
    /// The run of the cursor with this version.
    Run(i64),
    OwnSpans,
    AllSpans,
}

/// The acks that have no target yet, each with its place among `ids`.
struct Wanted<'a> {
    ids: &'a [&'a str],
    /// Sorted.
    by_hash: Vec<(u64, usize)>,
    /// Those whose id may be a message id, with the offset in that. The lowest comes last.
    by_offset: Vec<(u64, usize)>,
    left: usize,
}

impl AckSearch {
    /// Goes on with a search if it was made for this cursor, or begins one.
    pub(crate) fn resume<'a>(
        search: &'a mut Option<Self>,
        acks: usize,
        position: &Position,
        group: &Arc<str>,
    ) -> &'a mut Self {
        let scope = Scope::Run(position.version);
        search.take_if(|search| search.scope != scope);
        search.get_or_insert_with(|| Self::new(scope, acks, position.next, group))
    }

    /// The same for a cursor with spans.
    pub(crate) fn resume_in_spans<'a>(search: &'a mut Option<Self>, acks: usize, group: &Arc<str>) -> &'a mut Self {
        search.take_if(|search| matches!(search.scope, Scope::Run(_)));
        search.get_or_insert_with(|| Self::new(Scope::OwnSpans, acks, 0, group))
    }

    fn new(scope: Scope, acks: usize, offset: u64, group: &Arc<str>) -> Self {
        let (group, targets) = (Arc::clone(group), vec![None; acks]);
        Self {
            scope,
            group,
            targets,
            offset,
            has_hole: false,
            messages_end: offset,
            holes: Vec::new(),
            letters: Vec::new(),
        }
    }

    fn is_finished(&self) -> bool {
        !self.targets.contains(&None)
    }

    pub(crate) fn has_seen_hole(&self, offset: u64) -> bool {
        self.holes.binary_search(&offset).is_ok()
    }

    pub(crate) fn has_found_all_in(&self, spans: &[Span]) -> bool {
        self.targets
            .iter()
            .all(|target| matches!(target, Some(AckTarget::InRun(at)) if Span::find(spans, *at).is_some()))
    }

    /// The targets of a finished search. Ids that were not found are taken for those of removed messages, if the run has
    /// holes. If nothing but holes is left of it behind the other acks, they stand for its end, so that the lease ends with
    /// them.
    pub(crate) fn targets(&self, position: &Position) -> impl Iterator<Item = AckTarget> {
        let targets = self.targets.iter().flatten().copied();
        let mut unknown = AckTarget::NotFound;
        if self.has_hole {
            let ends = targets.clone().map(|target| if let AckTarget::InRun(at) = target { at + 1 } else { 0 });
            let acked = ends.fold(position.next, u64::max);
            let is_rest_removed = self.messages_end <= acked && self.offset >= position.run_end;
            let ends_lease = is_rest_removed && acked < position.run_end;
            unknown = if ends_lease { AckTarget::InRun(position.run_end - 1) } else { AckTarget::Removed };
        }
        targets.map(move |target| if target == AckTarget::NotFound { unknown } else { target })
    }

    pub(crate) fn has_unknown_id(&self) -> bool {
        self.targets.contains(&Some(AckTarget::NotFound))
    }

    fn wanted<'a>(&self, ids: &'a [&'a str], number: u64) -> Wanted<'a> {
        let open = || ids.iter().inspect(|_| tick()).enumerate().filter(|(at, _)| self.targets[*at].is_none());
        let mut by_hash: Vec<_> = open().map(|(at, id)| (hash_of_id(id.as_bytes()), at)).collect();
        let by_offset = open().filter_map(|(at, id)| Some((offset_of_message_id(id, number)?, at)));
        let mut by_offset: Vec<_> = by_offset.filter(|&(offset, _)| offset >= self.offset).collect();
        by_hash.sort_unstable();
        by_offset.sort_unstable_by(|one, other| other.cmp(one));
        Wanted { ids, left: by_hash.len(), by_hash, by_offset }
    }

    /// Searches a segment up to `end`, or until nothing is wanted any more.
    fn read(
        &mut self,
        wanted: &mut Wanted<'_>,
        CachedSegment { segment, hashes, .. }: &CachedSegment,
        end: u64,
        number: u64,
    ) {
        let (offsets, ids) = (self.offset..end, wanted.ids);
        let reader = Some(&*self.group);
        let has_id = |offset, at: usize| {
            segment.has_id(offset, ids[at].as_bytes(), number) && segment.hidden_at(offset, reader).is_none()
        };
        while let Some((offset, at)) = wanted.by_offset.pop_if(|(offset, _)| *offset < end) {
            tick();
            if self.targets[at].is_none()
                && offset >= offsets.start
                && (has_id(offset, at) || segment.hole_at(offset).is_some())
            {
                self.targets[at] = Some(AckTarget::InRun(offset));
                wanted.left -= 1;
            }
        }
        self.offset = end;
        if segment.is_gap() {
            return;
        }
        self.has_hole |= segment.count_in(offsets.clone()) < end - offsets.start;
        if self.has_hole && self.scope == Scope::OwnSpans {
            self.holes.extend(offsets.clone().inspect(|_| tick()).filter(|&at| segment.hole_at(at).is_some()));
        }
        for run in segment.runs_for(offsets, reader) {
            self.messages_end = run.to;
            let hashes = hashes.get(segment.index_of(run.from)..).unwrap_or_default();
            for (&hash, offset) in hashes.iter().zip(run.from..run.to) {
                tick();
                if wanted.left == 0 {
                    return;
                }
                let first = wanted.by_hash.partition_point(|&(other, _)| other < hash);
                let mut same = wanted.by_hash[first..].iter().take_while(|&&(other, _)| other == hash);
                if let Some(&(_, at)) = same.find(|&&(_, at)| self.targets[at].is_none() && has_id(offset, at)) {
                    self.targets[at] = Some(AckTarget::InRun(offset));
                    wanted.left -= 1;
                }
            }
        }
    }

    /// Gives acks that repeat an id more often than the run does the last message with it.
    fn fill_repeats(&mut self, ids: &[&str]) {
        let mut last = HashMap::default();
        for (id, target) in ids.iter().zip(&mut self.targets) {
            match *target {
                Some(found) => drop(last.insert(*id, found)),
                None => *target = last.get(id).copied(),
            }
        }
    }
}

impl<F: Feature> Core<F> {
    /// Takes a search as far as the cache allows. Returns whether it is finished; otherwise the operation waits.
    pub(crate) fn search_acked(
        &mut self,
        key: OpKey,
        search: &mut AckSearch,
        ids: &[&str],
        partition: PartitionSlot,
        position: &Position,
    ) -> bool {
        if !self.search_ranges(key, search, ids, partition, std::iter::once(position.next..position.run_end)) {
            return false;
        }
        self.search_log(key, search, ids, partition, position.next..position.run_end);
        search.is_finished()
    }

    /// Searches the spans that the acks may settle. Returns whether it is through them; otherwise the operation waits.
    pub(crate) fn search_own_spans(
        &mut self,
        key: OpKey,
        search: &mut AckSearch,
        ids: &[&str],
        partition: PartitionSlot,
        own: &[Span],
    ) -> bool {
        search.scope != Scope::OwnSpans
            || self.search_ranges(key, search, ids, partition, own.iter().map(|span| span.from..span.to))
    }

    /// Looks for the remaining ids in all spans, and then in the index. Whatever is still there counts as in
    /// the run. Returns `None` while the operation waits.
    pub(crate) fn search_other_spans(
        &mut self,
        key: OpKey,
        search: &mut AckSearch,
        ids: &[&str],
        partition: PartitionSlot,
        ledger: &Ledger,
    ) -> Option<Vec<AckTarget>> {
        if search.scope == Scope::OwnSpans {
            (search.scope, search.offset) = (Scope::AllSpans, 0);
        }
        if self.search_ranges(key, search, ids, partition, ledger.spans().iter().map(|span| span.from..span.to)) {
            self.search_log(key, search, ids, partition, self.cache[partition].log_start..u64::MAX);
        }
        search.targets.iter().copied().collect()
    }

    /// Searches messages that are delivered and not done. Returns `false` while a segment is being read.
    fn search_ranges(
        &mut self,
        key: OpKey,
        search: &mut AckSearch,
        ids: &[&str],
        partition: PartitionSlot,
        ranges: impl Iterator<Item = Range<u64>>,
    ) -> bool {
        if search.is_finished() {
            return true;
        }
        let (row, mut wanted) = (&self.cache[partition], None::<Wanted<'_>>);
        for Range { start, end } in ranges {
            let to = end.min(row.stable());
            search.offset = search.offset.max(start).max(row.log_start);
            while search.offset < to {
                let Some(cached) = row.segment(search.offset) else {
                    let load = segments_from(row.id, search.offset);
                    if self.is_absent(key, &load) {
                        break;
                    }
                    self.need_in_turn(key, load);
                    return false;
                };
                let wanted = wanted.get_or_insert_with(|| search.wanted(ids, row.number));
                search.read(wanted, cached, cached.segment.next().min(to), row.number);
                if wanted.left == 0 {
                    return true;
                }
            }
        }
        search.fill_repeats(ids);
        true
    }

    /// Looks for the ids that the run does not have.
    fn search_log(
        &mut self,
        key: OpKey,
        search: &mut AckSearch,
        ids: &[&str],
        partition: PartitionSlot,
        run: Range<u64>,
    ) {
        let options = &self.cache.queue_of(partition).row.options;
        let reach_s = options.dedup_window_s.max(options.completed_retention_s).max(ACK_INDEX_S);
        let since_us = self.now_us() - reach_s * 1_000_000;
        let (mut is_probing, reader) = (false, Some(&*search.group));
        for (id, target) in ids.iter().zip(&mut search.targets).filter(|(_, target)| target.is_none()) {
            *target = match self.find_id(key, partition, id.as_bytes(), since_us, |_| true) {
                Lookup::At { offset, .. } if self.cache[partition].hidden_at(offset, reader).is_some() => {
                    Some(AckTarget::NotFound)
                }
                Lookup::At { offset, .. } if offset < run.start => Some(AckTarget::Passed),
                Lookup::At { offset, .. } if offset < run.end => Some(AckTarget::InRun(offset)),
                Lookup::NotFound if hole_of(&self.cache[partition], id).is_some_and(|at| at < run.start) => {
                    Some(AckTarget::Passed)
                }
                Lookup::At { .. } | Lookup::NotFound => Some(AckTarget::NotFound),
                Lookup::Need(load @ Load::Indexes { .. }) => {
                    if !std::mem::replace(&mut is_probing, true) {
                        self.start_probe(key, partition, ids.iter().map(|id| hash_of_id(id.as_bytes())).collect());
                    }
                    self.need(key, load);
                    None
                }
                Lookup::Need(load) => {
                    self.need_in_turn(key, load);
                    None
                }
            };
        }
    }
}

/// The offset in a message id, if there is a cached hole.
fn hole_of(partition: &Partition, id: &str) -> Option<u64> {
    offset_of_message_id(id, partition.number).filter(|&offset| partition.hole(offset).is_some())
}
