//! Kafka's storage in the broker: each call is a request over the lane to the store role. The operators' switches and
//! the tenants' limits are applied here. Of a credential only the tenant matters, because the listener checks the
//! client's rights. For records, the gate asks for them too.

use std::{borrow::Cow, collections::HashMap, fmt, ops::Deref, rc::Rc, sync::Arc, time::Duration};

use futures_channel::oneshot;
use futures_util::FutureExt;
use queen_auth::{Edit, EditError, Edited, Principal, Users};
use queen_contracts::{
    DurableUsage, Feature,
    queries::{
        Output, Query,
        reads::{
            FindSegmentAt, GetFirstJoin, GetQueueRow, HasSnapshot, ListGroups, ListIdle, ListPartitionBytes,
            ListPositions, ListTopics, ListUnattended,
        },
        writes::{RemoveNode, RenewNode, TakeGroup},
    },
    store::StoreAsk,
};
use queen_ids::TenantId;
use queen_kafka::topic::StoredOffsets;
use queen_listener::{
    kafka::{
        Authority,
        storage::{
            Appended, Backlog, Bearer, Cause, Credential, Debt, Fenced, GroupConfigs, GroupList, GroupWritten, Login,
            PerPartition, Refusal, Scope, Staging, Storage, TimedOffset, TopicList, TopicResult,
        },
    },
    net::shared_reads::SharedReads,
};
use queen_model::{
    bound::Arrival,
    groups::{GroupAction, GroupChange, PartitionPageKey, PositionsPage},
    id::{PartitionId, QueueId},
    kafka::{
        facade_keys::{NAMESPACE, Width, width_key},
        groups::{GroupId, GroupJob, GroupOutcome, GroupWrite, NodeRow, Presence, TakenGroup, Takeover},
        request::{
            ConsumeEntry, ConsumeRequest, PartitionBatches, PartitionError, ProducePart, ProduceRequest,
            TopicPartition, TopicRequest, TopicRow, TopicUpdate, TopicWait, index_of,
        },
        share::{ShareAnswer, ShareRequest},
        time::TimeTarget,
        transactions::{
            ActiveProducer, ListedTransaction, ProduceTransaction, StagedOffsets, TransactionAnswer,
            TransactionRequest, TransactionRow, TransactionalId, UnstableOffsets,
        },
    },
    key::{KeyName, KeyOp, KeyResult},
    options::{Indexing, Occasion, OptionsPatch, QueueOptions},
    request::{Answer, Failure, Request},
    retention::{RecordDeletion, StartChange},
    row::QueueRow,
    transaction::{TransactionOutcome, TransactionRequest as KeysRequest},
};
use queen_runtime as rt;

use super::{group_configs, tokens::Tokens};
use crate::shard::users::EditAsk;
use crate::shard::{
    Shard,
    error::{ApiError, Code},
    gate::{DurableWrite, Write, Writer},
    protocol::payload_of,
};

const MAINTENANCE: Refusal =
    Refusal { cause: Cause::Maintenance, message: Cow::Borrowed("The broker is in maintenance; try again") };

const UNAVAILABLE: Refusal =
    Refusal { cause: Cause::Unavailable, message: Cow::Borrowed("The broker's database is unavailable; try again") };

/// How many partitions have their backlogs read at a time.
const PAGE_PARTITIONS: u32 = 500;

/// The store role, as one shard reaches it.
pub(crate) struct StoreRole {
    shard: Rc<Shard>,
    tokens: Tokens,
    group_lists: SharedReads<TenantId, Result<GroupList, Refusal>>,
}

impl StoreRole {
    pub(super) fn new(shard: Rc<Shard>) -> Self {
        Self { tokens: Tokens::new(&shard), shard, group_lists: SharedReads::default() }
    }

    async fn ask(&self, request: Request) -> Result<Answer, Refusal> {
        self.shard.store.request(request).await.map_err(refusal)
    }

    async fn query<Q: Query<Class: Into<StoreAsk>>>(&self, query: Q) -> Result<Q::Output, Refusal> {
        self.shard.store.query(query).await.map_err(refusal)
    }

