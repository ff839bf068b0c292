//! Serves Kafka's requests. Each kind, or family of small ones, has a file whose `serve` turns a request into its response.

mod acls;
mod add_offsets_to_txn;
mod add_partitions_to_txn;
mod alter_configs;
mod alter_share_group_offsets;
mod api_versions;
mod client_quotas;
mod consumer_group_describe;
mod consumer_group_heartbeat;
mod create_partitions;
mod create_topics;
mod delete_groups;
mod delete_records;
mod delete_share_group_offsets;
mod delete_topics;
mod describe_cluster;
mod describe_configs;
mod describe_groups;
mod describe_log_dirs;
mod describe_producers;
mod describe_share_group_offsets;
mod describe_topic_partitions;
mod describe_transactions;
mod end_txn;
mod fetch;
mod find_coordinator;
mod group_configs;
mod init_producer_id;
mod leadership;
mod list_config_resources;
mod list_groups;
mod list_offsets;
mod list_transactions;
mod membership;
mod memory;
mod metadata;
mod offset_commit;
mod offset_delete;
mod offset_fetch;
mod produce;
mod rights;
mod sasl;
mod scram_credentials;
mod share_fetch;
mod share_group;
mod throttled;
mod transaction;
mod txn_offset_commit;
mod users;

use std::{collections::HashSet, fmt, hash::Hash, rc::Rc, sync::Arc, time::Duration};

use bytes::Bytes;
use futures_util::{StreamExt, future::LocalBoxFuture};
use queen_auth::{Flow, Quota, Resource, Roles};
use queen_coop as coop;
use queen_ids::TenantId;
use queen_kafka::{KafkaError, topic::TopicRef};
use queen_model::{
    kafka::groups::{GroupId, Presence},
    options::{OptionsPatch, QueueOptions},
    row::{QUEUE_MODE, QueueRow},
};
use queen_runtime as rt;
use queen_wire::kafka::{Api, DecodeError, ErrorCode, Replacements, RequestHeader, ResponseBody, response_chunks};

pub(super) use self::{fetch::IdleFetch, produce::ProducerState, sasl::SaslState};
use super::{
    Authority, GroupResult, Host, Kafka,
    checklist::Right,
    client::{Client, Principal},
    groups::{GroupRequest, UNAVAILABLE, refusal_code},
    pacing,
    storage::{Cause, Credential, Refusal, Storage},
    throttle,
    topics::{Freshness, TopicCopy},
};
use crate::{
    audit::{AUDIT_TARGET, TEXT_BYTES_MAX},
    net::budget::Charge,
};

const LOG_TARGET: &str = "queen_data::kafka::handlers";

/// The maximum number of topics or groups that one request creates or deletes.
const CHANGES_MAX: usize = 10_000;

/// How often a change of a topic is planned, if others keep coming first.
const CONFIGURE_ATTEMPTS_MAX: usize = 100;

const GROUP_CHARS_MAX: usize = 255;

/// Responses up to this size do not count towards the node's budget for unsent ones.
const UNCHARGED_BYTES: usize = 64 * 1024;

/// How long a request waits if that budget is used up. A fetch is then answered without batches.
const BUDGET_PAUSE: Duration = Duration::from_millis(50);

/// The memory that a partition takes while a response is built.
const PARTITION_BYTES: usize = 200;

/// How many parts of a request wait for the store at the same time.
const CONCURRENT_PARTS: usize = 32;

/// The bytes of a response, in chunks. One without chunks stands for no response.
#[derive(Default)]
pub(super) struct Frame {
    pub(super) chunks: Vec<Bytes>,
    /// What it holds of the node's budget for unsent responses.
    pub(super) charge: Option<Charge>,
}

impl Frame {
    fn of<'a>(version: i16, correlation_id: i32, response: &impl ResponseBody<'a>) -> Self {
        Self { chunks: response_chunks(version, correlation_id, response).map(Bytes::from).collect(), charge: None }
    }
}

