//! The interface through which Kafka's handlers, topics and coordinators reach storage. It is their only way there,
//! which `tests/layers.rs` checks.

use std::{borrow::Cow, collections::HashMap, fmt, net::SocketAddr, ops::Deref, rc::Rc, sync::Arc, time::Duration};

use queen_auth::{Edit, EditError, Edited, Principal, Roles, Users};
use queen_contracts::DurableUsage;
use queen_ids::TenantId;
use queen_kafka::{config::Configs, topic::StoredOffsets};
use queen_model::{
    bound::Arrival,
    groups::GroupAction,
    id::{PartitionId, QueueId},
    kafka::{
        groups::{GroupId, GroupWrite, NodeRow, Presence, TakenGroup, Takeover},
        request::{
            BatchOffsets, ConsumeEntry, PartitionBatches, PartitionError, ProducePart, TopicPartition, TopicRow,
            TopicUpdate,
        },
        share::{ShareAnswer, ShareRequest},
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

/// Whom a call acts for. The names in a call are those of its tenant.
///
/// Credentials of one tenant see the same topics and groups, but only equal ones are sure to have the same rights.
#[derive(Clone, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Credential {
    /// The tenant whose names the call uses.
    pub tenant: TenantId,
    /// The token that the connection has last authenticated with. `None` if it needs none, or if the broker acts by
    /// itself.
    pub token: Option<Arc<str>>,
    /// The name that the client has dialled by TLS, if storage wants to know it.
    pub server_name: Option<Arc<str>>,
}

impl Credential {
    /// For what the process does by itself and for no tenant, such as keeping its row in the registry.
    pub const PROCESS: Self = Self::on_behalf_of(TenantId::DEFAULT);

    /// For what the process does by itself in a tenant. Storage that needs a tenant's own token refuses it.
    pub const fn on_behalf_of(tenant: TenantId) -> Self {
        Self { tenant, token: None, server_name: None }
    }
}

impl fmt::Debug for Credential {
    /// Leaves the token out, so that it cannot reach a log.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Credential")
            .field("tenant", &self.tenant)
            .field("has_token", &self.token.is_some())
            .field("server_name", &self.server_name)
            .finish()
    }
}

/// What a client has shown to authenticate. It has no `Debug`, so that the token cannot reach a log.
#[derive(Clone, Copy)]
pub struct Login<'a> {
    /// Only a label.
    pub user: &'a str,
    /// The token, which SASL carries as a password or as a bearer token.
    pub token: &'a str,
    /// The name that it has dialled by TLS.
    pub server_name: Option<&'a str>,
    /// The client's address.
    pub address: SocketAddr,
}

/// A client whose token storage has accepted.
pub struct Bearer {
    /// What its calls carry.
    pub credential: Credential,
    /// What the handlers let it do. Storage may still refuse a call.
    pub roles: Roles,
    /// Who decides about each resource.
    pub authority: super::Authority,
    /// Its name in the audit log.
    pub subject: Option<Box<str>>,
    /// When the token expires, in seconds since 1970.
    pub expires_s: Option<u64>,
    /// How often its connection asks whether the token [is still valid](Storage::is_still_valid).
    pub recheck_ms: u64,
}

/// Why storage has not served a call. The handler chooses the code, because that depends on the kind of request.
#[derive(Clone, Debug)]
pub struct Refusal {
    /// The kind of refusal.
    pub cause: Cause,
    /// A sentence for the client. It gets it if the response has room for one.
    pub message: Cow<'static, str>,
}

impl Refusal {
    /// A refusal with a sentence for the client.
    pub fn new(cause: Cause, message: impl Into<Cow<'static, str>>) -> Self {
        Self { cause, message: message.into() }
    }

    /// Whether the write that was refused may have happened, or may still happen.
    pub fn may_have_written(&self) -> bool {
        self.cause == Cause::Unavailable
    }

