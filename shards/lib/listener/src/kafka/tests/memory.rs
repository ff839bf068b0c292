//! A storage in memory. It notes every call with its credential, and refuses those that a test tells it to.
//!
//! It has the rows and the offsets of transactions, but no markers: every record counts at once.

use std::{
    collections::{BTreeMap, HashMap},
    future::{poll_fn, ready},
    rc::Rc,
    sync::{Arc, Mutex, MutexGuard},
    task::{Poll, Waker},
    time::{Duration, Instant},
};

use bytes::Bytes;
use queen_auth::{ResourceType, Roles};
use queen_contracts::DurableUsage;
use queen_ids::TenantId;
use queen_kafka::topic::StoredOffsets;
use queen_model::{
    id::{PartitionId, QueueId, Uuid},
    kafka::{
        batch::RecordBatch,
        groups::{GroupId, GroupWrite, NodeRow, Presence, QueueOffsets, Ranges, TakenGroup, Takeover},
        request::{
            BatchOffsets, ConsumeEntry, Head, PartitionBatches, PartitionError, ProducePart, TopicPartition, TopicRow,
            TopicUpdate, Watermarks,
        },
        time::TimeTarget,
        transactions::{
            ActiveProducer, Decision, ListedTransaction, ProduceTransaction, RowWrite, StagedOffsets,
            TransactionAnswer, TransactionRequest, TransactionRow, TransactionState, TransactionalId, UnstableOffsets,
        },
    },
    options::{OptionsPatch, QueueOptions},
    retention::{RecordDeletion, StartChange},
    row::QueueRow,
};

use crate::kafka::storage::{
    Appended, Bearer, Credential, Debt, Fenced, GroupList, GroupWritten, Login, PerPartition, Refusal, Scope, Staging,
    Storage, TimedOffset, TopicList, TopicResult,
};

/// Clones share their content, also across threads.
#[derive(Clone, Default)]
pub(super) struct Memory(Arc<Mutex<State>>);

#[derive(Default)]
struct State {
    topics: BTreeMap<(TenantId, Arc<str>), Topic>,
    groups: HashMap<GroupId, Group>,
    transactions: BTreeMap<TransactionalId, TransactionRow>,
    staged: Vec<StagedOffsets>,
    fences_before_next_stage: bool,
    nodes: BTreeMap<i32, NodeRow>,
    /// The source of ids and versions.
    counter: u64,
    waiting: Vec<Waker>,
    calls: Vec<(&'static str, Credential)>,
    /// By the name of the call.
    refusals: HashMap<&'static str, Refusal>,
    /// What every charge finds, and the records that are charged.
    debt: Debt,
    charged_records: u64,
    taken_out: Option<ResourceType>,
}

struct Topic {
    row: QueueRow,
    /// The versions of its last change, and of the last one that was not just new records.
    version: u64,
    metadata_version: u64,
    partitions: BTreeMap<u32, Partition>,
}

struct Partition {
    id: PartitionId,
    batches: Vec<Bytes>,
    watermarks: Watermarks,
}

struct Group {
    presence: Presence,
    snapshot: Vec<u8>,
    offsets: Vec<QueueOffsets>,
    written: Instant,
}

impl Memory {
    /// The name under which [`refuse_next`](Self::refuse_next) makes the future of an append fail, not the call.
    pub(super) const COMMIT: &str = "append, when it commits";

    /// The names of the calls since the last time, with their credentials.
    pub(super) fn take_calls(&self) -> Vec<(&'static str, Credential)> {
        std::mem::take(&mut self.state().calls)
    }

    pub(super) fn count_calls(&self, name: &str) -> usize {
        self.state().calls.iter().filter(|(call, _)| *call == name).count()
    }

    pub(super) fn refuse_next(&self, name: &'static str, refusal: Refusal) {
        self.state().refusals.insert(name, refusal);
    }

    /// Has another producer take the transactional id just before the next offsets are staged.
    pub(super) fn fence_before_next_stage(&self) {
        self.state().fences_before_next_stage = true;
    }

    /// Has the handlers behave as if their checks on this type of resource were taken out.
    pub(super) fn take_out_checks(&self, of: Option<ResourceType>) {
        self.state().taken_out = of;
    }

    pub(super) fn set_debt(&self, debt: Debt) {
        self.state().debt = debt;
    }

