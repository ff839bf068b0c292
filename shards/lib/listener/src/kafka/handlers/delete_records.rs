//! DeleteRecords: moves the starts of partitions, for HTTP's and Rembus's clients too. It stops at the last stable
//! offset.

use std::collections::BTreeMap;

use queen_auth::Resource;
use queen_kafka::topic::{Topic, TopicRef};
use queen_model::{
    id::PartitionId,
    kafka::request::Watermarks,
    retention::{RecordDeletion, StartChange},
};
use queen_wire::kafka::{
    ErrorCode,
    delete_records::{Request, Response, ResponsePartition, ResponseTopic},
};

use super::{Call, Host, for_each, pacing};
use crate::kafka::{storage::Storage, topics::Freshness};

/// The offset that stands for the high watermark.
const LATEST: i64 = -1;

/// Maximum number of partitions in one call of storage, for which other writes may have to wait.
const PARTITIONS_PER_CALL: usize = 1000;

/// The offset that a request names for each partition of a topic, by index.
type Offsets = BTreeMap<i32, i64>;

/// The new start of a partition that has a row.
type Start = (PartitionId, u64);

pub(super) async fn serve<'a>(call: Call<'_, impl Host>, request: Request<'a>) -> Response<'a> {
    // If a partition is named twice, the last offset counts, as in Apache Kafka.
    let mut topics = BTreeMap::<&str, Offsets>::new();
    for topic in request.topics {
        let offsets = topics.entry(topic.name).or_default();
        pacing::next_part().await;
        for partition in topic.partitions {
            offsets.insert(partition.partition_index, partition.offset);
            pacing::next_part().await;
        }
    }
    call.prepare(topics.keys().map(|name| Resource::Topic(name))).await;
    let topics = for_each(topics, async |(name, offsets)| {
        let results = delete(call, name, &offsets).await.unwrap_or_else(|code| vec![Err(code); offsets.len()]);
        // It counts as done if any of its records may be gone.
        let outcome = results.iter().map(|result| result.err()).min_by_key(Option::is_some).flatten();
        call.audit(name, outcome.unwrap_or(ErrorCode::NONE));
        let partitions = offsets.into_keys().zip(results).map(|(partition_index, result)| ResponsePartition {
            partition_index,
            low_watermark: result.map_or(-1, u64::cast_signed),
            error_code: result.err().unwrap_or(ErrorCode::NONE),
        });
        ResponseTopic { name: name.into(), partitions: pacing::collect(partitions).await }
    });
    Response { throttle_time_ms: 0, topics: topics.await }
}

/// Returns the start that each partition has now.
async fn delete(
    call: Call<'_, impl Host>,
    name: &str,
    offsets: &Offsets,
) -> Result<Vec<Result<u64, ErrorCode>>, ErrorCode> {
    let topic = call.topic(&TopicRef::Name(name.into()), Freshness::Confirmed).await.map_err(|error| error.code)?;
    let wanted =
        pacing::collect(offsets.iter().map(|(&index, &offset)| wanted_start(&topic.get(), index, offset))).await;
    let mut starts: Vec<Start> = wanted.iter().flatten().flatten().copied().collect();
    pacing::sliced(starts.len(), || queen_coop::sort(&mut starts, Ord::cmp)).await;
    let (storage, mut changes) = (call.storage_for(Resource::Topic(name))?, Vec::new());
    for starts in starts.chunks(PARTITIONS_PER_CALL) {
        let deletion = RecordDeletion { queue: (&topic.get().row.queue).into(), starts: starts.to_vec() };
        let deleted =
            call.unthrottled(async || storage.delete_records(&call.credential(), deletion.clone()).await).await;
        changes.extend(deleted.map_err(|refusal| call.refused(refusal).code)?);
    }
    Ok(pacing::collect(wanted.into_iter().map(|start| start?.map_or(Ok(0), |start| reached(&changes, start)))).await)
}

/// Where a partition is to start. `None` if it has never had a record, and stays at 0.
fn wanted_start(topic: &Topic, index: i32, offset: i64) -> Result<Option<Start>, ErrorCode> {
    let index = topic.index(index)?;
    if !topic.row.queue.options.topic.allows_deletion() {
        return Err(ErrorCode::POLICY_VIOLATION);
    }
    let Watermarks { high, stable, .. } = topic.watermarks(index);
    let offset = match offset {
        LATEST => high,
        _ => u64::try_from(offset).map_err(|_| ErrorCode::OFFSET_OUT_OF_RANGE)?,
    };
    let offset = if offset <= high { offset.min(stable) } else { offset };
    match topic.head(index) {
        Some(head) => Ok(Some((head.id, offset))),
        None if offset == 0 => Ok(None),
        None => Err(ErrorCode::OFFSET_OUT_OF_RANGE),
    }
}

/// The start that storage reports for a partition. It stays below the wanted one if that is beyond the end.
fn reached(changes: &[StartChange], (partition, wanted): Start) -> Result<u64, ErrorCode> {
    let found = changes.binary_search_by_key(&partition, |change| change.partition);
    let start = changes[found.map_err(|_| ErrorCode::UNKNOWN_TOPIC_OR_PARTITION)?].after;
    if start >= wanted { Ok(start) } else { Err(ErrorCode::OFFSET_OUT_OF_RANGE) }
}
