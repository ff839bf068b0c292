//! OffsetFetch: reads a group's cursors from the store, so any broker can serve it.
//!
//! An offset that cannot be read is an error of the whole group. Reporting it as -1 would reset the consumer.

use std::{
    collections::{BTreeMap, HashMap, HashSet},
    rc::Rc,
    sync::Arc,
};

use queen_kafka::topic::TopicRef;
use queen_log::{
    id::QueueId,
    kafka::groups::{CommittedOffset, GroupId, QueueOffsets},
};
use queen_wire::kafka::{
    ErrorCode,
    offset_fetch::{Request, RequestTopic, Response, ResponseGroup, ResponsePartition, ResponseTopic},
};

use super::{Call, Hangup, Host, UNCHARGED_BYTES, for_each, remove_repeats};
use crate::{
    kafka::{
        groups::{UNAVAILABLE, refusal_code},
        storage::Storage,
        topics::{Freshness, TopicCopy},
    },
    net::budget::{Charge, UnsentBudget},
};

/// The first version with an error for the whole group, and the first that asks about several groups.
const GROUP_ERROR_VERSION: i16 = 2;
const BATCHED_VERSION: i16 = 8;

/// The largest response. The client asks again for the groups that do not fit.
const FRAME_BYTES_MAX: usize = 100 * 1024 * 1024;

/// What an offset without metadata takes in a frame, and in memory while the frame is built.
const OFFSET_FRAME_BYTES: usize = 20;
const OFFSET_MEMORY_BYTES: usize = 100;

const TOO_LARGE: &str = "refused a large Kafka OffsetFetch";
const LIMITS: &str = "a response may take 100 MiB, and a sixteenth of a memory limit; ask for fewer partitions";

/// A group's offsets as the store has them, by the name of their topic.
type Stored = BTreeMap<Arc<str>, (Rc<TopicCopy>, QueueOffsets)>;

/// What is left of the limits of a response.
#[derive(Clone, Copy, Default, PartialEq)]
struct Room {
    frame_bytes: usize,
    memory_bytes: usize,
}

impl Room {
    fn whole(call: Call<'_, impl Host>) -> Self {
        Self { frame_bytes: FRAME_BYTES_MAX, memory_bytes: call.kafka.config.within_limit(usize::MAX) }
    }

    /// How many offsets fit at most.
    fn offsets(self) -> usize {
        (self.frame_bytes / OFFSET_FRAME_BYTES).min(self.memory_bytes / OFFSET_MEMORY_BYTES)
    }

    /// What is left beside a topic, if it fits.
    fn beside(self, ResponseTopic { name, partitions }: &ResponseTopic<'_>) -> Option<Self> {
        let metadata = partitions.iter().flat_map(|partition| partition.metadata.as_deref());
        let (text_bytes, entries) = (name.len() + metadata.map(str::len).sum::<usize>(), partitions.len() + 1);
        Some(Self {
            frame_bytes: self.frame_bytes.checked_sub(entries * OFFSET_FRAME_BYTES + text_bytes)?,
            memory_bytes: self.memory_bytes.checked_sub(entries * OFFSET_MEMORY_BYTES + text_bytes)?,
        })
    }
}

/// The memory of the groups that are asked for all their offsets. It is only known once they are read, so it is charged to
/// the node's budget group by group. That never waits, because other requests may be waiting for what it holds.
#[derive(Default)]
struct UnnamedMemory {
    bytes: usize,
    charge: Option<Charge>,
}

impl UnnamedMemory {
    /// Adds a group, if the budget has room for it.
    fn try_add(&mut self, budget: &UnsentBudget, group_bytes: usize) -> bool {
        let bytes = self.bytes + group_bytes;
        if bytes > UNCHARGED_BYTES {
            // Only a single charge may be larger than the budget.
            let had_charge = self.charge.take().is_some();
            self.charge = budget.charge(bytes);
            if self.charge.is_none() {
                self.charge = had_charge.then(|| budget.charge_anyway(self.bytes));
                return false;
            }
        }
        self.bytes = bytes;
        true
    }
}

