//! ListOffsets: the ends of partitions, and offsets by time.

use queen_kafka::topic::{TopicRef, check_leader_epoch};
use queen_log::{
    kafka::{batch::NO_TIME, time::TimeTarget},
    read::{Read, ReadAnswer},
    request::{self as log, Answer},
};
use queen_runtime as rt;
use queen_wire::kafka::{
    ErrorCode,
    list_offsets::{Request, RequestPartition, Response, ResponsePartition, ResponseTopic},
};

use super::{Call, for_each};
use crate::kafka::topics::{Freshness, TopicCopy};

/// The timestamps that stand for something else.
const LATEST: i64 = -1;
const EARLIEST: i64 = -2;
const MAX_TIMESTAMP: i64 = -3;
const EARLIEST_LOCAL: i64 = -4;

pub(super) async fn serve<'a>(call: Call<'_>, request: Request<'a>) -> Response<'a> {
    let copies = for_each(&request.topics, async |topic| {
        call.topic(&TopicRef::Name(topic.name.into()), Freshness::Confirmed).await
    })
    .await;
    let mut topics = Vec::new();
    for (topic, copy) in request.topics.iter().zip(copies) {
        let partitions = for_each(&topic.partitions, async |partition| {
            let response = ResponsePartition { partition_index: partition.partition_index, ..Default::default() };
            match async { find(call, copy.as_ref().map_err(|error| error.code)?, partition).await }.await {
                Ok(Some((offset, timestamp))) => {
                    ResponsePartition { offset: offset.cast_signed(), timestamp, leader_epoch: 0, ..response }
                }
                Ok(None) => response,
                Err(error_code) => ResponsePartition { error_code, ..response },
            }
        });
        topics.push(ResponseTopic { name: topic.name.into(), partitions: partitions.await });
    }
    Response { throttle_time_ms: 0, topics }
}

/// The offset with its timestamp, if there is such a record.
async fn find(call: Call<'_>, topic: &TopicCopy, request: &RequestPartition) -> Result<Option<(u64, i64)>, ErrorCode> {
    let index = topic.get().index(request.partition_index)?;
    check_leader_epoch(request.current_leader_epoch)?;
    let (watermarks, head) = (topic.get().watermarks(index), topic.get().head(index));
    let target = match request.timestamp {
        LATEST => return Ok(Some((watermarks.high, NO_TIME))),
        EARLIEST | EARLIEST_LOCAL => return Ok(Some((watermarks.log_start, NO_TIME))),
        MAX_TIMESTAMP => TimeTarget::Latest,
        time_ms @ 0.. => TimeTarget::From(time_ms),
        // The others ask about tiered storage.
        _ => return Ok(None),
    };
    let Some(head) = head else { return Ok(None) };
    let segment = match call.kafka.shard.store.request(log::Request::Read(Read::SegmentAt(head.id, target))).await {
        Ok(Answer::Read(ReadAnswer::SegmentAt(segment))) => segment,
        Ok(other) => unreachable!("asked for a segment, got {other:?}"),
        Err(failure) => return Err(call.unavailable(&failure).code),
    };
    rt::offload(move || segment.map(|segment| segment.find(target)).transpose()).await.map_err(|error| {
        tracing::error!(partition = %head.id, %error, "cannot search a damaged segment");
        ErrorCode::KAFKA_STORAGE_ERROR
    })
}