    pub(super) fn charged_records(&self) -> u64 {
        self.state().charged_records
    }

    pub(super) fn node_ids(&self) -> Vec<i32> {
        self.state().nodes.keys().copied().collect()
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().expect("no panic")
    }

    fn begin(&self, name: &'static str, credential: &Credential) -> Result<MutexGuard<'_, State>, Refusal> {
        let mut state = self.state();
        state.calls.push((name, credential.clone()));
        state.refusals.remove(name).map_or(Ok(state), Err)
    }

    /// A topic, once it is gone or `is_new` says so.
    async fn wait(&self, key: (TenantId, Arc<str>), is_new: impl Fn(&Topic) -> bool) -> Option<TopicUpdate> {
        poll_fn(|cx| {
            let mut state = self.state();
            let topic = state.topics.get(&key);
            if topic.is_none_or(&is_new) {
                return Poll::Ready(topic.map(Topic::update));
            }
            state.waiting.push(cx.waker().clone());
            Poll::Pending
        })
        .await
    }
}

impl State {
    /// The version of a change that is about to be made.
    fn next_version(&mut self) -> u64 {
        self.waiting.drain(..).for_each(Waker::wake);
        self.counter += 1;
        self.counter
    }

    fn write_group(&mut self, write: GroupWrite) {
        let before = self.groups.remove(&write.group);
        let generation = write.presence.generation.max(before.as_ref().map_or(0, |group| group.presence.generation));
        let (mut offsets, snapshot) = before.map(|group| (group.offsets, group.snapshot)).unwrap_or_default();
        for change in &write.offsets {
            if offsets.iter().all(|stored| stored.queue != change.queue) {
                offsets.push(QueueOffsets { queue: change.queue, ranges: Ranges::default(), cursors: Vec::new() });
            }
        }
        let changes = write.changes(offsets.clone());
        for (queue, ranges) in changes.queues {
            let stored = offsets.iter_mut().find(|stored| stored.queue == queue).expect("just added");
            let is_here = |id| write.offsets.iter().any(|change| (change.queue, change.partition) == (queue, Some(id)));
            let is_moved = |id| changes.moved.iter().any(|row| row.partition == id);
            stored.ranges = ranges;
            stored.cursors.retain(|row| !changes.deleted.contains(&row.partition) && !is_moved(row.partition));
            stored.cursors.extend(changes.moved.iter().filter(|row| is_here(row.partition)).cloned());
        }
        let (presence, snapshot) = (Presence { generation, ..write.presence }, write.snapshot.unwrap_or(snapshot));
        self.groups.insert(write.group, Group { presence, snapshot, offsets, written: Instant::now() });
    }

    /// Writes a row, and finishes its transaction if that is decided.
    fn write_transaction(&mut self, RowWrite { id, expect, mut row }: RowWrite) -> TransactionAnswer {
        if self.transactions.get(&id).map(|stored| stored.version) != expect {
            return TransactionAnswer::Conflict;
        }
        row.version = self.next_version().cast_signed();
        if let TransactionState::Ending(decision) = row.state {
            let is_own = |staged: &mut StagedOffsets| (staged.group.tenant, &staged.id) == (id.tenant, &id.name);
            let mut own: Vec<_> = self.staged.extract_if(.., is_own).collect();
            own.retain(|_| decision == Decision::Commit);
            for StagedOffsets { group, fence, offsets, .. } in own {
                let presence = self.groups.get(&group).map(|group| group.presence.clone()).unwrap_or_default();
                self.write_group(GroupWrite {
                    group,
                    fence,
                    presence,
                    renews_presence: false,
                    snapshot: None,
                    offsets,
                });
            }
            row.state = TransactionState::Ended(decision);
            row.partitions.clear();
            row.groups.clear();
        }
        self.transactions.insert(id, row.clone());
        TransactionAnswer::Row(Some(row))
    }

    fn topics_of(&self, tenant: TenantId) -> impl Iterator<Item = &Topic> {
        self.topics.values().filter(move |topic| topic.row.tenant == tenant)
    }

    fn topic_of(&mut self, tenant: TenantId, partition: &TopicPartition) -> Result<&mut Topic, PartitionError> {
        let topic = self.topics.get_mut(&(tenant, Arc::clone(&partition.name)));
        topic.filter(|topic| topic.row.id == partition.key.topic).ok_or(PartitionError::UnknownTopic)
    }

