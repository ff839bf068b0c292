//! ListOffsets: the ends of partitions, and offsets by time. For a reader of committed records, a partition ends at its
//! last stable offset.

use queen_auth::Resource;
use queen_kafka::topic::TopicRef;
use queen_model::kafka::{batch::NO_TIME, time::TimeTarget};
use queen_wire::kafka::{
    ErrorCode,
    list_offsets::{Request, RequestPartition, Response, ResponsePartition, ResponseTopic},
};

use super::{Call, Host, for_each, pacing, produce::code_of, reads_committed, remove_repeats};
use crate::kafka::{
    storage::{Storage, TimedOffset},
    topics::{Freshness, TopicCopy},
};

/// The timestamps that stand for something else.
const LATEST: i64 = -1;
const EARLIEST: i64 = -2;
const MAX_TIMESTAMP: i64 = -3;
const EARLIEST_LOCAL: i64 = -4;
const LATEST_TIERED: i64 = -5;

pub(super) async fn serve<'a>(call: Call<'_, impl Host>, request: Request<'a>) -> Response<'a> {
    call.prepare(request.topics.iter().map(|topic| Resource::Topic(topic.name))).await;
    let copies = for_each(&request.topics, async |topic| {
        call.topic(&TopicRef::Name(topic.name.into()), Freshness::Watermarks).await
    })
    .await;
    let keys = request
        .topics
        .iter()
        .flat_map(|topic| topic.partitions.iter().map(|partition| (topic.name, partition.partition_index)));
    let mut keys = pacing::collect(keys).await;
    let (repeated, mut topics) = (remove_repeats(&mut keys, |key| *key).await, Vec::new());
    for (topic, copy) in request.topics.iter().zip(copies) {
        let mut partitions = Vec::with_capacity(topic.partitions.len());
        // One after the other, because searches by time share a thread with the work of other clients.
        for partition in &topic.partitions {
            pacing::next_part().await;
            let response = ResponsePartition { partition_index: partition.partition_index, ..Default::default() };
            let found = match &copy {
                _ if repeated.contains(&(topic.name, partition.partition_index)) => Err(ErrorCode::INVALID_REQUEST),
                Ok(copy) => find(call, copy, partition, reads_committed(request.isolation_level)).await,
                Err(error) => Err(error.code),
            };
            partitions.push(match found {
                Ok(Some((offset, timestamp))) => {
                    let index = partition.partition_index.cast_unsigned();
                    let leader_epoch = copy.as_ref().map_or(-1, |copy| copy.get().epochs(index).at(offset));
                    ResponsePartition { offset: offset.cast_signed(), timestamp, leader_epoch, ..response }
                }
                Ok(None) => response,
                Err(error_code) => ResponsePartition { error_code, ..response },
            });
        }
        topics.push(ResponseTopic { name: topic.name.into(), partitions });
    }
    Response { throttle_time_ms: 0, topics }
}

/// The offset with its timestamp, if there is such a record.
async fn find(
    call: Call<'_, impl Host>,
    topic: &TopicCopy,
    request: &RequestPartition,
    reads_committed: bool,
) -> Result<TimedOffset, ErrorCode> {
    let index = topic.get().index(request.partition_index)?;
    topic.get().check_leader_epoch(index, request.current_leader_epoch)?;
    let (watermarks, head) = (topic.get().watermarks(index), topic.get().head(index));
    let target = match request.timestamp {
        LATEST if reads_committed => return Ok(Some((watermarks.stable, NO_TIME))),
        LATEST => return Ok(Some((watermarks.high, NO_TIME))),
        EARLIEST | EARLIEST_LOCAL => return Ok(Some((watermarks.log_start, NO_TIME))),
        MAX_TIMESTAMP => TimeTarget::Latest,
        time_ms @ 0.. => TimeTarget::From(time_ms),
        LATEST_TIERED => return Ok(None),
        // A consumer that is told of no such record goes to the end of the partition.
        _ => return Err(ErrorCode::UNSUPPORTED_VERSION),
    };
    let Some(head) = head else { return Ok(None) };
    if call.client.is_leaving.get() {
        return Err(ErrorCode::NOT_LEADER_OR_FOLLOWER);
    }
    let partition = topic.get().partition(index);
    let storage = call.storage_for(Resource::Topic(&partition.name))?;
    let found = call
        .unthrottled(async || storage.find_by_time(&call.credential(), partition.clone(), head.id, target).await)
        .await;
    let found = found.map_err(|refusal| call.refused(refusal).code)?.map_err(code_of)?;
    Ok(found.filter(|&(offset, _)| !reads_committed || offset < watermarks.stable))
}
