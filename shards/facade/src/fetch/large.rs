//! Reads a single message that is too large for the budget of answers. The process holds one such message at a time.
//!
//! Rendering takes two more copies. Where there is no memory for them, the answer itself is turned into the batch.

use std::{rc::Rc, time::Duration};

use bytes::Bytes;
use queen_listener::{
    kafka::storage::{Credential, Refusal},
    net::requests::Turn,
};
use queen_model::kafka::{
    batch::{build_in_place, set_base},
    envelope, headers,
    request::{ConsumerState, PartitionBatches, PartitionError},
};
use queen_runtime as rt;

use super::{
    Position, ask, entries_of,
    render::{ReadBudget, Wanted},
    render_answer, wanted_at,
};
use crate::{
    Backend,
    queen::{Answer, AnswerRoom},
};

/// The largest message without a memory limit.
const BYTES_MAX: u64 = 1 << 30;

/// Headers are copied even where the value is not.
const COPIED_HEADERS_BYTES_MAX: usize = 1024 * 1024;

/// How long a read waits for its turn, and how often it looks.
const TURN_WAIT: Duration = Duration::from_secs(1);
const TURN_CHECK: Duration = Duration::from_millis(5);

/// Reads the first message at a position. `None` if it has to be left to another fetch.
pub(super) async fn read(
    backend: &Rc<Backend>,
    credential: &Credential,
    position: &Position<'_>,
    room: &mut ReadBudget,
) -> Result<Option<Result<PartitionBatches, PartitionError>>, Refusal> {
    // Only the first record of a response may exceed the consumer's limits.
    if !room.is_untouched {
        return Ok(None);
    }
    let Some(turn) = rt::timeout(TURN_WAIT, take_turn(backend)).await else { return Ok(None) };
    let limit_bytes = backend.config.kafka.memory_limit_bytes.unwrap_or(u64::MAX);
    let [bytes_max, copied_bytes_max] =
        [limit_bytes / 5 * 2, limit_bytes / 6].map(|bytes| bytes.min(BYTES_MAX) as usize);
    let positions = std::slice::from_ref(position);
    let answer = ask(backend, credential, positions, 0, AnswerRoom::Own(bytes_max)).await?;
    let result = if answer.is_unread {
        Err(PartitionError::TooLarge)
    } else if answer.body.len() <= copied_bytes_max {
        render_answer(backend, credential, positions, answer, room).await?.swap_remove(0)
    } else {
        let (wanted, consumer) = wanted_at(backend, credential, position);
        rt::offload(move || render_in_place(answer, &wanted, &consumer, turn)).await?
    };
    match result {
        Ok(_) => *room = ReadBudget { bytes: 0, is_untouched: false },
        Err(PartitionError::TooLarge) => {
            let (from, offset) = (&position.entry.from, position.entry.offset);
            let detail = format!(
                "at offset {offset} of partition {} of {:?}; it takes a message of {} MiB, or a Kafka record of {} MiB in \
                 base64: raise the limit, or move the consumer past it",
                from.key.index,
                from.name,
                bytes_max >> 20,
                copied_bytes_max >> 20
            );
            backend.queen.warn("a message is too large for the facade's memory limit", &detail);
        }
        Err(_) => {}
    }
    Ok(Some(result))
}

async fn take_turn(backend: &Backend) -> Turn {
    loop {
        match backend.shards.facade().large_message.take() {
            Some(turn) => return turn,
            None => rt::sleep(TURN_CHECK).await,
        }
    }
}

fn render_in_place(
    answer: Answer,
    wanted: &Wanted,
    consumer: &ConsumerState,
    turn: Turn,
) -> Result<Result<PartitionBatches, PartitionError>, Refusal> {
    let entry = entries_of(&answer, 1)?.swap_remove(0);
    let watermarks = entry.watermarks();
    match consumer.divergence(wanted.offset, &wanted.epochs, watermarks.high) {
        Ok(None) => {}
        other => return Ok(other.map(|divergence| PartitionBatches { watermarks, divergence, ..Default::default() })),
    }
    let Some((offset, stored_ms, payload, pushed)) = entry.first() else { return Ok(Err(PartitionError::TooLarge)) };
    if envelope::may_be_one(payload) || pushed.json_bytes() > COPIED_HEADERS_BYTES_MAX {
        return Ok(Err(PartitionError::TooLarge));
    }
    let mut encoded_headers = Vec::new();
    let headers = headers::append(Default::default(), pushed.pairs(), &mut encoded_headers);
    let start = payload.as_ptr().addr() - answer.body.as_ptr().addr();
    let value = start..start + payload.len();
    drop(entry);
    let mut bytes = Vec::from(answer.body);
    build_in_place(&mut bytes, value, stored_ms, headers);
    set_base(&mut bytes, offset, wanted.epochs.at(offset));
    let (slices, next) = (vec![Bytes::from_owner(LargeBatch { bytes, _turn: turn })], offset + 1);
    Ok(Ok(PartitionBatches { watermarks, slices, next, is_complete: next >= watermarks.stable, divergence: None }))
}

/// It keeps the turn until the consumer has read it.
struct LargeBatch {
    bytes: Vec<u8>,
    _turn: Turn,
}

impl AsRef<[u8]> for LargeBatch {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}
