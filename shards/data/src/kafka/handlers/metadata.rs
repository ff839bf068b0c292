//! Metadata: the brokers, and topics with their partitions. It creates the topics that a client asks for.

use std::cell::Cell;

use queen_auth::Access;
use queen_kafka::{
    KafkaError,
    access::{Resource, operations},
    cluster::Cluster,
    topic::{TopicRef, check_name, is_internal, topic_id, width},
};
use queen_log::kafka::request::TopicRow;
use queen_runtime as rt;
use queen_wire::kafka::{
    ErrorCode, Uuid,
    metadata::{Broker, Request, RequestTopic, Response, ResponsePartition, ResponseTopic},
};

use super::{CHANGES_MAX, Call, Hangup, Host, PARTITION_BYTES, create_topics, for_each, remove_repeats};
use crate::kafka::{
    storage::{Refusal, Storage, TopicList},
    topics::Freshness,
};

/// The maximum number of partitions in a list of all topics, and in a response about named ones.
const LISTED_PARTITIONS_MAX: u32 = 200_000;
const NAMED_PARTITIONS_MAX: u32 = 1_000_000;

/// Other tasks get their turn after this many partitions of a response.
const PARTITIONS_PER_TURN: usize = 256;

pub(super) async fn serve<'a>(call: Call<'a, impl Host>, request: Request<'a>) -> Result<Response<'a>, Hangup> {
    let named = request.topics.filter(|topics| call.version > 0 || !topics.is_empty());
    let found = find_topics(call, named, request.allow_auto_topic_creation).await?;
    // A topic itself takes about as much memory as a partition.
    let sizes = found.iter().flatten().map(|row| 1 + width(row, call.kafka.config.default_partitions) as usize);
    let _memory = call.reserve(sizes.sum()).await?;
    let cluster = &call.kafka.view().cluster;
    let topic_authorized_operations =
        operations(call.roles, Resource::Topic, request.include_topic_authorized_operations);
    let (mut topics, mut in_this_turn) = (Vec::with_capacity(found.iter().count()), 0);
    for topic in found.iter() {
        let topic = match topic {
            Ok(row) => ResponseTopic { topic_authorized_operations, ..describe(call, cluster, row) },
            Err(refusal) => refusal.clone(),
        };
        in_this_turn += 1 + topic.partitions.len();
        topics.push(topic);
        if in_this_turn >= PARTITIONS_PER_TURN {
            in_this_turn = 0;
            rt::yield_now().await;
        }
    }
    let brokers = cluster.nodes().iter().map(|node| Broker {
        node_id: node.id,
        host: node.address.host.clone().into(),
        port: node.address.port.into(),
        rack: None,
    });
    Ok(Response {
        brokers: brokers.collect(),
        cluster_id: Some(call.kafka.config.cluster_id.as_str().into()),
        controller_id: cluster.controller(),
        topics,
        cluster_authorized_operations: operations(
            call.roles,
            Resource::Cluster,
            request.include_cluster_authorized_operations,
        ),
        ..Response::default()
    })
}

