//! OffsetFetch: reads a group's cursors from the store, so any broker can serve it.
//!
//! An offset that cannot be read is an error of the whole group. Reporting it as -1 would reset the consumer.
//!
//! With `require_stable`, a partition whose next offset waits for a transaction has an error, and the client asks again.
//!
//! A member that names its epoch has that checked, if it asks its coordinator.
//!
//! A ranked topic gets a partition with each new name, which already has a record when a group hears of it. So where a
//! group has no offset in a partition that was made after its first join, it gets the log's start. A consumer that resets to
//! the latest offset would skip those records.

use std::{
    collections::{BTreeMap, HashMap, HashSet},
    rc::Rc,
    sync::Arc,
};

use queen_auth::Resource;
use queen_kafka::topic::{StoredOffsets, Topic, TopicRef};
use queen_model::{
    id::{PartitionId, QueueId},
    kafka::{
        groups::{CommittedOffset, GroupId},
        transactions::UnstableOffsets,
    },
    options::Indexing,
};
use queen_wire::kafka::{
    ErrorCode,
    offset_fetch::{Request, RequestGroup, RequestTopic, Response, ResponseGroup, ResponsePartition, ResponseTopic},
};

use super::{
    Call, Hangup, Host, for_each,
    membership::member,
    memory::{RESPONSE_BYTES_MAX, ResponseMemory},
    pacing, remove_repeats,
};
use crate::kafka::{
    groups::{GroupRequest, UNAVAILABLE, refusal_code},
    storage::Storage,
    topics::{Freshness, TopicCopy},
};

/// The first version with an error for the whole group, and the first that asks about several groups.
const GROUP_ERROR_VERSION: i16 = 2;
const BATCHED_VERSION: i16 = 8;

/// What an offset without metadata takes in a frame, and in memory while the frame is built.
const OFFSET_FRAME_BYTES: usize = 20;
const OFFSET_MEMORY_BYTES: usize = 100;

const TOO_LARGE: &str = "refused a large Kafka OffsetFetch";
const LIMITS: &str = "a response may take 100 MiB, and a sixteenth of a memory limit; ask for fewer partitions";

/// A group's offsets as the store has them.
#[derive(Default)]
struct Stored {
    /// By the name of their topic.
    topics: BTreeMap<Arc<str>, StoredTopic>,
    /// Empty unless the request requires stable offsets.
    unstable: UnstableOffsets,
    /// The topics that are asked for, but that the client may not describe.
    forbidden: HashSet<Box<str>>,
}

/// Those in one topic.
struct StoredTopic {
    /// The row of each of its partitions.
    rows: Vec<Option<PartitionId>>,
    offsets: StoredOffsets,
    /// Where the group starts in partitions that are younger than it, by index.
    starts: Vec<(u32, u64)>,
}

impl StoredTopic {
    /// The topic's queue, and the offsets by index.
    fn by_index(self) -> (QueueId, BTreeMap<u32, CommittedOffset>) {
        let (queue, mut offsets) = (self.offsets.queue(), self.offsets.by_index(&self.rows));
        for (index, start) in self.starts {
            pacing::count_part();
            offsets.entry(index).or_insert_with(|| CommittedOffset::bare(start));
        }
        (queue, offsets)
    }
}

/// A response in the making.
struct Draft {
    requires_stable: bool,
    room: ResponseBudget,
    /// That of the groups that are asked for all their offsets. It is only known once they are read.
    unnamed: ResponseMemory,
}

/// What is left of the limits of a response. The client asks again for the groups that do not fit.
#[derive(Clone, Copy, Default, PartialEq)]
struct ResponseBudget {
    frame_bytes: usize,
    memory_bytes: usize,
}