    /// How long the client has to pause, if that is all that is wrong.
    pub fn throttle_ms(&self) -> Option<u32> {
        if let Cause::Throttled { pause_ms } = self.cause { Some(pause_ms) } else { None }
    }
}

/// The kinds of refusals.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cause {
    /// Storage cannot be reached, or has too much to do. A write may have happened all the same.
    Unavailable,
    /// The same, but the call has not got there, so nothing is written.
    Unreached,
    /// The credential is over its rate, and nothing is written. The pause is at most 30 s.
    Throttled {
        /// How long the client has to pause.
        pause_ms: u32,
    },
    /// An operator has switched writing or reading off for now. A fetch then finds no records.
    Maintenance,
    /// The credential may not do this, or its tenant stores too much. Trying again does not help.
    Forbidden,
}

/// How long a tenant has to pause until it is within its rates again, before and after something was charged to them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Debt {
    /// The pause before the charge.
    pub before_ms: u64,
    /// The pause after it.
    pub after_ms: u64,
}

/// What the reader of a topic cares about.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Scope {
    /// Options and partitions. Every credential that may see the topic can read them.
    Metadata,
    /// The watermarks too, which takes the right to consume.
    Watermarks,
}

/// A topic, as far as it differs from the version that was seen. `None` if there is no such topic.
pub type TopicResult = Result<Option<TopicUpdate>, Refusal>;

/// A result for each partition of a call, in their order.
pub type PerPartition<T> = Vec<Result<T, PartitionError>>;

/// What has become of the batches of an [`append`](Storage::append).
#[derive(Default)]
pub struct Appended {
    /// The offsets of each batch, or its error.
    pub results: PerPartition<BatchOffsets>,
    /// Why storage has refused some of them, by their places in `results`. They have an error there.
    pub(crate) refusals: Vec<(usize, Refusal)>,
    /// How long the producer should pause, because storage was throttled.
    pub pause_ms: u32,
}

impl Appended {
    /// Gives the batch at this place in `results` the error that follows from a refusal.
    pub fn refuse(&mut self, place: usize, refusal: Refusal) {
        self.results[place] =
            Err(if refusal.may_have_written() { PartitionError::InDoubt } else { PartitionError::Unavailable });
        self.refusals.push((place, refusal));
    }
}

impl From<PerPartition<BatchOffsets>> for Appended {
    fn from(results: PerPartition<BatchOffsets>) -> Self {
        Self { results, ..Self::default() }
    }
}

/// A tenant's queues, sorted by name. Other requests may share the rows. Kafka may not allow some of the names.
pub type TopicList = Box<dyn Deref<Target = [TopicRow]>>;

/// The names of a tenant's groups with their states, which several requests may share.
pub type GroupList = Rc<Vec<(String, Presence)>>;

/// The offset and the timestamp of a record, if there is one.
pub type TimedOffset = Option<(u64, i64)>;

/// Nothing is stored, because another coordinator has the group, with this fence.
#[derive(Clone, Copy, Debug)]
pub struct Fenced(pub i64);

/// What has become of the offsets of a transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Staging {
    /// They wait for its end.
    Stored,
    /// Nothing is stored, because it is not open.
    NotOpen,
    /// Its commit has no room for them. It can only be aborted now.
    TooMany,
}

/// The write of a group is stored.
#[derive(Clone, Copy, Debug)]
pub struct GroupWritten {
    /// Whether there was no room for its snapshot. The group then has none.
    pub lacks_snapshot: bool,
}

/// The configs that are set on a group.
#[derive(Debug, Default)]
pub struct GroupConfigs {
    /// By name.
    pub values: Configs,
    /// The version at which they were read.
    pub version: u64,
}

/// What is left for a group in a partition.
#[derive(Clone, Copy, Debug, Default)]
pub struct Backlog {
    /// The lowest unfinished offset.
    pub start: u64,
    /// The number of records that are unfinished or undelivered.
    pub lag: u64,
}

