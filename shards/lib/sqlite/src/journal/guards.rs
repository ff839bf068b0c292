//! Decides whether a batch finds the rows that it expects, without asking the database.
//!
//! A table has the ends of partitions and the versions of cursors, as they are behind the last frame. What it lacks is
//! [loaded](load), which is right because an entry stays until its frames are applied. A write in SQL drops the entries in its
//! [`Scope`], and applies all earlier frames.

use std::{hash::Hash, mem, sync::Arc};

use hashbrown::HashMap;
use queen_coop as coop;
use queen_model::{
    id::PartitionId,
    kafka::{groups::GroupJob, transactions::TransactionJob},
    store::{Admin, Append, Batch, CursorName, CursorWrite, Work},
};
use queen_storage::job::Job;
use rusqlite::{Connection, Result, params};

use crate::{queries::commit, sql::Sql};

/// A table keeps up to twice this many entries, beside those that are not applied.
const GENERATION_ENTRIES: usize = 14_000;

/// The ends and cursors that a job may change.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Scope {
    /// These, each list sorted.
    Rows {
        ends: Vec<PartitionId>,
        cursors: Vec<CursorName>,
    },
    AnyCursor,
    All,
}

impl Scope {
    /// `None` if it changes none. Retention and compaction never change a partition's newest segment, other than its body.
    pub(super) fn of(job: &Job) -> Option<Self> {
        let scope = match job {
            Job::Log(Work::Commit(batch)) => return Some(Self::of_rows(&batch.appends, &batch.cursors)),
            Job::Log(Work::Bundles(all)) => {
                Self::of_rows(all.iter().flat_map(|it| &it.appends), all.iter().flat_map(|it| &it.cursors))
            }
            Job::Log(Work::Admin(admin)) => Self::of_admin(admin)?,
            _ => return None,
        };
        (scope != Self::of_cursors([])).then_some(scope)
    }

    fn of_admin(admin: &Admin) -> Option<Self> {
        match admin {
            Admin::Delete { .. } => Some(Self::All),
            Admin::Extend { among, .. } if !among.is_empty() => Some(Self::of_cursors(among.iter().cloned())),
            Admin::Extend { .. } | Admin::Group(_) => Some(Self::AnyCursor),
            Admin::KafkaGroups(job) => match &**job {
                GroupJob::Write(write) => {
                    let partitions = write.offsets.iter().filter_map(|offset| offset.partition);
                    Some(Self::of_cursors(partitions.map(|partition| (partition, Arc::clone(&write.group.name)))))
                }
                GroupJob::Offsets(..) | GroupJob::Adopt(_) => Some(Self::AnyCursor),
                GroupJob::Stage(_) | GroupJob::Unstable(_) => None,
            },
            Admin::KafkaTransactions(job) => matches!(**job, TransactionJob::EndOffsets(_)).then_some(Self::AnyCursor),
            Admin::Configure { .. }
            | Admin::Retain(_)
            | Admin::Trim(_)
            | Admin::DeleteRecords(_)
            | Admin::Reclaim { .. }
            | Admin::BeginEpochs(..)
            | Admin::NoteQueueMode(_)
            | Admin::Trace(_)
            | Admin::Prune { .. } => None,
        }
    }

    fn of_rows<'a>(
        appends: impl IntoIterator<Item = &'a Append>,
        cursors: impl IntoIterator<Item = &'a CursorWrite>,
    ) -> Self {
        let ends = sorted(appends.into_iter().map(|append| append.partition));
        Self::Rows { ends, cursors: sorted(cursors.into_iter().map(name_of)) }
    }

    fn of_cursors(names: impl IntoIterator<Item = CursorName>) -> Self {
        Self::Rows { ends: Vec::new(), cursors: sorted(names) }
    }

    pub(super) fn overlaps(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Rows { ends, cursors }, Self::Rows { ends: other_ends, cursors: other_cursors }) => {
                have_one_in_common(ends, other_ends) || have_one_in_common(cursors, other_cursors)
            }
            (Self::Rows { cursors, .. }, Self::AnyCursor) | (Self::AnyCursor, Self::Rows { cursors, .. }) => {
                !cursors.is_empty()
            }
            _ => true,
        }
    }

    /// Whether it names a row twice, which no batch of the log does.
    pub(super) fn has_repeats(&self) -> bool {
        let Self::Rows { ends, cursors } = self else { return false };
        ends.array_windows().any(|[one, next]| one == next) || cursors.array_windows().any(|[one, next]| one == next)
    }
}

