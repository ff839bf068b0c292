//! A minimal store in memory. It does what the databases do, and checks the guarantees on every write.

mod bodies;
mod caching;
pub mod compaction;
mod pending;
mod sharing;
mod spans;
mod timers;
mod transactions;

use std::{
    cell::Cell,
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use queen_ids::TenantId;
use queen_model::{
    bundle::{Bundle, BundlePart, BundleWritten, Bundled, KeyChange, KeyExpectation},
    groups::{ChangedGroup, GroupAction, GroupChange, GroupChanged, GroupStep, SeekTarget},
    id::{PartitionId, QueueId, Uuid},
    kafka::{
        epochs::{Cut, LogEnd, SuspectedLoss},
        producers::is_snapshot,
        transactions::Visibility,
    },
    key::{KeyName, KeyRow},
    options::QueueOptions,
    retention::{QUEUES_PER_PAGE, Retain, StartChange, Trim, Trimmed},
    row::{CursorRow, DeadLetter, Failures, GroupRow, IndexRow, Lease, PartitionRow, QueueRow, SegmentRow},
    spans::Spans,
    store::{
        Admin, AdminOutcome, Batch, ChangedPartition, ChangedStart, Committed, Create, Created, Done, FirstPop,
        GROUPS_PER_QUEUE, HORIZON_LAG_MAX_US, Load, Loaded, Work,
    },
    stored::Packer,
    transaction::{RECEIPT_US, Receipt},
};

use self::{bodies::Bodies, caching::WriteCache, timers::TimerTable, transactions::TransactionTables};

type Key = (PartitionId, Arc<str>);

fn covers(FirstPop { tenant, queue, filter: [namespace, task], .. }: &FirstPop, row: &QueueRow) -> bool {
    let matches = |filter: &Option<Arc<str>>, name| filter.iter().all(|it| it == name);
    *tenant == row.tenant
        && (queue.is_empty() || *queue == row.name)
        && matches(namespace, &row.namespace)
        && matches(task, &row.task)
}

#[derive(Clone, Default)]
pub struct Store {
    pub queues: BTreeMap<QueueId, QueueRow>,
    groups: BTreeMap<(QueueId, Arc<str>), GroupRow>,
    first_pops: Vec<(FirstPop, i64)>,
    pub partitions: BTreeMap<PartitionId, PartitionRow>,
    pub segments: BTreeMap<(PartitionId, u64), SegmentRow>,
    /// The [mark](queen_model::store::Append::mark) of each segment.
    marks: BTreeMap<(PartitionId, u64), i64>,
    tails: BTreeMap<(PartitionId, u64), Vec<u8>>,
    /// The last stable offset behind each segment that has a visibility, by the segment's end.
    stables: BTreeMap<(PartitionId, u64), u64>,
    /// How often a group was registered on a queue of this name.
    pub registrations: BTreeMap<(Arc<str>, Arc<str>), u64>,
    pub cursors: BTreeMap<Key, CursorRow>,
    pub shelves: spans::Shelves,
    pub dead: Vec<DeadLetter>,
    pub removed_letters: BTreeSet<Uuid>,
    changed: BTreeMap<QueueId, i64>,
    /// When each partition was created, or its start last moved.
    started: BTreeMap<PartitionId, i64>,
    dropped: Vec<(Uuid, i64)>,
    /// When operators last changed each group.
    changed_groups: BTreeMap<(QueueId, Arc<str>), i64>,
    /// The version of the last cursor that an operator has moved.
    moved_version: i64,
    numbers: u64,
    /// Each key with its newest version. A deleted key has no row.
    pub keys: BTreeMap<(TenantId, KeyName), (u64, Option<KeyRow>)>,
    receipts: BTreeMap<(TenantId, Receipt), i64>,
    pub timers: TimerTable,
    pub transactions: TransactionTables,
    bodies: Bodies,
    pub cache: WriteCache,
    /// Whether it has lost messages.
    has_lost: bool,
    /// Number of batches in which a write was skipped.
    pub conflicts: u64,
    pub moved_appends: usize,
    pub direct_batches: usize,
    /// Number of rows in the pages that groups have read.
    pub candidates_read: Cell<usize>,
    /// How far its clock is ahead of the true time, and when it was set.
    clock_ahead_us: i64,
    clock_set_us: Vec<u64>,
    /// The true times at which each segment was written and each lease ends.
    pub written_us: BTreeMap<(PartitionId, u64), u64>,
    lease_ends_us: BTreeMap<Key, u64>,
    /// The same without extensions, which a broker may not have heard of yet.
    granted_until_us: BTreeMap<Key, u64>,
    true_us: u64,
}

/// For this long after the store's clock was set, a broker that seldom learns the time may still use the old one.
const CLOCK_UNKNOWN_US: u64 = 60_000_000;

/// A broker may take a lease for expired this long before it is.
const LEASE_MARGIN_US: u64 = 100_000;

impl Store {
    /// One that compresses some bodies, and ends some loads early.
    pub fn varied(seed: u64) -> Self {
        Self { bodies: Bodies::varied(seed), ..Self::default() }
    }

    pub fn queue(&self, tenant: TenantId, name: &str) -> Option<&QueueRow> {
        self.queues.values().find(|row| row.tenant == tenant && &*row.name == name)
    }

    pub fn partition(&self, tenant: TenantId, queue: &str, name: &str) -> Option<&PartitionRow> {
        let queue = self.queue(tenant, queue)?.id;
        self.partitions.values().find(|row| row.queue == queue && &*row.name == name)
    }

    /// Does a piece of work at this true time.
    pub fn work(&mut self, work: &Work, true_us: i64) -> Done {
        self.true_us = true_us.unsigned_abs();
        let now_us = true_us + self.clock_ahead_us;
        self.cache_or_sync(work);
        match work {
            Work::Load(load) => Done::Loaded(self.load(load, now_us)),
            Work::Commit(batch) if batch.until_us.is_some_and(|until_us| until_us < now_us) => {
                let (stamps, cursors) = (vec![None; batch.appends.len()], vec![false; batch.cursors.len()]);
                Done::Committed(Committed { now_us, stamps, moved: Vec::new(), cursors })
            }
            Work::Commit(batch) => Done::Committed(self.commit(batch, now_us)),
            Work::Bundles(bundles) => Done::Bundled(self.bundles(bundles, now_us)),
            Work::Create(creates) => Done::Created(creates.iter().map(|create| self.create(create, now_us)).collect()),
            Work::Admin(admin) => Done::Admin(self.admin(admin, now_us)),
            Work::Convert(conversion) => Done::Converted(conversion.run()),
        }
    }

    /// Sets its clock forward or back.
    pub fn set_clock(&mut self, step_us: i64, true_us: u64) {
        self.clock_ahead_us += step_us;
        self.clock_set_us.push(true_us);
    }

    /// Whether brokers may have used a wrong time at some moment between these true times.
    pub fn clock_was_set(&self, from_us: u64, to_us: u64) -> bool {
        self.clock_set_us.iter().any(|&set_us| set_us + CLOCK_UNKNOWN_US >= from_us && set_us <= to_us)
    }

    /// Whether its clock was never set.
    pub fn clock_is_right(&self) -> bool {
        self.clock_set_us.is_empty()
    }

    /// Whether a group certainly holds a lease at this true time, on a run that has the message at `offset`. Only known
    /// until the clock is set for the first time.
    pub fn is_leased(&self, partition: PartitionId, group: &str, lease: Uuid, offset: u64, true_us: u64) -> bool {
        let key = (partition, group.into());
        let Some(row) = self.cursors.get(&key).filter(|row| row.lease.is_some_and(|held| held.id == lease)) else {
            return false;
        };
        self.granted_until_us[&key] > true_us + LEASE_MARGIN_US
            && self.clock_set_us.is_empty()
            && (row.next.max(self.partitions[&partition].log_start)..row.run_end).contains(&offset)
    }

    /// Whether a group starts after all messages of a partition, by their timestamps. Messages that were stored after
    /// the clock was set back may look older than the group.
    pub fn starts_behind(&self, partition: &PartitionRow, group: &Arc<str>) -> bool {
        let row = self.groups.get(&(partition.queue, Arc::clone(group)));
        row.is_some_and(|row| row.from_us > partition.stamp_us)
    }

    /// Loses all messages of a partition from an offset on, as if restored from a backup.
    pub fn lose(&mut self, id: PartitionId, from: u64) {
        self.has_lost = true;
        self.segments.retain(|(of, base), _| *of != id || *base < from);
        let last = self.segments_of(id).next_back().cloned();
        self.marks.retain(|(of, base), _| *of != id || *base < from);
        let row = self.partitions.get_mut(&id).expect("it is there");
        row.mark = last.as_ref().map(|last| self.marks[&(id, last.base)]);
        (row.next, row.stamp_us) = last.map_or((0, 0), |last| (last.next, last.stamp_us));
    }

    fn groups_of(&self, queue: QueueId) -> Vec<GroupRow> {
        let groups = self.groups.range((queue, "".into())..).take_while(|((of, _), _)| *of == queue);
        groups.take(GROUPS_PER_QUEUE).map(|(_, row)| row.clone()).collect()
    }

    fn with_groups(&self, row: &QueueRow) -> (QueueRow, Vec<GroupRow>) {
        (row.clone(), self.groups_of(row.id))
    }

    fn segments_of(&self, partition: PartitionId) -> impl DoubleEndedIterator<Item = &SegmentRow> {
        self.segments.range((partition, 0)..=(partition, u64::MAX)).map(|(_, row)| row)
    }

    /// Where a group starts that skips what is older than this timestamp. That is never inside a transaction.
    fn offset_at(&self, id: PartitionId, stamp_us: i64) -> u64 {
        let first = self.segments_of(id).find(|row| row.stamp_us >= stamp_us).map(|row| row.base);
        let offset = first.unwrap_or_else(|| self.partitions.get(&id).map_or(0, |row| row.next));
        self.stables.get(&(id, offset)).copied().unwrap_or(offset)
    }

    fn load(&self, load: &Load, now_us: i64) -> Loaded {
        match load {
            Load::Queue { tenant, name } => Loaded::Queue(self.queue(*tenant, name).map(|row| self.with_groups(row))),
            Load::Group { queue, group } => Loaded::Group(self.groups.get(&(*queue, Arc::clone(group))).cloned()),
            Load::Discover { tenant, namespace, task, group, from, limit } => {
                let matches = |row: &&QueueRow| {
                    row.tenant == *tenant
                        && row.name >= *from
                        && namespace.as_ref().is_none_or(|namespace| *namespace == row.namespace)
                        && task.as_ref().is_none_or(|task| *task == row.task)
                };
                let mut rows: Vec<_> = self.queues.values().filter(matches).collect();
                rows.sort_by_key(|row| &row.name);
                let found = |row: &QueueRow| Vec::from_iter(self.groups.get(&(row.id, Arc::clone(group))).cloned());
                Loaded::Queues(rows.into_iter().take(*limit as usize).map(|row| (row.clone(), found(row))).collect())
            }
            Load::Partition { queue, name } => {
                let found = self.partitions.values().find(|row| row.queue == *queue && row.name == *name);
                Loaded::Partition(found.cloned())
            }
            Load::PartitionById(id) => Loaded::PartitionById(self.partitions.get(id).map(|row| {
                let (queue, groups) = self.with_groups(&self.queues[&row.queue]);
                (row.clone(), queue, groups)
            })),
            Load::CatchUp(asked) => Loaded::CaughtUp(Box::new(self.catch_up(asked))),
            Load::Partitions { queue, after, limit } => {
                let mut rows: Vec<_> = self
                    .partitions
                    .values()
                    .filter(|row| row.queue == *queue && row.number > *after)
                    .cloned()
                    .collect();
                rows.sort_by_key(|row| row.number);
                rows.truncate(*limit as usize);
                Loaded::Partitions(rows)
            }
            Load::Candidates { queue, group, numbers, limit } => {
                let is_meant =
                    |row: &&PartitionRow| row.queue == *queue && numbers.iter().any(|it| it.contains(&row.number));
                let mut rows: Vec<_> = self.partitions.values().filter(is_meant).collect();
                rows.sort_by_key(|row| row.number);
                self.candidates_read.update(|read| read + rows.len().min(*limit as usize));
                let cursor = |row: &PartitionRow| self.cursors.get(&(row.id, Arc::clone(group))).map(spans::listed);
                Loaded::Candidates(
                    rows.into_iter().take(*limit as usize).map(|row| (row.clone(), cursor(row))).collect(),
                )
            }
            Load::Lease { lease, among, .. } => {
                self.check_among(*lease, among);
                let held = self.cursors.values().filter(|row| spans::has_lease(row, *lease));
                Loaded::Cursors(held.map(|row| (self.partitions[&row.partition].number, spans::listed(row))).collect())
            }
            Load::Keys(names) => {
                Loaded::Keys(names.iter().map(|(tenant, name)| self.key(*tenant, name, now_us).cloned()).collect())
            }
            Load::KeyPage { tenant, range, .. } => {
                let matches = |name: &KeyName| {
                    name.namespace == range.namespace
                        && name.key.starts_with(&*range.prefix)
                        && range.after.as_ref().is_none_or(|after| name.key > *after)
                };
                let names = self.keys.keys().filter(|(of, name)| of == tenant && matches(name));
                let rows: Vec<_> = names.filter_map(|(_, name)| self.key(*tenant, name, now_us)).cloned().collect();
                let limit = range.limit as usize;
                Loaded::KeyPage { truncated: rows.len() > limit, rows: rows.into_iter().take(limit).collect() }
            }
            Load::Timers(load) => Loaded::Timers(self.timers.load(load, now_us)),
            Load::Receipt(tenant, receipt) => {
                Loaded::Receipt(self.receipts.get(&(*tenant, *receipt)).is_some_and(|&until_us| until_us > now_us))
            }
            Load::Shelf(read) => Loaded::Shelf(self.shelves.read(read)),
            Load::Cursor { partition, group } => {
                Loaded::Cursor(self.cursors.get(&(*partition, Arc::clone(group))).map(spans::loaded))
            }
            Load::Segments { partition, from, max_bytes, limit } => {
                let log_start = self.partitions.get(partition).map_or(0, |row| row.log_start);
                let mut bytes = 0;
                let mut rows = Vec::new();
                let wanted = |row: &&SegmentRow| row.next > *from && row.next > log_start;
                for row in self.segments_of(*partition).filter(wanted).take(*limit as usize) {
                    if !rows.is_empty() && bytes + row.data.len() > *max_bytes as usize {
                        break;
                    }
                    bytes += row.data.len();
                    rows.push(row.clone());
                }
                Loaded::Segments(self.bodies.loaded(rows))
            }
            Load::Indexes { partition, since_us, below } => {
                let mut rows = Vec::new();
                for row in self.segments_of(*partition).rev().filter(|row| row.base < *below) {
                    rows.push(IndexRow {
                        base: row.base,
                        next: row.next,
                        stamp_us: row.stamp_us,
                        hashes: row.hashes.clone(),
                    });
                    // Short pages, so that searches take several.
                    if row.stamp_us < *since_us || rows.len() == 4 {
                        break;
                    }
                }
                Loaded::Indexes(rows)
            }
            Load::OffsetAt { partition, stamp_us } => Loaded::Offset(self.offset_at(*partition, *stamp_us)),
            Load::Tails { partition, below } => {
                let older = self.tails.range((*partition, 0)..(*partition, *below)).rev().map(|(_, tail)| tail);
                let changes = older.clone().take_while(|tail| !is_snapshot(tail)).count();
                Loaded::Tails(older.take(changes + 1).cloned().collect())
            }
            Load::Aborted { partition, from } => Loaded::Aborted {
                ranges: self.transactions.aborted_from(*partition, *from),
                log_start: self.partitions.get(partition).map_or(0, |row| row.log_start),
            },
            Load::KafkaMembers(_) => Loaded::KafkaMembers(false),
            Load::Pending { queue, span, .. } => Loaded::Pending(self.pending_page(*queue, *span)),
            Load::Freed(queue, acks) => Loaded::Freed(self.pending(*queue, &[]) - self.pending(*queue, acks)),
            Load::FacadeUse(_) => Loaded::FacadeUse(queen_model::kafka::groups::FacadeUse::default()),
            Load::Clock => Loaded::Clock(now_us),
            Load::RetentionQueues { after } => {
                let retains = |options: &QueueOptions| {
                    options.retention_enabled || options.max_wait_s > 0 || options.size_limit_bytes().is_some()
                };
                let queues = self.queues.values().filter(|row| row.id > *after && retains(&row.options));
                Loaded::Queues(queues.take(QUEUES_PER_PAGE as usize).map(|row| (row.clone(), Vec::new())).collect())
            }
            Load::TopicsWithRetentionBytes { .. } => unreachable!("the log does not ask for them"),
            Load::Changed { since_us, queues, .. } => {
                let mut changes = self.changes(*since_us, now_us);
                if let (Loaded::Changed { partitions, .. }, Some(queues)) = (&mut changes, queues) {
                    partitions.retain(|changed| queues.contains(&changed.queue));
                }
                changes
            }
        }
    }

    fn check_among(&self, lease: Uuid, among: &[Key]) {
        let mut held = self.cursors.iter().filter(|(_, row)| spans::has_lease(row, lease));
        let is_complete = among.is_empty() || held.all(|(key, _)| among.contains(key));
        assert!(is_complete || self.has_lost, "the log names all cursors of a lease, or none");
    }

    fn changes(&self, since_us: i64, now_us: i64) -> Loaded {
        let changed = self.partitions.values().filter(|row| row.stamp_us >= since_us && row.next > 0);
        let partitions: Vec<_> = changed
            .map(|row| ChangedPartition {
                queue: row.queue,
                partition: row.id,
                number: row.number,
                next: row.next,
                stamp_us: row.stamp_us,
                visibility: row.visibility,
            })
            .collect();
        let queues = self.changed.iter().filter(|(_, at_us)| **at_us >= since_us).map(|(id, _)| *id);
        let queues: Vec<_> = queues.filter_map(|id| self.queues.get(&id).cloned()).collect();
        let dropped: Vec<_> = self.dropped.iter().filter(|(_, at_us)| *at_us >= since_us).map(|(id, _)| *id).collect();
        let groups = self.changed_groups.iter().filter(|(_, at_us)| **at_us >= since_us);
        let groups: Vec<_> = groups.filter_map(|((queue, group), _)| self.changed_group(*queue, group)).collect();
        let starts = self.partitions.values().filter(|row| self.started[&row.id] >= since_us);
        let starts: Vec<_> = starts
            .map(|row| ChangedStart {
                queue: row.queue,
                partition: row.id,
                log_start: row.log_start,
                epoch: row.epochs.current(),
            })
            .collect();
        let is_quiet =
            partitions.is_empty() && starts.is_empty() && queues.is_empty() && dropped.is_empty() && groups.is_empty();
        let is_recent = (now_us - HORIZON_LAG_MAX_US..=now_us).contains(&since_us);
        let safe_us = if is_quiet && is_recent { since_us } else { now_us };
        Loaded::Changed { now_us, safe_us, partitions, starts, queues, dropped, groups }
    }

    fn commit(&mut self, batch: &Batch, now_us: i64) -> Committed {
        assert!(batch.appends.is_sorted_by(|a, b| a.partition < b.partition), "appends are sorted, one per partition");
        assert!(batch.cursors.is_sorted_by(|a, b| (a.partition, &a.group) < (b.partition, &b.group)));
        if batch.is_direct {
            check_direct(batch);
            self.direct_batches += 1;
        }
        let (mut stamps, mut moved) = (Vec::new(), Vec::new());
        for (at, append) in batch.appends.iter().enumerate() {
            let (at_end, passed) = self.moved(batch, at).unzip();
            moved.extend(passed);
            let append = at_end.as_ref().unwrap_or(append);
            let Some(partition) = self.partitions.get_mut(&append.partition) else {
                stamps.push(None);
                continue;
            };
            if partition.next != append.base || append.follows.is_some() && append.follows != partition.mark {
                let is_known = self.has_lost || append.follows.is_some();
                assert!(is_known || partition.next > append.base, "no append is planned after the end");
                stamps.push(None);
                continue;
            }
            self.cache.check_epoch(partition, &self.queues[&partition.queue]);
            self.marks.insert((append.partition, append.base), append.mark);
            let is_known = self.has_lost || append.follows.is_some();
            assert!(is_known || partition.stamp_us <= append.floor_us, "the end is known");
            let stamp_us = append.floor_us.max(now_us).max(partition.stamp_us);
            partition.next = append.next;
            partition.stamp_us = stamp_us;
            partition.mark = Some(append.mark);
            partition.ahead_us = append.ahead_us;
            partition.has_tail = !append.tail.is_empty();
            partition.visibility = append.visibility;
            self.stables.extend(append.visibility.map(|it| ((append.partition, append.next), it.stable)));
            self.transactions
                .aborted
                .extend(append.aborted.iter().map(|range| ((append.partition, range.last), *range)));
            self.tails.insert((append.partition, append.base), append.tail.clone());
            let row = SegmentRow {
                partition: append.partition,
                base: append.base,
                next: append.next,
                stamp_us,
                hashes: append.hashes.clone(),
                data: self.bodies.stored(&append.data),
            };
            assert!(self.segments.insert((append.partition, append.base), row).is_none());
            self.written_us.insert((append.partition, append.base), self.true_us);
            stamps.push(Some(stamp_us));
        }
        let mut cursors = Vec::new();
        for write in &batch.cursors {
            let key = (write.partition, Arc::clone(&write.group));
            let before = self.cursors.get(&key);
            let needed = write.needs_append.is_none_or(|append| stamps[append].is_some());
            let Some(partition) = self.partitions.get(&write.partition) else {
                cursors.push(false);
                continue;
            };
            if before.map(|row| row.version) != write.expect || !needed {
                cursors.push(false);
                continue;
            }
            let until_us =
                |lease: queen_model::store::LeaseWrite| lease.floor_us.max(now_us.saturating_add(lease.for_us));
            let lease =
                write.lease.map(|lease| Lease { id: lease.id, until_us: until_us(lease), length_us: lease.length_us });
            assert!(write.next <= write.run_end && write.run_end <= partition.next.max(write.next), "{write:?}");
            let spans = spans::after(write, before);
            // The model in `message_leases` checks how spans change.
            if let Some(before) = before.filter(|before| before.spans.is_none() && write.spans.is_none()) {
                let is_taken_back = before.lease.is_none() && lease.is_none() && write.consumed < before.consumed;
                assert!(before.next <= write.next || is_taken_back, "a cursor never goes back: {before:?} {write:?}");
                let end_us = self.lease_ends_us.get(&key).copied().unwrap_or(0);
                let may_be_wrong = self.clock_was_set(self.true_us, self.true_us);
                let live = before.lease.filter(|_| end_us > self.true_us && !may_be_wrong);
                if let (Some(live), Some(new)) = (live, lease) {
                    assert_eq!(live.id, new.id, "a live lease is not replaced");
                    let is_shortened = new.until_us < live.until_us && self.clock_is_right();
                    assert!(!is_shortened, "a lease is never shortened: {before:?} {write:?}");
                }
                // An ack may pass the gaps, holes and hidden messages behind a run. The readers check that it passes no more.
                let hides_any = |row: &SegmentRow| Packer::default().unpack(row.clone()).is_ok_and(|it| it.hides_any());
                let has_holes = || self.segments_of(key.0).any(|row| row.hashes.len() % 8 == 1 || hides_any(row));
                let has_transactions = self.stables.range((key.0, 0)..=(key.0, u64::MAX)).next().is_some();
                if live.is_some() && lease.is_none() && write.next > before.next && !has_transactions {
                    assert!(
                        write.run_end <= before.run_end || has_holes(),
                        "autoAck does not pass a live lease's run: {before:?} {write:?}"
                    );
                }
            }
            let row = CursorRow {
                partition: write.partition,
                group: Arc::clone(&write.group),
                version: write.version,
                next: write.next,
                run_end: write.run_end,
                lease,
                failures: write.failures,
                consumed: write.consumed,
                spans,
            };
            if let Some(lease) = write.lease.filter(|lease| lease.for_us > 0) {
                let end_us = self.true_us.saturating_add_signed(lease.for_us);
                self.lease_ends_us.insert(key.clone(), end_us);
                self.granted_until_us.insert(key.clone(), end_us);
            }
            self.cursors.insert(key, row);
            cursors.push(true);
        }
        for (at, write) in batch.shelves.iter().filter(|(at, _)| cursors[*at]) {
            let queen_model::store::CursorWrite { partition, group, .. } = &batch.cursors[*at];
            self.shelves.write(&self.cursors[&(*partition, Arc::clone(group))], write);
        }
        if batch.shelf_rows() % 2 == 1 {
            self.shelves.prune(self.cursors.values());
        }
        for (cursor, letter) in &batch.dead {
            if cursors[*cursor] {
                self.dead.push(letter.clone());
            }
        }
        self.conflicts += u64::from(stamps.iter().any(Option::is_none) || cursors.iter().any(|done| !done));
        self.moved_appends += moved.len();
        Committed { now_us, stamps, moved, cursors }
    }

    fn key(&self, tenant: TenantId, name: &KeyName, now_us: i64) -> Option<&KeyRow> {
        let row = self.keys.get(&(tenant, name.clone()))?.1.as_ref()?;
        row.expires_us.is_none_or(|at_us| at_us > now_us).then_some(row)
    }

    fn bundles(&mut self, bundles: &[Bundle], now_us: i64) -> Bundled {
        let appends = bundles.iter().flat_map(|bundle| &bundle.appends).map(|append| append.partition);
        assert_distinct("partition", appends);
        let cursors = bundles.iter().flat_map(|bundle| &bundle.cursors);
        assert_distinct("cursor", cursors.map(|cursor| (cursor.partition, Arc::clone(&cursor.group))));
        assert_distinct(
            "key",
            bundles.iter().flat_map(|bundle| &bundle.keys).map(|key| (key.tenant, key.name.clone())),
        );
        assert_distinct("dead letter", bundles.iter().flat_map(|bundle| &bundle.letters));
        let timers = bundles.iter().flat_map(|bundle| &bundle.timers);
        assert_distinct("timer", timers.map(|timer| (timer.tenant, &timer.name)));
        assert_distinct("receipt", bundles.iter().flat_map(|bundle| &bundle.receipts));
        // As in PostgreSQL, no bundle sees what another one of the same commit writes.
        let misfits: Vec<_> = bundles.iter().map(|bundle| self.misfit(bundle, now_us)).collect();
        let outcomes = bundles.iter().zip(misfits).map(|(bundle, misfit)| match misfit {
            Some(part) => {
                self.conflicts += 1;
                Err(part)
            }
            None => Ok(self.write(bundle, now_us)),
        });
        Bundled { now_us, outcomes: outcomes.collect() }
    }

    /// The first part of a bundle that does not fit.
    fn misfit(&self, bundle: &Bundle, now_us: i64) -> Option<BundlePart> {
        let append = bundle.appends.iter().position(|append| {
            self.partitions.get(&append.partition).is_none_or(|partition| {
                partition.next != append.base || append.follows.is_some() && append.follows != partition.mark
            })
        });
        let cursor = bundle.cursors.iter().position(|write| {
            let before = self.cursors.get(&(write.partition, Arc::clone(&write.group)));
            before.map(|row| row.version) != write.expect || !self.partitions.contains_key(&write.partition)
        });
        let key = bundle.keys.iter().position(|write| {
            let row = self.key(write.tenant, &write.name, now_us);
            match write.expect {
                KeyExpectation::Any => false,
                KeyExpectation::Absent => row.is_some(),
                KeyExpectation::Version(version) => row.is_none_or(|row| row.version != version),
            }
        });
        let letter = bundle.letters.iter().position(|id| self.dead.iter().all(|letter| letter.id != *id));
        let receipt = bundle
            .receipts
            .iter()
            .position(|receipt| self.receipts.get(receipt).is_some_and(|&until_us| until_us > now_us));
        let parts = [
            append.map(BundlePart::Append),
            cursor.map(BundlePart::Cursor),
            key.map(BundlePart::Key),
            letter.map(BundlePart::Letter),
            receipt.map(BundlePart::Receipt),
            self.timers.misfit(&bundle.timers).map(BundlePart::Timer),
        ];
        parts.into_iter().flatten().next()
    }

    fn write(&mut self, bundle: &Bundle, now_us: i64) -> BundleWritten {
        let mut appends = bundle.appends.clone();
        appends.sort_by_key(|append| append.partition);
        let stamps = self.commit(&Batch { appends, ..Batch::default() }, now_us).stamps;
        assert!(stamps.iter().all(Option::is_some));
        for (at, cursor) in bundle.cursors.iter().enumerate() {
            let dead = bundle.dead.iter().filter(|(of, _)| *of == at).map(|(_, letter)| (0, letter.clone()));
            let batch = Batch { cursors: vec![cursor.clone()], dead: dead.collect(), ..Batch::default() };
            assert_eq!(self.commit(&batch, now_us).cursors, [true]);
        }
        if bundle.cursors.is_empty() {
            self.dead.extend(bundle.dead.iter().map(|(_, letter)| letter.clone()));
        }
        self.dead.retain(|letter| !bundle.letters.contains(&letter.id));
        self.removed_letters.extend(&bundle.letters);
        self.receipts.extend(bundle.receipts.iter().map(|receipt| (*receipt, now_us + RECEIPT_US)));
        let versions = bundle.keys.iter().map(|write| {
            let held = self.keys.entry((write.tenant, write.name.clone())).or_default();
            match &write.change {
                KeyChange::Keep => return 0,
                KeyChange::Prolong { for_us, .. } => {
                    let row = held.1.as_mut().expect("it has the expected version");
                    row.expires_us = row.expires_us.max(Some(now_us + for_us));
                    return 0;
                }
                KeyChange::Delete => held.1 = None,
                KeyChange::Put { value, expiry } => {
                    held.0 = (held.0 + 1).max(now_us.unsigned_abs());
                    held.1 = Some(KeyRow {
                        key: Arc::clone(&write.name.key),
                        value: Arc::clone(value),
                        version: held.0,
                        expires_us: expiry.at_us(now_us),
                        updated_us: now_us,
                    });
                }
            }
            held.0
        });
        let versions = versions.collect();
        // In the order of the bundle.
        let stamps = bundle.appends.iter().map(|append| self.segments[&(append.partition, append.base)].stamp_us);
        BundleWritten { stamps: stamps.collect(), versions, numbers: self.timers.write(&bundle.timers, now_us) }
    }

    fn create(&mut self, create: &Create, now_us: i64) -> Created {
        match create {
            Create::Queue { id, tenant, name, namespace, task, options } => {
                if self.queue(*tenant, name).is_none() {
                    let (namespace, task) = (Arc::clone(namespace), Arc::clone(task));
                    let row = QueueRow {
                        id: *id,
                        tenant: *tenant,
                        name: Arc::clone(name),
                        namespace,
                        task,
                        created_us: now_us,
                        options: options.clone(),
                    };
                    self.queues.insert(*id, row);
                    self.changed.insert(*id, now_us);
                }
                let (row, groups) = self.with_groups(self.queue(*tenant, name).expect("just made"));
                Created::Queue(row, groups)
            }
            Create::Partition { id, queue, name } => {
                if !self.queues.contains_key(queue) {
                    return Created::Gone;
                }
                let there = self.partitions.values().find(|row| row.queue == *queue && row.name == *name);
                if let Some(row) = there {
                    return Created::Partition(row.clone());
                }
                self.numbers += 1;
                let row = PartitionRow {
                    id: *id,
                    number: self.numbers,
                    queue: *queue,
                    name: Arc::clone(name),
                    log_start: 0,
                    next: 0,
                    stamp_us: 0,
                    mark: None,
                    ahead_us: 0,
                    has_tail: false,
                    visibility: None,
                    epochs: Default::default(),
                };
                self.partitions.insert(*id, row.clone());
                self.started.insert(*id, now_us);
                Created::Partition(row)
            }
            Create::Group { queue, group, mode, from_us, conflation } => {
                let Some(name) = self.queues.get(queue).map(|row| Arc::clone(&row.name)) else { return Created::Gone };
                let is_new = !self.groups.contains_key(&(*queue, Arc::clone(group)));
                *self.registrations.entry((name, Arc::clone(group))).or_default() += u64::from(is_new);
                let first_us = self.first_pop_us(group, |first| covers(first, &self.queues[queue]));
                let row = self.groups.entry((*queue, Arc::clone(group))).or_insert_with(|| GroupRow {
                    group: Arc::clone(group),
                    mode: Arc::clone(mode),
                    from_us: if &**mode == "new" {
                        from_us.unwrap_or(now_us).min(first_us.map_or(now_us, |first_us| now_us.min(first_us + 1)))
                    } else {
                        from_us.unwrap_or(now_us)
                    },
                    created_us: now_us,
                    conflation: *conflation,
                    is_paused: false,
                });
                Created::Group { row: row.clone(), is_new }
            }
            Create::FirstPop(first, at_us) => {
                let queue = self.queues.values().find(|row| row.name == first.queue).filter(|_| at_us.is_none());
                let earlier_us = self.first_pop_us(&first.group, |known| {
                    known == first || known.queue.is_empty() && queue.is_some_and(|row| covers(known, row))
                });
                self.first_pops
                    .extend(at_us.filter(|_| earlier_us.is_none()).map(|at_us| (first.clone(), at_us.min(now_us))));
                Created::FirstPop(earlier_us)
            }
        }
    }

    fn admin(&mut self, admin: &Admin, now_us: i64) -> AdminOutcome {
        match admin {
            Admin::Configure { id, must_exist: true, .. } if !self.queues.contains_key(id) => AdminOutcome::Outdated,
            Admin::Configure { id, tenant, name, patch, .. } => {
                let before = self.queue(*tenant, name).cloned();
                let id = before.as_ref().map_or(*id, |row| row.id);
                let (options, namespace, task) = match &before {
                    Some(row) => patch.as_ref().clone().apply(&row.options, &row.namespace, &row.task),
                    None => patch.as_ref().clone().apply(&QueueOptions::default(), "", ""),
                };
                let created_us = before.map_or(now_us, |row| row.created_us);
                let (namespace, task, name) = (namespace.into(), task.into(), Arc::clone(name));
                let row = QueueRow { id, tenant: *tenant, name, namespace, task, created_us, options };
                self.queues.insert(id, row.clone());
                self.changed.insert(id, now_us);
                AdminOutcome::Configured(row, self.groups_of(id))
            }
            Admin::Delete { tenant, name } => {
                if self.timers.remove_of_queue(*tenant, name) {
                    return AdminOutcome::TimersRemoved;
                }
                let id = self.queue(*tenant, name).map(|row| row.id);
                if let Some(id) = id {
                    self.queues.remove(&id);
                    self.dropped.push((id, now_us));
                    self.groups.retain(|(queue, _), _| *queue != id);
                    let gone: Vec<_> =
                        self.partitions.values().filter(|row| row.queue == id).map(|row| row.id).collect();
                    for partition in gone {
                        self.partitions.remove(&partition);
                        self.dropped.push((partition, now_us));
                        self.segments.retain(|(of, _), _| *of != partition);
                        self.cursors.retain(|(of, _), _| *of != partition);
                    }
                }
                AdminOutcome::Deleted(id)
            }
            Admin::Extend { lease, among, for_us, .. } => {
                self.check_among(*lease, among);
                let mut cursors = Vec::new();
                for (key, row) in &mut self.cursors {
                    if let Some(held) = &mut row.lease
                        && held.id == *lease
                        && held.until_us > now_us
                    {
                        held.until_us = held.until_us.max(now_us + for_us);
                        held.length_us = held.length_us.map(|length_us| length_us.max(*for_us));
                        let end_us = self.lease_ends_us.entry(key.clone()).or_default();
                        *end_us = self.true_us.saturating_add_signed(*for_us).max(*end_us);
                        row.version = row.version.wrapping_add(1);
                        cursors.push(row.clone());
                    } else if !row.spans.is_none() && spans::has_lease(row, *lease) {
                        cursors.push(spans::listed(row));
                    }
                }
                AdminOutcome::Extended { now_us, cursors }
            }
            Admin::Retain(retain) => self.retain(retain, now_us),
            Admin::Trim(step) => AdminOutcome::Trimmed(self.trim(step, now_us)),
            Admin::DeleteRecords(deletion) => {
                let starts = deletion.starts.iter().filter_map(|&(id, start)| self.move_start(id, start, now_us));
                AdminOutcome::RecordsDeleted(deletion.queue.clone(), starts.collect(), None)
            }
            Admin::Reclaim { .. } => AdminOutcome::Reclaimed { more: false },
            Admin::Group(step) => AdminOutcome::Group(self.change_group(step, now_us)),
            Admin::KafkaGroups(job) => AdminOutcome::KafkaGroups(self.group_job(job)),
            Admin::KafkaTransactions(job) => AdminOutcome::KafkaTransactions(self.transaction_job(job, now_us)),
            Admin::BeginEpochs(queue, losses) => {
                let rows = losses.iter().filter_map(|(id, loss)| self.begin_epoch(*queue, *id, loss, now_us));
                AdminOutcome::EpochsBegun(rows.collect())
            }
            Admin::NoteQueueMode(_) => AdminOutcome::QueueModeNoted,
            Admin::Trace(_) => AdminOutcome::Traced,
            Admin::Prune { .. } => {
                self.receipts.retain(|_, until_us| *until_us > now_us);
                self.transactions.prune(now_us);
                AdminOutcome::Pruned { more: false }
            }
        }
    }

    fn begin_epoch(
        &mut self,
        queue: QueueId,
        id: PartitionId,
        loss: &SuspectedLoss,
        now_us: i64,
    ) -> Option<PartitionRow> {
        let partition = Create::Partition { id, queue, name: Arc::clone(&loss.partition) };
        let Created::Partition(mut row) = self.create(&partition, now_us) else { return None };
        let cut = |end: &LogEnd| {
            let newer = self.segments_of(row.id).find(|segment| segment.stamp_us > end.stamp_us);
            Cut { offset: newer.map_or(row.next, |newer| newer.base), next_stamp_us: newer.map(|newer| newer.stamp_us) }
        };
        if let Some(epochs) =
            loss.epochs_after(&row.epochs, row.next, &loss.ends.iter().map(cut).collect::<Vec<_>>(), now_us)
        {
            assert!(self.has_lost, "an epoch begins only after a loss");
            assert!(epochs.current() > row.epochs.current(), "epochs only rise");
            row.epochs = epochs;
            self.partitions.insert(row.id, row.clone());
            self.started.insert(row.id, now_us);
        }
        Some(row)
    }

    fn changed_group(&self, queue: QueueId, group: &Arc<str>) -> Option<ChangedGroup> {
        let key = (queue, Arc::clone(group));
        Some(ChangedGroup {
            queue,
            queue_name: Arc::clone(&self.queues.get(&queue)?.name),
            group: Arc::clone(group),
            changed_us: self.changed_groups[&key],
            row: self.groups.get(&key).cloned(),
        })
    }

    fn note_changed_group(&mut self, queue: QueueId, group: &Arc<str>, now_us: i64) -> Option<ChangedGroup> {
        let changed_us = self.changed_groups.entry((queue, Arc::clone(group))).or_default();
        *changed_us = now_us.max(*changed_us + 1);
        self.changed_group(queue, group)
    }

    fn first_pop_us(&self, group: &str, counts: impl Fn(&FirstPop) -> bool) -> Option<i64> {
        self.first_pops
            .iter()
            .filter(|(first, _)| *first.group == *group && counts(first))
            .map(|(_, at_us)| *at_us)
            .min()
    }

    fn change_group(&mut self, step: &GroupStep, now_us: i64) -> GroupChanged {
        let GroupChange { tenant, group, queue, action } = &step.change;
        if matches!(action, GroupAction::Delete { .. }) && step.after.is_none() {
            let row = self.queues.values().find(|row| Some(&row.name) == queue.as_ref());
            let is_there = |first: &FirstPop| {
                queue.iter().all(|name| first.queue == *name) || row.is_some_and(|row| covers(first, row))
            };
            self.first_pops.retain(|(first, _)| first.group != *group || !is_there(first));
        }
        let is_meant = |row: &&QueueRow| match queue {
            Some(name) => row.name == *name,
            None => step.after.as_ref().is_none_or(|after| row.name > *after),
        };
        let mut queues: Vec<_> = self.queues.values().filter(|row| row.tenant == *tenant).filter(is_meant).collect();
        queues.sort_by_key(|row| &row.name);
        let limit = step.limit as usize;
        let next = (queues.len() > limit).then(|| Arc::clone(&queues[limit - 1].name));
        let queues: Vec<_> = queues.iter().take(limit).map(|row| row.id).collect();
        let mut done = GroupChanged { next, ..GroupChanged::default() };
        for queue in queues {
            let key = (queue, Arc::clone(group));
            let (cursors, registrations) = match action {
                GroupAction::Seek { partition, to } => (self.seek(queue, group, partition.as_ref(), *to), 0),
                GroupAction::Delete { registration } => {
                    let before = self.cursors.len();
                    let partitions = &self.partitions;
                    self.cursors.retain(|(id, name), _| name != group || partitions[id].queue != queue);
                    let is_deleted = *registration && self.groups.remove(&key).is_some();
                    (before - self.cursors.len(), u64::from(is_deleted))
                }
                GroupAction::Pause(is_paused) => {
                    (0, self.groups.get_mut(&key).map(|row| row.is_paused = *is_paused).is_some().into())
                }
                GroupAction::StartFrom(from_us, _) => match self.groups.get_mut(&key) {
                    Some(row) => {
                        row.from_us = *from_us;
                        (0, 1)
                    }
                    None => (0, 0),
                },
            };
            if cursors > 0 || registrations > 0 {
                done.groups.extend(self.note_changed_group(queue, group, now_us));
            }
            done.cursors += cursors as u64;
            done.registrations += registrations;
        }
        done
    }

    /// Moves a group's cursors in a queue, and returns how many.
    fn seek(&mut self, queue: QueueId, group: &Arc<str>, name: Option<&Arc<str>>, to: SeekTarget) -> usize {
        let partitions = self.partitions.values().filter(|row| row.queue == queue);
        let partitions: Vec<_> = partitions.filter(|row| name.is_none_or(|name| row.name == *name)).cloned().collect();
        for row in &partitions {
            let next = match to {
                SeekTarget::End => visibility(row).stable,
                SeekTarget::Offset(offset) => offset.min(row.next),
                SeekTarget::Time(stamp_us) => self.offset_at(row.id, stamp_us),
            };
            self.move_cursor(row.id, group, next.max(row.log_start));
        }
        partitions.len()
    }

    fn move_cursor(&mut self, partition: PartitionId, group: &Arc<str>, next: u64) {
        self.moved_version -= 1;
        let key = (partition, Arc::clone(group));
        let cursor = CursorRow {
            partition,
            group: Arc::clone(group),
            version: self.moved_version,
            next,
            run_end: next,
            lease: None,
            failures: Failures::default(),
            consumed: self.cursors.get(&key).map_or(0, |before| before.consumed),
            spans: Spans::NONE,
        };
        self.cursors.insert(key, cursor);
    }

    fn retain(&mut self, retain: &Retain, now_us: i64) -> AdminOutcome {
        let mut starts = Vec::new();
        let ids: Vec<_> = self.partitions.values().filter(|row| row.queue == retain.queue).map(|row| row.id).collect();
        for id in ids {
            let consumed = self.cursors.iter().filter(|((of, _), _)| *of == id).map(|(_, row)| row.next).min();
            let (mut start, visibility) = (self.partitions[&id].log_start, visibility(&self.partitions[&id]));
            let consumed =
                consumed.map(|next| if next >= visibility.readable_end() { visibility.stable } else { next });
            for row in self.segments_of(id).take_while(|row| row.next <= visibility.stable) {
                let old = |age_us: Option<i64>| age_us.is_some_and(|age_us| row.stamp_us <= now_us - age_us);
                let done = old(retain.consumed_age_us) && consumed.is_some_and(|next| next >= row.next);
                if old(retain.age_us) || done {
                    start = start.max(row.next);
                } else {
                    break;
                }
            }
            starts.extend(self.move_start(id, start, now_us).filter(|change| change.after > change.before));
        }
        AdminOutcome::Retained { starts, resume_after: None, jumps: None }
    }

    /// Removes one segment of each partition at most, so that the log has to ask again.
    fn trim(&mut self, step: &Trim, now_us: i64) -> Option<Trimmed> {
        assert!(step.partitions.is_sorted_by(|a, b| a < b), "the partitions of a step are sorted");
        let limit_bytes = self.queues.get(&step.queue)?.options.size_limit_bytes()?;
        let mut trimmed = Trimmed::default();
        for &id in &step.partitions {
            if let Some(start) = self.excess_end(id, limit_bytes) {
                trimmed.starts.extend(self.move_start(id, start, now_us));
                trimmed.unfinished.push(id);
            }
        }
        Some(trimmed)
    }

    /// The end of a partition's oldest segment, if it is stable and the others have at least this many bytes.
    pub fn excess_end(&self, id: PartitionId, limit_bytes: u64) -> Option<u64> {
        let partition = self.partitions.get(&id)?;
        let mut kept = self.segments_of(id).filter(|row| row.next > partition.log_start);
        let oldest = kept.next().filter(|row| row.next <= visibility(partition).stable)?;
        (kept.map(|row| row.data.len() as u64).sum::<u64>() >= limit_bytes).then_some(oldest.next)
    }

    /// Moves a start forward, up to the last stable offset, and removes what lies below it at once.
    fn move_start(&mut self, id: PartitionId, start: u64, now_us: i64) -> Option<StartChange> {
        let partition = self.partitions.get_mut(&id)?;
        let before = partition.log_start;
        let start = if start > partition.next { before } else { start.min(visibility(partition).stable) };
        if start <= before {
            return Some(StartChange { partition: id, before, after: before });
        }
        partition.log_start = start;
        self.started.insert(id, now_us);
        let last = self.segments_of(id).next_back().map(|row| row.base);
        self.segments.retain(|(of, base), row| *of != id || row.next > start || Some(*base) == last);
        self.transactions.aborted.retain(|(of, last), _| *of != id || *last >= start);
        Some(StartChange { partition: id, before, after: start })
    }
}

pub fn visibility(row: &PartitionRow) -> Visibility {
    row.visibility.unwrap_or(Visibility::of_plain(row.next))
}

fn assert_distinct<K: Ord>(what: &str, keys: impl Iterator<Item = K>) {
    let mut seen = BTreeSet::new();
    for key in keys {
        assert!(seen.insert(key), "two bundles of one commit have a {what} in common");
    }
}

/// What a store may rely on in a direct batch.
fn check_direct(batch: &Batch) {
    assert!(batch.cursors.is_empty() && batch.dead.is_empty(), "a direct batch has only segments");
    assert!(batch.appends.iter().all(|append| append.queue == batch.appends[0].queue), "they are of one queue");
    assert!(batch.appends.iter().all(|append| !append.has_only_markers), "markers stay in the database");
}
