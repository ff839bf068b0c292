//! Queues as Kafka's topics: creates them, finds their partitions by index, and tells data shards what changes.
//!
//! A shard keeps the watermarks of the topics that its clients read, so an idle fetch never reaches the log. It keeps
//! them up to date with a watch, which is answered with the partitions that have changed since the last one.

mod publish;
mod tags;

use std::{collections::BTreeMap, mem, sync::Arc};

use queen_ids::TenantId;
use queen_model::{
    id::{PartitionId, QueueId},
    kafka::request::{Head, PARTITIONS_MAX, TopicPartition, TopicRequest, TopicUpdate, TopicWait, WATCH_US, index_of},
    options::{Indexing, QueueOptions},
    request::Answer,
    row::QueueRow,
    store::Load,
};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use self::tags::{Digests, Known};
use crate::{
    Core, Feature, OpKey, PartitionSlot, QueueSlot, Resolution, StepResult, Wait,
    groups::PAGE_ROWS,
    meter::HashMap,
    rows::{Cache, Partition},
};

/// The partition that a ranked queue gets if it has none. Pushes that name no partition go there too.
const FIRST_RANKED: &str = "Default";

/// The size of a partition in a view, without the name that it has there if it is ranked.
const HEAD_BYTES: usize = 384;

/// The queues that Kafka's clients have asked for.
#[derive(Debug, Default)]
pub(crate) struct Topics {
    views: BTreeMap<QueueSlot, TopicView>,
    /// Counts the changes of all of them. A new one begins here, so its versions are above those of any that it replaces.
    changes: u64,
    /// The reads in flight without which a view is not up to date: of new partitions, and of what may be lost.
    unread: HashMap<Load, QueueSlot>,
    /// The size of all views.
    bytes: usize,
}

/// The Kafka partitions of a queue. Unlike the cache, it keeps those that retention has emptied.
#[derive(Debug)]
struct TopicView {
    /// The queue's row, as the watches know it.
    row: QueueRow,
    /// A random number, by which it knows its own tags.
    origin: u64,
    digests: Digests,
    /// The version that it began with, and that of its last change. Those between them tell nothing about other queues.
    first_version: u64,
    version: u64,
    /// The partitions, by the version of their last change.
    heads: BTreeMap<u64, Head>,
    /// That version, by index.
    versions: HashMap<u32, u64>,
    /// The version at which the row last changed, or a partition was added.
    metadata_version: u64,
    /// The number after which the next page of partitions begins, until all are read.
    next_page: Option<u64>,
    /// Only if its partitions are ranked.
    ranks: Option<Ranks>,
    watches: Vec<(OpKey, TopicWait)>,
    /// Its estimated size.
    bytes: usize,
}

/// The partitions of a ranked queue. They only get their ranks from pages of the store, which have no gaps.
#[derive(Debug, Default)]
struct Ranks {
    /// Their numbers and names, by rank.
    partitions: Vec<(u64, Arc<str>)>,
    /// The highest number of a partition that was seen without a rank since the last page.
    unranked: u64,
}

impl Ranks {
    fn last_number(&self) -> u64 {
        self.partitions.last().map_or(0, |(number, _)| *number)
    }

    fn room(&self) -> usize {
        PARTITIONS_MAX as usize - self.partitions.len()
    }
}

fn is_ranked(row: &QueueRow) -> bool {
    row.options.topic.indexing == Some(Indexing::Ranked)
}

impl TopicView {
    /// What has changed since the version `seen`. `None` if that is nothing that a watch waits for, unless its wait is over.
    fn update(&self, seen: u64, wait: TopicWait, is_over: bool) -> Option<TopicUpdate> {
        let mut changed = self.heads.range(seen + 1..).map(|(_, head)| head).peekable();
        let has_news = self.metadata_version > seen || wait == TopicWait::Watermarks && changed.peek().is_some();
        (has_news || is_over).then(|| TopicUpdate {
            row: self.row.clone(),
            version: self.version,
            heads: changed.fold(Vec::new(), |mut heads, head| {
                queen_coop::spend_bytes(2 * size_of_val(head));
                queen_coop::push(&mut heads, head.clone());
                heads
            }),
        })
    }
}

impl Topics {
    /// Notes that a read has ended.
    pub(crate) fn load_ended(&mut self, load: &Load) {
        self.unread.remove(load);
    }

    pub(crate) fn is_watched(&self, queue: QueueSlot) -> bool {
        self.views.get(&queue).is_some_and(|view| !view.watches.is_empty())
    }

    /// The queues that somebody watches.
    pub(crate) fn watched(&self) -> impl Iterator<Item = QueueSlot> {
        self.views.iter().filter(|(_, view)| !view.watches.is_empty()).map(|(&queue, _)| queue)
    }

    /// The index of a partition whose topic is read, if Kafka's clients see it.
    pub(crate) fn index_of(&self, row: &Partition) -> Option<u32> {
        let Some(ranks) = &self.views.get(&row.queue)?.ranks else { return index_of(&row.name) };
        ranks.partitions.binary_search_by_key(&row.number, |(number, _)| *number).ok().map(|rank| rank as u32)
    }

