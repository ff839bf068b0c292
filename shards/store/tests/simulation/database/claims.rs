//! How compaction finds partitions, and claims them.

use queen_model::{
    compaction::Head,
    id::{PartitionId, QueueId},
    kafka::{epochs::LeaderEpochs, transactions::Visibility},
    row::QueueRow,
};
use queen_storage::{
    bodies::claim::{CLAIM_US, Claim, PartitionState},
    options_text,
};

use super::Database;
use crate::coverage::Seen;

impl Database {
    /// The pattern has to begin and end with `%`.
    pub(super) fn queues_like(&self, pattern: &str, after: QueueId) -> Vec<QueueRow> {
        let is_like =
            |text: &str| pattern.split('%').try_fold(text, |rest, part| Some(rest.split_once(part)?.1)).is_some();
        let rows = self.queues.values().map(|queue| &queue.row);
        rows.filter(|row| row.id > after && is_like(&options_text::write(&row.options))).cloned().collect()
    }

    pub(super) fn partition_states(&self, queue: QueueId, after: u64) -> Vec<PartitionState> {
        let partitions = self.partitions.iter().filter(|(_, partition)| partition.queue == queue);
        partitions.map(|(&id, _)| self.state(id)).filter(|state| state.number > after).collect()
    }

    fn state(&self, id: PartitionId) -> PartitionState {
        let partition = &self.partitions[&id];
        let head = Head {
            log_start: partition.log_start,
            next: partition.next,
            visibility: Visibility::of_plain(partition.next),
            stamp_us: partition.stamp_us,
            snapshot_base: 0,
            epochs: LeaderEpochs::default(),
            now_us: self.now_us,
        };
        let number = self.partitions.range(..=id).count() as u64;
        PartitionState { id, number, name: number.to_string().into(), head, progress: partition.progress.clone() }
    }

    pub(super) fn claim(&mut self, id: PartitionId, token: i64) -> Option<(Claim, PartitionState)> {
        if let Some((_, until_us)) = self.partitions[&id].claim.filter(|&(holder, _)| holder != token) {
            if until_us >= self.now_us {
                self.coverage.note(Seen::ClaimRefused);
                return None;
            }
            self.coverage.note(Seen::ClaimTakenOver);
        }
        self.partition_mut(id).claim = Some((token, self.now_us + CLAIM_US));
        let mut state = self.state(id);
        // Every append counts as a snapshot of the producers.
        state.head.snapshot_base = self.partitions[&id].rows.keys().next_back().copied().unwrap_or_default();
        Some((Claim { token, options: self.stored_options(id).into() }, state))
    }

    pub(super) fn renew_claim(&mut self, id: PartitionId, token: i64) -> bool {
        let holds = self.is_claimed_by(id, token);
        if holds {
            self.partition_mut(id).claim = Some((token, self.now_us + CLAIM_US));
        }
        holds
    }

    pub(super) fn release_claim(&mut self, id: PartitionId, token: i64, progress: Option<String>) {
        if self.is_claimed_by(id, token) {
            let partition = self.partition_mut(id);
            partition.claim = None;
            partition.progress = progress.or(partition.progress.take());
        }
    }

    /// A claim that has expired still holds until another takes its place.
    pub(super) fn holds(&self, id: PartitionId, claim: &Claim) -> bool {
        self.is_claimed_by(id, claim.token) && *claim.options == self.stored_options(id)
    }

    fn is_claimed_by(&self, id: PartitionId, token: i64) -> bool {
        self.partitions[&id].claim.is_some_and(|(holder, _)| holder == token)
    }

    fn stored_options(&self, id: PartitionId) -> String {
        options_text::write(&self.queues[&self.partitions[&id].queue].row.options)
    }
}