impl ResponseBudget {
    fn whole(call: Call<'_, impl Host>) -> Self {
        Self { frame_bytes: RESPONSE_BYTES_MAX, memory_bytes: call.kafka.config.within_limit(usize::MAX) }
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

pub(super) async fn serve<'a>(call: Call<'_, impl Host>, mut request: Request<'a>) -> Result<Response<'a>, Hangup> {
    remove_repeats(&mut request.groups, |group| group.group_id).await;
    let room = ResponseBudget::whole(call);
    let mut draft = Draft { requires_stable: request.require_stable, room, unnamed: ResponseMemory::default() };
    let wanted = request.groups.iter().map(|group| &group.topics).chain([&request.topics]);
    let named: usize = wanted.map(|topics| count_partitions(topics.as_deref())).sum();
    if call.version < GROUP_ERROR_VERSION && named > room.offsets() {
        // Its error would be as large as its answer.
        return Err(Hangup::fault(TOO_LARGE, LIMITS));
    }
    let _memory = call.reserve_bytes(named.min(room.offsets()) * OFFSET_MEMORY_BYTES).await?;
    if call.version < BATCHED_VERSION {
        let ResponseGroup { topics, error_code, .. } =
            serve_group(call, request.group_id, request.topics, &mut draft).await;
        return Ok(Response { topics, error_code, ..Response::default() });
    }
    call.prepare(request.groups.iter().map(|group| Resource::Group(group.group_id))).await;
    let mut groups = Vec::new();
    for group in request.groups {
        pacing::next_part().await;
        groups.push(match check_member(call, &group).await {
            Ok(()) => serve_group(call, group.group_id, group.topics, &mut draft).await,
            Err(error_code) => ResponseGroup { group_id: group.group_id.into(), topics: Vec::new(), error_code },
        });
    }
    Ok(Response { groups, ..Response::default() })
}

async fn check_member(call: Call<'_, impl Host>, group: &RequestGroup<'_>) -> Result<(), ErrorCode> {
    if group.member_epoch < 0 || call.own_group(group.group_id).await.is_err() {
        return Ok(());
    }
    let (member, epoch) = (member(group.member_id.unwrap_or_default(), None), group.member_epoch);
    call.ask_group(group.group_id, GroupRequest::CheckFetch { member, epoch }).await.map(drop)
}

fn count_partitions(wanted: Option<&[RequestTopic<'_>]>) -> usize {
    wanted.unwrap_or_default().iter().map(|topic| topic.partition_indexes.len()).sum()
}

async fn serve_group<'a>(
    call: Call<'_, impl Host>,
    group: &'a str,
    wanted: Option<Vec<RequestTopic<'a>>>,
    draft: &mut Draft,
) -> ResponseGroup<'a> {
    let (topics, error_code) = match answer(call, group, wanted.as_deref(), draft).await {
        Ok(topics) => (topics, ErrorCode::NONE),
        Err(code) if call.version >= GROUP_ERROR_VERSION => (Vec::new(), code),
        Err(code) => (named_topics(wanted.as_deref().unwrap_or_default(), Stored::default(), code).collect(), code),
    };
    ResponseGroup { group_id: group.into(), topics, error_code }
}

/// A group's offsets in these partitions, or in all, if there is room for them.
async fn answer<'a>(
    call: Call<'_, impl Host>,
    group: &str,
    wanted: Option<&[RequestTopic<'a>]>,
    Draft { requires_stable, room, unnamed }: &mut Draft,
) -> Result<Vec<ResponseTopic<'a>>, ErrorCode> {
    let group = call.group(group).await?;
    if count_partitions(wanted) < room.offsets() {
        let stored = read(call, group, wanted, *requires_stable).await?;
        let stored_parts: usize =
            stored.topics.values().map(|it| it.rows.len() + it.offsets.count() + it.starts.len()).sum();
        let parts = stored_parts + count_partitions(wanted) + wanted.map_or(0, <[_]>::len);
        let fit_all = || match wanted {
            Some(wanted) => fit(named_topics(wanted, stored, ErrorCode::NONE), *room),
            None => fit(all_topics(stored), *room),
        };
        if let Some((topics, left)) = pacing::sliced(parts, fit_all).await {
            if wanted.is_none() && !unnamed.try_add(call.kafka.host.unsent(), room.memory_bytes - left.memory_bytes) {
                *room = ResponseBudget::default();
                return Err(UNAVAILABLE);
            }
            *room = left;
            return Ok(topics);
        }
    }
    if *room == ResponseBudget::whole(call) {
        call.warn(TOO_LARGE, LIMITS);
    } else {
        // The client has to ask again in any case, so the remaining groups are not read now.
        *room = ResponseBudget::default();
    }
    Err(UNAVAILABLE)
}