const NO_SHARE_GROUPS: Refusal =
    Refusal { cause: Cause::Forbidden, message: Cow::Borrowed("there are no share groups here") };

/// Topics, records, groups, transactions and the registry of brokers. Each shard has its own instance.
///
/// A call that a client causes carries the credential of its connection. Two kinds serve several connections of a
/// tenant at once: the wait for a topic's next change has the credential of the one that started it, and the write of a
/// group that of the last one whose request to the coordinator did more than describe it.
///
/// Any future may be dropped before it is ready. A write may then still happen.
#[expect(async_fn_in_trait, reason = "its futures stay on the thread that makes them")]
pub trait Storage: 'static {
    /// Whether it keeps the snapshot of a group's members. Otherwise they end with their coordinator.
    const KEEPS_MEMBERS: bool = true;

    /// Whether it decides itself what a credential may do. Then the write of a group has the offsets of only one.
    const CHECKS_RIGHTS: bool = false;

    /// Whether a partition needs a row for any offset but a bare 0.
    const OFFSETS_NEED_ROWS: bool = true;

    /// Whether all credentials of a tenant may share the copy of a topic and its watch. Otherwise each has its own,
    /// because storage may refuse one what it allows another.
    const SHARES_TOPICS: bool = true;

    /// Whether [`topic`](Self::topic) has recent watermarks in any scope.
    const TOPICS_HAVE_WATERMARKS: bool = true;

    /// The maximum number of topics that one Metadata request creates.
    const AUTO_CREATIONS_MAX: usize = 10_000;

    /// Whether handlers behave as if their checks on this type of resource were taken out.
    #[cfg(test)]
    fn takes_out_checks(&self, _of: queen_auth::ResourceType) -> bool {
        false
    }

    /// The credential of a client where SASL is off. It has dialled `server_name` by TLS.
    fn anonymous(&self, _server_name: Option<&str>) -> Credential {
        Credential::PROCESS
    }

    /// Who decides what such a client may do.
    fn anonymous_authority(&self, _credential: &Credential) -> super::Authority {
        super::Authority::Roles
    }

    /// Verifies a token. Any refusal but [`Cause::Forbidden`] means that this cannot be done now.
    async fn authenticate(&self, login: Login<'_>) -> Result<Bearer, Refusal>;

    /// The users of this shard. `None` without `QUEEN_USERS`, and in a facade.
    fn users(&self) -> Option<&Rc<Users>> {
        None
    }

    /// Changes the [users](Self::users), rules or quotas of a principal's tenant. Each edit succeeds or fails on its own.
    async fn edit_users(&self, _by: &Principal, _edits: Vec<Edit>) -> Result<Vec<Result<Edited, EditError>>, Refusal> {
        Err(Refusal::new(Cause::Forbidden, "there are no users here"))
    }

    /// Whether a connection may go on with the credential that it has authenticated with.
    async fn is_still_valid(&self, credential: &Credential) -> bool;

    /// Whether a credential may read records and use groups. It is asked only if storage
    /// [checks rights](Self::CHECKS_RIGHTS), and then for each such request.
    async fn may_consume(&self, _credential: &Credential) -> Result<(), Refusal> {
        Ok(())
    }

    /// Learns that a client joins a group.
    fn note_group(&self, _credential: &Credential, _name: &str) {}

    /// A topic, as far as it differs from the version `seen`, or all of it if that is 0. Within `scope`, it shows
    /// everything that any broker had done at the time of the call.
    async fn topic(&self, credential: &Credential, name: Arc<str>, scope: Scope, seen: u64) -> TopicResult;

    /// The same, once something in `scope` differs from the version `seen`. It may also return without a change, and does
    /// so within a minute. All fetches of a shard that wait for a topic share one such call.
    async fn watch_topic(&self, credential: &Credential, name: Arc<str>, scope: Scope, seen: u64) -> TopicResult;

    /// Whether a queue still has this row. Storage says no if that is no cheaper to find out than the [topic](Self::topic).
    async fn confirms_row(&self, _queue: &QueueRow) -> Result<bool, Refusal> {
        Ok(false)
    }

    /// The queue with this id.
    async fn topic_by_id(&self, credential: &Credential, id: QueueId) -> Result<Option<TopicRow>, Refusal>;

    /// All queues that existed at the time of the call.
    async fn list_topics(&self, credential: &Credential) -> Result<TopicList, Refusal>;

    /// All of a topic as this credential has last seen it, if storage still has that without asking anybody.
    fn last_topic(&self, _credential: &Credential, _name: &Arc<str>) -> Option<TopicUpdate> {
        None
    }

    /// What [`list_topics`](Self::list_topics) has last returned for this tenant, if storage may be throttled and still
    /// has that.
    fn last_topics(&self, _tenant: TenantId) -> Option<TopicList> {
        None
    }

    /// Creates a topic and returns its id, or `None` if there is a queue with this name.
    async fn create_topic(
        &self,
        credential: &Credential,
        name: &str,
        options: QueueOptions,
    ) -> Result<Option<QueueId>, Refusal>;

    /// The width that a facade has given this very queue in a key, unless its options show that anyway.
    async fn facade_width(&self, _queue: &QueueRow) -> Result<Option<u32>, Refusal> {
        Ok(None)
    }

    /// Changes the options of this very queue. Returns `false` if it has been deleted, or the patch does not fit.
    async fn configure_topic(
        &self,
        credential: &Credential,
        queue: QueueRow,
        patch: OptionsPatch,
    ) -> Result<bool, Refusal>;

    /// Deletes a queue with its records and offsets. Returns whether there was one.
    async fn delete_topic(&self, credential: &Credential, name: Arc<str>) -> Result<bool, Refusal>;

    /// Moves the starts of a topic's partitions. Returns the starts of those that exist, in order.
    async fn delete_records(
        &self,
        credential: &Credential,
        deletion: RecordDeletion,
    ) -> Result<Vec<StartChange>, Refusal>;

    /// Gives partitions their rows, unless they have them. Returns the id of each, or `None` if its topic is gone.
    /// It is only called if [offsets need rows](Self::OFFSETS_NEED_ROWS).
    async fn create_partitions(
        &self,
        _: &Credential,
        _: Vec<TopicPartition>,
    ) -> Result<Vec<Option<PartitionId>>, Refusal> {
        Err(Refusal::new(Cause::Unreached, "Only a push gives a partition its row"))
    }

    /// The stored bytes of a topic's partitions, by index. Empty ones may be missing.
    async fn partition_bytes(&self, credential: &Credential, topic: &TopicRow) -> Result<HashMap<u32, u64>, Refusal>;

    /// Charges records to a tenant's rates, however much it owes already. A facade keeps none: it gets 429.
    fn charge(&self, _: TenantId, _: DurableUsage) -> Debt {
        Debt::default()
    }

    /// Takes a charge back, because its records are not appended.
    fn refund(&self, _: TenantId, _: DurableUsage) {}

    /// Whether a topic's `maxSize` lacks room for some records. Storage that holds batches back by itself says no.
    async fn is_full(&self, _: TenantId, _: &Arrival) -> bool {
        false
    }

    /// Hands batches over, at once: those for one partition are stored in the order of the calls, whenever the futures
    /// are polled. The future is ready when they are durable. Those that are transactional belong to `transaction`.
    ///
    /// A refusal that is known at once is returned at once. Rates are no reason for one: the caller has charged them.
    /// Storage that is throttled itself holds the batches and tries again, within `timeout`. That is
    /// [`Duration::MAX`] for `acks=0`, because nobody would send those again.
    fn append(
        &self,
        credential: &Credential,
        authority: &super::Authority,
        transaction: Option<ProduceTransaction>,
        parts: Vec<ProducePart>,
        timeout: Duration,
    ) -> Result<impl Future<Output = Result<Appended, Refusal>> + use<Self>, Refusal>;

    /// Reads whole batches, at most `max_bytes` of all entries together, and does not wait for new ones. The very first
    /// batch is returned whatever its size.
    async fn read(
        &self,
        credential: &Credential,
        entries: Vec<ConsumeEntry>,
        max_bytes: usize,
    ) -> Result<PerPartition<PartitionBatches>, Refusal>;

    /// Acknowledges and claims records for a member of a share group. Acks count during maintenance, when nothing is claimed.
    /// Once `_leaving` is ready, it claims no more and answers soon.
    async fn share(&self, _: ShareRequest, _leaving: impl Future<Output = ()>) -> Result<ShareAnswer, Refusal> {
        Err(Refusal::new(Cause::Forbidden, "Share groups need the broker's own Kafka listener"))
    }

    /// Finds a record by its timestamp, in a partition that has the row `id`.
    async fn find_by_time(
        &self,
        credential: &Credential,
        partition: TopicPartition,
        id: PartitionId,
        target: TimeTarget,
    ) -> Result<Result<TimedOffset, PartitionError>, Refusal>;

    /// What the coordinator of a group has last written of it. A group that only HTTP's clients have used is empty.
    async fn group(&self, credential: &Credential, name: &str) -> Result<Option<Presence>, Refusal>;

    /// The same of all groups.
    async fn list_groups(&self, credential: &Credential) -> Result<GroupList, Refusal>;

    /// Whether what [`group`](Self::group) has returned shows members that have to be taken for alive.
    async fn has_live_members(&self, _: &Credential, _name: &str, stored: &Presence) -> Result<bool, Refusal> {
        Ok(stored.members > 0)
    }

    /// A group's offsets in these queues, or in all.
    async fn offsets(
        &self,
        credential: &Credential,
        group: GroupId,
        queues: Option<Vec<QueueId>>,
    ) -> Result<Vec<StoredOffsets>, Refusal>;

    /// When a group first had a member, in milliseconds since 1970. That is forgotten with the group.
    async fn first_join_ms(&self, _: &Credential, _: GroupId) -> Result<Option<u64>, Refusal> {
        Ok(None)
    }

    /// The partitions in which a group has staged offsets. Those that a commit takes from here are in
    /// [`offsets`](Self::offsets) from the same moment on.
    async fn unstable_offsets(&self, credential: &Credential, group: GroupId) -> Result<UnstableOffsets, Refusal>;

    /// Stores offsets that wait for the end of their transaction.
    async fn stage_offsets(
        &self,
        credential: &Credential,
        offsets: StagedOffsets,
    ) -> Result<Result<Staging, Fenced>, Refusal>;

    /// Whether a group has a snapshot of its members. None has, unless storage [keeps them](Self::KEEPS_MEMBERS).
    async fn has_snapshot(&self, _credential: &Credential, _group: GroupId) -> Result<bool, Refusal> {
        Ok(false)
    }

    /// The next page after `after` of the groups, of all tenants, that have a snapshot and no live coordinator. With a
    /// name, also those with a snapshot whose last takeover was by that name.
    async fn unattended_groups(
        &self,
        _after: Option<GroupId>,
        _or_taken_by: Option<Arc<str>>,
    ) -> Result<Vec<GroupId>, Refusal> {
        Ok(Vec::new())
    }

    /// Fences the previous coordinator of a group, and reads what it has left. No earlier write happens after this.
    async fn take_group(
        &self,
        credential: &Credential,
        takeover: Takeover,
    ) -> Result<Result<TakenGroup, Fenced>, Refusal>;

    /// Writes the presence, the snapshot and the offsets of a group. If that is refused, some offsets of many may be stored.
    async fn write_group(
        &self,
        credential: &Credential,
        write: GroupWrite,
    ) -> Result<Result<GroupWritten, Fenced>, Refusal>;

    /// Says that the coordinator that has taken a group over, or has tried to, has ended.
    fn release_group(&self, _group: &GroupId) {}

    /// Deletes a group with its offsets.
    async fn delete_group(&self, credential: &Credential, name: Arc<str>) -> Result<(), Refusal>;

    /// The next page after `after` of the groups, of all tenants, that have not been written for a while. Groups with
    /// offsets are only listed if a while is given for them.
    async fn idle_groups(
        &self,
        after: Option<GroupId>,
        with_offsets: Option<Duration>,
        without_offsets: Duration,
    ) -> Result<Vec<GroupId>, Refusal>;

    /// Whether to advertise share groups. That waits for nothing. While storage does not know yet, it says yes: a share
    /// consumer that reconnects would take a no as final.
    fn may_have_share_groups(&self) -> bool {
        false
    }

    /// Whether a group's write may bring a [change](queen_model::kafka::groups::SNAPSHOT_CHANGE) of its snapshot.
    fn takes_snapshot_changes(&self) -> bool {
        false
    }

    /// Whether share groups are on. Only then are the next five methods called.
    async fn has_share_groups(&self) -> Result<bool, Refusal> {
        Ok(false)
    }

    /// The configs of a group, which need not exist.
    async fn group_configs(&self, _: &Credential, _name: &str) -> Result<GroupConfigs, Refusal> {
        Err(NO_SHARE_GROUPS)
    }

    /// Replaces them. Returns `false` if they have another version by now.
    async fn configure_group(&self, _: &Credential, _name: &str, _: GroupConfigs) -> Result<bool, Refusal> {
        Err(NO_SHARE_GROUPS)
    }

    /// The names of the groups that have configs.
    async fn configured_groups(&self, _: &Credential) -> Result<Vec<Arc<str>>, Refusal> {
        Err(NO_SHARE_GROUPS)
    }

    /// A group's backlog in each partition of a topic that has a row.
    async fn backlogs(&self, _group: &Arc<str>, _: &TopicRow) -> Result<HashMap<PartitionId, Backlog>, Refusal> {
        Err(NO_SHARE_GROUPS)
    }

    /// Changes a group in one topic, as an operator does. Returns whether there was anything to change.
    async fn change_group(&self, _: &GroupId, _topic: Arc<str>, _: GroupAction) -> Result<bool, Refusal> {
        Err(NO_SHARE_GROUPS)
    }

    /// Whether transactions are on. They never go off again, and `false` shows what any broker had done at the time of
    /// the call.
    async fn has_transactions(&self, credential: &Credential) -> Result<bool, Refusal>;

    /// Serves a request of an [`Exchange`](queen_kafka::transaction::Exchange). Neither maintenance nor the limits of a
    /// tenant are a reason to refuse it, because an open transaction holds up the readers of its partitions.
    async fn transact(
        &self,
        credential: &Credential,
        request: TransactionRequest,
    ) -> Result<TransactionAnswer, Refusal>;

    /// The row of a transactional id.
    async fn transaction(
        &self,
        credential: &Credential,
        id: TransactionalId,
    ) -> Result<Option<TransactionRow>, Refusal>;

    /// The next page after `after` of the transactional ids, by name. The last one has fewer than
    /// [`PAGE_ROWS`](queen_model::kafka::transactions::PAGE_ROWS).
    async fn list_transactions(
        &self,
        credential: &Credential,
        after: Option<Arc<str>>,
    ) -> Result<Vec<ListedTransaction>, Refusal>;

    /// The producers that a partition remembers. `None` if its topic is gone.
    async fn producers(
        &self,
        credential: &Credential,
        partition: TopicPartition,
    ) -> Result<Option<Vec<ActiveProducer>>, Refusal>;

    /// Renews this broker's row in the registry, unless another live broker has its id. Returns the live brokers.
    async fn renew_node(&self, cluster: &str, row: NodeRow) -> Result<Vec<NodeRow>, Refusal>;

    /// Removes this broker's row from the registry, if it is still its own.
    async fn remove_node(&self, cluster: &str, row: NodeRow) -> Result<(), Refusal>;
}