    /// Whether the indexing of a topic may stay open until it is used.
    async fn may_remap(&self) -> Result<bool, Refusal> {
        self.shard.confirm_feature(Feature::KafkaRemapping).await.ok_or(UNAVAILABLE)
    }

    async fn ask_for_topic(&self, request: TopicRequest) -> Result<Option<TopicUpdate>, Refusal> {
        Ok(payload_of!(Answer::Topic, self.ask(Request::Topic(request)).await?).map(|update| *update))
    }
}

impl Storage for StoreRole {
    async fn authenticate(&self, login: Login<'_>) -> Result<Bearer, Refusal> {
        self.tokens.authenticate(login).await
    }

    fn users(&self) -> Option<&Rc<Users>> {
        self.shard.users.as_ref()
    }

    async fn edit_users(&self, by: &Principal, edits: Vec<Edit>) -> Result<Vec<Result<Edited, EditError>>, Refusal> {
        let ask = EditAsk { tenant: by.tenant(), by_operator: by.is_operator(), is_all_or_nothing: false, edits };
        self.shard.edit_users(ask).await.map_err(|error| {
            let cause = if error.code == Code::UsersOff { Cause::Forbidden } else { Cause::Unavailable };
            Refusal::new(cause, error.message)
        })
    }

    async fn is_still_valid(&self, credential: &Credential) -> bool {
        self.tokens.is_still_valid(credential)
    }

    async fn topic(&self, credential: &Credential, name: Arc<str>, _: Scope, seen: u64) -> TopicResult {
        self.ask_for_topic(TopicRequest { tenant: credential.tenant, name, seen, wait: TopicWait::Refresh }).await
    }

    async fn watch_topic(&self, credential: &Credential, name: Arc<str>, scope: Scope, seen: u64) -> TopicResult {
        let wait = if scope == Scope::Watermarks { TopicWait::Watermarks } else { TopicWait::Metadata };
        self.ask_for_topic(TopicRequest { tenant: credential.tenant, name, seen, wait }).await
    }

    async fn confirms_row(&self, queue: &QueueRow) -> Result<bool, Refusal> {
        // The log of an embedded database answers for a topic from memory.
        let is_embedded = self.shard.node.store_health.disk_usage().is_some();
        Ok(!is_embedded && self.query(GetQueueRow { id: queue.id }).await?.as_ref() == Some(queue))
    }

    async fn topic_by_id(&self, credential: &Credential, id: QueueId) -> Result<Option<TopicRow>, Refusal> {
        Ok(self.query(ListTopics { tenant: credential.tenant, id: Some(id) }).await?.pop())
    }

    async fn list_topics(&self, credential: &Credential) -> Result<TopicList, Refusal> {
        let list = self.shard.read_list(ListTopics { tenant: credential.tenant, id: None }.into()).await;
        Ok(Box::new(SharedTopics::new(list.map_err(refusal)?)))
    }

    async fn create_topic(
        &self,
        credential: &Credential,
        name: &str,
        mut options: QueueOptions,
    ) -> Result<Option<QueueId>, Refusal> {
        let tenant = credential.tenant;
        self.shard.check_durable_storage(tenant, 0).map_err(not_admitted)?;
        if !self.may_remap().await? {
            Arc::make_mut(&mut options.topic).is_unused = false;
        }
        let request = Request::CreateTopic { tenant, name: name.into(), options: options.into() };
        Ok(payload_of!(Answer::TopicCreated, self.ask(request).await?))
    }

    async fn configure_topic(&self, _: &Credential, queue: QueueRow, mut patch: OptionsPatch) -> Result<bool, Refusal> {
        if patch.topic.occasion != Occasion::Use && !self.may_remap().await? {
            patch.topic.occasion = Occasion::Use;
        }
        let answer = self.ask(Request::ConfigureTopic(queue.into(), patch.into())).await?;
        Ok(matches!(answer, Answer::Configured(_)))
    }