/// The topics and the room that they leave, if they all fit.
fn fit<'a>(
    topics: impl Iterator<Item = ResponseTopic<'a>>,
    mut room: ResponseBudget,
) -> Option<(Vec<ResponseTopic<'a>>, ResponseBudget)> {
    let mut fitted = Vec::new();
    for topic in topics {
        pacing::count_part();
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
        pacing::count_part();
        indexes.entry(topic.name).or_default().extend_from_slice(&topic.partition_indexes);
    }
    wanted.iter().filter_map(move |&RequestTopic { name, .. }| {
        let mut indexes = indexes.remove(name)?;
        let mut seen = HashSet::with_capacity(indexes.len());
        indexes.retain(|&index: &i32| {
            pacing::count_part();
            seen.insert(index)
        });
        let error_code =
            if stored.forbidden.contains(name) { ErrorCode::TOPIC_AUTHORIZATION_FAILED } else { error_code };
        let (queue, mut offsets) = stored.topics.remove(name).map(StoredTopic::by_index).unwrap_or_default();
        let partitions = indexes.into_iter().map(|index| match index.cast_unsigned() {
            index if stored.unstable.contains(&(queue, index)) => unstable_entry(index),
            index => entry(index, offsets.remove(&index), error_code),
        });
        Some(ResponseTopic { name: name.into(), partitions: partitions.collect() })
    })
}

fn all_topics<'a>(Stored { topics, unstable, .. }: Stored) -> impl Iterator<Item = ResponseTopic<'a>> {
    let topics = topics.into_iter().map(move |(name, topic)| {
        let (queue, offsets) = topic.by_index();
        let partitions = offsets.into_iter().map(|(index, offset)| {
            let is_unstable = unstable.contains(&(queue, index));
            if is_unstable { unstable_entry(index) } else { entry(index, Some(offset), ErrorCode::NONE) }
        });
        ResponseTopic { name: name.to_string().into(), partitions: partitions.collect() }
    });
    topics.filter(|topic| !topic.partitions.is_empty())
}

fn unstable_entry<'a>(index: u32) -> ResponsePartition<'a> {
    entry(index, None, ErrorCode::UNSTABLE_OFFSET_COMMIT)
}

