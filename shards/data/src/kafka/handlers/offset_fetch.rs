//! OffsetFetch: reads a group's cursors from the store, so any broker can serve it.
//!
//! An offset that cannot be read is an error of the whole group. Reporting it as -1 would reset the consumer.

use std::{
    collections::{BTreeMap, HashMap, HashSet},
    rc::Rc,
};

use queen_kafka::topic::TopicRef;
use queen_log::{id::QueueId, kafka::groups::CommittedOffset};
use queen_wire::kafka::{
    ErrorCode,
    offset_fetch::{Request, RequestTopic, Response, ResponseGroup, ResponsePartition, ResponseTopic},
};

use super::{Call, Host, PARTITION_BYTES, for_each, remove_repeats};
use crate::kafka::{
    groups::{UNAVAILABLE, refusal_code},
    storage::Storage,
    topics::{Freshness, TopicCopy},
};

/// The first version with an error for the whole group, and the first that asks about several groups.
const GROUP_ERROR_VERSION: i16 = 2;
const BATCHED_VERSION: i16 = 8;

/// The memory for one response. The client asks again for the groups that do not fit.
const RESPONSE_BYTES_MAX: usize = 100 * 1024 * 1024;

/// Offsets by the name of their topic and the index of their partition.
type Offsets = BTreeMap<String, BTreeMap<u32, CommittedOffset>>;

pub(super) async fn serve<'a>(call: Call<'_, impl Host>, mut request: Request<'a>) -> Response<'a> {
    let mut room_bytes = call.kafka.config.within_limit(RESPONSE_BYTES_MAX);
    if call.version < BATCHED_VERSION {
        let ResponseGroup { topics, error_code, .. } =
            serve_group(call, request.group_id, request.topics, &mut room_bytes).await;
        return Response { topics, error_code, ..Response::default() };
    }
    remove_repeats(&mut request.groups, |group| group.group_id);
    let mut groups = Vec::new();
    for group in request.groups {
        groups.push(serve_group(call, group.group_id, group.topics, &mut room_bytes).await);
    }
    Response { groups, ..Response::default() }
}

async fn serve_group<'a>(
    call: Call<'_, impl Host>,
    group: &'a str,
    wanted: Option<Vec<RequestTopic<'a>>>,
    room_bytes: &mut usize,
) -> ResponseGroup<'a> {
    let (offsets, error_code) = match read(call, group, wanted.as_deref(), room_bytes).await {
        Ok(offsets) => (offsets, ErrorCode::NONE),
        Err(error_code) if call.version >= GROUP_ERROR_VERSION => {
            return ResponseGroup { group_id: group.into(), topics: Vec::new(), error_code };
        }
        Err(code) => (Offsets::new(), code),
    };
    let describe = |partition_index, offset: Option<&CommittedOffset>| ResponsePartition {
        partition_index,
        committed_offset: offset.map_or(-1, |offset| offset.next.cast_signed()),
        committed_leader_epoch: offset.map_or(-1, |offset| offset.leader_epoch),
        metadata: Some(offset.map(|offset| offset.metadata.clone()).unwrap_or_default().into()),
        error_code,
    };
    let mut seen = HashSet::new();
    let named = |RequestTopic { name, partition_indexes }: RequestTopic<'a>| {
        let indexes = partition_indexes.into_iter().filter(|&index| seen.insert((name, index)));
        let partitions =
            indexes.map(|index| describe(index, offsets.get(name).and_then(|topic| topic.get(&index.cast_unsigned()))));
        ResponseTopic { name: name.into(), partitions: partitions.collect() }
    };
    let stored = |(name, offsets): (&String, &BTreeMap<u32, _>)| {
        let partitions = offsets.iter().map(|(index, offset)| describe(index.cast_signed(), Some(offset)));
        ResponseTopic { name: name.clone().into(), partitions: partitions.collect() }
    };
    let topics = match wanted {
        Some(wanted) => wanted.into_iter().map(named).collect(),
        None => offsets.iter().filter(|(_, offsets)| !offsets.is_empty()).map(stored).collect(),
    };
    ResponseGroup { group_id: group.into(), topics, error_code }
}

/// A group's offsets in these topics, or in all.
async fn read(
    call: Call<'_, impl Host>,
    group: &str,
    wanted: Option<&[RequestTopic<'_>]>,
    room_bytes: &mut usize,
) -> Result<Offsets, ErrorCode> {
    let group = call.group(group)?;
    if *room_bytes == 0 {
        return Err(UNAVAILABLE);
    }
    let names = wanted.unwrap_or_default().iter().map(|topic| TopicRef::Name(topic.name.into()));
    let named = find_all(call, names).await?;
    let queues = wanted.map(|_| named.into_keys().collect());
    let stored = call.storage().offsets(&call.credential(), group, queues).await.map_err(refusal_code)?;
    let notes: usize = stored.iter().flat_map(|offsets| &offsets.cursors).map(|cursor| cursor.note.len()).sum();
    let partitions: usize = stored.iter().map(|offsets| offsets.ranges.0.len() + offsets.cursors.len()).sum();
    *room_bytes = room_bytes.saturating_sub(notes + partitions * PARTITION_BYTES);
    if *room_bytes == 0 {
        return Err(UNAVAILABLE);
    }
    // Read after the cursors, the topics have the partitions of all of them.
    let topics = find_all(call, stored.iter().map(|offsets| TopicRef::Id(offsets.queue))).await?;
    let by_topic = stored.iter().filter_map(|offsets| {
        let topic = topics.get(&offsets.queue)?.get();
        Some((topic.row.queue.name.to_string(), topic.committed(offsets)))
    });
    Ok(by_topic.collect())
}

/// Those of the topics that exist.
async fn find_all(
    call: Call<'_, impl Host>,
    topics: impl Iterator<Item = TopicRef>,
) -> Result<HashMap<QueueId, Rc<TopicCopy>>, ErrorCode> {
    let (credential, mut copies) = (call.credential(), HashMap::new());
    for found in
        for_each(topics, async |topic| call.kafka.topics.find(&credential, &topic, Freshness::Confirmed).await).await
    {
        copies.extend(found.map_err(refusal_code)?.map(|copy| (copy.get().row.queue.id, Rc::clone(&copy))));
    }
    Ok(copies)
}