    async fn facade_width(&self, queue: &QueueRow) -> Result<Option<u32>, Refusal> {
        let name = KeyName { namespace: NAMESPACE.into(), key: width_key(&queue.name).into() };
        let request = KeysRequest { tenant: queue.tenant, keys: vec![KeyOp::Get(name)], ..KeysRequest::default() };
        let found = match self.ask(Request::Transaction(Box::new(request))).await? {
            Answer::Transaction(TransactionOutcome::Committed(mut committed)) => committed.keys.pop(),
            other => mismatch(other),
        };
        let Some(KeyResult::Found(Some(key))) = found else { return Ok(None) };
        Ok(Width::read(&key.value).filter(|width| width.queue == queue.id).map(|width| width.partitions))
    }

    async fn delete_topic(&self, credential: &Credential, name: Arc<str>) -> Result<bool, Refusal> {
        let answer = self.ask(Request::Delete { tenant: credential.tenant, queue: name }).await?;
        Ok(matches!(answer, Answer::Deleted(true)))
    }

    async fn delete_records(&self, _: &Credential, deletion: RecordDeletion) -> Result<Vec<StartChange>, Refusal> {
        Ok(payload_of!(Answer::RecordsDeleted, self.ask(Request::DeleteRecords(deletion)).await?))
    }

    async fn create_partitions(
        &self,
        credential: &Credential,
        partitions: Vec<TopicPartition>,
    ) -> Result<Vec<Option<PartitionId>>, Refusal> {
        let request = Request::CreatePartitions(credential.tenant, partitions);
        Ok(payload_of!(Answer::PartitionsCreated, self.ask(request).await?))
    }

    async fn partition_bytes(&self, _: &Credential, topic: &TopicRow) -> Result<HashMap<u32, u64>, Refusal> {
        let partitions = self.query(ListPartitionBytes { queue: topic.queue.id }).await?;
        let indexed = (0..).zip(partitions).filter_map(|(rank, (name, bytes))| match topic.indexing() {
            Indexing::Numbered => Some((index_of(&name)?, bytes)),
            Indexing::Ranked => Some((rank, bytes)),
        });
        Ok(indexed.collect())
    }

    fn charge(&self, tenant: TenantId, usage: DurableUsage) -> Debt {
        self.shard.borrow_durable(tenant, usage)
    }

    fn refund(&self, tenant: TenantId, usage: DurableUsage) {
        self.shard.give_back_durable(tenant, usage);
    }

    async fn is_full(&self, tenant: TenantId, arrival: &Arrival) -> bool {
        matches!(self.shard.store.request(Request::Room(tenant, arrival.clone())).await, Err(Failure::QueueFull(_)))
    }

    fn append(
        &self,
        credential: &Credential,
        authority: &Authority,
        transaction: Option<ProduceTransaction>,
        parts: Vec<ProducePart>,
        _: Duration,
    ) -> Result<impl Future<Output = Result<Appended, Refusal>> + use<>, Refusal> {
        let (shard, tenant) = (&self.shard, credential.tenant);
        // The listener has paid the rates by pausing.
        let write = DurableWrite { pushed_bytes: Some(DurableUsage::of_batches(&parts).bytes), ..Default::default() };
        let admitted = shard.admit(Writer::without_quota(tenant), Write::Durable(write), || {
            Ok(authority.check_append(transaction.as_ref(), &parts)?)
        });
        let admission = admitted.map_err(not_admitted)?;
        let answer =
            shard.store.request_write(admission, Request::Produce(ProduceRequest { tenant, transaction, parts }));
        Ok(answer.map(|answer| match answer {
            Err(failure @ Failure::Overloaded) => Err(Refusal { cause: Cause::Unreached, ..refusal(failure) }),
            answer => Ok(payload_of!(Answer::Produced, answer.map_err(refusal)?).into()),
        }))
    }

    async fn read(
        &self,
        credential: &Credential,
        entries: Vec<ConsumeEntry>,
        max_bytes: usize,
    ) -> Result<PerPartition<PartitionBatches>, Refusal> {
        if self.shard.grants.is_pop_maintenance() {
            return Err(MAINTENANCE);
        }
        let request = Request::Consume(ConsumeRequest { tenant: credential.tenant, entries, max_bytes });
        Ok(payload_of!(Answer::Consumed, self.ask(request).await?))
    }

