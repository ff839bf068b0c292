//! Room for the answers of pops and fetches, in the node's budget for unsent responses.
//!
//! They only take messages if the budget has room for them. Otherwise they wait for a moment, and then fail without having
//! taken any. The answer of a pop with autoAck could not be refused later.

use queen_model::request::{Answer, Failure, SMALL_ANSWER_BYTES};

use crate::{Core, Feature, Kind, OpKey, Operations, StepResult, meter::HashMap};

/// The pause before an operation looks for room again, and for how long it does.
const RETRY_US: u64 = 10_000;
const WAIT_MAX_US: u64 = 1_000_000;

/// The budget as the log last heard of it, and what it has promised since.
#[derive(Debug, Default)]
pub(crate) struct AnswerRoom {
    /// What is used of the budget, and its size. `None` if there is no budget.
    budget: Option<(usize, usize)>,
    /// The operations whose answers the budget does not count yet, with their sizes.
    promised: Vec<(OpKey, usize)>,
    /// Those that have found no room: what they lack, and since when.
    short: HashMap<OpKey, (usize, u64)>,
}

impl AnswerRoom {
    /// An answer that is larger than the budget fits when it is alone.
    pub(crate) fn fits(&self, bytes: usize) -> bool {
        bytes <= SMALL_ANSWER_BYTES || self.budget.is_none_or(|(used, total)| used == 0 || used + bytes <= total)
    }

    pub(crate) fn set_budget<F: Feature>(&mut self, used_bytes: usize, total_bytes: usize, ops: &Operations<F>) {
        let Self { budget, promised, short } = self;
        promised.retain(|(key, _)| {
            ops.get(*key).is_some_and(|op| op.is_claiming() || matches!(op.kind, Kind::Feature(_)) && !op.parked)
        });
        if !short.is_empty() {
            short.retain(|key, _| ops.get(*key).is_some_and(|op| !op.parked));
        }
        *budget = Some((used_bytes + promised.iter().map(|(_, bytes)| bytes).sum::<usize>(), total_bytes));
    }
}

impl<F: Feature> Core<F> {
    /// Takes room for an operation's answer. Without any, the operation runs again after a pause, and this is false.
    pub(crate) fn take_answer_room(&mut self, key: OpKey, bytes: usize) -> bool {
        let room = &mut self.answer_room;
        if bytes <= SMALL_ANSWER_BYTES {
            return true;
        }
        if !room.fits(bytes) {
            room.short.entry(key).or_insert((0, self.mono_us)).0 = bytes;
            self.deadlines.wake_at(self.mono_us + RETRY_US, key);
            return false;
        }
        if let Some((used, _)) = &mut room.budget {
            *used += bytes;
            room.promised.push((key, bytes));
        }
        true
    }

    /// Holds back an operation that has found no room, until there is some. It would load its messages again and again.
    pub(crate) fn await_answer_room(&mut self, key: OpKey) -> Option<StepResult> {
        let &(_, since_us) = self.answer_room.short.get(&key).filter(|(bytes, _)| !self.answer_room.fits(*bytes))?;
        if self.mono_us >= since_us + WAIT_MAX_US {
            return Some(StepResult::Answer(Answer::Failed(Failure::NoRoom)));
        }
        self.deadlines.wake_at(self.mono_us + RETRY_US, key);
        Some(StepResult::Pending)
    }
}