/// What a handler has for its client.
pub(super) enum Reply<'c> {
    Now(Frame),
    /// The log has the request. The next one may start before this one is answered.
    AfterCommit(LocalBoxFuture<'c, Result<Self, Hangup>>),
    /// The request waits for the other members of its group, and no longer needs its frame.
    Parked(LocalBoxFuture<'c, Result<Self, Hangup>>),
    /// The connection ends after this response.
    Last(Frame, Hangup),
}

/// Why the broker ends a connection.
pub(super) enum Hangup {
    /// Nobody needs to act on it.
    Routine(&'static str),
    /// The client has made a mistake, which is logged.
    Fault { event: &'static str, reason: String },
}

impl Hangup {
    pub(super) fn fault(event: &'static str, reason: impl fmt::Display) -> Self {
        Self::Fault { event, reason: reason.to_string() }
    }
}

impl From<DecodeError> for Hangup {
    fn from(error: DecodeError) -> Self {
        match error {
            DecodeError::Unsupported { .. } => Self::fault("unsupported Kafka request", error),
            DecodeError::TooManyElements(_) => Self::fault("refused a large Kafka request", error),
            _ => Self::fault("malformed Kafka request", error),
        }
    }
}

/// A request, except for its body.
struct Call<'c, H: Host> {
    kafka: &'c Rc<Kafka<H>>,
    client: &'c Client<'c, H>,
    tenant: TenantId,
    roles: Roles,
    api: Api,
    version: i16,
    correlation_id: i32,
}

// Deriving these would demand them of `H`.
impl<H: Host> Clone for Call<'_, H> {
    fn clone(&self) -> Self {
        *self
    }
}

impl<H: Host> Copy for Call<'_, H> {}

/// Serves a frame.
pub(super) async fn handle<'c>(client: &'c Client<'c, impl Host>, frame: Bytes) -> Result<Reply<'c>, Hangup> {
    let mut memory = None;
    let reply = match dispatch(client, frame, &mut memory).await {
        // It may have yet to ask its coordinator.
        Ok(Reply::Parked(rest)) => Reply::Parked(Box::pin(async move { unless_unchecked(client, rest.await) })),
        reply => unless_unchecked(client, reply)?,
    };
    client.unknown_topics.clear();
    Ok(match (reply, memory) {
        (Reply::AfterCommit(rest), Some(memory)) => Reply::AfterCommit(Box::pin(async move {
            let _memory = memory;
            rest.await
        })),
        (reply, _) => reply,
    })
}

/// Ends the connection in place of a reply whose handler has left out a check. No other refusal suits every request.
fn unless_unchecked<'c>(client: &Client<'_, impl Host>, reply: Result<Reply<'c>, Hangup>) -> Result<Reply<'c>, Hangup> {
    match (client.checklist.finish(), reply) {
        (Err(right), Ok(_)) => Err(Hangup::fault(
            "refused a Kafka request for a bug in the broker",
            format_args!("its handler has not checked {right}"),
        )),
        (_, reply) => reply,
    }
}

async fn dispatch<'c>(
    client: &'c Client<'c, impl Host>,
    frame: Bytes,
    memory: &mut Option<Box<memory::ElementMemory>>,
) -> Result<Reply<'c>, Hangup> {
    if client.sasl.borrow().expects_bare_message() {
        return sasl::serve_bare(client, &frame).await;
    }
    let replacements = Replacements::default();
    let decoded = RequestHeader::decode_lossy(&frame, &replacements);
    let (RequestHeader { api, version, correlation_id, client_id }, body) = match decoded {
        Err(DecodeError::Unsupported { api_key, correlation_id, .. }) if api_key == Api::ApiVersions.key() => {
            return Ok(Reply::Now(Frame::of(0, correlation_id, &api_versions::unsupported())));
        }
        decoded => decoded?,
    };
    rt::name_task(api.name());
    let body = memory::Body(body, &replacements);
    if sasl::is_due_for_recheck(client, api) {
        Box::pin(sasl::recheck(client)).await?;
    }
    let Principal { tenant, roles } = sasl::admit(client, api)?;
    let call = Call { kafka: client.kafka, client, tenant, roles, api, version, correlation_id };
    *call.kafka.counters.borrow_mut().requests.entry(api.name()).or_default() += 1;
    client.throttle.asked_ms.set(0);
    client.denial.take();
    call.begin_checklist();
    if api == Api::Fetch {
        // Its topics may be those of a session, or of the last fetch.
        call.checklist().waive();
    }
    if call.needs_consent() {
        Box::pin(call.ask_for_consent()).await;
    }
    if share_group::is_needed_for(api) {
        Box::pin(share_group::check_served(call)).await?;
    }
    // Boxed, so that the future of a produce request is not as large as that of the largest handler.
    macro_rules! run {
        ($handler:path $(, $more:expr)*) => {
            Box::pin($handler(call, call.decode(body, memory).await? $(, $more)*)).await
        };
    }
    macro_rules! serve {
        ($handler:path) => {
            call.respond(&run!($handler)).await
        };
    }
    let response = match api {
        Api::Produce => {
            let mut draft = produce::check(call, call.decode(body, memory).await?, &frame).await;
            let admission = draft.admit(call, client_id, frame.len()).await?;
            return Ok(produce::serve(call, draft, admission, frame).await);
        }
        Api::Fetch if call.throttle_time_ms() > 0 => call.frame(&queen_wire::kafka::fetch::Response {
            throttle_time_ms: call.throttle_time_ms(),
            ..Default::default()
        }),
        Api::Fetch => run!(fetch::serve, call.quota(Flow::Consume, client_id)),
        Api::ShareFetch => run!(share_fetch::serve, client_id, call.quota(Flow::Consume, client_id)),
        Api::ShareAcknowledge => serve!(share_fetch::serve_acknowledge),
        Api::JoinGroup => {
            return Ok(Box::pin(membership::serve_join(call, &call.decode(body, memory).await?, client_id)).await);
        }
        Api::SyncGroup => return Ok(membership::serve_sync(call, &call.decode(body, memory).await?)),
        Api::SaslHandshake => return Ok(sasl::serve_handshake(call, &call.decode(body, memory).await?).await),
        Api::SaslAuthenticate => return sasl::serve_authenticate(call, call.decode(body, memory).await?).await,
        Api::Metadata => run!(metadata::serve)?,
        Api::DescribeLogDirs => call.respond(&run!(describe_log_dirs::serve)?).await,
        Api::DescribeProducers => call.respond(&run!(describe_producers::serve)?).await,
        Api::DescribeTopicPartitions => call.respond(&run!(describe_topic_partitions::serve)?).await,
        Api::OffsetFetch => call.respond(&run!(offset_fetch::serve)?).await,
        Api::ConsumerGroupHeartbeat => call.respond(&run!(consumer_group_heartbeat::serve, client_id)).await,
        Api::ShareGroupHeartbeat => call.respond(&run!(share_group::serve_heartbeat, client_id)).await,
        Api::AddOffsetsToTxn => serve!(add_offsets_to_txn::serve),
        Api::AddPartitionsToTxn => serve!(add_partitions_to_txn::serve),
        Api::AlterClientQuotas => serve!(client_quotas::serve_alter),
        Api::AlterConfigs => serve!(alter_configs::serve),
        Api::AlterShareGroupOffsets => serve!(alter_share_group_offsets::serve),
        Api::AlterUserScramCredentials => serve!(scram_credentials::serve_alter),
        Api::ApiVersions => serve!(api_versions::serve),
        Api::ConsumerGroupDescribe => serve!(consumer_group_describe::serve),
        Api::CreateAcls => serve!(acls::serve_create),
        Api::CreatePartitions => serve!(create_partitions::serve),
        Api::CreateTopics => serve!(create_topics::serve),
        Api::DeleteAcls => run!(acls::serve_delete),
        Api::DeleteGroups => serve!(delete_groups::serve),
        Api::DeleteRecords => serve!(delete_records::serve),
        Api::DeleteShareGroupOffsets => serve!(delete_share_group_offsets::serve),
        Api::DeleteTopics => serve!(delete_topics::serve),
        Api::DescribeAcls => run!(acls::serve_describe),
        Api::DescribeClientQuotas => {
            run!(client_quotas::serve_describe)
        }
        Api::DescribeCluster => serve!(describe_cluster::serve),
        Api::DescribeConfigs => run!(describe_configs::serve),
        Api::DescribeGroups => serve!(describe_groups::serve),
        Api::DescribeShareGroupOffsets => serve!(describe_share_group_offsets::serve),
        Api::DescribeTransactions => serve!(describe_transactions::serve),
        Api::DescribeUserScramCredentials => {
            run!(scram_credentials::serve_describe)
        }
        Api::ElectLeaders => serve!(leadership::serve_election),
        Api::EndTxn => serve!(end_txn::serve),
        Api::FindCoordinator => serve!(find_coordinator::serve),
        Api::Heartbeat => serve!(membership::serve_heartbeat),
        Api::IncrementalAlterConfigs => serve!(alter_configs::serve_incremental),
        Api::InitProducerId => serve!(init_producer_id::serve),
        Api::LeaveGroup => serve!(membership::serve_leave),
        Api::ListConfigResources => serve!(list_config_resources::serve),
        Api::ListGroups => serve!(list_groups::serve),
        Api::ListOffsets => serve!(list_offsets::serve),
        Api::ListPartitionReassignments => serve!(leadership::serve_reassignments),
        Api::ListTransactions => serve!(list_transactions::serve),
        Api::OffsetCommit => serve!(offset_commit::serve),
        Api::OffsetDelete => serve!(offset_delete::serve),
        Api::OffsetForLeaderEpoch => serve!(leadership::serve_epochs),
        Api::ShareGroupDescribe => serve!(share_group::serve_describe),
        Api::TxnOffsetCommit => serve!(txn_offset_commit::serve),
    };
    match (api, client.throttle.asked_ms.get().min(throttle::BRAKE_MS)) {
        (Api::Fetch, brake_ms @ 1..) => client.throttle.pause_until(call.kafka.host.now_ms() + u64::from(brake_ms)),
        // A pause would not hold the next one back.
        (Api::Metadata, brake_ms @ 1..) => client.pause(Duration::from_millis(brake_ms.into())).await,
        _ => {}
    }
    Ok(Reply::Now(response))
}