pub(super) async fn serve<'a>(call: Call<'_, impl Host>, mut request: Request<'a>) -> Result<Response<'a>, Hangup> {
    remove_repeats(&mut request.groups, |group| group.group_id);
    let (mut room, mut unnamed) = (Room::whole(call), UnnamedMemory::default());
    let wanted = request.groups.iter().map(|group| &group.topics).chain([&request.topics]);
    let named: usize = wanted.map(|topics| count_partitions(topics.as_deref())).sum();
    if call.version < GROUP_ERROR_VERSION && named > room.offsets() {
        // Its error would be as large as its answer.
        return Err(Hangup::fault(TOO_LARGE, LIMITS));
    }
    let _memory = call.reserve_bytes(named.min(room.offsets()) * OFFSET_MEMORY_BYTES).await?;
    if call.version < BATCHED_VERSION {
        let ResponseGroup { topics, error_code, .. } =
            serve_group(call, request.group_id, request.topics, &mut room, &mut unnamed).await;
        return Ok(Response { topics, error_code, ..Response::default() });
    }
    let mut groups = Vec::new();
    for group in request.groups {
        groups.push(serve_group(call, group.group_id, group.topics, &mut room, &mut unnamed).await);
    }
    Ok(Response { groups, ..Response::default() })
}

fn count_partitions(wanted: Option<&[RequestTopic<'_>]>) -> usize {
    wanted.unwrap_or_default().iter().map(|topic| topic.partition_indexes.len()).sum()
}

async fn serve_group<'a>(
    call: Call<'_, impl Host>,
    group: &'a str,
    wanted: Option<Vec<RequestTopic<'a>>>,
    room: &mut Room,
    unnamed: &mut UnnamedMemory,
) -> ResponseGroup<'a> {
    let (topics, error_code) = match answer(call, group, wanted.as_deref(), room, unnamed).await {
        Ok(topics) => (topics, ErrorCode::NONE),
        Err(code) if call.version >= GROUP_ERROR_VERSION => (Vec::new(), code),
        Err(code) => (named_topics(wanted.as_deref().unwrap_or_default(), Stored::new(), code).collect(), code),
    };
    ResponseGroup { group_id: group.into(), topics, error_code }
}

/// A group's offsets in these partitions, or in all, if there is room for them.
async fn answer<'a>(
    call: Call<'_, impl Host>,
    group: &str,
    wanted: Option<&[RequestTopic<'a>]>,
    room: &mut Room,
    unnamed: &mut UnnamedMemory,
) -> Result<Vec<ResponseTopic<'a>>, ErrorCode> {
    let group = call.group(group)?;
    if count_partitions(wanted) < room.offsets() {
        let stored = read(call, group, wanted).await?;
        let fitted = match wanted {
            Some(wanted) => fit(named_topics(wanted, stored, ErrorCode::NONE), *room),
            None => fit(all_topics(stored), *room),
        };
        if let Some((topics, left)) = fitted {
            if wanted.is_none() && !unnamed.try_add(call.kafka.host.unsent(), room.memory_bytes - left.memory_bytes) {
                *room = Room::default();
                return Err(UNAVAILABLE);
            }
            *room = left;
            return Ok(topics);
        }
    }
    if *room == Room::whole(call) {
        call.warn(TOO_LARGE, LIMITS);
    } else {
        // The client has to ask again in any case, so the remaining groups are not read now.
        *room = Room::default();
    }
    Err(UNAVAILABLE)
}

/// The topics and the room that they leave, if they all fit.
fn fit<'a>(topics: impl Iterator<Item = ResponseTopic<'a>>, mut room: Room) -> Option<(Vec<ResponseTopic<'a>>, Room)> {
    let mut fitted = Vec::new();
    for topic in topics {
        room = room.beside(&topic)?;
        fitted.push(topic);
    }
    Some((fitted, room))
}

