//! Reads Queen's answer to a push.

use queen_listener::kafka::storage::{Cause, Refusal};
use queen_model::kafka::request::{BatchOffsets, PartitionError};
use queen_wire::durable::ITEMS_MAX;
use serde::Deserialize;

use super::outbox::Batch;
use crate::queen::Answer;

/// What Queen has done with a push.
pub(super) enum Pushed {
    Each(Vec<Verdict>),
    QueueIsGone,
    TooLarge,
}

/// What it has done with a batch.
pub(super) struct Verdict {
    pub(super) result: Result<BatchOffsets, PartitionError>,
    /// Whether it has checked the sequence number.
    pub(super) is_checked: bool,
}

#[derive(Deserialize)]
struct Item {
    status: Status,
    offset: Option<u64>,
    code: Option<Code>,
    #[serde(default)]
    checked: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Status {
    Queued,
    Duplicate,
    #[serde(other)]
    NotStored,
}

#[derive(Clone, Copy, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Code {
    OutOfOrder,
    OldEpoch,
    OpenTransaction,
    #[serde(other)]
    Other,
}

pub(super) async fn read_answer(answer: &Answer, batches: &[Batch]) -> Result<Pushed, Refusal> {
    let count: usize = batches.iter().map(|batch| batch.count() as usize).sum();
    match answer.status {
        413 => return Ok(Pushed::TooLarge),
        // An older Queen takes no more, even in one batch.
        400 if count > ITEMS_MAX => return Ok(Pushed::TooLarge),
        _ if answer.is_queue_missing() => return Ok(Pushed::QueueIsGone),
        _ if !answer.is_success() => return Err(answer.unexpected()),
        _ => {}
    }
    let items: Vec<Item> = answer.long_json().await?;
    let mut rest = &items[..];
    let verdicts = batches.iter().map(|batch| verdict_of(rest.split_off(..batch.count() as usize)?, batch.log_start));
    let verdicts = verdicts.collect::<Option<_>>().filter(|_| items.len() == count);
    verdicts.map(Pushed::Each).ok_or(Refusal::new(Cause::Unavailable, "Queen has not confirmed all records of a push"))
}

/// `None` if the items of a batch are neither stored nor refused for their producer's sake.
fn verdict_of(items: &[Item], log_start: u64) -> Option<Verdict> {
    let Item { status, offset, code, checked } = *items.first()?;
    let base = offset.unwrap_or(BatchOffsets::UNKNOWN_BASE);
    let result = match code {
        Some(Code::OutOfOrder) => Err(PartitionError::OutOfOrder),
        Some(Code::OldEpoch) => Err(PartitionError::OldEpoch),
        Some(Code::OpenTransaction) => Err(PartitionError::NotInTransaction),
        _ if items.iter().any(|item| item.status == Status::NotStored) => return None,
        _ => Ok(BatchOffsets { base, log_start, is_duplicate: status == Status::Duplicate }),
    };
    Some(Verdict { result, is_checked: checked })
}
