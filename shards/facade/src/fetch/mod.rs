//! Reads records, watermarks and offsets by time, all with `POST /api/v1/fetch`.
//!
//! A read never waits. The consumers of a topic share one watch of its watermarks, and then read only the partitions
//! that have something new.
//!
//! Queen limits an answer by its payloads, and returns a first message of any size. So an answer may be too large for
//! the memory. It is left unread, and less is asked for, down to one `large` message.

mod large;
mod render;

use std::{collections::BTreeMap, rc::Rc, sync::Arc};

use queen_fabric::budget::{Pool, PoolPermit};
use queen_listener::kafka::storage::{Cause, Credential, PerPartition, Refusal, TimedOffset};
use queen_model::{
    id::{PartitionId, QueueId},
    kafka::{
        batch::RecordBatch,
        envelope::EnvelopeReader,
        request::{ConsumeEntry, ConsumerState, PartitionBatches, PartitionError, TopicPartition, Watermarks},
        time::TimeTarget,
    },
};
use queen_runtime as rt;
use queen_wire::{
    durable::FETCH_ENTRIES_MAX,
    json::write::{Value, member},
};
use serde_json::json;

use self::render::{Fetched, ReadBudget, Wanted, render};
use crate::{
    Backend,
    queen::{Answer, AnswerRoom, Call},
    topics::{self, View},
};

pub(crate) const FETCH: &str = "/api/v1/fetch";

/// A queue may ask for plain values by default.
const FETCH_ENVELOPES: &str = "/api/v1/fetch?kafka=envelope";

/// An answer of up to this size is rendered in some 200 µs.
const QUICK_BYTES: usize = 192 * 1024;

/// An older Queen does not limit the size of its answer, which for tiny messages is many times theirs.
const OLDER_CALL_BYTES_MAX: usize = 2 << 20;

/// The largest answer with several messages.
const ANSWER_BYTES_MAX: usize = 128 << 20;

/// In an answer, a tiny message takes about this many times its size.
const TINY_FACTOR: usize = 128;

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
pub(crate) async fn probe(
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

pub(crate) async fn read(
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
    let mut room = ReadBudget { bytes: max_bytes, is_untouched: true };
    let mut rest = &positions[..];
    while !rest.is_empty() && !room.is_spent() {
        // What is rendered waits for the next answer, and must not be in its way.
        let Some(_held) = hold(backend.queen.answers(), max_bytes - room.bytes) else { break };
        let some = read_some(backend, credential, &rest[..rest.len().min(FETCH_ENTRIES_MAX)], &mut room).await?;
        let Some(read) = rest.split_off(..some.len()).filter(|read| !read.is_empty()) else { break };
        for (position, result) in read.iter().zip(some) {
            results[position.place] = result;
        }
    }
    Ok(results)
}

/// Counts rendered bytes against the budget for answers. `None` if less than half of it would be left.
fn hold(budget: &Pool, bytes: usize) -> Option<PoolPermit> {
    let held = PoolPermit::up_to(budget, bytes as u64);
    (bytes == 0 || budget.free() >= budget.total() / 2).then_some(held)
}

/// Reads as many of the first partitions as one answer has room for. That may be none.
async fn read_some(
    backend: &Rc<Backend>,
    credential: &Credential,
    positions: &[Position<'_>],
    room: &mut ReadBudget,
) -> Result<PerPartition<PartitionBatches>, Refusal> {
    let answer_bytes_max = backend.config.kafka.within_limit(ANSWER_BYTES_MAX);
    let max_bytes = room.bytes.min(answer_bytes_max / 2);
    // The large message may be in a later partition.
    let first_alone = (positions.len() > 1).then_some((&positions[..1], max_bytes));
    for (asked, max_bytes) in
        [(positions, max_bytes), (positions, max_bytes / TINY_FACTOR)].into_iter().chain(first_alone)
    {
        let answer = ask(backend, credential, asked, max_bytes, AnswerRoom::SharedUpTo(answer_bytes_max)).await?;
        if !answer.is_unread {
            let results = render_answer(backend, credential, asked, answer, room).await?;
            if asked.len() < positions.len() && !room.is_untouched {
                // For each further partition, Queen would send that message again in vain.
                room.bytes = 0;
            }
            return Ok(results);
        }
    }
    Ok(Vec::from_iter(large::read(backend, credential, &positions[0], room).await?))
}

async fn ask(
    backend: &Backend,
    credential: &Credential,
    positions: &[Position<'_>],
    max_bytes: usize,
    room: AnswerRoom,
) -> Result<Answer, Refusal> {
    let call = Call::post(FETCH_ENVELOPES, body_of(positions, max_bytes)).repeatable().within(room);
    backend.queen.call(credential, call).await?.success()
}

/// What the consumer asks of a partition, and who that is.
fn wanted_at(
    backend: &Rc<Backend>,
    credential: &Credential,
    Position { entry, .. }: &Position<'_>,
) -> (Wanted, ConsumerState) {
    let from = &entry.from;
    let epochs = topics::look_at(backend, credential, from, |view| Some(view.head(from.key.index)?.epochs.clone()));
    let epochs = epochs.flatten().unwrap_or_default();
    (Wanted { offset: entry.offset, max_bytes: entry.max_bytes, epochs }, entry.consumer)
}

async fn render_answer(
    backend: &Rc<Backend>,
    credential: &Credential,
    positions: &[Position<'_>],
    answer: Answer,
    room: &mut ReadBudget,
) -> Result<PerPartition<PartitionBatches>, Refusal> {
    let wanted: Vec<_> = positions.iter().map(|position| wanted_at(backend, credential, position)).collect();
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
    room: &mut ReadBudget,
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

pub(crate) async fn find_by_time(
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