/// Answers each wanted topic and partition once, however often the request names it.
fn named_topics<'a>(
    wanted: &[RequestTopic<'a>],
    mut stored: Stored,
    error_code: ErrorCode,
) -> impl Iterator<Item = ResponseTopic<'a>> {
    let mut indexes = HashMap::<_, Vec<_>>::new();
    for topic in wanted {
        indexes.entry(topic.name).or_default().extend_from_slice(&topic.partition_indexes);
    }
    wanted.iter().filter_map(move |&RequestTopic { name, .. }| {
        let (mut indexes, mut seen) = (indexes.remove(name)?, HashSet::new());
        indexes.retain(|&index: &i32| seen.insert(index));
        let mut offsets = stored.remove(name).map(|(topic, rows)| topic.get().committed(&rows)).unwrap_or_default();
        let partitions =
            indexes.into_iter().map(|index| entry(index, offsets.remove(&index.cast_unsigned()), error_code));
        Some(ResponseTopic { name: name.into(), partitions: partitions.collect() })
    })
}

fn all_topics<'a>(stored: Stored) -> impl Iterator<Item = ResponseTopic<'a>> {
    let topics = stored.into_iter().map(|(name, (topic, rows))| {
        let offsets = topic.get().committed(&rows).into_iter();
        let partitions = offsets.map(|(index, offset)| entry(index.cast_signed(), Some(offset), ErrorCode::NONE));
        ResponseTopic { name: name.to_string().into(), partitions: partitions.collect() }
    });
    topics.filter(|topic| !topic.partitions.is_empty())
}

fn entry<'a>(partition_index: i32, offset: Option<CommittedOffset>, error_code: ErrorCode) -> ResponsePartition<'a> {
    let CommittedOffset { next, leader_epoch, metadata } =
        offset.unwrap_or(CommittedOffset { next: -1, leader_epoch: -1, metadata: String::new() });
    ResponsePartition {
        partition_index,
        committed_offset: next,
        committed_leader_epoch: leader_epoch,
        metadata: Some(metadata.into()),
        error_code,
    }
}

/// A group's offsets in these topics, or in all.
async fn read(
    call: Call<'_, impl Host>,
    group: GroupId,
    wanted: Option<&[RequestTopic<'_>]>,
) -> Result<Stored, ErrorCode> {
    let names = wanted.unwrap_or_default().iter().map(|topic| TopicRef::Name(topic.name.into()));
    let named = find_all(call, names).await?;
    let queues = wanted.map(|_| named.into_keys().collect());
    let stored = call.storage().offsets(&call.credential(), group, queues).await.map_err(refusal_code)?;
    // Read after the cursors, the topics have the partitions of all of them.
    let mut topics = find_all(call, stored.iter().map(|offsets| TopicRef::Id(offsets.queue))).await?;
    let by_name = stored.into_iter().filter_map(|offsets| {
        let topic = topics.remove(&offsets.queue)?;
        let name = Arc::clone(&topic.get().row.queue.name);
        Some((name, (topic, offsets)))
    });
    Ok(by_name.collect())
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_offsets_of_all_topics_are_charged_while_the_budget_has_room() {
        const GROUP_BYTES: usize = 2 * UNCHARGED_BYTES;
        let budget = UnsentBudget::new(3 * GROUP_BYTES as u64);
        let (mut one, mut other) = (UnnamedMemory::default(), UnnamedMemory::default());
        assert!(one.try_add(&budget, GROUP_BYTES) && other.try_add(&budget, GROUP_BYTES));
        assert!(!one.try_add(&budget, 2 * GROUP_BYTES));
        assert_eq!(budget.used(), 2 * GROUP_BYTES as u64);
        drop(other);
        assert!(one.try_add(&budget, 9 * GROUP_BYTES), "a response that is alone may be larger than the budget");
        drop(one);
        assert_eq!(budget.used(), 0);
    }
}