    async fn share(&self, request: ShareRequest, leaving: impl Future<Output = ()>) -> Result<ShareAnswer, Refusal> {
        let answer = self.shard.store.request_until(Request::Share(Box::new(request)), leaving).await;
        Ok(payload_of!(Answer::Shared, answer.map_err(refusal)?))
    }

    async fn find_by_time(
        &self,
        _: &Credential,
        _: TopicPartition,
        id: PartitionId,
        target: TimeTarget,
    ) -> Result<Result<TimedOffset, PartitionError>, Refusal> {
        let (segments, _room) =
            self.shard.store.query_with_room(FindSegmentAt { partition: id, target }).await.map_err(refusal)?;
        let found = rt::offload(move || target.find_in(&segments)).await;
        Ok(found.map_err(|error| {
            tracing::error!(partition = %id, %error, "cannot search a damaged segment");
            PartitionError::Unreadable
        }))
    }

    async fn group(&self, credential: &Credential, name: &str) -> Result<Option<Presence>, Refusal> {
        let mut found = read_groups(&self.shard, credential.tenant, Some(name)).await?;
        Ok(found.pop().map(|(_, presence)| presence))
    }

    /// Those who ask at the same time share a read.
    async fn list_groups(&self, credential: &Credential) -> Result<GroupList, Refusal> {
        let read = |shard: Rc<Shard>, tenant| async move { read_groups(&shard, tenant, None).await.map(Rc::new) };
        let shard = Rc::clone(&self.shard);
        self.group_lists.read(credential.tenant, move |tenant| read(Rc::clone(&shard), tenant)).await
    }

    async fn offsets(
        &self,
        _: &Credential,
        group: GroupId,
        queues: Option<Vec<QueueId>>,
    ) -> Result<Vec<StoredOffsets>, Refusal> {
        match run_job(&self.shard, GroupJob::Offsets(group, queues)).await? {
            GroupOutcome::Offsets(offsets) => Ok(offsets.into_iter().map(StoredOffsets::Cursors).collect()),
            GroupOutcome::Adopted { offsets, indexed, .. } => {
                let indexed = indexed.into_iter().map(StoredOffsets::Indexed);
                Ok(offsets.into_iter().map(StoredOffsets::Cursors).chain(indexed).collect())
            }
            other => mismatch(other),
        }
    }

    async fn first_join_ms(&self, _: &Credential, group: GroupId) -> Result<Option<u64>, Refusal> {
        self.query(GetFirstJoin { group }).await
    }

    async fn unstable_offsets(&self, _: &Credential, group: GroupId) -> Result<UnstableOffsets, Refusal> {
        Ok(payload_of!(GroupOutcome::Unstable, run_job(&self.shard, GroupJob::Unstable(group)).await?))
    }

    async fn stage_offsets(&self, _: &Credential, offsets: StagedOffsets) -> Result<Result<Staging, Fenced>, Refusal> {
        match run_job(&self.shard, GroupJob::Stage(offsets)).await? {
            GroupOutcome::Staged(true) => Ok(Ok(Staging::Stored)),
            GroupOutcome::Staged(false) => Ok(Ok(Staging::NotOpen)),
            GroupOutcome::Fenced(fence) => Ok(Err(Fenced(fence))),
            other => mismatch(other),
        }
    }

    async fn has_snapshot(&self, _: &Credential, group: GroupId) -> Result<bool, Refusal> {
        self.query(HasSnapshot { group }).await
    }

    async fn unattended_groups(
        &self,
        after: Option<GroupId>,
        or_taken_by: Option<Arc<str>>,
    ) -> Result<Vec<GroupId>, Refusal> {
        self.query(ListUnattended { after, or_taken_by }).await
    }

    async fn take_group(&self, _: &Credential, takeover: Takeover) -> Result<Result<TakenGroup, Fenced>, Refusal> {
        Ok(self.query(TakeGroup { takeover }).await?.map_err(Fenced))
    }

