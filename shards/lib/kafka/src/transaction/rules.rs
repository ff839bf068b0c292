//! From a row and a call to the next step.

use queen_model::kafka::transactions::{
    Decision, FENCING_EPOCH, ProducerEpoch, TRANSACTION_GROUPS_MAX, TRANSACTION_PARTITIONS_MAX, TransactionRow,
    TransactionState::{Empty, Ended, Ending, Open},
};

use super::{Accepted, Refusal, TransactionCall};
use crate::count_partition;

/// The highest epoch that a producer gets.
pub const EPOCH_MAX: u16 = FENCING_EPOCH - 1;

/// What to do about a call that is not refused.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    /// Answer. The row stays as it is.
    Answer(Accepted),
    /// Write this row in place of the one that was read, and answer with [`Accepted::of`] it.
    Write(TransactionRow),
    /// Have the log finish the decided transaction, and ask again.
    Finish,
}

impl Accepted {
    /// The answer to the call that has left a row like this.
    #[must_use]
    pub fn of(row: &TransactionRow) -> Self {
        Self { producer: row.producer, serial: row.serial }
    }
}

/// Decides a call by the stored row. `unused_id` is a random producer id, for a new row or one without epochs left.
///
/// # Errors
/// Why the call is refused.
pub fn step(stored: Option<&TransactionRow>, call: &TransactionCall, unused_id: u64) -> Result<Step, Refusal> {
    let fresh = ProducerEpoch { id: unused_id, epoch: 0 };
    let Some(stored) = stored else {
        let &TransactionCall::Init { timeout_ms, given } = call else { return Err(Refusal::UnknownProducer) };
        return Ok(Step::Write(first_row(fresh, given, timeout_ms)));
    };
    let caller = identify(stored, call)?;
    if let Ending(_) = stored.state {
        return Ok(Step::Finish);
    }
    let mut row = stored.clone();
    row.partitions.iter().for_each(|_| count_partition());
    match call {
        &TransactionCall::Init { timeout_ms, given } => {
            row.timeout_ms = timeout_ms;
            init(&mut row, caller, given);
        }
        TransactionCall::AddPartitions(_, partitions) => {
            row.begin();
            row.partitions.extend(partitions.iter().inspect(|_| count_partition()).cloned());
            require(row.partitions.len() <= TRANSACTION_PARTITIONS_MAX, Refusal::TooManyPartitions)?;
        }
        TransactionCall::AddGroup(_, group) => {
            row.begin();
            row.groups.insert(group.clone());
            require(row.groups.len() <= TRANSACTION_GROUPS_MAX, Refusal::TooManyGroups)?;
        }
        TransactionCall::CheckGroup(_, group) => {
            require(row.state == Open && row.groups.contains(group), Refusal::GroupNotAdded)?;
        }
        &TransactionCall::End { decision, raises_epoch, .. } => match caller {
            Caller::Current => end(&mut row, decision, raises_epoch)?,
            Caller::Previous => check_repeated_end(&row, decision, raises_epoch)?,
        },
    }
    if row.producer.epoch > EPOCH_MAX {
        row.producer = fresh;
    }
    Ok(if row == *stored { Step::Answer(Accepted::of(stored)) } else { Step::Write(row) })
}

fn require(holds: bool, refusal: Refusal) -> Result<(), Refusal> {
    if holds { Ok(()) } else { Err(refusal) }
}

/// The row of an id that is new or has expired. Flink takes the epoch 0 to mean that it has never been used.
fn first_row(producer: ProducerEpoch, given: Option<ProducerEpoch>, timeout_ms: u32) -> TransactionRow {
    TransactionRow { producer, previous: given, marker: producer, timeout_ms, ..TransactionRow::default() }
}

/// Who makes a call that may go on.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Caller {
    /// The row's producer, or one that takes its place.
    Current,
    /// The same producer, which has not heard of its new epoch: an answer was lost, or its transaction has timed out.
    Previous,
}

fn identify(row: &TransactionRow, call: &TransactionCall) -> Result<Caller, Refusal> {
    let (producer, may_repeat) = match *call {
        TransactionCall::Init { given: None, .. } => return Ok(Caller::Current),
        TransactionCall::Init { given: Some(producer), .. } | TransactionCall::End { producer, .. } => (producer, true),
        TransactionCall::AddPartitions(producer, _)
        | TransactionCall::AddGroup(producer, _)
        | TransactionCall::CheckGroup(producer, _) => (producer, false),
    };
    let is_previous = row.previous == Some(producer);
    if producer == row.producer && producer.epoch <= EPOCH_MAX {
        Ok(Caller::Current)
    } else if is_previous && may_repeat {
        Ok(Caller::Previous)
    } else if is_previous || producer.id == row.producer.id || matches!(call, TransactionCall::Init { .. }) {
        Err(Refusal::Fenced)
    } else {
        Err(Refusal::UnknownProducer)
    }
}

/// Gives the caller an epoch that nobody has written with. The previous one gets that which it has missed (KIP-588).
fn init(row: &mut TransactionRow, caller: Caller, given: Option<ProducerEpoch>) {
    if caller == Caller::Current {
        row.producer.epoch += 1;
    }
    (row.previous, row.has_timed_out) = (given, false);
    if row.state == Open {
        decide(row, Decision::Abort);
    } else {
        row.state = Empty;
    }
}

fn end(row: &mut TransactionRow, decision: Decision, raises_epoch: bool) -> Result<(), Refusal> {
    if raises_epoch {
        (row.previous, row.has_timed_out) = (Some(row.producer), false);
        row.producer.epoch += 1;
    }
    match row.state {
        Open => decide(row, decision),
        // The producer cannot know whether its batches have begun a transaction. The new epoch keeps late ones out.
        _ if raises_epoch && decision == Decision::Abort => row.state = Ended(decision),
        // In the first protocol, a repeat has the same epoch.
        state => require(!raises_epoch && state == Ended(decision), Refusal::NotOpen)?,
    }
    Ok(())
}

/// Ends the open transaction. Its markers get the epoch as it is now, and the id that its records have.
fn decide(row: &mut TransactionRow, decision: Decision) {
    (row.state, row.marker) = (Ending(decision), row.producer);
}

/// Checks an end from the previous epoch. A process that commits for another one may speak the other protocol.
fn check_repeated_end(row: &TransactionRow, decision: Decision, raises_epoch: bool) -> Result<(), Refusal> {
    // After a timeout, only an abort whose answer has room for the new epoch lets the producer go on.
    let may_go_on = !row.has_timed_out || (raises_epoch && decision == Decision::Abort);
    require(row.state != Empty && may_go_on, Refusal::Fenced)?;
    require(row.state == Ended(decision), Refusal::NotOpen)
}
