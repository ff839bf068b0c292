//! AlterShareGroupOffsets: moves the cursors of a share group without members, which is created if necessary. Leases and
//! delivery counts are forgotten.

use std::sync::Arc;

use queen_auth::Resource;
use queen_kafka::{
    KafkaError,
    config::group::StartAt,
    topic::{Topic, topic_id},
};
use queen_model::{clearance::Clearance, groups::GroupAction, kafka::groups::GroupId};
use queen_wire::kafka::{
    Uuid,
    alter_share_group_offsets::{Request, RequestPartition, RequestTopic, Response, ResponsePartition, ResponseTopic},
    offset_commit,
};

use super::{Call, Host, describe_share_group_offsets::started_topics, offset_commit::Commit, pacing, users::invalid};
use crate::kafka::{
    groups::{GroupRequest, UNAVAILABLE, refusal_code},
    storage::{Refusal, Storage},
    unix_ms,
};

pub(super) async fn serve<'a>(call: Call<'_, impl Host>, request: Request<'a>) -> Response<'a> {
    let response = match alter(call, &request).await {
        Ok(responses) => Response { responses, ..Response::default() },
        Err(KafkaError { code, message }) => {
            Response { error_code: code, error_message: message, ..Response::default() }
        }
    };
    call.audit(request.group_id, response.error_code);
    response
}

async fn alter<'a>(call: Call<'_, impl Host>, request: &Request<'a>) -> Result<Vec<ResponseTopic<'a>>, KafkaError> {
    let group = call.own_group(request.group_id).await?;
    call.check_share_group(&group.name).await?;
    call.ask_group(&group.name, GroupRequest::AlterShareOffsets(Vec::new())).await?;
    let (mut started, began_ms) = (started_topics(call, &group).await?, unix_ms());
    let (mut commit, mut topics, mut new_topics) = (Commit::default(), Vec::new(), Vec::new());
    for &RequestTopic { topic_name, ref partitions } in &request.topics {
        pacing::next_part().await;
        let copy = match call.confirmed_topic(topic_name, partitions.iter().map(|it| it.partition_index)).await {
            // Clients only retry an error of the whole request.
            Err(UNAVAILABLE) => return Err(UNAVAILABLE.into()),
            found => found,
        };
        let id = copy.as_ref().map(|copy| copy.get().row.queue.id).unwrap_or_default();
        new_topics.extend((copy.is_ok() && started.insert(id)).then(|| topic_name.into()));
        let topic_id = copy.as_ref().map_or(Uuid::ZERO, |copy| topic_id(&copy.get().row.queue));
        let partitions = partitions.iter().map(|partition| {
            let added = copy.clone().map_err(KafkaError::from).and_then(|it| add(&mut commit, &it.get(), partition));
            let KafkaError { code, message } = added.err().unwrap_or_default();
            ResponsePartition { partition_index: partition.partition_index, error_code: code, error_message: message }
        });
        let partitions = pacing::collect(partitions).await;
        topics.push(ResponseTopic { topic_name: topic_name.into(), topic_id, partitions });
    }
    commit.send(call, &group.name, GroupRequest::AlterShareOffsets).await?;
    apply_offset_reset(call, &group, new_topics, began_ms).await.map_err(refusal_code)?;
    Ok(topics)
}

fn add(commit: &mut Commit, topic: &Topic, request: &RequestPartition) -> Result<(), KafkaError> {
    let &RequestPartition { partition_index, start_offset: committed_offset @ 0.. } = request else {
        return Err(invalid("A start offset cannot be negative"));
    };
    Ok(commit
        .add(topic, &offset_commit::RequestPartition { partition_index, committed_offset, ..Default::default() })?)
}

/// Has the other partitions of these topics start by `share.auto.offset.reset`. After a first commit alone, they would
/// start at their oldest records.
async fn apply_offset_reset(
    call: Call<'_, impl Host>,
    group: &GroupId,
    topics: Vec<Arc<str>>,
    now_ms: i64,
) -> Result<(), Refusal> {
    let ago_ms = match call.share_configs(&group.name).await?.start {
        StartAt::Earliest => return Ok(()),
        StartAt::Latest => 0,
        StartAt::AgoMs(ago_ms) => ago_ms,
    };
    let from_us = now_ms.saturating_sub_unsigned(ago_ms).max(0) * 1000;
    let storage = call.storage_for(Resource::Group(&group.name))?;
    for topic in topics {
        storage.change_group(group, topic, GroupAction::StartFrom(from_us, Clearance::default())).await?;
    }
    Ok(())
}
