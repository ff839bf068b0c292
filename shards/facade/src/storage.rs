//! The listener's storage in the facade. Each call goes to the part of the [`Backend`] that serves it.

use std::{collections::HashMap, rc::Rc, sync::Arc, time::Duration};

use queen_contracts::DurableUsage;
use queen_ids::TenantId;
use queen_kafka::topic::StoredOffsets;
use queen_listener::kafka::storage::{
    Appended, Bearer, Credential, Debt, Fenced, GroupList, GroupWritten, Login, PerPartition, Refusal, Staging,
    Storage, TimedOffset, TopicList,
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

impl Storage for HttpStorage {
    const AUTO_CREATIONS_MAX: usize = 100;
    const KEEPS_MEMBERS: bool = false;
    const CHECKS_RIGHTS: bool = true;
    const OFFSETS_NEED_ROWS: bool = false;

    const SHARES_TOPICS: bool = false;
    const TOPICS_HAVE_WATERMARKS: bool = false;

    async fn topic(&self, credential: &Credential, name: Arc<str>, seen: u64) -> Result<Option<TopicUpdate>, Refusal> {
        topics::topic(&self.0, credential, name, seen).await
    }

    async fn watermarks(
        &self,
        credential: &Credential,
        name: Arc<str>,
        seen: u64,
    ) -> Result<Option<TopicUpdate>, Refusal> {
        fetch::watermarks(&self.0, credential, name, seen).await
    }

    async fn wait_for_metadata(
        &self,
        credential: &Credential,
        name: Arc<str>,
        seen: u64,
    ) -> Result<Option<TopicUpdate>, Refusal> {
        topics::wait_for_metadata(&self.0, credential, name, seen).await
    }

    async fn wait_for_records(
        &self,
        credential: &Credential,
        name: Arc<str>,
        seen: u64,
    ) -> Result<Option<TopicUpdate>, Refusal> {
        fetch::wait_for_records(&self.0, credential, name, seen).await
    }

    async fn topic_by_id(&self, credential: &Credential, id: QueueId) -> Result<Option<TopicRow>, Refusal> {
        topics::topic_by_id(&self.0, credential, id).await
    }

    async fn list_topics(&self, credential: &Credential) -> Result<TopicList, Refusal> {
        topics::list_topics(&self.0, credential).await
    }

    fn last_topic(&self, credential: &Credential, name: &Arc<str>) -> Option<TopicUpdate> {
        topics::last_topic(&self.0, credential, name)
    }

    fn last_topics(&self, tenant: TenantId) -> Option<TopicList> {
        topics::last_topics(&self.0, tenant)
    }

    async fn create_topic(
        &self,
        credential: &Credential,
        name: &str,
        options: QueueOptions,
    ) -> Result<Option<QueueId>, Refusal> {
        topics::create_topic(&self.0, credential, name, options).await
    }

    async fn configure_topic(
        &self,
        credential: &Credential,
        queue: QueueRow,
        patch: OptionsPatch,
    ) -> Result<bool, Refusal> {
        topics::configure_topic(&self.0, credential, queue, patch).await
    }

    async fn delete_topic(&self, credential: &Credential, name: Arc<str>) -> Result<bool, Refusal> {
        topics::delete_topic(&self.0, credential, name).await
    }

    async fn delete_records(
        &self,
        credential: &Credential,
        deletion: RecordDeletion,
    ) -> Result<Vec<StartChange>, Refusal> {
        topics::delete_records(&self.0, credential, deletion).await
    }

    async fn create_partitions(
        &self,
        credential: &Credential,
        partitions: Vec<TopicPartition>,
    ) -> Result<Vec<Option<PartitionId>>, Refusal> {
        topics::create_partitions(&self.0, credential, partitions).await
    }

    async fn partition_bytes(&self, credential: &Credential, topic: &TopicRow) -> Result<HashMap<u32, u64>, Refusal> {
        topics::partition_bytes(&self.0, credential, topic).await
    }

    fn anonymous(&self, server_name: Option<&str>) -> Credential {
        access::anonymous(&self.0, server_name)
    }

    async fn authenticate(&self, login: Login<'_>) -> Result<Bearer, Refusal> {
        access::authenticate(&self.0, login).await
    }

    async fn is_still_valid(&self, credential: &Credential) -> bool {
        access::is_still_valid(&self.0, credential).await
    }

    async fn may_consume(&self, credential: &Credential) -> Result<(), Refusal> {
        access::may_consume(&self.0, credential).await
    }

    fn note_group(&self, credential: &Credential, name: &str) {
        access::note_group(&self.0, credential, name);
    }

    fn charge(&self, tenant: TenantId, usage: DurableUsage) -> Debt {
        access::charge(&self.0, tenant, usage)
    }

    fn refund(&self, tenant: TenantId, usage: DurableUsage) {
        access::refund(&self.0, tenant, usage);
    }

    fn append(
        &self,
        credential: &Credential,
        transaction: Option<ProduceTransaction>,
        parts: Vec<ProducePart>,
        timeout: Duration,
    ) -> Result<impl Future<Output = Result<Appended, Refusal>> + use<>, Refusal> {
        produce::append(&self.0, credential, transaction, parts, timeout)
    }

    async fn read(
        &self,
        credential: &Credential,
        entries: Vec<ConsumeEntry>,
        max_bytes: usize,
    ) -> Result<PerPartition<PartitionBatches>, Refusal> {
        fetch::read(&self.0, credential, entries, max_bytes).await
    }

    async fn find_by_time(
        &self,
        credential: &Credential,
        partition: TopicPartition,
        id: PartitionId,
        target: TimeTarget,
    ) -> Result<Result<TimedOffset, PartitionError>, Refusal> {
        fetch::find_by_time(&self.0, credential, partition, id, target).await
    }

    async fn group(&self, credential: &Credential, name: &str) -> Result<Option<Presence>, Refusal> {
        groups::group(&self.0, credential, name).await
    }

    async fn list_groups(&self, credential: &Credential) -> Result<GroupList, Refusal> {
        groups::list_groups(&self.0, credential).await
    }

    async fn offsets(
        &self,
        credential: &Credential,
        group: GroupId,
        queues: Option<Vec<QueueId>>,
    ) -> Result<Vec<StoredOffsets>, Refusal> {
        groups::offsets(&self.0, credential, group, queues).await
    }

    async fn unstable_offsets(&self, credential: &Credential, group: GroupId) -> Result<UnstableOffsets, Refusal> {
        transactions::unstable_offsets(&self.0, credential, group).await
    }

    async fn stage_offsets(
        &self,
        credential: &Credential,
        offsets: StagedOffsets,
    ) -> Result<Result<Staging, Fenced>, Refusal> {
        transactions::stage_offsets(&self.0, credential, offsets).await
    }

    async fn take_group(
        &self,
        credential: &Credential,
        takeover: Takeover,
    ) -> Result<Result<TakenGroup, Fenced>, Refusal> {
        groups::take_group(&self.0, credential, takeover).await
    }

    async fn write_group(
        &self,
        credential: &Credential,
        write: GroupWrite,
    ) -> Result<Result<GroupWritten, Fenced>, Refusal> {
        groups::write_group(&self.0, credential, write).await
    }

    fn release_group(&self, group: &GroupId) {
        groups::release_group(&self.0, group);
    }

    async fn delete_group(&self, credential: &Credential, name: Arc<str>) -> Result<(), Refusal> {
        groups::delete_group(&self.0, credential, name).await
    }

    async fn idle_groups(
        &self,
        after: Option<GroupId>,
        with_offsets: Option<Duration>,
        without_offsets: Duration,
    ) -> Result<Vec<GroupId>, Refusal> {
        groups::idle_groups(&self.0, after, with_offsets, without_offsets).await
    }

    async fn has_transactions(&self, credential: &Credential) -> Result<bool, Refusal> {
        transactions::has_transactions(&self.0, credential).await
    }

    async fn transact(
        &self,
        credential: &Credential,
        request: TransactionRequest,
    ) -> Result<TransactionAnswer, Refusal> {
        transactions::transact(&self.0, credential, request).await
    }

    async fn transaction(
        &self,
        credential: &Credential,
        id: TransactionalId,
    ) -> Result<Option<TransactionRow>, Refusal> {
        transactions::transaction(&self.0, credential, id).await
    }

    async fn list_transactions(
        &self,
        credential: &Credential,
        after: Option<Arc<str>>,
    ) -> Result<Vec<ListedTransaction>, Refusal> {
        transactions::list_transactions(&self.0, credential, after).await
    }

    async fn producers(
        &self,
        credential: &Credential,
        partition: TopicPartition,
    ) -> Result<Option<Vec<ActiveProducer>>, Refusal> {
        produce::producers(&self.0, credential, partition).await
    }

    async fn renew_node(&self, cluster: &str, row: NodeRow) -> Result<Vec<NodeRow>, Refusal> {
        registry::renew_node(&self.0, cluster, row).await
    }

    async fn remove_node(&self, cluster: &str, row: NodeRow) -> Result<(), Refusal> {
        registry::remove_node(&self.0, cluster, row).await
    }
}
