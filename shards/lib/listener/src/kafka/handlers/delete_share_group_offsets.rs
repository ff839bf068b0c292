//! DeleteShareGroupOffsets: makes a share group without members forget topics. It then starts anew in them, by
//! `share.auto.offset.reset`.

use queen_auth::Resource;
use queen_kafka::{
    KafkaError,
    topic::{TopicRef, topic_id},
};
use queen_model::{
    groups::GroupAction,
    kafka::groups::{GroupId, GroupType},
};
use queen_wire::kafka::{
    ErrorCode, Uuid,
    delete_share_group_offsets::{Request, Response, ResponseTopic},
};

use super::{Call, Host, describe_groups::of_other_type, for_each, remove_repeats};
use crate::kafka::{groups::GroupRequest, storage::Storage, topics::Freshness};

pub(super) async fn serve<'a>(call: Call<'_, impl Host>, mut request: Request<'a>) -> Response<'a> {
    remove_repeats(&mut request.topics, |topic| topic.topic_name).await;
    let response = match delete(call, &request).await {
        Ok(responses) => Response { responses, ..Response::default() },
        Err(KafkaError { code, message }) => {
            Response { error_code: code, error_message: message, ..Response::default() }
        }
    };
    call.audit(request.group_id, response.error_code);
    response
}

async fn delete<'a>(call: Call<'_, impl Host>, request: &Request<'a>) -> Result<Vec<ResponseTopic<'a>>, KafkaError> {
    if call.stored_group(request.group_id).await?.group_type != GroupType::Share {
        return Err(of_other_type(request.group_id, GroupType::Share));
    }
    // The coordinator refuses this while there are members.
    call.ask_group(request.group_id, GroupRequest::AlterShareOffsets(Vec::new())).await?;
    let group = call.group_id(request.group_id)?;
    let topics = for_each(&request.topics, async |topic| {
        let deleted = delete_in(call, &group, topic.topic_name).await;
        let (topic_id, error) = deleted.map_or_else(|error| (Uuid::ZERO, error), |id| (id, KafkaError::default()));
        let topic_name = topic.topic_name.into();
        ResponseTopic { topic_name, topic_id, error_code: error.code, error_message: error.message }
    });
    Ok(topics.await)
}

async fn delete_in(call: Call<'_, impl Host>, group: &GroupId, topic: &str) -> Result<Uuid, KafkaError> {
    let id = topic_id(&call.topic(&TopicRef::Name(topic.into()), Freshness::Confirmed).await?.get().row.queue);
    call.require(Resource::Topic(topic))?;
    let storage = call.storage_for(Resource::Group(&group.name))?;
    match storage.change_group(group, topic.into(), GroupAction::Delete { registration: true }).await {
        Ok(true) => Ok(id),
        Ok(false) => {
            Err(KafkaError::new(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION, "The group has no offsets in this topic"))
        }
        Err(refusal) => Err(call.refused(refusal)),
    }
}
