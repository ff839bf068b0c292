//! DescribeShareGroupOffsets: where share groups are, and their lag. It reads the store, so any broker can serve it.

use std::{collections::HashSet, rc::Rc};

use queen_auth::Resource;
use queen_kafka::{
    KafkaError,
    topic::{StoredOffsets, TopicRef, topic_id},
};
use queen_model::{id::QueueId, kafka::groups::GroupId};
use queen_wire::kafka::{
    ErrorCode, Uuid,
    describe_share_group_offsets::{
        Request, RequestGroup, RequestTopic, Response, ResponseGroup, ResponsePartition, ResponseTopic,
    },
};

use super::{Call, Host, PARTITION_BYTES, describe_groups::GROUPS_MAX, memory::ResponseMemory, pacing, remove_repeats};
use crate::kafka::{
    groups::{UNAVAILABLE, refusal_code},
    storage::{Backlog, Storage},
    topics::{Freshness, TopicCopy},
};

pub(super) async fn serve<'a>(call: Call<'_, impl Host>, mut request: Request<'a>) -> Response<'a> {
    remove_repeats(&mut request.groups, |group| group.group_id).await;
    call.prepare(request.groups.iter().map(|group| Resource::Group(group.group_id))).await;
    let (mut groups, mut memory) = (Vec::new(), ResponseMemory::default());
    for (place, group) in request.groups.into_iter().enumerate() {
        pacing::next_part().await;
        let group_id = group.group_id.into();
        let described =
            if place < GROUPS_MAX { describe(call, group, &mut memory).await } else { Err(UNAVAILABLE.into()) };
        let (topics, error) = described.map_or_else(|error| (Vec::new(), error), |it| (it, KafkaError::default()));
        groups.push(ResponseGroup { group_id, topics, error_code: error.code, error_message: error.message });
    }
    Response { throttle_time_ms: 0, groups }
}

/// The topics in which a group has started.
pub(super) async fn started_topics(call: Call<'_, impl Host>, group: &GroupId) -> Result<HashSet<QueueId>, ErrorCode> {
    let storage = call.storage_for(Resource::Group(&group.name))?;
    let offsets = storage.offsets(&call.credential(), group.clone(), None).await.map_err(refusal_code)?;
    Ok(offsets.iter().map(StoredOffsets::queue).collect())
}

async fn describe<'a>(
    call: Call<'_, impl Host>,
    request: RequestGroup<'a>,
    memory: &mut ResponseMemory,
) -> Result<Vec<ResponseTopic<'a>>, KafkaError> {
    let group = call.group(request.group_id).await?;
    let started = match call.check_share_group(&group.name).await {
        Ok(()) => started_topics(call, &group).await?,
        Err(error) if error.code == ErrorCode::GROUP_ID_NOT_FOUND => HashSet::new(),
        Err(error) => return Err(error),
    };
    let mut topics = Vec::new();
    if let Some(mut named) = request.topics {
        remove_repeats(&mut named, |topic| topic.topic_name).await;
        for topic in named {
            pacing::next_part().await;
            topics.push(describe_named(call, &group, &started, topic).await?);
        }
        return Ok(topics);
    }
    for id in started {
        let found = find(call, TopicRef::Id(id)).await?;
        let Some(topic) = found.filter(|topic| call.allows(Resource::Topic(&topic.name()))) else { continue };
        let width = topic.get().width();
        if !memory.try_add_within_limit(call, width as usize * PARTITION_BYTES) {
            return Err(KafkaError::new(UNAVAILABLE, "There is no memory for so many offsets now; name fewer topics"));
        }
        topics.push(read(call, &group, &topic, 0..width.cast_signed()).await?);
    }
    Ok(topics)
}

async fn describe_named<'a>(
    call: Call<'_, impl Host>,
    group: &GroupId,
    started: &HashSet<QueueId>,
    RequestTopic { topic_name, partitions }: RequestTopic<'a>,
) -> Result<ResponseTopic<'a>, ErrorCode> {
    let (topic, error_code) = match call.authorize(Resource::Topic(topic_name)).await {
        Ok(()) => (find(call, TopicRef::Name(topic_name.into())).await?, ErrorCode::NONE),
        Err(error) => (None, error.code),
    };
    let topic_id = topic.as_ref().map_or(Uuid::ZERO, |topic| topic_id(&topic.get().row.queue));
    if let Some(topic) = topic.filter(|topic| started.contains(&topic.get().row.queue.id)) {
        return read(call, group, &topic, partitions.into_iter()).await;
    }
    let partitions = partitions.into_iter().map(|index| ResponsePartition { error_code, ..unstarted(index) });
    let partitions = pacing::collect(partitions).await;
    Ok(ResponseTopic { topic_name: topic_name.into(), topic_id, partitions })
}

async fn find(call: Call<'_, impl Host>, topic: TopicRef) -> Result<Option<Rc<TopicCopy>>, ErrorCode> {
    call.find_topic(&topic, Freshness::Confirmed).await.map_err(refusal_code)
}

/// The offsets in a topic in which the group has started.
async fn read<'a>(
    call: Call<'_, impl Host>,
    group: &GroupId,
    copy: &TopicCopy,
    indexes: impl Iterator<Item = i32>,
) -> Result<ResponseTopic<'a>, ErrorCode> {
    let row = copy.get().row.clone();
    let storage = call.storage_for(Resource::Topic(&row.queue.name))?;
    let backlogs = storage.backlogs(&group.name, &row).await.map_err(refusal_code)?;
    let partitions = indexes.map(|partition_index| {
        let topic = copy.get();
        let Ok(index) = topic.index(partition_index) else { return unstarted(partition_index) };
        let Backlog { start, lag } =
            topic.head(index).and_then(|head| backlogs.get(&head.id).copied()).unwrap_or_default();
        ResponsePartition {
            start_offset: start.cast_signed(),
            leader_epoch: row.leader_epoch(index),
            lag: lag.cast_signed(),
            ..unstarted(partition_index)
        }
    });
    let partitions = pacing::collect(partitions).await;
    Ok(ResponseTopic { topic_name: row.queue.name.to_string().into(), topic_id: topic_id(&row.queue), partitions })
}

fn unstarted<'a>(partition_index: i32) -> ResponsePartition<'a> {
    ResponsePartition { partition_index, start_offset: -1, ..ResponsePartition::default() }
}