    pub(crate) fn is_topic(&self, queue: QueueSlot) -> bool {
        self.views.contains_key(&queue)
    }

    /// Whether Kafka's clients have used a queue, at any broker.
    pub(crate) fn has_kafka_clients(&self, queue: QueueSlot, cache: &Cache) -> bool {
        cache[queue].row.options.topic.indexing.is_some() || self.is_topic(queue)
    }
}

/// The state of a request for a topic.
#[derive(Debug)]
pub(crate) struct TopicOp {
    pub(crate) request: TopicRequest,
    known: Known,
    /// When a watch is answered even if nothing has changed.
    pub(crate) until_us: u64,
    refreshed: bool,
    /// Whether it has yet to wait for the partitions that its refresh has found.
    needs_new_partitions: bool,
}

impl TopicOp {
    pub(crate) fn new(request: TopicRequest, mono_us: u64) -> Self {
        let is_watch = request.wait != TopicWait::Refresh;
        Self {
            request,
            known: Known::Version,
            until_us: mono_us + if is_watch { WATCH_US } else { 0 },
            refreshed: is_watch,
            needs_new_partitions: !is_watch,
        }
    }
}

/// The state of a request to create a topic.
#[derive(Debug)]
pub(crate) struct CreateTopicOp {
    pub(crate) tenant: TenantId,
    pub(crate) name: Arc<str>,
    pub(crate) options: Box<QueueOptions>,
    /// The ids with which it has tried to create the queue. It tries again if the queue has left the cache meanwhile.
    pub(crate) ids: Vec<QueueId>,
}

impl<F: Feature> Core<F> {
    pub(crate) fn step_create_topic(&mut self, key: OpKey, op: &mut CreateTopicOp) -> StepResult {
        if let Some(queue) = self.cache.queue(op.tenant, &op.name).filter(|_| !op.ids.is_empty()) {
            let id = self.cache[queue].row.id;
            return StepResult::Answer(Answer::TopicCreated(op.ids.contains(&id).then_some(id)));
        }
        op.ids.extend(self.create_queue(key, op.tenant, &op.name, (*op.options).clone()));
        StepResult::Pending
    }

    pub(crate) fn step_topic(&mut self, key: OpKey, op: &mut TopicOp) -> StepResult {
        let TopicRequest { tenant, ref name, seen, wait } = op.request;
        let row_load = Load::Queue { tenant, name: Arc::clone(name) };
        if self.refresh_once(key, &mut op.refreshed, &[]) {
            // If an older broker deletes a queue, a refresh only reports its partitions.
            self.need(key, row_load);
            return StepResult::Pending;
        }
        if let Some(deleted) = self.cache.queue(tenant, name).filter(|_| self.is_absent(key, &row_load)) {
            self.forget_queue(deleted);
        }
        let queue = match self.resolve_queue(key, tenant, name, false) {
            Resolution::Found(queue) => queue,
            Resolution::Pending => return StepResult::Pending,
            Resolution::Absent => return StepResult::Answer(Answer::Topic(None)),
        };
        if self.read_view(key, queue)
            || mem::take(&mut op.needs_new_partitions) && self.await_new_partitions(key, queue)
            || self.await_epochs(key, queue)
            || wait == TopicWait::Refresh && self.await_deferred_ends(key, queue)
        {
            return StepResult::Pending;
        }
        let view = self.topics.views.get_mut(&queue).expect("just read");
        let is_over = op.until_us <= self.mono_us;
        let answer = match op.known {
            Known::Version => view.update(seen, wait, is_over).map(|update| Answer::Topic(Some(update.into()))),
            Known::Tag(since) => view.changes(since, wait, is_over).map(Box::new).map(Answer::TopicChanges),
        };
        if let Some(answer) = answer {
            return StepResult::Answer(answer);
        }
        view.watches.push((key, wait));
        self.deadlines.wake_at(op.until_us, key);
        self.refresh.schedule(self.config.refresh_intervals_us, self.mono_us);
        StepResult::Pending
    }

    /// Reads all partitions of a queue, unless that is done. Returns whether the operation has to wait.
    fn read_view(&mut self, key: OpKey, queue: QueueSlot) -> bool {
        let view = self.topics.views.entry(queue).or_insert_with(|| {
            self.topics.changes += 1;
            let version = self.topics.changes;
            TopicView {
                row: self.cache[queue].row.clone(),
                origin: xxh3_64_with_seed(&version.to_le_bytes(), self.config.seed),
                digests: Digests::default(),
                heads: BTreeMap::new(),
                versions: HashMap::default(),
                first_version: version,
                version,
                metadata_version: version,
                next_page: Some(0),
                ranks: is_ranked(&self.cache[queue].row).then(Ranks::default),
                watches: Vec::new(),
                bytes: 0,
            }
        });
        let page = view.next_page.map(|after| Load::Partitions { queue: view.row.id, after, limit: PAGE_ROWS });
        page.map(|page| self.need(key, page)).is_some()
    }