impl<H: Host> Call<'_, H> {
    fn credential(self) -> Credential {
        self.client.credential()
    }

    /// Encodes a response of any size.
    async fn respond<'a>(self, response: &impl ResponseBody<'a>) -> Frame {
        let Self { version, correlation_id, .. } = self;
        let encode = || Frame::of(version, correlation_id, response);
        self.charged(rt::sliced(response.work_bytes() / coop::UNIT_BYTES, encode).await)
    }

    /// Encodes a response that is always small.
    fn frame<'a>(self, response: &impl ResponseBody<'a>) -> Frame {
        self.charged(Frame::of(self.version, self.correlation_id, response))
    }

    /// Counts a frame towards the node's budget for unsent responses, if it is large.
    fn charged(self, frame: Frame) -> Frame {
        let bytes = frame.chunks.iter().map(Bytes::len).sum();
        Frame { charge: (bytes > UNCHARGED_BYTES).then(|| self.kafka.host.unsent().charge_anyway(bytes)), ..frame }
    }

    /// Waits until the node has this much memory to build a response. A request of a few bytes may ask for a large one.
    async fn reserve_bytes(self, bytes: usize) -> Result<Option<Charge>, Hangup> {
        loop {
            match (bytes > UNCHARGED_BYTES).then(|| self.kafka.host.unsent().charge(bytes)) {
                Some(None) if self.client.is_leaving.get() => {
                    return Err(Hangup::Routine("there is no memory for its response"));
                }
                Some(None) => self.client.pause(BUDGET_PAUSE).await,
                charge => return Ok(charge.flatten()),
            }
        }
    }

    /// The client quota that applies to the request, if any. Behind a facade, the broker applies it.
    fn quota(self, flow: Flow, client_id: Option<&str>) -> Option<Quota> {
        let Authority::Users(principal) = self.client.authority() else { return None };
        principal.quota(flow, client_id.unwrap_or_default())
    }

    /// Looks up a topic whose name is checked, or an id. The topic that this leads to has to be checked afterwards.
    async fn look_up<T>(
        self,
        topic: &TopicRef,
        find: impl AsyncFnOnce() -> Result<Option<T>, Refusal>,
        name_of: impl FnOnce(&T) -> Arc<str>,
    ) -> Result<Option<T>, Refusal> {
        if let TopicRef::Name(name) = topic {
            self.require(Resource::Topic(name))?;
        }
        let found = self.client.unknown_topics.unless_known(self.kafka, &self.credential(), topic, find).await?;
        if let (TopicRef::Id(_), Some(found)) = (topic, &found) {
            self.checklist().expect(Right::Use(Resource::Topic(&name_of(found))));
        }
        Ok(found)
    }

    async fn find_topic(self, topic: &TopicRef, freshness: Freshness) -> Result<Option<Rc<TopicCopy>>, Refusal> {
        let credential = self.credential();
        self.look_up(topic, || self.kafka.topics.find(&credential, topic, freshness), |copy| copy.name()).await
    }

    /// The row of a topic, for a request that only needs to know whether it exists.
    async fn topic_row(self, topic: &TopicRef) -> Result<Option<QueueRow>, KafkaError> {
        let credential = self.credential();
        let find = || self.unthrottled(|| self.kafka.topics.row(&credential, topic));
        self.look_up(topic, find, |row| Arc::clone(&row.name)).await.map_err(|refusal| self.refused(refusal))
    }

    /// Finds a topic, whatever the client may do with it.
    async fn existing_topic(self, topic: &TopicRef, freshness: Freshness) -> Result<Rc<TopicCopy>, KafkaError> {
        let found = self.unthrottled(|| self.find_topic(topic, freshness)).await;
        Ok(found.map_err(|refusal| self.refused(refusal))?.ok_or_else(|| topic.unknown())?)
    }

    /// Authorizes a topic before it is looked up. One that is given by its id also needs
    /// [`authorize_by_id`](Self::authorize_by_id) afterwards.
    async fn authorize_by_name(self, topic: &TopicRef) -> Result<(), KafkaError> {
        match topic {
            TopicRef::Name(name) => self.authorize(Resource::Topic(name)).await,
            // There may be no such topic.
            TopicRef::Id(_) => self.check_roles().inspect(|()| self.checklist().waive()),
        }
    }

    /// Authorizes the topic that an id has led to. The refusal has no message, because that would name it.
    async fn authorize_by_id(self, name: &str) -> Result<(), KafkaError> {
        self.authorize(Resource::Topic(name)).await.map_err(|error| error.code.into())
    }

    /// Finds a topic, if the client may use it in this kind of request.
    async fn topic(self, topic: &TopicRef, freshness: Freshness) -> Result<Rc<TopicCopy>, KafkaError> {
        self.authorize_by_name(topic).await?;
        let copy = self.existing_topic(topic, freshness).await?;
        if let TopicRef::Id(_) = topic {
            self.authorize_by_id(&copy.name()).await?;
        }
        if topic.is_outdated(&copy.get().row.queue) {
            return Err(topic.unknown().into());
        }
        self.client.topic.set(self.client.topic.take().or_else(|| Some(copy.get().row.queue.name.clone())));
        Ok(copy)
    }

    /// The same for a request that names partitions up to this index. Another broker may have just added them.
    async fn topic_with(
        self,
        topic: &TopicRef,
        index_max: Option<i32>,
        freshness: Freshness,
    ) -> Result<Rc<TopicCopy>, KafkaError> {
        let copy = self.topic(topic, freshness).await?;
        let has_all = index_max.is_none_or(|index| copy.get().index(index).is_ok());
        if has_all { Ok(copy) } else { self.topic(topic, Freshness::Confirmed).await }
    }

    /// A topic in whose partitions a transaction or a tool commits. A cached copy may be of one that another broker has
    /// deleted and made anew, and the offsets would be lost. The row of a partition only goes with its topic.
    async fn confirmed_topic(self, name: &str, indexes: impl Iterator<Item = i32>) -> Result<Rc<TopicCopy>, ErrorCode> {
        let topic = TopicRef::Name(name.into());
        let mut complete = self.kafka.topics.cached(&self.credential(), &topic);
        for index in indexes {
            complete = complete.filter(|copy| copy.get().head(index.cast_unsigned()).is_some());
            pacing::next_part().await;
        }
        let freshness = if complete.is_some() { Freshness::Identity } else { Freshness::Confirmed };
        let copy = self.topic(&topic, freshness).await.map_err(|error| error.code)?;
        self.store_use(&copy).await;
        Ok(copy)
    }

    /// Fixes the indexing of a topic, before the client first relies on it.
    async fn store_use(self, copy: &TopicCopy) {
        if copy.awaits_use(self.kafka.host.now_ms()) && self.require(Resource::Topic(&copy.name())).is_ok() {
            self.kafka.topics.store_use(&self.credential(), copy).await;
        }
    }

    /// The same for several topics at a time.
    async fn store_uses(self, copies: impl Iterator<Item = &Rc<TopicCopy>>) {
        let now_ms = self.kafka.host.now_ms();
        let unused = Vec::from_iter(copies.filter(|copy| copy.awaits_use(now_ms)));
        if !unused.is_empty() {
            Box::pin(for_each(unused, async |copy| self.store_use(copy).await)).await;
        }
    }

    /// Changes the options of a topic by the patch that `plan` makes for it. If another request changes them first, it
    /// plans again. The client's next request sees the change.
    async fn configure(
        self,
        name: &str,
        validate_only: bool,
        plan: impl Fn(&TopicCopy) -> Result<OptionsPatch, KafkaError>,
    ) -> Result<(), KafkaError> {
        let topic = TopicRef::Name(name.into());
        for _ in 0..CONFIGURE_ATTEMPTS_MAX {
            let copy = self.topic(&topic, Freshness::Confirmed).await?;
            let (mut patch, queue) = (plan(&copy)?, copy.get().row.queue.clone());
            if validate_only {
                return Ok(());
            }
            patch.topic.based_on = Some(Box::new(queue.options.clone()));
            let storage = self.storage_for(Resource::Topic(name))?;
            let configure = async || storage.configure_topic(&self.credential(), queue.clone(), patch.clone()).await;
            if self.unthrottled(configure).await.map_err(|refusal| self.refused(refusal))? {
                self.audit(name, ErrorCode::NONE);
                let changed = self.topic(&topic, Freshness::Confirmed).await?;
                self.warn_of_ignored_configs(name, &changed.get().row.queue.options);
                return Ok(());
            }
        }
        Err(KafkaError::new(ErrorCode::REQUEST_TIMED_OUT, "Other requests keep changing this topic; try again"))
    }

    /// Kafka's responses have no place for a warning, so it goes to the log.
    fn warn_of_ignored_configs(self, topic: &str, options: &QueueOptions) {
        if let Some(reason) = options.why_not_direct(self.kafka.config.direct_writes_obstacle) {
            tracing::warn!(target: LOG_TARGET, topic, "direct.writes is stored and shown, but ignored: {reason}");
        }
    }

    /// The group with this name, if there can be one.
    fn group_id(self, name: &str) -> Result<GroupId, ErrorCode> {
        let is_valid = (1..=GROUP_CHARS_MAX).contains(&name.chars().count())
            && !name.contains(char::is_control)
            && name != QUEUE_MODE;
        is_valid.then(|| GroupId { tenant: self.tenant, name: name.into() }).ok_or(ErrorCode::INVALID_GROUP_ID)
    }

    /// The same, if the client may use it in this kind of request.
    async fn group(self, name: &str) -> Result<GroupId, ErrorCode> {
        self.authorize(Resource::Group(name)).await.map_err(|error| error.code)?;
        self.group_id(name)
    }

    /// The same, if this broker coordinates it.
    async fn own_group(self, name: &str) -> Result<GroupId, ErrorCode> {
        let group = self.group(name).await?;
        self.kafka.check_coordinator(name).map(|()| group)
    }

    /// What the store has of such a group.
    async fn stored_group(self, name: &str) -> Result<Presence, ErrorCode> {
        self.own_group(name).await?;
        let found = self.storage_for(Resource::Group(name))?.group(&self.credential(), name).await;
        found.map_err(refusal_code)?.ok_or(ErrorCode::GROUP_ID_NOT_FOUND)
    }

    async fn ask_group(self, name: &str, request: GroupRequest) -> GroupResult {
        let group = self.own_group(name).await?;
        self.require(Resource::Group(name))?;
        match &request {
            GroupRequest::Stage { stage, .. } => self.require(Resource::TransactionalId(&stage.id))?,
            GroupRequest::ConsumerHeartbeat(heartbeat) => {
                for topic in heartbeat.topic_names() {
                    self.require(Resource::Topic(topic))?;
                    pacing::next_part().await;
                }
            }
            // The offsets in the others come from the copies of their topics.
            _ => {}
        }
        self.kafka.ask_group(self.credential(), (&self.client.authority(), self.checklist()), group, request).await
    }

    /// The error for a refusal of storage. If that may pass, the code is one that clients retry for this kind of
    /// request.
    fn refused(self, refusal: Refusal) -> KafkaError {
        self.note_throttle(&refusal);
        let is_about_transactional_id = matches!(
            self.api,
            Api::FindCoordinator
                | Api::InitProducerId
                | Api::AddPartitionsToTxn
                | Api::AddOffsetsToTxn
                | Api::EndTxn
                | Api::DescribeTransactions
                | Api::ListTransactions
        );
        let code = match (refusal.cause, self.api) {
            (_, Api::OffsetCommit | Api::OffsetDelete | Api::TxnOffsetCommit) => refusal_code(refusal.clone()),
            (_, Api::AlterShareGroupOffsets | Api::DeleteShareGroupOffsets) => refusal_code(refusal.clone()),
            (Cause::Forbidden, _) if is_about_transactional_id => transaction::FORBIDDEN,
            _ if is_about_transactional_id => UNAVAILABLE,
            (Cause::Forbidden, _) => ErrorCode::TOPIC_AUTHORIZATION_FAILED,
            (_, Api::ShareFetch | Api::ShareAcknowledge) => ErrorCode::KAFKA_STORAGE_ERROR,
            (_, Api::Produce) => ErrorCode::NOT_ENOUGH_REPLICAS,
            (_, Api::Fetch | Api::ListOffsets | Api::OffsetForLeaderEpoch | Api::DescribeProducers) => {
                ErrorCode::NOT_LEADER_OR_FOLLOWER
            }
            (Cause::Throttled { .. }, _) => self.quota_code().unwrap_or(ErrorCode::LEADER_NOT_AVAILABLE),
            _ => ErrorCode::LEADER_NOT_AVAILABLE,
        };
        KafkaError::new(code, refusal.message)
    }

    /// Notes the pause that a refusal asks for, if it does.
    fn note_throttle(self, refusal: &Refusal) {
        self.client.throttle.asked_ms.update(|asked_ms| asked_ms.max(refusal.throttle_ms().unwrap_or(0)));
    }

    /// The longest pause that was noted since the connection's last request began.
    fn throttle_time_ms(self) -> i32 {
        self.client.throttle.asked_ms.get().cast_signed()
    }

    fn warn(self, event: &'static str, reason: impl fmt::Display) {
        self.kafka.warn(self.client.address.ip(), event, reason);
    }

    fn count_error(self, code: ErrorCode) {
        *self.kafka.counters.borrow_mut().errors.entry(code.name().unwrap_or_default()).or_default() += 1;
    }

    /// Audits the refusal of the change at this place of a request. A change that is made is audited where it is stored.
    fn audit_refusal(self, place: usize, name: &str, validate_only: bool, error: &KafkaError) {
        if place < CHANGES_MAX && !validate_only {
            self.audit(name, error.code);
        }
    }

    /// Writes an administrative request to the audit log, unless the client is only sent to another coordinator.
    fn audit(self, name: &str, outcome: ErrorCode) {
        if matches!(outcome, ErrorCode::NOT_COORDINATOR | ErrorCode::COORDINATOR_NOT_AVAILABLE) {
            return;
        }
        let (authority, sasl) = (self.client.authority(), self.client.sasl.borrow());
        let by = match &authority {
            Authority::Users(principal) => principal.identity().subject.as_deref(),
            _ => sasl.subject(),
        };
        // A refused name may be anything.
        let name_bytes_max = if outcome == ErrorCode::NONE { TEXT_BYTES_MAX } else { 255 };
        tracing::info!(
            target: AUDIT_TARGET,
            action = self.api.name(),
            outcome = if outcome == ErrorCode::NONE { Some("done") } else { outcome.name() },
            by,
            from = %self.client.address,
            tenant = %self.tenant,
            name = &name[..name.floor_char_boundary(name_bytes_max)],
            "administrative request"
        );
    }
}

