//! Reads records, watermarks and offsets by time, all with `POST /api/v1/fetch`.
//!
//! A read never waits. The consumers of a topic share one watch of its watermarks, and then read only the partitions
//! that have something new.

mod render;

use std::{collections::BTreeMap, rc::Rc, sync::Arc};

use queen_log::{
    id::{PartitionId, QueueId},
    kafka::{
        batch::RecordBatch,
        envelope::EnvelopeReader,
        request::{
            ConsumeEntry, ConsumerState, PartitionBatches, PartitionError, TopicPartition, TopicUpdate, Watermarks,
        },
        time::TimeTarget,
    },
};
use queen_runtime as rt;
use queen_wire::{
    durable::FETCH_ENTRIES_MAX,
    json::write::{Value, member},
};
use serde_json::json;

use self::render::{Fetched, Room, Wanted, render};
pub(super) use super::topics::wait_for_watermarks as wait_for_records;
use super::{
    Backend,
    queen::{Answer, Call},
    topics::{self, Scope, View},
};
use crate::kafka::storage::{Cause, Credential, PerPartition, Refusal, TimedOffset};

pub(super) const FETCH: &str = "/api/v1/fetch";

/// A queue may ask for plain values by default.
const FETCH_ENVELOPES: &str = "/api/v1/fetch?kafka=envelope";

/// An answer of up to this size is rendered in some 200 µs.
const QUICK_BYTES: usize = 192 * 1024;

/// An older Queen does not limit the size of its answer, which for tiny messages is many times theirs.
const OLDER_CALL_BYTES_MAX: usize = 2 << 20;

pub(super) async fn watermarks(
    backend: &Rc<Backend>,
    credential: &Credential,
    name: Arc<str>,
    seen: u64,
) -> Result<Option<TopicUpdate>, Refusal> {
    topics::refresh(backend, credential, name, Scope::Watermarks, seen).await
}

/// The entries of an answer, which has to have `count` of them.
fn entries_of(answer: &Answer, count: usize) -> Result<Vec<render::Entry<'_>>, Refusal> {
    let Fetched { entries } = answer.json()?;
    if entries.len() == count {
        Ok(entries)
    } else {
        Err(Refusal::new(Cause::Unavailable, "Queen has not answered each entry of a fetch"))
    }
}

/// The watermarks of these partitions of a queue, from a Queen that has no watch.
pub(super) async fn probe(
    backend: &Backend,
    credential: &Credential,
    queue: &str,
    partitions: &[&str],
) -> Result<Vec<Watermarks>, Refusal> {
    let mut watermarks = Vec::with_capacity(partitions.len());
    for partitions in partitions.chunks(FETCH_ENTRIES_MAX) {
        let entries: Vec<_> =
            partitions.iter().map(|name| json!({"queue": queue, "partition": name, "offset": 0})).collect();
        let body = json!({"entries": entries, "maxBytes": 0, "positions": true});
        let answer = backend.queen.call(credential, Call::post_json(FETCH, &body).repeatable()).await?.success()?;
        watermarks.extend(entries_of(&answer, partitions.len())?.iter().map(render::Entry::watermarks));
    }
    Ok(watermarks)
}

/// An entry of a read whose partition has a name.
struct Position<'e> {
    place: usize,
    entry: &'e ConsumeEntry,
    partition: Arc<str>,
    /// What the view has of it.
    has_row: bool,
    is_of_older_queen: bool,
}

