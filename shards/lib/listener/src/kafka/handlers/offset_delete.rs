//! OffsetDelete: removes a group's offsets in topics that none of its members subscribes to.

use queen_auth::Resource;
use queen_kafka::topic::TopicRef;
use queen_wire::kafka::{
    ErrorCode,
    consumer_protocol::PROTOCOL_TYPE,
    offset_commit::{ResponsePartition, ResponseTopic},
    offset_delete::{Request, Response},
};

use super::{Call, Host, offset_commit::refuse_accepted, pacing};
use crate::kafka::{
    groups::{GroupAnswer, GroupRequest, refusal_code},
    storage::Storage,
    topics::Freshness,
};

pub(super) async fn serve<'a>(call: Call<'_, impl Host>, request: Request<'a>) -> Response<'a> {
    let response = match delete(call, &request).await {
        Ok(topics) => Response { topics, ..Response::default() },
        Err(error_code) => Response { error_code, ..Response::default() },
    };
    call.audit(request.group_id, response.error_code);
    response
}

async fn delete<'a>(call: Call<'_, impl Host>, request: &Request<'a>) -> Result<Vec<ResponseTopic<'a>>, ErrorCode> {
    let is_consumed_elsewhere = has_consumers_elsewhere(call, request.group_id).await?;
    call.prepare(request.topics.iter().map(|topic| Resource::Topic(topic.name))).await;
    let (mut topics, mut deletions) = (Vec::new(), Vec::new());
    for topic in &request.topics {
        pacing::next_part().await;
        let copy =
            call.topic(&TopicRef::Name(topic.name.into()), Freshness::Confirmed).await.map_err(|error| error.code);
        let mut offsets = Vec::new();
        let partitions = topic.partitions.iter().map(|partition| {
            let write = copy
                .clone()
                .and_then(|copy| Ok(copy.get().offset_write(copy.get().index(partition.partition_index)?, None)));
            let error_code = write.map(|write| offsets.push(write)).err().unwrap_or_default();
            ResponsePartition { partition_index: partition.partition_index, error_code }
        });
        topics.push(ResponseTopic { name: topic.name.into(), partitions: pacing::collect(partitions).await });
        deletions.push((topic.name.to_owned(), offsets));
    }
    if is_consumed_elsewhere {
        // Their subscriptions are unknown here, and so count as all topics.
        topics.iter_mut().for_each(|topic| refuse_accepted(topic, ErrorCode::GROUP_SUBSCRIBED_TO_TOPIC));
        return Ok(topics);
    }
    let GroupAnswer::Codes(codes) = call.ask_group(request.group_id, GroupRequest::DeleteOffsets(deletions)).await?
    else {
        unreachable!("the answer matches the request")
    };
    topics.iter_mut().zip(codes).for_each(|(topic, code)| refuse_accepted(topic, code));
    Ok(topics)
}

/// Whether a group's members are at a facade while this is a listener, or the reverse. Fails if they are no consumers.
async fn has_consumers_elsewhere(call: Call<'_, impl Host>, name: &str) -> Result<bool, ErrorCode> {
    let stored = call.stored_group(name).await?;
    let storage = call.storage_for(Resource::Group(name))?;
    if !storage.has_live_members(&call.credential(), name, &stored).await.map_err(refusal_code)? {
        return Ok(false);
    }
    match call.ask_group(name, GroupRequest::Describe).await? {
        GroupAnswer::Description(Some(_)) => Ok(false),
        _ if &*stored.protocol_type == PROTOCOL_TYPE => Ok(true),
        _ => Err(ErrorCode::NON_EMPTY_GROUP),
    }
}