    async fn write_group(&self, _: &Credential, write: GroupWrite) -> Result<Result<GroupWritten, Fenced>, Refusal> {
        match run_job(&self.shard, GroupJob::Write(write)).await? {
            GroupOutcome::Written { lacks_snapshot, .. } => Ok(Ok(GroupWritten { lacks_snapshot })),
            GroupOutcome::Fenced(fence) => Ok(Err(Fenced(fence))),
            other => mismatch(other),
        }
    }

    async fn delete_group(&self, credential: &Credential, name: Arc<str>) -> Result<(), Refusal> {
        let action = GroupAction::Delete { registration: true };
        let change = GroupChange { tenant: credential.tenant, group: name, queue: None, action };
        self.ask(Request::ChangeGroup(change)).await.map(drop)
    }

    async fn idle_groups(
        &self,
        after: Option<GroupId>,
        with_offsets: Option<Duration>,
        without_offsets: Duration,
    ) -> Result<Vec<GroupId>, Refusal> {
        let micros = |duration: Duration| duration.as_micros() as i64;
        let (with_offsets_us, without_offsets_us) = (with_offsets.map(micros), micros(without_offsets));
        self.query(ListIdle { after, with_offsets_us, without_offsets_us }).await
    }

    fn may_have_share_groups(&self) -> bool {
        self.shard.grants.features().is_none_or(|on| on.contains(Feature::SharedLeases))
    }

    fn takes_snapshot_changes(&self) -> bool {
        self.shard.has_feature(Feature::JobControl)
    }

    async fn has_share_groups(&self) -> Result<bool, Refusal> {
        self.shard.confirm_feature(Feature::SharedLeases).await.ok_or(UNAVAILABLE)
    }

    async fn group_configs(&self, credential: &Credential, name: &str) -> Result<GroupConfigs, Refusal> {
        group_configs::read(&self.shard, credential.tenant, name).await.map_err(refusal)
    }

    async fn configure_group(
        &self,
        credential: &Credential,
        name: &str,
        configs: GroupConfigs,
    ) -> Result<bool, Refusal> {
        if configs.version == 0 {
            self.shard.check_durable_storage(credential.tenant, 0).map_err(not_admitted)?;
            if self.configured_groups(credential).await?.len() >= group_configs::GROUPS_MAX {
                let message = format!("At most {} groups can have configs: delete some", group_configs::GROUPS_MAX);
                return Err(Refusal::new(Cause::Forbidden, message));
            }
        }
        group_configs::write(&self.shard, credential.tenant, name, configs).await.map_err(refusal)
    }

    async fn configured_groups(&self, credential: &Credential) -> Result<Vec<Arc<str>>, Refusal> {
        group_configs::list(&self.shard, credential.tenant).await.map_err(refusal)
    }

    async fn backlogs(&self, group: &Arc<str>, topic: &TopicRow) -> Result<HashMap<PartitionId, Backlog>, Refusal> {
        let (QueueRow { tenant, name, .. }, mut backlogs) = (&topic.queue, HashMap::new());
        let mut next = Some(PartitionPageKey { queue: Arc::clone(name), partition: 0 });
        // A page runs on into the next queues, so the first is no longer than it has to be.
        let mut limit = PAGE_PARTITIONS.min(topic.partitions + 1);
        while let Some(after) = next.filter(|place| place.queue == *name) {
            let page = PositionsPage { tenant: *tenant, group: Some(Arc::clone(group)), after, limit };
            let found = self.query(ListPositions { page }).await?;
            backlogs.extend(found.rows.iter().map(|row| (row.id, Backlog { start: row.next, lag: row.pending })));
            (next, limit) = (found.end, PAGE_PARTITIONS);
        }
        Ok(backlogs)
    }

    async fn change_group(&self, group: &GroupId, topic: Arc<str>, action: GroupAction) -> Result<bool, Refusal> {
        let change = GroupChange { tenant: group.tenant, group: Arc::clone(&group.name), queue: Some(topic), action };
        let changed = payload_of!(Answer::GroupChanged, self.ask(Request::ChangeGroup(change)).await?);
        Ok(changed.cursors + changed.registrations > 0)
    }

    async fn has_transactions(&self, _: &Credential) -> Result<bool, Refusal> {
        self.shard.confirm_feature(Feature::KafkaTransactions).await.ok_or(UNAVAILABLE)
    }