fn name_of(cursor: &CursorWrite) -> CursorName {
    (cursor.partition, Arc::clone(&cursor.group))
}

fn sorted<T: Ord>(items: impl IntoIterator<Item = T>) -> Vec<T> {
    let mut items = Vec::from_iter(items);
    items.sort_unstable();
    items
}

fn have_one_in_common<T: Ord>(one: &[T], other: &[T]) -> bool {
    let (few, many) = if one.len() < other.len() { (one, other) } else { (other, one) };
    few.iter().any(|item| many.binary_search(item).is_ok())
}

/// Rows from the database. Those of partitions that are gone are left out.
#[derive(Debug, Default)]
pub(super) struct Loaded {
    ends: Vec<(PartitionId, commit::End)>,
    versions: Vec<(CursorName, Option<i64>)>,
}

/// Loads the rows of a scope.
pub(super) fn load(connection: &Connection, scope: &Scope) -> Result<Loaded> {
    const EXISTS: &str = "SELECT 1 FROM partition WHERE id = ?1 AND queue_id NOT IN dropped_queue";
    const VERSION: &str = "SELECT version FROM cursor WHERE partition_id = ?1 AND group_name = ?2";
    let (Scope::Rows { ends, cursors }, mut loaded) = (scope, Loaded::default()) else { return Ok(Loaded::default()) };
    let snapshot = connection.unchecked_transaction()?;
    for &partition in ends {
        if snapshot.has_row(EXISTS, [partition.0])? {
            loaded.ends.push((partition, commit::End::of(&snapshot, partition)?));
        }
    }
    for name @ (partition, group) in cursors {
        if snapshot.has_row(EXISTS, [partition.0])? {
            loaded
                .versions
                .push((name.clone(), snapshot.first(VERSION, params![partition.0, group], |row| row.get(0))?));
        }
    }
    Ok(loaded)
}

/// What the table says of a batch.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    Fits,
    /// Some write would be skipped.
    Conflict,
    /// These rows have to be loaded.
    Lacks(Scope),
}

#[derive(Debug, Default)]
pub(super) struct Guards {
    ends: Recent<PartitionId, commit::End>,
    /// `None` for a cursor that does not exist, in a partition that does.
    versions: Recent<CursorName, Option<i64>>,
}

impl Guards {
    pub(super) fn check(&self, batch: &Batch) -> Verdict {
        let (mut ends, mut cursors, mut fits) = (Vec::new(), Vec::new(), true);
        coop::spend((batch.appends.len() + batch.cursors.len()) / 4);
        for append in &batch.appends {
            match self.ends.get(&append.partition) {
                Some(end) => fits &= end.takes(append),
                None => ends.push(append.partition),
            }
        }
        for (name, cursor) in batch.cursors.iter().map(|cursor| (name_of(cursor), cursor)) {
            match self.versions.get(&name) {
                Some(version) => fits &= version == cursor.expect,
                None => cursors.push(name),
            }
        }
        match fits {
            true if ends.is_empty() && cursors.is_empty() => Verdict::Fits,
            true => Verdict::Lacks(Scope::Rows { ends, cursors }),
            false => Verdict::Conflict,
        }
    }