fn entry<'a>(index: u32, offset: Option<CommittedOffset>, error_code: ErrorCode) -> ResponsePartition<'a> {
    pacing::count_part();
    let CommittedOffset { next, leader_epoch, metadata } =
        offset.unwrap_or(CommittedOffset { next: -1, leader_epoch: -1, metadata: String::new() });
    ResponsePartition {
        partition_index: index.cast_signed(),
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
    requires_stable: bool,
) -> Result<Stored, ErrorCode> {
    let names = wanted.unwrap_or_default().iter().map(|topic| topic.name);
    let are_allowed = call.authorize_topics(names.clone()).await.map_err(|error| error.code)?;
    let (mut allowed, mut forbidden) = (Vec::new(), HashSet::new());
    for (name, is_allowed) in names.zip(are_allowed) {
        if is_allowed {
            allowed.push(name);
        } else {
            forbidden.insert(name.into());
        }
        pacing::next_part().await;
    }
    let named = find_all(call, allowed.into_iter().map(|name| TopicRef::Name(name.into()))).await?;
    let (storage, credential) = (call.storage_for(Resource::Group(&group.name))?, call.credential());
    // Read before the cursors. The other way round, a commit in between would be in neither.
    let unstable = if requires_stable {
        storage.unstable_offsets(&credential, group.clone()).await.map_err(refusal_code)?
    } else {
        UnstableOffsets::new()
    };
    let queues = wanted.map(|_| named.keys().copied().collect());
    let mut stored = storage.offsets(&credential, group.clone(), queues).await.map_err(refusal_code)?;
    // A group's first offsets in a topic may be unstable too.
    let mut listed: HashSet<_> = stored.iter().map(StoredOffsets::queue).collect();
    let first = unstable.iter().filter(|(queue, _)| named.contains_key(queue) && listed.insert(*queue));
    stored.extend(first.map(|&(queue, _)| StoredOffsets::empty(queue)));
    let is_ranked = |topic: &TopicCopy| topic.get().row.indexing() == Indexing::Ranked;
    let ranked = named.iter().filter(|(queue, topic)| is_ranked(topic) && listed.insert(**queue));
    stored.extend(ranked.map(|(&queue, _)| StoredOffsets::empty(queue)));
    // Read after the cursors, the topics have the partitions of all of them.
    let topics = find_all(call, stored.iter().map(|offsets| TopicRef::Id(offsets.queue()))).await;
    let mut topics = topics.inspect_err(|_| call.checklist().forget_due())?;
    let mut first_join_ms = None;
    if topics.values().any(|topic| is_ranked(topic)) {
        let found = storage.first_join_ms(&credential, group).await;
        first_join_ms = found.map_err(refusal_code).inspect_err(|_| call.checklist().forget_due())?;
    }
    let mut by_name = BTreeMap::<Arc<str>, _>::new();
    for offsets in stored {
        let Some(topic) = topics.remove(&offsets.queue()) else { continue };
        let (name, indexes) = (Arc::clone(&topic.get().row.queue.name), topic.get().row.indexes);
        let rows = pacing::collect((0..indexes).map(|index| topic.get().head(index).map(|head| head.id))).await;
        let mut starts = Vec::new();
        if let Some(joined_ms) = first_join_ms.filter(|_| is_ranked(&topic)) {
            let width = topic.get().width();
            let all = (0..width).map(|index| Some((index, start_if_newer(&topic.get(), index, joined_ms)?)));
            starts.extend(pacing::collect(all).await.into_iter().flatten());
        }
        by_name.insert(name, StoredTopic { rows, offsets, starts });
    }
    let are_shown = call.authorize_topics(by_name.keys().map(|name| &**name)).await;
    let mut are_shown = are_shown.map_err(|error| error.code)?.into_iter();
    by_name.retain(|_, _| are_shown.next() == Some(true));
    Ok(Stored { topics: by_name, unstable, forbidden })
}

/// The start of a partition's log, unless it was made before this time. Its id says when, by the store's clock.
fn start_if_newer(topic: &Topic, index: u32, since_ms: u64) -> Option<u64> {
    let Some(head) = topic.head(index) else { return Some(0) };
    head.id.v7_ms().is_some_and(|made_ms| made_ms >= since_ms).then_some(head.watermarks.log_start)
}

/// Those of the topics that exist.
async fn find_all(
    call: Call<'_, impl Host>,
    topics: impl Iterator<Item = TopicRef>,
) -> Result<HashMap<QueueId, Rc<TopicCopy>>, ErrorCode> {
    let mut copies = HashMap::new();
    for found in for_each(topics, async |topic| call.find_topic(&topic, Freshness::Confirmed).await).await {
        copies.extend(found.map_err(refusal_code)?.map(|copy| (copy.get().row.queue.id, Rc::clone(&copy))));
    }
    Ok(copies)
}