    async fn transact(&self, _: &Credential, request: TransactionRequest) -> Result<TransactionAnswer, Refusal> {
        Ok(*payload_of!(Answer::KafkaTransaction, self.ask(Request::KafkaTransaction(Box::new(request))).await?))
    }

    async fn transaction(
        &self,
        credential: &Credential,
        id: TransactionalId,
    ) -> Result<Option<TransactionRow>, Refusal> {
        Ok(payload_of!(TransactionAnswer::Row, self.transact(credential, TransactionRequest::Read(id)).await?))
    }

    async fn list_transactions(
        &self,
        credential: &Credential,
        after: Option<Arc<str>>,
    ) -> Result<Vec<ListedTransaction>, Refusal> {
        let request = TransactionRequest::List(credential.tenant, after);
        Ok(payload_of!(TransactionAnswer::Page, self.transact(credential, request).await?))
    }

    async fn producers(
        &self,
        credential: &Credential,
        partition: TopicPartition,
    ) -> Result<Option<Vec<ActiveProducer>>, Refusal> {
        let request = TransactionRequest::Producers(credential.tenant, partition);
        Ok(payload_of!(TransactionAnswer::Producers, self.transact(credential, request).await?))
    }

    async fn renew_node(&self, cluster: &str, row: NodeRow) -> Result<Vec<NodeRow>, Refusal> {
        self.query(RenewNode { cluster: cluster.into(), own: row }).await
    }

    async fn remove_node(&self, cluster: &str, row: NodeRow) -> Result<(), Refusal> {
        self.query(RemoveNode { cluster: cluster.into(), own: row }).await
    }
}

/// A list of topics that other clients may have too.
struct SharedTopics {
    list: Rc<Output>,
    _in_use: oneshot::Sender<()>,
}

impl SharedTopics {
    /// After the last of them, a task frees the list in slices.
    fn new(list: Rc<Output>) -> Self {
        let ((in_use, used), kept) = (oneshot::channel(), Rc::clone(&list));
        rt::spawn_local(async move {
            let _dropped = used.await;
            rt::drop_all(Rc::into_inner(kept).into_iter().flat_map(Output::take::<ListTopics>)).await;
        })
        .detach();
        Self { list, _in_use: in_use }
    }
}

impl Deref for SharedTopics {
    type Target = [TopicRow];

    fn deref(&self) -> &[TopicRow] {
        self.list.get::<ListTopics>()
    }
}

async fn run_job(shard: &Shard, job: GroupJob) -> Result<GroupOutcome, Refusal> {
    Ok(payload_of!(Answer::KafkaGroups, shard.store.request(Request::KafkaGroups(job)).await.map_err(refusal)?))
}

/// The groups of a tenant, or the one with this name.
async fn read_groups(shard: &Shard, tenant: TenantId, name: Option<&str>) -> Result<Vec<(String, Presence)>, Refusal> {
    let groups = shard.store.query(ListGroups { tenant, name: name.map(Into::into) }).await.map_err(refusal)?;
    Ok(groups.into_iter().map(|(name, presence)| (name.to_string(), presence.unwrap_or_default())).collect())
}

fn not_admitted(error: ApiError) -> Refusal {
    if error.code == Code::Maintenance { MAINTENANCE } else { Refusal::new(Cause::Forbidden, error.message) }
}

/// The client is not told the details, which may name the database.
fn refusal(failure: Failure) -> Refusal {
    match failure {
        Failure::Overloaded | Failure::NoRoom => {
            Refusal { cause: Cause::Unavailable, message: "The broker's database is overloaded; try again".into() }
        }
        Failure::Unavailable(reason) if reason.starts_with(queen_model::encryption::MissingKey::TEXT_START) => {
            Refusal::new(Cause::Unavailable, String::from(reason))
        }
        Failure::TooWide { .. } => Refusal::new(Cause::Unreached, failure.to_string()),
        _ => UNAVAILABLE,
    }
}

#[track_caller]
fn mismatch(answer: impl fmt::Debug) -> ! {
    unreachable!("the store's answer does not match the request: {answer:?}")
}
