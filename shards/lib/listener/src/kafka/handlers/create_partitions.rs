//! CreatePartitions: raises the width of topics. The new partitions get their rows with their first records.

use queen_auth::Resource;
use queen_kafka::{KafkaError, assignment};
use queen_model::options::{Indexing, OptionsPatch, TopicPatch};
use queen_wire::kafka::{
    ErrorCode,
    create_partitions::{Request, RequestTopic, Response, ResponseTopic},
};

use super::{Call, Host, check_change, create_topics::check_width, for_each, remove_repeats};
use crate::kafka::topics::TopicCopy;

pub(super) async fn serve<'a>(call: Call<'_, impl Host>, mut request: Request<'a>) -> Response<'a> {
    let repeated = remove_repeats(&mut request.topics, |topic| topic.name).await;
    call.prepare(request.topics.iter().map(|topic| Resource::Topic(topic.name))).await;
    let results = for_each(request.topics.iter().enumerate(), async |(place, topic)| {
        let grown = async {
            check_change(call, place, repeated.contains(topic.name))?;
            call.configure(topic.name, request.validate_only, |copy| grow(call, topic, copy)).await
        };
        let grown =
            grown.await.inspect_err(|error| call.audit_refusal(place, topic.name, request.validate_only, error));
        let error = grown.err().unwrap_or_default();
        ResponseTopic { name: topic.name.into(), error_code: error.code, error_message: error.message }
    });
    let results = results.await;
    Response { throttle_time_ms: call.throttle_time_ms(), results }
}

fn grow(call: Call<'_, impl Host>, topic: &RequestTopic<'_>, copy: &TopicCopy) -> Result<OptionsPatch, KafkaError> {
    let RequestTopic { name, count, .. } = *topic;
    let (width, indexing) = (copy.get().width().cast_signed(), copy.get().row.indexing());
    let invalid = |message: &str| Err(KafkaError::new(ErrorCode::INVALID_PARTITIONS, message));
    if count == width {
        return invalid(&format!("Topic already has {width} partition(s)."));
    }
    if count < width {
        return invalid(&format!(
            "The topic {name} currently has {width} partition(s); {count} would not be an increase."
        ));
    }
    if indexing == Indexing::Ranked {
        return invalid("The partitions of this queue have names: push to a new name over HTTP to add one");
    }
    let patch = TopicPatch { partitions: Some(check_width(count)?), ..TopicPatch::default() };
    let assignments = topic.assignments.as_deref().unwrap_or_default();
    assignment::check_added(assignments, (count - width) as usize, &call.kafka.view().cluster)?;
    Ok(patch.into())
}
