//! Holds back answers that report an earlier write, such as `duplicate`, until that write is safe.
//!
//! A client takes such an answer as an acknowledgement. But it rests on a read, and PostgreSQL shows a commit whose wait
//! for the synchronous standby was cut short. Any broker may have sent that commit, and a failover may lose it.

use std::{
    collections::VecDeque,
    time::{Duration, Instant},
};

use hashbrown::HashSet;
use queen_contracts::{
    queries::reads::AwaitStandby,
    store::{StoreAnswer, StoreProtocol},
};
use queen_fabric::{
    budget::PoolPermit,
    port::{Port, Ticket},
};
use queen_model::{
    kafka::transactions::TransactionAnswer,
    request::{AckRefusal, Acked, Answer, Failure, Pushed},
    store::StoreFailure,
    transaction::{Rollback, TransactionOutcome},
};
use queen_postgres::blame_name;
use queen_storage::job::FAILED_OVER;

use super::queries::Queries;

/// Answers that wait for the standby. Each belongs to a request in progress, which limits their number.
#[derive(Default)]
pub(super) struct UnconfirmedAnswers {
    /// The oldest first, each with the time since when it waits.
    held: VecDeque<(Ticket, Answer, PoolPermit, Instant)>,
    /// How many of them the running job covers; `None` if there is no job.
    covered: Option<usize>,
    /// Requests that were in progress at a failover. They may have read from the former primary.
    overtaken: HashSet<Ticket>,
}

impl UnconfirmedAnswers {
    /// Sends an answer, now or once it is safe.
    pub(super) fn send(
        &mut self,
        ticket: Ticket,
        answer: Answer,
        room: PoolPermit,
        database: &Queries,
        port: &Port<StoreProtocol>,
    ) {
        let is_overtaken = !self.overtaken.is_empty() && self.overtaken.remove(&ticket);
        if !database.is_shared() || !reports_earlier_write(&answer) {
            let answer =
                if let Answer::Failed(failure) = answer { Answer::Failed(blame_name(failure)) } else { answer };
            port.answer(ticket, StoreAnswer::Log(Box::new(answer), room));
        } else if is_overtaken {
            fail(ticket, FAILED_OVER, port);
        } else if let Answer::KafkaTransaction(_) = answer {
            // The store has confirmed the row. If a failover loses markers, that row has them written again.
            port.answer(ticket, StoreAnswer::Log(Box::new(answer), room));
        } else {
            self.held.push_back((ticket, answer, room, Instant::now()));
        }
    }

    /// Starts the job if answers wait for one, and fails those that have waited for `timeout`. Returns when the next
    /// will have.
    pub(super) fn turn(
        &mut self,
        timeout: Duration,
        database: &Queries,
        port: &Port<StoreProtocol>,
    ) -> Option<Instant> {
        while let Some((ticket, ..)) = self.held.pop_front_if(|(.., since)| since.elapsed() >= timeout) {
            fail(ticket, "the synchronous standby did not answer in time", port);
            self.covered = self.covered.map(|covered| covered.saturating_sub(1));
        }
        let (.., since) = self.held.front()?;
        if self.covered.is_none() {
            self.covered = Some(self.held.len());
            database.ask(AwaitStandby, |role, waited| role.unconfirmed.done(waited, &role.port));
        }
        Some(*since + timeout)
    }

    /// Takes the outcome of the job.
    fn done(&mut self, outcome: Result<(), StoreFailure>, port: &Port<StoreProtocol>) {
        for (ticket, answer, room, _) in self.held.drain(..self.covered.take().expect("the job was running")) {
            match &outcome {
                Ok(()) => port.answer(ticket, StoreAnswer::Log(Box::new(answer), room)),
                Err(failure) => fail(ticket, &failure.clone().into_reason(), port),
            }
        }
    }

    /// Notes that another server has become the primary while these requests were in progress.
    pub(super) fn failed_over(&mut self, in_progress: impl Iterator<Item = Ticket>, port: &Port<StoreProtocol>) {
        self.overtaken.extend(in_progress);
        self.held.drain(..).for_each(|(ticket, ..)| fail(ticket, FAILED_OVER, port));
        self.covered = self.covered.map(|_| 0);
    }
}

fn fail(ticket: Ticket, reason: &str, port: &Port<StoreProtocol>) {
    let reason = format!("{reason}; the request may have been served");
    port.answer(
        ticket,
        StoreAnswer::Log(Box::new(Answer::Failed(Failure::Unavailable(reason.into()))), PoolPermit::default()),
    );
}

/// Whether an answer may tell a client that repeats a request that its first attempt has succeeded.
fn reports_earlier_write(answer: &Answer) -> bool {
    let is_duplicate = |message: &Pushed| matches!(message, Pushed::Duplicate { .. });
    let is_repeated =
        |ack: &Acked| ack.result.map_or_else(|refusal| refusal == AckRefusal::Committed, |done| done.noop);
    match answer {
        Answer::Pushed(parts) => parts.iter().flat_map(|part| &part.messages).any(is_duplicate),
        Answer::Produced(batches) => batches.iter().flatten().any(|batch| batch.is_duplicate),
        Answer::Acked(acks) => acks.iter().any(is_repeated),
        Answer::Transaction(TransactionOutcome::Committed(done)) => done.wrote_nothing,
        Answer::Transaction(TransactionOutcome::RolledBack(rollback)) => !matches!(
            rollback,
            Rollback::Placement { .. } | Rollback::LetterBytes { .. } | Rollback::StorageQuota { .. }
        ),
        Answer::Deleted(false) | Answer::TopicCreated(None) => true,
        Answer::KafkaTransaction(answer) => matches!(**answer, TransactionAnswer::Row(Some(_))),
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use queen_model::kafka::request::BatchOffsets;

    use super::*;

    #[test]
    fn a_produce_waits_for_the_standby_only_if_a_batch_is_a_duplicate() {
        let batch = |is_duplicate| Ok(BatchOffsets { base: 0, log_start: 0, is_duplicate });
        assert!(reports_earlier_write(&Answer::Produced(vec![batch(false), batch(true)])));
        assert!(!reports_earlier_write(&Answer::Produced(vec![batch(false)])));
    }
}