/// Serves the parts of a request, several at a time. The results are in their order.
async fn for_each<P, R>(parts: impl IntoIterator<Item = P>, serve: impl AsyncFn(P) -> R) -> Vec<R> {
    let parts = parts.into_iter();
    let mut results = Vec::with_capacity(parts.size_hint().0);
    let mut served = pacing::paced(parts).map(|part| serve(part)).buffered(CONCURRENT_PARTS);
    while let Some(result) = served.next().await {
        results.push(result);
    }
    results
}

/// Whether a request with this isolation level sees only committed records.
fn reads_committed(isolation_level: i8) -> bool {
    isolation_level != 0
}

/// Keeps the first part with each key. Returns the keys that there were several parts for.
async fn remove_repeats<P: Send, K: Hash + Eq>(parts: &mut Vec<P>, key: impl Fn(&P) -> K + Sync) -> HashSet<K> {
    pacing::sliced(parts.len(), || {
        let (mut seen, mut repeated) = (HashSet::with_capacity(parts.len()), HashSet::new());
        parts.retain(|part| {
            pacing::count_part();
            seen.replace(key(part)).map(|key| repeated.insert(key)).is_none()
        });
        seen.into_iter().for_each(|_| pacing::count_part());
        repeated
    })
    .await
}

/// Checks the topic at this place in a request that changes topics.
fn check_change(call: Call<'_, impl Host>, place: usize, is_repeated: bool) -> Result<(), KafkaError> {
    call.check_roles()?;
    if is_repeated {
        call.checklist().waive();
        return Err(KafkaError::new(ErrorCode::INVALID_REQUEST, "Duplicate topic name."));
    }
    if place >= CHANGES_MAX {
        let code = call.quota_code().unwrap_or(ErrorCode::REQUEST_TIMED_OUT);
        return Err(KafkaError::new(
            code,
            format_args!("A request changes at most {CHANGES_MAX} topics; send this one again"),
        ));
    }
    Ok(())
}
