//! Metadata: the brokers, and topics with their partitions. It creates the topics that a client asks for.

use std::{cell::Cell, time::Duration};

use queen_auth::{Access, Resource, ResourceType};
use queen_kafka::{
    KafkaError,
    cluster::Cluster,
    config::with_retention_ms,
    topic::{NAME_BYTES_MAX, Topic, TopicRef, check_name, is_internal, topic_id, width},
};
use queen_model::kafka::{
    TOPICS_LISTED_MAX,
    request::{PARTITIONS_MAX, TopicRow},
};
use queen_runtime as rt;
use queen_wire::kafka::{
    Api, ErrorCode, MetadataTopics, Uuid,
    metadata::{Broker, Request, RequestTopic, Response, ResponsePartition, ResponseTopic},
};

use super::{Call, Frame, Hangup, Host, PARTITION_BYTES, create_topics, for_each, pacing, remove_repeats};
use crate::kafka::{
    Authority,
    storage::{Cause, Refusal, Storage, TopicList},
    topics::Freshness,
};

/// The most bytes that the topics of a response take. With its other fields it stays below the largest frame that clients
/// accept, which for librdkafka is 100,000,000 bytes.
const TOPICS_BYTES_MAX: usize = 99_900_000;

/// How long a request for all topics waits for the end of a throttle, if no earlier list is known.
const THROTTLE_WAIT_MAX_MS: u32 = 2000;

pub(super) async fn serve(call: Call<'_, impl Host>, request: Request<'_>) -> Result<Frame, Hangup> {
    let named = request.topics.filter(|topics| call.version > 0 || !topics.is_empty());
    let mut found = find_topics(call, named, request.allow_auto_topic_creation).await?;
    let width_of = |row: &TopicRow| width(row, call.kafka.config.default_partitions) as usize;
    let sizer = MetadataTopics::sizer(call.version);
    let bytes_of = |row: &TopicRow| sizer(row.queue.name.len(), width_of(row));
    let mut room = TopicsBudget::new(call, sizer(NAME_BYTES_MAX, PARTITIONS_MAX as usize));
    found.retain(|row| room.take(call, bytes_of(row))).await;
    let refused_bytes = |topic: &ResponseTopic<'_>| sizer(topic.name.as_deref().map_or(0, str::len), 0);
    let (mut bytes, mut widest) = (0, 0);
    for topic in found.iter() {
        bytes += topic.map_or_else(refused_bytes, bytes_of);
        widest = widest.max(topic.map_or(0, width_of));
        pacing::next_part().await;
    }
    // One topic at a time is built before it is encoded.
    let _memory = call.reserve_bytes(bytes + widest * PARTITION_BYTES).await?;
    let cluster_authorized_operations = call.cluster_operations(request.include_cluster_authorized_operations).await;
    call.client.awareness.note_metadata(call.kafka.host.now_ms());
    let view = call.kafka.view();
    let cluster = &*view.leading();
    let mut topics = MetadataTopics::with_capacity(call.version, bytes);
    for topic in found.iter() {
        match topic.map(|row| (row, width_of(row))) {
            Ok((row, width)) => {
                let topic_authorized_operations =
                    call.operations(Resource::Topic(&row.queue.name), request.include_topic_authorized_operations);
                let add = || {
                    let topic = ResponseTopic { topic_authorized_operations, ..describe(cluster, row, width as u32) };
                    topics.push(&topic);
                    topic.partitions.into_iter().for_each(|_| pacing::count_part());
                };
                pacing::sliced(width, add).await;
            }
            Err(refusal) => topics.push(refusal),
        }
        pacing::next_part().await;
    }
    // A response without brokers is no statement about topics. Clients keep what they know, and ask again.
    let nodes = if matches!(found, Found::All(Listed { is_unknown: true, .. })) { &[] } else { view.listed.nodes() };
    let brokers = nodes.iter().filter_map(|node| {
        let address = call.client.address_of(node)?;
        Some(Broker { node_id: node.id, host: address.host.as_str().into(), port: address.port.into(), rack: None })
    });
    let response = Response {
        throttle_time_ms: call.throttle_time_ms(),
        brokers: brokers.collect(),
        cluster_id: Some(call.kafka.config.cluster_id.as_str().into()),
        controller_id: cluster.controller(),
        cluster_authorized_operations,
        ..Response::default()
    };
    let chunks = topics.into_frame(call.correlation_id, &response).map(Into::into).into();
    Ok(call.charged(Frame { chunks, charge: None }))
}

fn describe(cluster: &Cluster, row: &TopicRow, width: u32) -> ResponseTopic<'static> {
    let leaders = cluster.leaders(&row.queue.name, width).inspect(|_| pacing::count_part());
    let partitions = (0_u32..).zip(leaders).map(|(index, leader_id)| ResponsePartition {
        partition_index: index.cast_signed(),
        leader_id,
        leader_epoch: row.leader_epoch(index),
        replica_nodes: vec![leader_id],
        isr_nodes: vec![leader_id],
        ..ResponsePartition::default()
    });
    ResponseTopic {
        name: Some(row.queue.name.to_string().into()),
        topic_id: topic_id(&row.queue),
        partitions: partitions.collect(),
        ..ResponseTopic::default()
    }
}

