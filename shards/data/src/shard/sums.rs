//! Adds up the shares of a queue: those of the members of a cluster, or the parts of a sharded queue.

use std::collections::BTreeMap;

use queen_wire::peer::{DepthShare, QueueShare};

/// The sum of the depths of one queue.
#[derive(Default)]
pub(crate) struct DepthSum {
    total: Option<DepthShare>,
    partitions: BTreeMap<String, (u64, u64)>,
    groups: BTreeMap<String, (u64, u64)>,
}

impl DepthSum {
    /// Adds a share. `None` if the queue is not there.
    pub(crate) fn add(&mut self, share: Option<DepthShare>) {
        let Some(share) = share else { return };
        let DepthShare { is_declared, pending, partitions_pending, bytes, partitions, groups } = share;
        let total = self.total.get_or_insert(DepthShare {
            is_declared: false,
            pending: 0,
            partitions_pending: 0,
            bytes: 0,
            partitions: Vec::new(),
            groups: Vec::new(),
        });
        total.is_declared |= is_declared;
        total.pending += pending;
        total.partitions_pending += partitions_pending;
        total.bytes += bytes;
        for (rows, sums) in [(partitions, &mut self.partitions), (groups, &mut self.groups)] {
            for (name, first, second) in rows {
                let sum = sums.entry(name).or_default();
                *sum = (sum.0 + first, sum.1 + second);
            }
        }
    }

    /// The sum. `None` if the queue is nowhere.
    pub(crate) fn share(self) -> Option<DepthShare> {
        let rows = |sums: BTreeMap<String, (u64, u64)>| {
            sums.into_iter().map(|(name, (first, second))| (name, first, second)).collect()
        };
        Some(DepthShare { partitions: rows(self.partitions), groups: rows(self.groups), ..self.total? })
    }
}

/// Adds a share of a queue in the listing. Most groups are the same everywhere, so the highest number of
/// groups counts. The options are those of a share that is declared, if there is one.
pub(crate) fn add_queue(sum: &mut QueueShare, share: &QueueShare) {
    if share.is_declared && !sum.is_declared {
        sum.is_declared = true;
        sum.limits = share.limits;
    }
    sum.depth += share.depth;
    sum.bytes += share.bytes;
    sum.partitions += share.partitions;
    sum.groups = sum.groups.max(share.groups);
    for (sum, drops) in sum.drops.iter_mut().zip(share.drops) {
        *sum += drops;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn share(pending: u64, partitions: &[(&str, u64)], groups: &[(&str, u64)]) -> DepthShare {
        let rows = |rows: &[(&str, u64)]| rows.iter().map(|&(name, n)| (name.to_owned(), n, 10 * n)).collect();
        DepthShare {
            is_declared: pending > 1,
            pending,
            partitions_pending: partitions.len() as u64,
            bytes: 10 * pending,
            partitions: rows(partitions),
            groups: rows(groups),
        }
    }

    #[test]
    fn shares_of_a_depth_add_up_by_partition_and_by_group() {
        let mut sum = DepthSum::default();
        assert!(DepthSum::default().share().is_none(), "no member has the queue");
        sum.add(Some(share(1, &[("b", 1)], &[("g", 1)])));
        sum.add(None);
        sum.add(Some(share(5, &[("a", 3), ("b", 2)], &[("g", 4), ("h", 5)])));
        let expected = DepthShare {
            is_declared: true,
            partitions_pending: 3,
            ..share(6, &[("a", 3), ("b", 3)], &[("g", 5), ("h", 5)])
        };
        assert_eq!(sum.share(), Some(expected));
    }
}
