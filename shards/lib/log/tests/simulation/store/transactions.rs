//! The tables for Kafka's transactions: rows, staged offsets and aborted ranges.

use std::{collections::BTreeMap, sync::Arc};

use queen_ids::TenantId;
use queen_model::{
    groups::ChangedGroup,
    id::PartitionId,
    kafka::{
        groups::{GroupId, GroupJob, GroupOutcome, OffsetWrite},
        transactions::{
            AbortedRange, Decision, ID_EXPIRY_US, ListedTransaction, PAGE_ROWS, RowWrite, Serial, StagedOffsets,
            TransactionJob, TransactionOutcome, TransactionRow, TransactionState, TransactionalId,
        },
    },
    store::ABORTED_PER_PAGE,
};

use super::Store;

#[derive(Clone, Default)]
pub struct TransactionTables {
    pub rows: BTreeMap<TransactionalId, TransactionRow>,
    /// In the order in which they were staged.
    pub staged: Vec<Staged>,
    /// By partition and the offset of the marker.
    pub aborted: BTreeMap<(PartitionId, u64), AbortedRange>,
}

/// An offset that waits for the end of a transaction.
#[derive(Clone)]
pub struct Staged {
    id: TransactionalId,
    serial: Serial,
    group: GroupId,
    write: OffsetWrite,
}

impl Staged {
    fn is_of(&self, id: &TransactionalId, serial: Serial) -> bool {
        self.id == *id && self.serial == serial
    }

    fn is_for_the_same_cursor(&self, other: &Self) -> bool {
        self.group == other.group && (self.write.queue, self.write.index) == (other.write.queue, other.write.index)
    }
}

impl TransactionTables {
    pub(super) fn aborted_from(&self, partition: PartitionId, from: u64) -> Vec<AbortedRange> {
        let ranges = self.aborted.range((partition, from)..=(partition, u64::MAX));
        ranges.map(|(_, range)| *range).take(ABORTED_PER_PAGE).collect()
    }

    pub(super) fn prune(&mut self, now_us: i64) {
        self.rows.retain(|_, row| row.due_us().is_some() || row.written_us + ID_EXPIRY_US > now_us);
    }

    fn write(&mut self, RowWrite { id, expect, row }: &RowWrite) -> bool {
        let before = self.rows.get(id);
        if before.map(|before| before.version) != *expect {
            return before.is_some_and(|before| before.version == row.version);
        }
        if let Some(before) = before {
            check_change(before, row);
            let is_over = row.serial > before.serial || row.due_us().is_none();
            let has_staged = self.staged.iter().any(|staged| staged.is_of(id, before.serial));
            assert!(!(is_over && has_staged), "offsets are ended before their transaction: {before:?} {row:?}");
        }
        self.rows.insert(id.clone(), row.clone());
        true
    }

    fn stage(&mut self, offsets: &StagedOffsets) -> bool {
        let StagedOffsets { group, serial, .. } = offsets;
        let id = TransactionalId { tenant: group.tenant, name: Arc::clone(&offsets.id) };
        let is_open =
            self.rows.get(&id).is_some_and(|row| (row.serial, row.state) == (*serial, TransactionState::Open));
        for write in offsets.offsets.iter().filter(|_| is_open) {
            self.staged.push(Staged { id: id.clone(), serial: *serial, group: group.clone(), write: write.clone() });
        }
        is_open
    }

    fn unfinished(&self, now_us: i64) -> TransactionOutcome {
        let (mut counts, mut first_due) = (BTreeMap::new(), Vec::new());
        for (id, due_us) in self.rows.iter().filter_map(|(id, row)| Some((id, row.due_us()?))) {
            *counts.entry(id.tenant).or_default() += 1;
            first_due.push((id.clone(), due_us));
        }
        let oldest_started_us = first_due.iter().map(|(id, _)| self.rows[id].started_us).min();
        first_due.sort_by_key(|(_, due_us)| *due_us);
        first_due.truncate(PAGE_ROWS);
        TransactionOutcome::Unfinished { now_us, counts: counts.into_iter().collect(), oldest_started_us, first_due }
    }

    fn page(&self, tenant: TenantId, after: Option<&Arc<str>>, now_us: i64) -> Vec<ListedTransaction> {
        let rows = self.rows.iter().filter(|(id, _)| id.tenant == tenant && Some(&id.name) > after);
        let listed = rows.map(|(id, row)| ListedTransaction {
            name: Arc::clone(&id.name),
            producer_id: row.producer.id,
            state: row.state,
            age_us: now_us - row.started_us,
        });
        listed.take(PAGE_ROWS).collect()
    }
}