    /// A partition that is about to change. It is created if necessary.
    fn change(&mut self, tenant: TenantId, partition: &TopicPartition) -> Result<&mut Partition, PartitionError> {
        let version = self.next_version();
        let topic = self.topic_of(tenant, partition)?;
        topic.version = version;
        Ok(topic.partitions.entry(partition.key.index).or_insert_with(|| {
            topic.metadata_version = version;
            Partition { id: Uuid::v7(version, 0), batches: Vec::new(), watermarks: Watermarks::default() }
        }))
    }
}

impl Topic {
    fn update(&self) -> TopicUpdate {
        let head = |(&index, partition): (&u32, &Partition)| Head {
            index,
            id: partition.id,
            watermarks: partition.watermarks,
            epochs: Default::default(),
        };
        TopicUpdate { row: self.row.clone(), version: self.version, heads: self.partitions.iter().map(head).collect() }
    }

    fn listed(&self) -> TopicRow {
        let indexes = self.partitions.keys().last().map_or(0, |index| index + 1);
        TopicRow {
            queue: self.row.clone(),
            indexes,
            partitions: self.partitions.len() as u32,
            leader_epochs: Default::default(),
        }
    }
}

fn batch(bytes: &[u8]) -> RecordBatch<'_> {
    RecordBatch::first(bytes).expect("a whole batch")
}

impl Storage for Memory {
    fn takes_out_checks(&self, of: ResourceType) -> bool {
        self.state().taken_out == Some(of)
    }

    /// Their requests get as far as their first call.
    async fn has_share_groups(&self) -> Result<bool, Refusal> {
        Ok(true)
    }

    /// A token begins with its tenant.
    async fn authenticate(&self, login: Login<'_>) -> Result<Bearer, Refusal> {
        let tenant = login.token.split_once(' ').and_then(|(tenant, _)| TenantId::parse(tenant.as_bytes()));
        let credential =
            Credential { token: Some(login.token.into()), ..Credential::on_behalf_of(tenant.expect("a token")) };
        Ok(Bearer {
            credential,
            roles: Roles::from_names(["admin"]),
            authority: Default::default(),
            subject: None,
            expires_s: None,
            recheck_ms: 0,
        })
    }

    async fn is_still_valid(&self, _: &Credential) -> bool {
        true
    }

    async fn topic(&self, credential: &Credential, name: Arc<str>, _: Scope, _: u64) -> TopicResult {
        Ok(self.begin("topic", credential)?.topics.get(&(credential.tenant, name)).map(Topic::update))
    }

    async fn watch_topic(&self, credential: &Credential, name: Arc<str>, scope: Scope, seen: u64) -> TopicResult {
        let follows = scope == Scope::Watermarks;
        drop(self.begin(if follows { "wait_for_records" } else { "wait_for_metadata" }, credential)?);
        let has_changed = |topic: &Topic| seen < if follows { topic.version } else { topic.metadata_version };
        Ok(self.wait((credential.tenant, name), has_changed).await)
    }

    async fn topic_by_id(&self, credential: &Credential, id: QueueId) -> Result<Option<TopicRow>, Refusal> {
        let state = self.begin("topic_by_id", credential)?;
        Ok(state.topics_of(credential.tenant).find(|topic| topic.row.id == id).map(Topic::listed))
    }

    async fn list_topics(&self, credential: &Credential) -> Result<TopicList, Refusal> {
        let state = self.begin("list_topics", credential)?;
        Ok(Box::new(state.topics_of(credential.tenant).map(Topic::listed).collect::<Vec<_>>()))
    }

    async fn create_topic(
        &self,
        credential: &Credential,
        name: &str,
        options: QueueOptions,
    ) -> Result<Option<QueueId>, Refusal> {
        let (mut state, tenant) = (self.begin("create_topic", credential)?, credential.tenant);
        if state.topics.contains_key(&(tenant, name.into())) {
            return Ok(None);
        }
        let version = state.next_version();
        let id = Uuid::v7(version, 0);
        let row =
            QueueRow { id, tenant, name: name.into(), namespace: "".into(), task: "".into(), created_us: 0, options };
        let topic = Topic { row, version, metadata_version: version, partitions: BTreeMap::new() };
        state.topics.insert((tenant, name.into()), topic);
        Ok(Some(id))
    }

