//! Consumers commit all their partitions every few seconds, also those in which nothing has happened. A digest of each
//! partition's last commit finds these repeats.

use std::{
    cell::Cell,
    collections::HashMap,
    hash::{BuildHasher, RandomState},
    rc::Rc,
};

use queen_model::kafka::facade_keys::Offset;

/// The most commits that an executor remembers, and what each takes. Repeats of others are written.
pub(super) const REMEMBERED_MAX: usize = 500_000;
pub(super) const DIGEST_BYTES: usize = 32;

/// The last commits of one group.
pub(super) struct LastCommits {
    /// The digests of partitions, and those of their commits. Clients cannot aim at a collision: the key is random.
    digests: HashMap<u64, u64>,
    hasher: RandomState,
    /// The number of digests in all groups of the executor.
    total: Rc<Cell<usize>>,
    total_max: usize,
}

impl LastCommits {
    pub(super) fn new(total: Rc<Cell<usize>>, total_max: usize) -> Self {
        Self { digests: HashMap::new(), hasher: RandomState::new(), total, total_max }
    }

    pub(super) fn len(&self) -> usize {
        self.digests.len()
    }

    /// Notes a commit or a deletion. Returns whether it is a commit that repeats the last one of its partition.
    pub(super) fn note(&mut self, Offset { topic, index, queue, committed, .. }: &Offset) -> bool {
        let partition = self.hasher.hash_one((topic, index));
        let content = committed.as_ref().map(|offset| (offset.next, offset.leader_epoch, &offset.metadata));
        let digest = self.hasher.hash_one((partition, queue, content));
        if let Some(last) = self.digests.get_mut(&partition) {
            return std::mem::replace(last, digest) == digest && committed.is_some();
        }
        if self.total.get() < self.total_max {
            self.digests.insert(partition, digest);
            self.total.update(|total| total + 1);
        }
        false
    }

    pub(super) fn clear(&mut self) {
        self.total.update(|total| total - self.digests.len());
        self.digests = HashMap::new();
    }
}

impl Drop for LastCommits {
    fn drop(&mut self) {
        self.clear();
    }
}

#[cfg(test)]
mod tests {
    use queen_model::{id::Uuid, kafka::groups::CommittedOffset};

    use super::*;

    fn offset(index: u32) -> Offset {
        let committed = Some(CommittedOffset::bare(5));
        Offset { group: "g".into(), topic: "t".into(), index, queue: Some(Uuid([1; 16])), committed }
    }

    #[test]
    fn only_the_same_commit_in_the_same_partition_is_a_repeat() {
        let with = |committed| Offset { committed: Some(committed), ..offset(0) };
        let others = [
            with(CommittedOffset::bare(6)),
            with(CommittedOffset { leader_epoch: 0, ..CommittedOffset::bare(5) }),
            with(CommittedOffset { metadata: "a".to_owned(), ..CommittedOffset::bare(5) }),
            Offset { queue: Some(Uuid([2; 16])), ..offset(0) },
            Offset { committed: None, ..offset(0) },
        ];
        for other in others {
            let mut last = LastCommits::new(Rc::default(), REMEMBERED_MAX);
            let repeats = [&offset(0), &offset(1), &offset(0), &other, &offset(0)].map(|offset| last.note(offset));
            assert_eq!(repeats, [false, false, true, false, false], "{other:?}");
        }
    }

    #[test]
    fn groups_share_one_limit_and_give_their_part_back() {
        let total = Rc::new(Cell::new(REMEMBERED_MAX - 1));
        let mut last = LastCommits::new(Rc::clone(&total), REMEMBERED_MAX);
        assert_eq!([0, 1, 0, 1].map(|index| last.note(&offset(index))), [false, false, true, false]);
        drop(last);
        assert_eq!(total.get(), REMEMBERED_MAX - 1);
    }
}