    /// Enters a batch that fits as the frame with this number. Returns the timestamps of its appends.
    pub(super) fn advance(&mut self, batch: &Batch, frame: u64, now_us: i64) -> Vec<Option<i64>> {
        batch.cursors.iter().for_each(|cursor| self.versions.put(name_of(cursor), Some(cursor.version), frame));
        let advance = |append: &Append| {
            let end = self.ends.get(&append.partition)?.after(append, now_us);
            self.ends.put(append.partition, end, frame);
            Some(end.stamp_us)
        };
        batch.appends.iter().map(advance).collect()
    }

    /// Takes rows that nothing has written since they were asked for.
    pub(super) fn insert(&mut self, loaded: Loaded) {
        loaded.ends.into_iter().for_each(|(partition, end)| self.ends.put(partition, end, 0));
        loaded.versions.into_iter().for_each(|(name, version)| self.versions.put(name, version, 0));
    }

    pub(super) fn forget(&mut self, scope: &Scope) {
        match scope {
            Scope::Rows { ends, cursors } => {
                ends.iter().for_each(|partition| self.ends.remove(partition));
                cursors.iter().for_each(|name| self.versions.remove(name));
            }
            Scope::AnyCursor => self.versions = Recent::default(),
            Scope::All => *self = Self::default(),
        }
    }

    /// Drops old entries whose frames are applied, if there are many.
    pub(super) fn evict(&mut self, applied: u64) {
        self.ends.evict(applied);
        self.versions.evict(applied);
    }
}

/// A map in two generations, the young one first. The old one is dropped as a whole.
#[derive(Debug)]
struct Recent<K, V> {
    generations: [HashMap<K, V>; 2],
    /// The last frame that has written to each.
    last_frames: [u64; 2],
}

impl<K, V> Default for Recent<K, V> {
    fn default() -> Self {
        Self { generations: Default::default(), last_frames: [0; 2] }
    }
}

impl<K: Hash + Eq, V: Copy> Recent<K, V> {
    fn get(&self, key: &K) -> Option<V> {
        self.generations.iter().find_map(|generation| generation.get(key)).copied()
    }

    fn put(&mut self, key: K, value: V, frame: u64) {
        self.generations[0].insert(key, value);
        self.last_frames[0] = self.last_frames[0].max(frame);
    }

    fn remove(&mut self, key: &K) {
        self.generations.iter_mut().for_each(|generation| _ = generation.remove(key));
    }

    fn evict(&mut self, applied: u64) {
        if self.generations[0].len() >= GENERATION_ENTRIES && self.last_frames[1] <= applied {
            self.generations[1] = mem::take(&mut self.generations[0]);
            self.last_frames[1] = self.last_frames[0];
        }
    }
}

#[cfg(test)]
mod tests {
    use queen_model::id::Uuid;

    use super::*;

    #[test]
    fn an_entry_stays_until_its_frame_is_applied_and_the_table_is_bounded() {
        let mut table = Recent::default();
        for key in 1..=5 * GENERATION_ENTRIES as u64 {
            table.put(key, (), key);
            table.evict(key.saturating_sub(20_000));
            assert!(table.get(&key.saturating_sub(19_999).max(1)).is_some());
        }
        assert!(table.generations.iter().map(HashMap::len).sum::<usize>() <= 2 * 20_000);
    }

    #[test]
    fn the_end_of_a_partition_is_apart_from_its_cursors() {
        let end = Scope::Rows { ends: vec![Uuid([1; 16])], cursors: Vec::new() };
        let [a, b] = ["a", "b"].map(|group| Scope::of_cursors([(Uuid([1; 16]), group.into())]));
        let scopes = [end, a, b, Scope::AnyCursor, Scope::All];
        let overlaps =
            |one: &Scope| String::from_iter(scopes.iter().map(|other| if one.overlaps(other) { 'x' } else { '-' }));
        assert_eq!(scopes.each_ref().map(overlaps), ["x---x", "-x-xx", "--xxx", "-xxxx", "xxxxx"]);
    }
}