    async fn configure_topic(
        &self,
        credential: &Credential,
        queue: QueueRow,
        patch: OptionsPatch,
    ) -> Result<bool, Refusal> {
        let mut state = self.begin("configure_topic", credential)?;
        let version = state.next_version();
        let topic = state.topics.values_mut().find(|topic| topic.row.id == queue.id && patch.fits(&topic.row.options));
        let Some(topic) = topic else { return Ok(false) };
        topic.row.options = patch.apply(&topic.row.options, "", "").0;
        (topic.version, topic.metadata_version) = (version, version);
        Ok(true)
    }

    async fn delete_topic(&self, credential: &Credential, name: Arc<str>) -> Result<bool, Refusal> {
        let mut state = self.begin("delete_topic", credential)?;
        state.next_version();
        let Some(topic) = state.topics.remove(&(credential.tenant, name)) else { return Ok(false) };
        state.groups.values_mut().for_each(|group| group.offsets.retain(|offsets| offsets.queue != topic.row.id));
        Ok(true)
    }

    async fn delete_records(
        &self,
        credential: &Credential,
        deletion: RecordDeletion,
    ) -> Result<Vec<StartChange>, Refusal> {
        let mut state = self.begin("delete_records", credential)?;
        let version = state.next_version();
        let Some(topic) = state.topics.get_mut(&(credential.tenant, deletion.queue.name)) else {
            return Ok(Vec::new());
        };
        topic.version = version;
        let changes = deletion.starts.into_iter().filter_map(|(partition, start)| {
            let watermarks = &mut topic.partitions.values_mut().find(|known| known.id == partition)?.watermarks;
            let before = watermarks.log_start;
            if (before..=watermarks.high).contains(&start) {
                watermarks.log_start = start;
            }
            Some(StartChange { partition, before, after: watermarks.log_start })
        });
        Ok(changes.collect())
    }

    async fn create_partitions(
        &self,
        credential: &Credential,
        partitions: Vec<TopicPartition>,
    ) -> Result<Vec<Option<PartitionId>>, Refusal> {
        let mut state = self.begin("create_partitions", credential)?;
        Ok(partitions.iter().map(|partition| Some(state.change(credential.tenant, partition).ok()?.id)).collect())
    }

    async fn partition_bytes(&self, credential: &Credential, row: &TopicRow) -> Result<HashMap<u32, u64>, Refusal> {
        let state = self.begin("partition_bytes", credential)?;
        let partitions =
            state.topics.values().filter(|topic| topic.row.id == row.queue.id).flat_map(|topic| &topic.partitions);
        Ok(partitions.map(|(&index, partition)| (index, partition.batches.concat().len() as u64)).collect())
    }

    fn charge(&self, _: TenantId, usage: DurableUsage) -> Debt {
        let mut state = self.state();
        state.charged_records += usage.messages;
        state.debt
    }

    fn refund(&self, _: TenantId, usage: DurableUsage) {
        self.state().charged_records -= usage.messages;
    }

    fn append(
        &self,
        credential: &Credential,
        _: &crate::kafka::Authority,
        _: Option<ProduceTransaction>,
        parts: Vec<ProducePart>,
        _: Duration,
    ) -> Result<impl Future<Output = Result<Appended, Refusal>> + use<>, Refusal> {
        let mut state = self.begin("append", credential)?;
        if let Some(refusal) = state.refusals.remove(Self::COMMIT) {
            return Ok(ready(Err(refusal)));
        }
        let results = parts.iter().map(|part| {
            let partition = state.change(credential.tenant, &part.to)?;
            let base = partition.watermarks.high;
            // A batch begins with its offset.
            partition.batches.push([&base.to_be_bytes(), &part.bytes[8..]].concat().into());
            partition.watermarks.high += part.batch().offsets();
            partition.watermarks.stable = partition.watermarks.high;
            Ok(BatchOffsets { base, log_start: 0, is_duplicate: false })
        });
        Ok(ready(Ok(results.collect::<Vec<_>>().into())))
    }