fn describe(call: Call<'_, impl Host>, cluster: &Cluster, row: &TopicRow) -> ResponseTopic<'static> {
    let partitions = (0..width(row, call.kafka.config.default_partitions)).map(|index| {
        let leader_id = cluster.leader(&row.queue.name, index).id;
        ResponsePartition {
            partition_index: index.cast_signed(),
            leader_id,
            leader_epoch: 0,
            replica_nodes: vec![leader_id],
            isr_nodes: vec![leader_id],
            ..ResponsePartition::default()
        }
    });
    ResponseTopic {
        name: Some(row.queue.name.to_string().into()),
        topic_id: topic_id(row.queue.id),
        partitions: partitions.collect(),
        ..ResponseTopic::default()
    }
}

/// The room of a response, in partitions: `partitions_max`, or less under a memory limit. The widest topic always fits.
fn room_for(call: Call<'_, impl Host>, partitions_max: u32) -> Cell<u32> {
    let partitions = call.kafka.config.within_limit(partitions_max as usize * PARTITION_BYTES) / PARTITION_BYTES;
    Cell::new((partitions as u32).max(queen_log::kafka::request::PARTITIONS_MAX))
}

/// Takes a topic's partitions from the room that a response has left. Returns `false` if they do not fit.
fn take_room(call: Call<'_, impl Host>, room: &Cell<u32>, row: &TopicRow) -> bool {
    let left = room.get().checked_sub(width(row, call.kafka.config.default_partitions));
    match left {
        Some(left) => room.set(left),
        None => call.warn(
            "left topics out of a Kafka response",
            "they have too many partitions; consider a lower QUEEN_KAFKA_DEFAULT_PARTITIONS",
        ),
    }
    left.is_some()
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
}

/// The topics that a client may list. Their rows are shared with other clients, which may be many.
#[derive(Default)]
pub(super) struct Listed {
    rows: Option<TopicList>,
    is_shown: Vec<bool>,
}

impl Listed {
    pub(super) fn iter(&self) -> impl Iterator<Item = &TopicRow> {
        let rows = self.rows.iter().flat_map(|rows| rows.iter());
        rows.zip(&self.is_shown).filter_map(|(row, is_shown)| is_shown.then_some(row))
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
    // The response has no place for this error, and an empty list would say that all topics were deleted.
    all_topics(call).await.map(Found::All).map_err(|_| Hangup::Routine("the topics cannot be listed"))
}

/// The topics that the client may list.
pub(super) async fn all_topics(call: Call<'_, impl Host>) -> Result<Listed, Refusal> {
    if !call.roles.allow(Access::Read) {
        return Ok(Listed::default());
    }
    let rows = call.storage().list_topics(&call.credential()).await?;
    let mut is_shown: Vec<_> = rows.iter().map(|row| check_name(&row.queue.name).is_ok()).collect();
    let hidden = is_shown.iter().filter(|is_shown| !**is_shown).count();
    if hidden > 0 {
        call.warn(
            "left queues out of the list of Kafka topics",
            format_args!("{hidden} have names that Kafka does not allow"),
        );
    }
    let room = room_for(call, LISTED_PARTITIONS_MAX);
    for (row, is_shown) in rows.iter().zip(&mut is_shown) {
        *is_shown = *is_shown && take_room(call, &room, row);
    }
    Ok(Listed { rows: Some(rows), is_shown })
}

async fn named_topics<'a>(
    call: Call<'_, impl Host>,
    mut topics: Vec<RequestTopic<'a>>,
    allows_creation: bool,
) -> Vec<Result<TopicRow, ResponseTopic<'a>>> {
    let reference = |topic: &RequestTopic<'_>| match topic.name {
        Some(name) if !name.is_empty() => TopicRef::new(name, Uuid::ZERO),
        _ => TopicRef::new("", topic.topic_id),
    };
    remove_repeats(&mut topics, reference);
    let creations_left = (allows_creation && call.roles.allow(Access::Push)).then(|| Cell::new(CHANGES_MAX));
    let room = room_for(call, NAMED_PARTITIONS_MAX);
    for_each(topics, async |topic| {
        let error_code = match find_or_create(call, &reference(&topic), creations_left.as_ref()).await {
            Ok(row) if take_room(call, &room, &row) => return Ok(row),
            Ok(_) => ErrorCode::LEADER_NOT_AVAILABLE,
            Err(error) => error.code,
        };
        Err(ResponseTopic {
            error_code,
            name: topic.name.map(Into::into),
            topic_id: topic.topic_id,
            ..ResponseTopic::default()
        })
    })
    .await
}

async fn find_or_create(
    call: Call<'_, impl Host>,
    topic: &TopicRef,
    creations_left: Option<&Cell<usize>>,
) -> Result<TopicRow, KafkaError> {
    let mut found = call.topic(topic, Freshness::Confirmed).await;
    if let (Err(error), TopicRef::Name(name)) = (&found, topic)
        && error.code == topic.unknown()
        && !is_internal(name)
    {
        check_name(name)?;
        if let Some(left) = creations_left {
            // The client asks for the others again.
            left.set(left.get().checked_sub(1).ok_or(ErrorCode::LEADER_NOT_AVAILABLE)?);
            create_topics::create(call, name, call.kafka.topics.options(None)).await?;
            found = call.topic(topic, Freshness::Cached).await;
        }
    }
    Ok(found?.get().row.clone())
}
