//! OffsetForLeaderEpoch, ElectLeaders and ListPartitionReassignments. The log is in one database, so every partition has
//! the right leader and never moves. It only gets [a new epoch](queen_model::kafka::epochs) if the database loses records.

use queen_auth::Resource;
use queen_kafka::topic::{Topic, TopicRef};
use queen_model::kafka::epochs::EpochEnd;
use queen_wire::kafka::{
    ErrorCode, elect_leaders, list_partition_reassignments as reassignments, offset_for_leader_epoch as epochs,
};

use super::{Call, Host, for_each, pacing};
use crate::kafka::topics::Freshness;

pub(super) async fn serve_epochs<'a>(call: Call<'_, impl Host>, request: epochs::Request<'a>) -> epochs::Response<'a> {
    call.prepare(request.topics.iter().map(|topic| Resource::Topic(topic.topic))).await;
    let topics = for_each(&request.topics, async |topic| {
        let copy =
            call.topic(&TopicRef::Name(topic.topic.into()), Freshness::Watermarks).await.map_err(|error| error.code);
        let partitions = topic.partitions.iter().map(|request| {
            let response = epochs::ResponsePartition { partition: request.partition, ..Default::default() };
            match copy.clone().and_then(|copy| end_of_epoch(&copy.get(), request)) {
                Ok(Some(EpochEnd { epoch, offset })) => {
                    epochs::ResponsePartition { leader_epoch: epoch, end_offset: offset.cast_signed(), ..response }
                }
                Ok(None) => response,
                Err(error_code) => epochs::ResponsePartition { error_code, ..response },
            }
        });
        epochs::ResponseTopic { topic: topic.topic.into(), partitions: pacing::collect(partitions).await }
    });
    epochs::Response { throttle_time_ms: 0, topics: topics.await }
}

fn end_of_epoch(topic: &Topic, request: &epochs::RequestPartition) -> Result<Option<EpochEnd>, ErrorCode> {
    let index = topic.index(request.partition)?;
    topic.check_leader_epoch(index, request.current_leader_epoch)?;
    Ok(topic.epochs(index).end_of(topic.log_epoch(index, request.leader_epoch), topic.watermarks(index).high))
}

/// If the request names no partitions, the response only lists those that have needed an election.
pub(super) async fn serve_election<'a>(
    call: Call<'_, impl Host>,
    request: elect_leaders::Request<'a>,
) -> elect_leaders::Response<'a> {
    let allowed = call.authorize(Resource::Cluster).await.map_err(|error| error.code);
    let results = for_each(request.topic_partitions.unwrap_or_default(), async |topic| {
        let name = TopicRef::Name(topic.topic.into());
        let copy = match allowed {
            Ok(()) => call.existing_topic(&name, Freshness::Confirmed).await.map_err(|error| error.code),
            Err(code) => Err(code),
        };
        let partitions = topic.partitions.iter().map(|&partition_id| {
            let error_code = copy
                .clone()
                .and_then(|copy| copy.get().index(partition_id))
                .err()
                .unwrap_or(ErrorCode::ELECTION_NOT_NEEDED);
            elect_leaders::ResponsePartition { partition_id, error_code, error_message: None }
        });
        elect_leaders::ResponseTopic { topic: topic.topic.into(), partition_result: pacing::collect(partitions).await }
    });
    let error_code = allowed.err().unwrap_or_default();
    elect_leaders::Response { throttle_time_ms: 0, error_code, replica_election_results: results.await }
}

pub(super) async fn serve_reassignments<'a>(
    call: Call<'_, impl Host>,
    _: reassignments::Request<'a>,
) -> reassignments::Response<'a> {
    let error = call.authorize(Resource::Cluster).await.err().unwrap_or_default();
    reassignments::Response { error_code: error.code, error_message: error.message, ..Default::default() }
}