    /// The tests' batches are far below any limit.
    async fn read(
        &self,
        credential: &Credential,
        entries: Vec<ConsumeEntry>,
        _: usize,
    ) -> Result<PerPartition<PartitionBatches>, Refusal> {
        let mut state = self.begin("read", credential)?;
        let results = entries.iter().map(|ConsumeEntry { from, offset, .. }| {
            let partition = state.topic_of(credential.tenant, from)?.partitions.get(&from.key.index);
            let watermarks = partition.map(|partition| partition.watermarks).unwrap_or_default();
            if *offset > watermarks.high {
                return Err(PartitionError::OutOfRange);
            }
            let batches = partition.iter().flat_map(|partition| &partition.batches);
            let slices =
                batches.filter(|bytes| batch(bytes).base() + batch(bytes).offsets() > *offset).cloned().collect();
            Ok(PartitionBatches { watermarks, slices, is_complete: true, ..PartitionBatches::default() })
        });
        Ok(results.collect())
    }

    /// The tests' batches have one record each.
    async fn find_by_time(
        &self,
        credential: &Credential,
        partition: TopicPartition,
        _: PartitionId,
        target: TimeTarget,
    ) -> Result<Result<TimedOffset, PartitionError>, Refusal> {
        let mut state = self.begin("find_by_time", credential)?;
        Ok(state.topic_of(credential.tenant, &partition).map(|topic| {
            let batches = topic.partitions[&partition.key.index].batches.iter();
            let mut records = batches.map(|bytes| (batch(bytes).base(), batch(bytes).time_max_ms()));
            match target {
                TimeTarget::From(from_ms) => records.find(|(_, time_ms)| *time_ms >= from_ms),
                TimeTarget::Latest => records.rev().max_by_key(|(_, time_ms)| *time_ms),
            }
        }))
    }

    async fn group(&self, credential: &Credential, name: &str) -> Result<Option<Presence>, Refusal> {
        let id = GroupId { tenant: credential.tenant, name: name.into() };
        Ok(self.begin("group", credential)?.groups.get(&id).map(|group| group.presence.clone()))
    }

    async fn list_groups(&self, credential: &Credential) -> Result<GroupList, Refusal> {
        let state = self.begin("list_groups", credential)?;
        let own = state.groups.iter().filter(|(id, _)| id.tenant == credential.tenant);
        Ok(Rc::new(own.map(|(id, group)| (id.name.to_string(), group.presence.clone())).collect()))
    }

    async fn offsets(
        &self,
        credential: &Credential,
        group: GroupId,
        queues: Option<Vec<QueueId>>,
    ) -> Result<Vec<StoredOffsets>, Refusal> {
        let mut offsets = self
            .begin("offsets", credential)?
            .groups
            .get(&group)
            .map(|group| group.offsets.clone())
            .unwrap_or_default();
        offsets.retain(|offsets| queues.as_ref().is_none_or(|queues| queues.contains(&offsets.queue)));
        Ok(offsets.into_iter().map(StoredOffsets::Cursors).collect())
    }

    async fn unstable_offsets(&self, credential: &Credential, group: GroupId) -> Result<UnstableOffsets, Refusal> {
        let state = self.begin("unstable_offsets", credential)?;
        let staged = state.staged.iter().filter(|staged| staged.group == group).flat_map(|staged| &staged.offsets);
        Ok(staged.map(|write| (write.queue, write.index)).collect())
    }

    async fn stage_offsets(
        &self,
        credential: &Credential,
        offsets: StagedOffsets,
    ) -> Result<Result<Staging, Fenced>, Refusal> {
        let state = &mut *self.begin("stage_offsets", credential)?;
        let id = TransactionalId { tenant: credential.tenant, name: Arc::clone(&offsets.id) };
        let row = state.transactions.get_mut(&id).expect("the handler has read it");
        if std::mem::take(&mut state.fences_before_next_stage) {
            (row.producer.epoch, row.state) = (row.producer.epoch + 1, TransactionState::Ended(Decision::Abort));
        }
        let is_open = (row.serial, row.state) == (offsets.serial, TransactionState::Open);
        state.staged.extend(is_open.then_some(offsets));
        Ok(Ok(if is_open { Staging::Stored } else { Staging::NotOpen }))
    }

    async fn has_snapshot(&self, credential: &Credential, group: GroupId) -> Result<bool, Refusal> {
        Ok(self.begin("has_snapshot", credential)?.groups.get(&group).is_some_and(|group| !group.snapshot.is_empty()))
    }