    /// Reads the row of a partition that is not cached and has changed. If there are very many, pages are cheaper.
    pub(crate) fn read_new_partition(&mut self, queue: QueueSlot, id: PartitionId) {
        if self.topics.unread.len() >= self.room.changes_max() {
            return self.topics.forget(queue, &mut self.ops);
        }
        self.read_for_topic(queue, Load::PartitionById(id));
    }

    /// Reads something that requests for the present state of a topic wait for.
    pub(crate) fn read_for_topic(&mut self, queue: QueueSlot, load: Load) {
        if self.topics.has_kafka_clients(queue, &self.cache) {
            self.topics.unread.insert(load.clone(), queue);
        }
        self.read(load);
    }

    /// Makes an operation wait for such reads of a queue. Returns whether there are any.
    pub(crate) fn await_new_partitions(&mut self, key: OpKey, queue: QueueSlot) -> bool {
        let unread: Vec<_> = self.topics.unread.iter().filter(|(_, of)| **of == queue).map(|(load, _)| load).collect();
        for &load in &unread {
            self.ops.wait(key, Wait::Load(load.clone()));
        }
        !unread.is_empty()
    }

    /// Finds the queue of a Kafka partition. A queue that was created again under the same name is another topic.
    pub(crate) fn resolve_topic(&mut self, key: OpKey, tenant: TenantId, of: &TopicPartition) -> Resolution<QueueSlot> {
        match self.resolve_queue(key, tenant, &of.name, false) {
            Resolution::Found(queue) if self.cache[queue].row.id != of.key.topic => Resolution::Absent,
            resolution => resolution,
        }
    }

    /// Finds the partition with this index, or starts reading it. With `make`, creates it if it does not exist.
    pub(crate) fn resolve_index(
        &mut self,
        key: OpKey,
        queue: QueueSlot,
        index: u32,
        make: bool,
    ) -> Resolution<PartitionSlot> {
        let head = self.topics.views.get(&queue).and_then(|view| view.heads.get(view.versions.get(&index)?));
        if let Some(partition) = head.and_then(|head| self.cache.partition_by_id(head.id)) {
            self.hold_partition(key, partition);
            return Resolution::Found(partition);
        }
        if !is_ranked(&self.cache[queue].row) {
            return self.resolve_partition(key, queue, &index.to_string().into(), make);
        }
        if self.read_view(key, queue) {
            return Resolution::Pending;
        }
        let ranked = self.topics.views[&queue].ranks.as_ref().and_then(|ranks| ranks.partitions.get(index as usize));
        match ranked.map(|(_, name)| Arc::clone(name)).or_else(|| (index == 0).then(|| FIRST_RANKED.into())) {
            Some(name) => self.resolve_partition(key, queue, &name, make),
            None => Resolution::Absent,
        }
    }

    /// Finds a partition by name for a reader that expects it to have no row. If the name is a number, the view tells that, so
    /// a thousand of them need no read of their own.
    pub(crate) fn resolve_unwritten_partition(
        &mut self,
        key: OpKey,
        queue: QueueSlot,
        name: &Arc<str>,
        awaits_new: bool,
    ) -> Resolution<PartitionSlot> {
        if let Some(partition) = self.cache.partition(queue, name) {
            return Resolution::Found(partition);
        }
        // A view also has refreshes report the queue's new partitions.
        if self.read_view(key, queue) || awaits_new && self.await_new_partitions(key, queue) {
            return Resolution::Pending;
        }
        let view = &self.topics.views[&queue];
        if view.ranks.is_none() && index_of(name).is_some_and(|index| !view.versions.contains_key(&index)) {
            return Resolution::Absent;
        }
        self.resolve_partition(key, queue, name, false)
    }

    /// The same by index.
    pub(crate) fn resolve_unwritten_index(
        &mut self,
        key: OpKey,
        queue: QueueSlot,
        index: u32,
    ) -> Resolution<PartitionSlot> {
        if self.read_view(key, queue) {
            Resolution::Pending
        } else if self.topics.views[&queue].versions.contains_key(&index) {
            self.resolve_index(key, queue, index, false)
        } else {
            Resolution::Absent
        }
    }

    /// Finds a Kafka partition, and gives it a row if it has none.
    pub(crate) fn make_partition(
        &mut self,
        key: OpKey,
        tenant: TenantId,
        of: &TopicPartition,
    ) -> Resolution<PartitionSlot> {
        match self.resolve_topic(key, tenant, of) {
            Resolution::Found(queue) => self.resolve_index(key, queue, of.key.index, true),
            Resolution::Pending => Resolution::Pending,
            Resolution::Absent => Resolution::Absent,
        }
    }

    pub(crate) fn step_create_partitions(
        &mut self,
        key: OpKey,
        tenant: TenantId,
        partitions: &[TopicPartition],
    ) -> StepResult {
        let ids = partitions.iter().map(|partition| match self.make_partition(key, tenant, partition) {
            Resolution::Found(partition) => Some(self.cache[partition].id),
            Resolution::Pending | Resolution::Absent => None,
        });
        let answer = Answer::PartitionsCreated(ids.collect());
        if self.ops[key].waits() > 0 { StepResult::Pending } else { StepResult::Answer(answer) }
    }
}