/// What no write of a row may do.
fn check_change(before: &TransactionRow, row: &TransactionRow) {
    use TransactionState::{Ending, Open};
    let check = |holds: bool, what: &str| assert!(holds, "{what}: {before:?} {row:?}");
    check(row.version != before.version, "every write has a new version");
    check(row.producer.id != before.producer.id || row.producer.epoch >= before.producer.epoch, "epochs only rise");
    check((before.serial..=before.serial + 1).contains(&row.serial), "serials rise one by one");
    let is_same = row.serial == before.serial;
    match (before.state, row.state) {
        (Open, Open | Ending(_)) => {
            check(is_same && row.started_us == before.started_us, "an open transaction keeps its serial and its start");
            let is_due = before.due_us() <= Some(row.written_us);
            check(is_due || !row.has_timed_out, "it does not time out early");
            let has_partitions = before.partitions.keys().all(|key| row.partitions.contains_key(key));
            check(has_partitions && row.groups.is_superset(&before.groups), "it keeps its partitions and groups");
        }
        (Open, _) => check(false, "an open transaction ends by a decision"),
        (Ending(decision), Ending(again)) => check(is_same && decision == again, "a decision stands"),
        (_, Open) => check(!is_same, "a transaction is open once"),
        (_, Ending(_)) => check(false, "only an open transaction is decided"),
        _ => check(row.partitions.is_empty() && row.groups.is_empty(), "a finished transaction has no parts"),
    }
}

impl Store {
    pub(super) fn transaction_job(&mut self, job: &TransactionJob, now_us: i64) -> TransactionOutcome {
        let tables = &mut self.transactions;
        match job {
            TransactionJob::Read(ids) => {
                TransactionOutcome::Rows(ids.iter().map(|id| tables.rows.get(id).cloned()).collect())
            }
            TransactionJob::Write(writes) => {
                assert!(writes.is_sorted_by(|a, b| a.id < b.id), "rows are sorted, and none is written twice");
                TransactionOutcome::Written(writes.iter().map(|write| tables.write(write)).collect())
            }
            TransactionJob::EndOffsets(ends) => {
                let changed = ends.iter().flat_map(|(id, serial, decision)| self.end(id, *serial, *decision, now_us));
                TransactionOutcome::OffsetsEnded(changed.collect())
            }
            TransactionJob::Unfinished => tables.unfinished(now_us),
            TransactionJob::List(tenant, after) => {
                TransactionOutcome::Page(tables.page(*tenant, after.as_ref(), now_us))
            }
        }
    }

    pub(super) fn group_job(&mut self, job: &GroupJob) -> GroupOutcome {
        match job {
            GroupJob::Stage(offsets) => GroupOutcome::Staged(self.transactions.stage(offsets)),
            GroupJob::Unstable(group) => {
                let staged = self.transactions.staged.iter().filter(|staged| staged.group == *group);
                GroupOutcome::Unstable(staged.map(|staged| (staged.write.queue, staged.write.index)).collect())
            }
            _ => unreachable!("the tests of the databases cover these"),
        }
    }

    /// Ends the offsets of a transaction. One that is committed replaces those that were staged before it.
    fn end(&mut self, id: &TransactionalId, serial: Serial, decision: Decision, now_us: i64) -> Vec<ChangedGroup> {
        let mut changed = Vec::new();
        while let Some(at) = self.transactions.staged.iter().position(|staged| staged.is_of(id, serial)) {
            let row = &self.transactions.rows[id];
            assert_eq!((row.serial, row.state), (serial, TransactionState::Ending(decision)), "it is decided first");
            let staged = self.transactions.staged.remove(at);
            if decision == Decision::Commit {
                self.transactions.staged.extract_if(..at, |older| older.is_for_the_same_cursor(&staged)).for_each(drop);
                changed.extend(self.commit_offset(&staged, now_us));
            }
        }
        changed
    }

    fn commit_offset(&mut self, Staged { group, write, .. }: &Staged, now_us: i64) -> Option<ChangedGroup> {
        let partition = write.partition.filter(|partition| self.partitions.contains_key(partition))?;
        let offset = write.offset.as_ref().expect("no staged offset is a deletion");
        self.move_cursor(partition, &group.name, offset.next.max(0).cast_unsigned());
        self.note_changed_group(write.queue, &group.name, now_us)
    }
}