pub(super) async fn read(
    backend: &Rc<Backend>,
    credential: &Credential,
    entries: Vec<ConsumeEntry>,
    max_bytes: usize,
) -> Result<PerPartition<PartitionBatches>, Refusal> {
    let (mut results, mut positions) = (Vec::with_capacity(entries.len()), Vec::new());
    for (place, entry) in entries.iter().enumerate() {
        let index = entry.from.key.index;
        let known = topics::look_at(backend, credential, &entry.from, |view| {
            let (head, is_of_older_queen) = (view.head(index), view.is_of_older_queen());
            positions.push(Position {
                place,
                entry,
                partition: view.partition_name(index)?,
                has_row: head.is_some(),
                is_of_older_queen,
            });
            Some(head.map(|head| head.watermarks).unwrap_or_default())
        });
        // It stays like this if there is no room for its records.
        let unread = known.flatten().map(|watermarks| PartitionBatches { watermarks, ..PartitionBatches::default() });
        results.push(unread.ok_or(PartitionError::UnknownTopic));
    }
    let mut room = Room { bytes: max_bytes, is_untouched: true };
    for positions in positions.chunks(FETCH_ENTRIES_MAX) {
        if room.is_spent() {
            break;
        }
        for (position, result) in positions.iter().zip(read_some(backend, credential, positions, &mut room).await?) {
            results[position.place] = result;
        }
    }
    Ok(results)
}