/// The bytes that a response has left for topics.
pub(super) struct TopicsBudget(usize);

impl TopicsBudget {
    /// A frame, or less under a memory limit. The widest topic, which takes `widest_bytes`, always fits.
    pub(super) fn new(call: Call<'_, impl Host>, widest_bytes: usize) -> Self {
        Self(call.kafka.config.within_limit(TOPICS_BYTES_MAX).max(widest_bytes))
    }

    /// Takes the bytes of a topic. Returns `false` if it does not fit.
    pub(super) fn take(&mut self, call: Call<'_, impl Host>, bytes: usize) -> bool {
        let left = self.0.checked_sub(bytes);
        match left {
            Some(left) => self.0 = left,
            None => call.warn(
                "left topics out of a Kafka response",
                "they have too many partitions; consider a lower QUEEN_KAFKA_DEFAULT_PARTITIONS",
            ),
        }
        left.is_some()
    }
}

/// The topics of a request.
pub(super) enum Found<'a> {
    Named(Vec<Result<TopicRow, ResponseTopic<'a>>>),
    All(Listed),
}

impl<'a> Found<'a> {
    /// Each topic, or why the client does not get it.
    pub(super) fn iter(&self) -> impl Iterator<Item = Result<&TopicRow, &ResponseTopic<'a>>> {
        let (named, all) = match self {
            Self::Named(named) => (&named[..], None),
            Self::All(listed) => (&[][..], Some(listed)),
        };
        named.iter().map(Result::as_ref).chain(all.into_iter().flat_map(Listed::iter).map(Ok))
    }

    /// Leaves out the topics that do not fit. A client that has named one asks for it again.
    async fn retain(&mut self, mut fits: impl FnMut(&TopicRow) -> bool) {
        let topics = match self {
            Self::All(listed) => return listed.retain(fits).await,
            Self::Named(topics) => topics,
        };
        for topic in topics {
            pacing::next_part().await;
            if let Ok(row) = topic
                && !fits(row)
            {
                *topic = Err(ResponseTopic {
                    error_code: ErrorCode::LEADER_NOT_AVAILABLE,
                    name: Some(row.queue.name.to_string().into()),
                    topic_id: topic_id(&row.queue),
                    ..ResponseTopic::default()
                });
            }
        }
    }
}

/// The topics that a client may list. Their rows are shared with other clients, which may be many.
#[derive(Default)]
pub(super) struct Listed {
    rows: Option<TopicList>,
    is_shown: Vec<bool>,
    /// Whether it is empty only because the client is throttled.
    is_unknown: bool,
}

impl Listed {
    pub(super) fn iter(&self) -> impl Iterator<Item = &TopicRow> {
        let rows = self.rows.iter().flat_map(|rows| rows.iter());
        rows.zip(&self.is_shown).filter_map(|(row, is_shown)| is_shown.then_some(row))
    }

    pub(super) async fn retain(&mut self, mut keeps: impl FnMut(&TopicRow) -> bool) {
        for (row, is_shown) in self.rows.iter().flat_map(|rows| rows.iter()).zip(&mut self.is_shown) {
            *is_shown = *is_shown && keeps(row);
            pacing::next_part().await;
        }
    }
}

/// The named topics, or all that the client may list.
pub(super) async fn find_topics<'a>(
    call: Call<'_, impl Host>,
    named: Option<Vec<RequestTopic<'a>>>,
    allows_creation: bool,
) -> Result<Found<'a>, Hangup> {
    if let Some(topics) = named {
        return Ok(Found::Named(named_topics(call, topics, allows_creation).await));
    }
    call.checklist().waive();
    match all_topics(call).await {
        Ok(listed) => Ok(Found::All(listed)),
        // As in Kafka, a client is not shown what it may not describe.
        Err(Refusal { cause: Cause::Forbidden, .. }) => Ok(Found::All(Listed::default())),
        // The response has no place for this error, and an empty list would say that all topics were deleted.
        Err(_) => Err(Hangup::Routine("the topics cannot be listed")),
    }
}

/// What a Metadata request is shown of all topics while its client is throttled, which is never an error.
async fn list_while_throttled(call: Call<'_, impl Host>, pause_ms: u32) -> Option<TopicList> {
    let last = call.kafka.storage().last_topics(call.tenant);
    if last.is_some() || pause_ms > THROTTLE_WAIT_MAX_MS {
        return last;
    }
    rt::sleep(Duration::from_millis(pause_ms.into())).await;
    call.kafka.topics.list(&call.credential()).await.ok()
}