    /// No broker has used this storage before.
    async fn unattended_groups(&self, _: Option<GroupId>, _: Option<Arc<str>>) -> Result<Vec<GroupId>, Refusal> {
        Ok(Vec::new())
    }

    /// There is one broker, so nobody is fenced.
    async fn take_group(
        &self,
        credential: &Credential,
        takeover: Takeover,
    ) -> Result<Result<TakenGroup, Fenced>, Refusal> {
        let state = self.begin("take_group", credential)?;
        let taken = state.groups.get(&takeover.group).map(|group| TakenGroup {
            fence: None,
            generation: group.presence.generation,
            group_type: group.presence.group_type,
            snapshot: group.snapshot.clone(),
        });
        Ok(Ok(taken.unwrap_or_default()))
    }

    async fn write_group(
        &self,
        credential: &Credential,
        write: GroupWrite,
    ) -> Result<Result<GroupWritten, Fenced>, Refusal> {
        self.begin("write_group", credential)?.write_group(write);
        Ok(Ok(GroupWritten { lacks_snapshot: false }))
    }

    async fn delete_group(&self, credential: &Credential, name: Arc<str>) -> Result<(), Refusal> {
        self.begin("delete_group", credential)?.groups.remove(&GroupId { tenant: credential.tenant, name });
        Ok(())
    }

    /// All are on the first page.
    async fn idle_groups(
        &self,
        after: Option<GroupId>,
        with_offsets: Option<Duration>,
        without_offsets: Duration,
    ) -> Result<Vec<GroupId>, Refusal> {
        let is_idle = |group: &Group| {
            let kept = if group.offsets.is_empty() { Some(without_offsets) } else { with_offsets };
            after.is_none() && kept.is_some_and(|kept| group.written.elapsed() >= kept)
        };
        Ok(self.state().groups.iter().filter(|(_, group)| is_idle(group)).map(|(id, _)| id.clone()).collect())
    }

    async fn has_transactions(&self, credential: &Credential) -> Result<bool, Refusal> {
        self.begin("has_transactions", credential).map(|_| true)
    }

    async fn transact(
        &self,
        credential: &Credential,
        request: TransactionRequest,
    ) -> Result<TransactionAnswer, Refusal> {
        let mut state = self.begin("transact", credential)?;
        Ok(match request {
            TransactionRequest::Read(id) | TransactionRequest::Peek(id) => {
                TransactionAnswer::Row(state.transactions.get(&id).cloned())
            }
            TransactionRequest::Write(write) => state.write_transaction(write),
            other => unreachable!("every decision is finished at once, so no exchange asks for {other:?}"),
        })
    }

    async fn transaction(
        &self,
        credential: &Credential,
        id: TransactionalId,
    ) -> Result<Option<TransactionRow>, Refusal> {
        Ok(self.begin("transaction", credential)?.transactions.get(&id).cloned())
    }

    /// All are on the first page, and have just begun.
    async fn list_transactions(
        &self,
        credential: &Credential,
        _: Option<Arc<str>>,
    ) -> Result<Vec<ListedTransaction>, Refusal> {
        let state = self.begin("list_transactions", credential)?;
        let own = state.transactions.iter().filter(|(id, _)| id.tenant == credential.tenant);
        let listed = own.map(|(id, row)| ListedTransaction {
            name: Arc::clone(&id.name),
            producer_id: row.producer.id,
            state: row.state,
            age_us: 0,
        });
        Ok(listed.collect())
    }

    /// The tests' batches have no producers.
    async fn producers(
        &self,
        credential: &Credential,
        partition: TopicPartition,
    ) -> Result<Option<Vec<ActiveProducer>>, Refusal> {
        Ok(self.begin("producers", credential)?.topic_of(credential.tenant, &partition).ok().map(|_| Vec::new()))
    }

    async fn renew_node(&self, _: &str, row: NodeRow) -> Result<Vec<NodeRow>, Refusal> {
        let nodes = &mut self.state().nodes;
        nodes.insert(row.id, NodeRow { fence: row.fence + 1, ..row });
        Ok(nodes.values().cloned().collect())
    }

    async fn remove_node(&self, _: &str, row: NodeRow) -> Result<(), Refusal> {
        self.state().nodes.remove(&row.id);
        Ok(())
    }
}
