//! The states of transactions in DescribeTransactions and ListTransactions.

use queen_model::kafka::transactions::{Decision, TransactionState};

/// Kafka's name for a state.
#[must_use]
pub const fn state_name(state: TransactionState) -> &'static str {
    match state {
        TransactionState::Empty => "Empty",
        TransactionState::Open => "Ongoing",
        TransactionState::Ending(Decision::Commit) => "PrepareCommit",
        TransactionState::Ending(Decision::Abort) => "PrepareAbort",
        TransactionState::Ended(Decision::Commit) => "CompleteCommit",
        TransactionState::Ended(Decision::Abort) => "CompleteAbort",
    }
}

/// Whether a filter may name this state. Kafka has two in which no transaction ever is here.
#[must_use]
pub fn is_state_name(name: &str) -> bool {
    let ends = [Decision::Commit, Decision::Abort]
        .into_iter()
        .flat_map(|decision| [TransactionState::Ending(decision), TransactionState::Ended(decision)]);
    let states = ends.chain([TransactionState::Empty, TransactionState::Open]);
    states.map(state_name).chain(["Dead", "PrepareEpochFence"]).any(|known| known == name)
}
