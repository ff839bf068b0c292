//! The listener's storage in the facade. Each call goes to the part of the [`Backend`] that serves it.

use std::{collections::HashMap, rc::Rc, sync::Arc, time::Duration};

use queen_ids::TenantId;
use queen_kafka::topic::StoredOffsets;
use queen_listener::kafka::{
    Authority,
    storage::{
        Appended, Bearer, Credential, Fenced, GroupList, GroupWritten, Login, PerPartition, Refusal, Scope, Staging,
        Storage, TimedOffset, TopicList, TopicResult,
    },
};
use queen_model::{
    id::{PartitionId, QueueId},
    kafka::{
        groups::{GroupId, GroupWrite, NodeRow, Presence, TakenGroup, Takeover},
        request::{ConsumeEntry, PartitionBatches, PartitionError, ProducePart, TopicPartition, TopicRow, TopicUpdate},
        time::TimeTarget,
        transactions::{
            ActiveProducer, ListedTransaction, ProduceTransaction, StagedOffsets, TransactionAnswer,
            TransactionRequest, TransactionRow, TransactionalId, UnstableOffsets,
        },
    },
    options::{OptionsPatch, QueueOptions},
    retention::{RecordDeletion, StartChange},
    row::QueueRow,
};

use crate::{Backend, access, fetch, groups, produce, registry, topics, transactions};

/// A Queen behind its public routes, as one executor reaches it.
pub(crate) struct HttpStorage(pub(crate) Rc<Backend>);

/// Implements async methods of [`Storage`]. Each calls the function of its name in a module, with the backend first.
macro_rules! forward {
    ($($module:ident::$name:ident($($argument:ident: $type:ty),*) -> $output:ty;)*) => {$(
        async fn $name(&self, $($argument: $type),*) -> $output {
            $module::$name(&self.0, $($argument),*).await
        }
    )*};
}

impl Storage for HttpStorage {
    const AUTO_CREATIONS_MAX: usize = 100;
    const KEEPS_MEMBERS: bool = false;
    const CHECKS_RIGHTS: bool = true;
    const OFFSETS_NEED_ROWS: bool = false;

    const SHARES_TOPICS: bool = false;
    const TOPICS_HAVE_WATERMARKS: bool = false;

    forward! {
        topics::topic(credential: &Credential, name: Arc<str>, scope: Scope, seen: u64) -> TopicResult;
        topics::watch_topic(credential: &Credential, name: Arc<str>, scope: Scope, seen: u64) -> TopicResult;
        topics::topic_by_id(credential: &Credential, id: QueueId) -> Result<Option<TopicRow>, Refusal>;
        topics::list_topics(credential: &Credential) -> Result<TopicList, Refusal>;
        topics::create_topic(credential: &Credential, name: &str, options: QueueOptions)
            -> Result<Option<QueueId>, Refusal>;
        topics::configure_topic(credential: &Credential, queue: QueueRow, patch: OptionsPatch) -> Result<bool, Refusal>;
        topics::delete_topic(credential: &Credential, name: Arc<str>) -> Result<bool, Refusal>;
        topics::delete_records(credential: &Credential, deletion: RecordDeletion) -> Result<Vec<StartChange>, Refusal>;
        topics::partition_bytes(credential: &Credential, topic: &TopicRow) -> Result<HashMap<u32, u64>, Refusal>;

        fetch::read(credential: &Credential, entries: Vec<ConsumeEntry>, max_bytes: usize)
            -> Result<PerPartition<PartitionBatches>, Refusal>;
        fetch::find_by_time(credential: &Credential, partition: TopicPartition, id: PartitionId, target: TimeTarget)
            -> Result<Result<TimedOffset, PartitionError>, Refusal>;

        access::authenticate(login: Login<'_>) -> Result<Bearer, Refusal>;
        access::is_still_valid(credential: &Credential) -> bool;
        access::may_consume(credential: &Credential) -> Result<(), Refusal>;

        groups::group(credential: &Credential, name: &str) -> Result<Option<Presence>, Refusal>;
        groups::has_live_members(credential: &Credential, name: &str, stored: &Presence) -> Result<bool, Refusal>;
        groups::list_groups(credential: &Credential) -> Result<GroupList, Refusal>;
        groups::offsets(credential: &Credential, group: GroupId, queues: Option<Vec<QueueId>>)
            -> Result<Vec<StoredOffsets>, Refusal>;
        groups::first_join_ms(credential: &Credential, group: GroupId) -> Result<Option<u64>, Refusal>;
        groups::take_group(credential: &Credential, takeover: Takeover) -> Result<Result<TakenGroup, Fenced>, Refusal>;
        groups::write_group(credential: &Credential, write: GroupWrite)
            -> Result<Result<GroupWritten, Fenced>, Refusal>;
        groups::delete_group(credential: &Credential, name: Arc<str>) -> Result<(), Refusal>;
        groups::idle_groups(after: Option<GroupId>, with_offsets: Option<Duration>, without_offsets: Duration)
            -> Result<Vec<GroupId>, Refusal>;

        transactions::unstable_offsets(credential: &Credential, group: GroupId) -> Result<UnstableOffsets, Refusal>;
        transactions::stage_offsets(credential: &Credential, offsets: StagedOffsets)
            -> Result<Result<Staging, Fenced>, Refusal>;
        transactions::has_transactions(credential: &Credential) -> Result<bool, Refusal>;
        transactions::transact(credential: &Credential, request: TransactionRequest)
            -> Result<TransactionAnswer, Refusal>;
        transactions::transaction(credential: &Credential, id: TransactionalId)
            -> Result<Option<TransactionRow>, Refusal>;
        transactions::list_transactions(credential: &Credential, after: Option<Arc<str>>)
            -> Result<Vec<ListedTransaction>, Refusal>;

        produce::producers(credential: &Credential, partition: TopicPartition)
            -> Result<Option<Vec<ActiveProducer>>, Refusal>;

        registry::renew_node(cluster: &str, row: NodeRow) -> Result<Vec<NodeRow>, Refusal>;
        registry::remove_node(cluster: &str, row: NodeRow) -> Result<(), Refusal>;
    }

    fn last_topic(&self, credential: &Credential, name: &Arc<str>) -> Option<TopicUpdate> {
        topics::last_topic(&self.0, credential, name)
    }

    fn last_topics(&self, tenant: TenantId) -> Option<TopicList> {
        topics::last_topics(&self.0, tenant)
    }

    fn anonymous(&self, server_name: Option<&str>) -> Credential {
        access::anonymous(&self.0, server_name)
    }

    fn anonymous_authority(&self, credential: &Credential) -> Authority {
        access::authority(&self.0, credential)
    }

    fn note_group(&self, credential: &Credential, name: &str) {
        access::note_group(&self.0, credential, name);
    }

    /// The broker checks the rights for each push.
    fn append(
        &self,
        credential: &Credential,
        _: &Authority,
        transaction: Option<ProduceTransaction>,
        parts: Vec<ProducePart>,
        timeout: Duration,
    ) -> Result<impl Future<Output = Result<Appended, Refusal>> + use<>, Refusal> {
        Ok(produce::append(&self.0, credential, transaction, parts, timeout))
    }

    fn release_group(&self, group: &GroupId) {
        groups::release_group(&self.0, group);
    }
}