/// Reads as many partitions as one call takes.
async fn read_some(
    backend: &Rc<Backend>,
    credential: &Credential,
    positions: &[Position<'_>],
    room: &mut Room,
) -> Result<PerPartition<PartitionBatches>, Refusal> {
    let call = Call::post(FETCH_ENVELOPES, body_of(positions, room.bytes)).repeatable();
    let answer = backend.queen.call(credential, call).await?.success()?;
    let epochs_of = |from: &TopicPartition| {
        let epochs = topics::look_at(backend, credential, from, |view| Some(view.head(from.key.index)?.epochs.clone()));
        epochs.flatten().unwrap_or_default()
    };
    let wanted: Vec<_> = (positions.iter().map(|Position { entry, .. }| {
        (Wanted { offset: entry.offset, max_bytes: entry.max_bytes, epochs: epochs_of(&entry.from) }, entry.consumer)
    }))
    .collect();
    let (is_quick, mut room_left) = (answer.body.len() <= QUICK_BYTES, *room);
    let mut render_all = move || {
        let (entries, envelopes) = (entries_of(&answer, wanted.len())?, &mut EnvelopeReader::default());
        let results = entries
            .iter()
            .zip(&wanted)
            .map(|(entry, (wanted, consumer))| batches_of(entry, wanted, consumer, &mut room_left, envelopes));
        Ok::<_, Refusal>((results.collect::<Vec<_>>(), room_left))
    };
    let (mut results, room_left) = if is_quick { render_all() } else { rt::offload(render_all).await }?;
    *room = room_left;
    for (position, result) in positions.iter().zip(&mut results) {
        // An older Queen does not know a partition without a row.
        if position.is_of_older_queen && !position.has_row && matches!(result, Err(PartitionError::UnknownTopic)) {
            *result = Err(PartitionError::OutOfRange);
        }
    }
    Ok(results)
}

fn body_of(positions: &[Position<'_>], max_bytes: usize) -> Vec<u8> {
    // Queen counts envelopes, which are in base64.
    let stored_bytes = |bytes: usize| (bytes / 3 * 4).max(1) as u64;
    let is_older = positions.iter().any(|position| position.is_of_older_queen);
    let topics: BTreeMap<&str, QueueId> =
        positions.iter().map(|Position { entry, .. }| (&*entry.from.name, entry.from.key.topic)).collect();
    let mut body = Vec::with_capacity(128 + 128 * positions.len());
    Value::new(&mut body).object(|body| {
        member(body, "entries").array(positions, |Position { entry, partition, .. }, value| {
            value.object(|out| {
                member(out, "queue").text(&entry.from.name);
                member(out, "partition").text(partition);
                member(out, "offset").number(entry.offset);
                member(out, "maxBytes").number(stored_bytes(entry.max_bytes));
            });
        });
        member(body, "maxBytes").number(stored_bytes(if is_older {
            max_bytes.min(OLDER_CALL_BYTES_MAX)
        } else {
            max_bytes
        }));
        member(body, "missing").plain("empty");
        member(body, "positions").boolean(true);
        member(body, "ifQueueIds")
            .object(|ids| topics.iter().for_each(|(name, id)| member(ids, name).plain(id.text())));
    });
    body
}

fn batches_of(
    entry: &render::Entry<'_>,
    wanted: &Wanted,
    consumer: &ConsumerState,
    room: &mut Room,
    envelopes: &mut EnvelopeReader,
) -> Result<PartitionBatches, PartitionError> {
    let (error, watermarks) = (entry.error(), entry.watermarks());
    if matches!(error, None | Some(PartitionError::OutOfRange))
        && let divergence @ Some(_) = consumer.divergence(wanted.offset, &wanted.epochs, watermarks.high)?
    {
        return Ok(PartitionBatches { watermarks, divergence, ..PartitionBatches::default() });
    }
    error.map_or_else(|| Ok(render(entry, wanted, room, envelopes)), Err)
}

pub(super) async fn find_by_time(
    backend: &Rc<Backend>,
    credential: &Credential,
    partition: TopicPartition,
    _: PartitionId,
    target: TimeTarget,
) -> Result<Result<TimedOffset, PartitionError>, Refusal> {
    let index = partition.key.index;
    let look =
        |view: &View| Some((view.partition_name(index)?, view.head(index)?.watermarks, view.is_of_older_queen()));
    let Some((name, watermarks, is_older)) = topics::look_at(backend, credential, &partition, look).flatten() else {
        return Ok(Err(PartitionError::UnknownTopic));
    };
    if is_older {
        return bisect(backend, credential, &partition, watermarks, target).await;
    }
    let time = match target {
        TimeTarget::From(time_ms) => json!(time_ms),
        TimeTarget::Latest => json!("max"),
    };
    let body = json!({
        "entries": [{"queue": &*partition.name, "partition": &*name, "atTimestamp": time}],
        "missing": "empty",
        "ifQueueIds": {&*partition.name: partition.key.topic.to_string()},
    });
    let answer = backend.queen.call(credential, Call::post_json(FETCH, &body).repeatable()).await?.success()?;
    let entry = entries_of(&answer, 1)?.swap_remove(0);
    Ok(entry.error().map_or(Ok(entry.found.map(|found| (found.offset, found.timestamp))), Err))
}

/// Finds a record by its time in a Queen that cannot. That is exact where timestamps never fall.
async fn bisect(
    backend: &Rc<Backend>,
    credential: &Credential,
    partition: &TopicPartition,
    Watermarks { log_start, high, .. }: Watermarks,
    target: TimeTarget,
) -> Result<Result<TimedOffset, PartitionError>, Refusal> {
    backend.queen.lacks(
        "the search by time",
        "ListOffsets bisects the partition, and may miss timestamps that are out of order",
    );
    let (from_ms, mut range) = match target {
        TimeTarget::From(from_ms) => (from_ms, log_start..high),
        TimeTarget::Latest => (i64::MIN, log_start.max(high.saturating_sub(1))..high),
    };
    let mut found = None;
    while !range.is_empty() {
        let offset = range.start.midpoint(range.end);
        let entry = ConsumeEntry { from: partition.clone(), offset, max_bytes: 0, consumer: ConsumerState::default() };
        let record = match read(backend, credential, vec![entry], 0).await?.swap_remove(0) {
            Ok(batches) => batches
                .slices
                .first()
                .and_then(|slice| RecordBatch::first(slice))
                .map(|batch| (batch.base(), batch.time_max_ms())),
            // Retention has just removed it.
            Err(PartitionError::OutOfRange) => None,
            Err(error) => return Ok(Err(error)),
        };
        match record.filter(|&(_, time_ms)| time_ms >= from_ms) {
            Some(record) => (found, range.end) = (Some(record), offset),
            None => range.start = offset + 1,
        }
    }
    Ok(Ok(found))
}