/// The topics that the client may list.
pub(super) async fn all_topics(call: Call<'_, impl Host>) -> Result<Listed, Refusal> {
    if matches!(call.client.authority(), Authority::Roles) && !call.roles.allow(Access::Read) {
        return Ok(Listed::default());
    }
    let rows = match call.kafka.topics.list(&call.credential()).await {
        Err(refusal @ Refusal { cause: Cause::Throttled { pause_ms }, .. }) if call.api == Api::Metadata => {
            call.note_throttle(&refusal);
            let Some(rows) = list_while_throttled(call, pause_ms).await else {
                return Ok(Listed { is_unknown: true, ..Listed::default() });
            };
            rows
        }
        rows => rows?,
    };
    call.expect_filter(ResourceType::Topic);
    if rows.len() >= TOPICS_LISTED_MAX {
        call.warn("left topics out of a Kafka response", format_args!("a list has at most {TOPICS_LISTED_MAX}"));
    }
    let is_shown = match call.describes_each(ResourceType::Topic, rows.iter().map(|row| &*row.queue.name)).await {
        Err(refusal @ Refusal { cause: Cause::Throttled { .. }, .. }) if call.api == Api::Metadata => {
            call.note_throttle(&refusal);
            return Ok(Listed { is_unknown: true, ..Listed::default() });
        }
        verdicts => verdicts?,
    };
    let (mut listed, mut hidden) = (Listed { rows: Some(rows), is_shown, is_unknown: false }, 0);
    listed.retain(|row| check_name(&row.queue.name).inspect_err(|_| hidden += 1).is_ok()).await;
    if hidden > 0 {
        call.warn(
            "left queues out of the list of Kafka topics",
            format_args!("{hidden} have names that Kafka does not allow"),
        );
    }
    Ok(listed)
}

async fn named_topics<'a, H: Host>(
    call: Call<'_, H>,
    mut topics: Vec<RequestTopic<'a>>,
    allows_creation: bool,
) -> Vec<Result<TopicRow, ResponseTopic<'a>>> {
    let reference = |topic: &RequestTopic<'_>| match topic.name {
        Some(name) if !name.is_empty() => TopicRef::new(name, Uuid::ZERO),
        _ => TopicRef::new("", topic.topic_id),
    };
    remove_repeats(&mut topics, reference).await;
    call.prepare_topics(topics.iter().map(reference)).await;
    // Without users, a client that may not create a topic is only told that there is none.
    let lacks_role = matches!(call.client.authority(), Authority::Roles) && !call.roles.allow(Access::Push);
    let creations_left = (allows_creation && !lacks_role).then(|| Cell::new(H::Storage::AUTO_CREATIONS_MAX));
    let was_refused = Cell::new(false);
    let found = for_each(topics, async |topic| (find(call, &reference(&topic), &was_refused).await, topic)).await;
    // A second pass, so that the first topics of the request are the ones that are created.
    for_each(found, async |(found, topic)| {
        let created = create_if_missing(call, &reference(&topic), found, creations_left.as_ref()).await;
        created.map_err(|error| ResponseTopic {
            error_code: error.code,
            name: topic.name.map(Into::into),
            topic_id: topic.topic_id,
            ..ResponseTopic::default()
        })
    })
    .await
}

/// While storage is away or throttled, a client goes on with what it was last told. Otherwise its own cache would expire,
/// and it would report the topic as unknown. After the first refusal, the request does not wait for more of them.
async fn find(call: Call<'_, impl Host>, topic: &TopicRef, was_refused: &Cell<bool>) -> Result<TopicRow, KafkaError> {
    let last_known = || match topic {
        TopicRef::Name(name) if call.api == Api::Metadata && call.allows(Resource::Topic(name)) => {
            let update = call.storage_for(Resource::Topic(name)).ok()?.last_topic(&call.credential(), name)?;
            Some(Topic::new(update, call.kafka.config.default_partitions).row)
        }
        _ => None,
    };
    if let Some(row) = was_refused.get().then(last_known).flatten() {
        return Ok(row);
    }
    match call.topic(topic, Freshness::Confirmed).await {
        Ok(copy) => Ok(copy.get().row.clone()),
        Err(error) if error.code == ErrorCode::LEADER_NOT_AVAILABLE => {
            was_refused.set(true);
            last_known().ok_or(error)
        }
        Err(error) => Err(error),
    }
}

async fn create_if_missing(
    call: Call<'_, impl Host>,
    topic: &TopicRef,
    found: Result<TopicRow, KafkaError>,
    creations_left: Option<&Cell<usize>>,
) -> Result<TopicRow, KafkaError> {
    if let (Err(error), TopicRef::Name(name)) = (&found, topic)
        && error.code == topic.unknown()
        && !is_internal(name)
    {
        check_name(name)?;
        match creations_left {
            Some(left) if call.kafka.config.auto_creates_topics => {
                call.authorize_creation(Access::Push, name).await?;
                // The client asks for the others again.
                left.set(left.get().checked_sub(1).ok_or(ErrorCode::LEADER_NOT_AVAILABLE)?);
                let options =
                    with_retention_ms(call.kafka.topics.options(None), call.kafka.config.default_retention_ms);
                if create_topics::create(call, name, options).await?.is_some() {
                    call.kafka.topics.note_default_width(name);
                }
                return Ok(call.topic(topic, Freshness::Cached).await?.get().row.clone());
            }
            Some(_) => call.warn(
                "did not create a Kafka topic",
                format_args!("a client has asked for {name}, but QUEEN_KAFKA_AUTO_CREATE_TOPICS is false"),
            ),
            None => {}
        }
    }
    found
}
