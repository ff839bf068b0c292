//! DeleteTopics: deletes queues, for HTTP's clients too.

use queen_auth::Resource;
use queen_kafka::{
    KafkaError,
    topic::{TopicRef, topic_id},
};
use queen_model::row::QueueRow;
use queen_wire::kafka::{
    ErrorCode, Uuid,
    delete_topics::{Request, RequestTopic, Response, ResponseTopic},
};

use super::{CHANGES_MAX, Call, Host, check_change, for_each, remove_repeats};
use crate::kafka::storage::Storage;

pub(super) async fn serve<'a>(call: Call<'_, impl Host>, request: Request<'a>) -> Response<'a> {
    let mut topics = request.topics;
    topics.extend(request.topic_names.iter().map(|name| RequestTopic { name: Some(name), topic_id: Uuid::ZERO }));
    let repeated = remove_repeats(&mut topics, |topic| (topic.name, topic.topic_id)).await;
    call.prepare_topics(topics.iter().map(|topic| TopicRef::new(topic.name.unwrap_or_default(), topic.topic_id))).await;
    let responses = for_each(topics.into_iter().enumerate(), async |(place, RequestTopic { name, topic_id: id })| {
        let deleted = async {
            check_change(call, place, repeated.contains(&(name, id)))?;
            if name.is_some_and(|name| !name.is_empty()) && id != Uuid::ZERO {
                // They may belong to different topics.
                call.checklist().waive();
                return Err(KafkaError::new(ErrorCode::INVALID_REQUEST, "Give a topic's name or its id, not both"));
            }
            delete(call, &TopicRef::new(name.unwrap_or_default(), id)).await
        };
        let (name, topic_id, error) = match deleted.await {
            Ok(row) => (Some(row.name.to_string().into()), topic_id(&row), KafkaError::default()),
            Err(error) => (name.map(Into::into), id, error),
        };
        let response = ResponseTopic { name, topic_id, error_code: error.code, error_message: error.message };
        if place < CHANGES_MAX {
            call.audit(response.name.as_deref().unwrap_or_default(), response.error_code);
        }
        response
    });
    let responses = responses.await;
    Response { throttle_time_ms: call.throttle_time_ms(), responses }
}

async fn delete(call: Call<'_, impl Host>, topic: &TopicRef) -> Result<QueueRow, KafkaError> {
    call.authorize_by_name(topic).await?;
    let row = call.topic_row(topic).await?.ok_or_else(|| topic.unknown())?;
    if let TopicRef::Id(_) = topic {
        call.authorize_by_id(&row.name).await?;
    }
    if topic.is_outdated(&row) {
        return Err(topic.unknown().into());
    }
    let storage = call.storage_for(Resource::Topic(&row.name))?;
    let deleted = call.unthrottled(async || storage.delete_topic(&call.credential(), row.name.clone()).await).await;
    let has_deleted = deleted.map_err(|refusal| call.refused(refusal))?;
    call.kafka.topics.forget(&call.credential(), &row);
    if has_deleted { Ok(row) } else { Err(topic.unknown().into()) }
}
