//! Listings and depths of the whole cluster. Each member reports its share, and the client's node adds them up.
//!
//! If a member does not answer, its share is missing in the sums, and the member is listed under `failed` with the
//! error.

use std::{collections::BTreeMap, sync::Arc};

use queen_ids::TenantId;
use queen_wire::peer::{Answer, Ask, DepthShare, QUEUES_MAX, QueueShare};

use super::broadcast::partial_failure;
use crate::{
    peers::Peers,
    shard::{
        error::{ApiError, Code},
        listing::{Listing, Selection},
        protocol::{DepthAsk, Failed},
    },
};

/// The sum of the members' shares.
pub(crate) struct ClusterTotal<T> {
    pub(crate) sum: T,
    /// The members whose shares are in the sum.
    pub(crate) nodes: Vec<Arc<str>>,
    /// The members whose shares are missing.
    pub(crate) failed: Vec<Failed>,
}

impl<T> ClusterTotal<T> {
    fn of(mine: T, me: &str) -> Self {
        Self { sum: mine, nodes: vec![me.into()], failed: Vec::new() }
    }

    /// Adds a member's answer with `add`, which returns false if the answer is of another kind.
    fn add(&mut self, node: Arc<str>, answer: Result<Answer, ApiError>, add: impl FnOnce(&mut T, Answer) -> bool) {
        match answer.map(|answer| add(&mut self.sum, answer)) {
            Ok(true) => self.nodes.push(node),
            Ok(false) => self.failed.push(Failed { node, why: ApiError::unsupported() }),
            Err(why) => self.failed.push(Failed { node, why }),
        }
    }
}

impl Peers {
    /// The listing of all members together.
    pub(crate) async fn cluster_listing(
        &self,
        tenant: TenantId,
        selection: Selection,
    ) -> Result<ClusterTotal<Listing>, ApiError> {
        if selection.limit > QUEUES_MAX && selection.limit < usize::MAX {
            let message = format!("limit is {}; for the whole cluster it is at most {QUEUES_MAX}", selection.limit);
            return Err(ApiError::new(Code::EphemeralBadRequest, message));
        }
        let selection = Selection { limit: selection.limit.min(QUEUES_MAX), ..selection };
        let theirs = Ask::Queues { after: selection.after.clone(), limit: selection.limit as u32 };
        let mut all = ClusterTotal::of(self.list_here(tenant, selection).await?, &self.node_name());
        for (node, answer) in self.broadcast(tenant, theirs).await {
            all.add(node, answer, |listing, answer| {
                let Answer::Queues { bytes, queues, more } = answer else { return false };
                listing.bytes += bytes;
                listing.is_more |= more;
                for share in queues {
                    match listing.rows.get_mut(&share.queue) {
                        Some(sum) => add_queue(sum, &share),
                        None => drop(listing.rows.insert(share.queue.clone(), share)),
                    }
                }
                true
            });
        }
        all.sum.keep_to_limit();
        Ok(all)
    }

    /// The depth of a queue at all members together.
    pub(crate) async fn cluster_depth(&self, ask: &DepthAsk) -> Result<ClusterTotal<DepthShare>, ApiError> {
        let key = &ask.key;
        let mut mine = DepthSum::default();
        mine.add(self.depth_of(ask).await?);
        let mut all = ClusterTotal::of(mine, &self.node_name());
        let theirs = Ask::Depth { queue: key.queue.clone(), group: ask.group.clone() };
        for (node, answer) in self.broadcast(key.tenant, theirs).await {
            all.add(node, answer, |sum, answer| {
                let Answer::Depth(share) = answer else { return false };
                sum.add(share);
                true
            });
        }
        let ClusterTotal { sum, nodes, failed } = all;
        match sum.share() {
            Some(sum) => Ok(ClusterTotal { sum, nodes, failed }),
            None if failed.is_empty() => {
                let message = format!("No ephemeral queue {} on any node", key.queue);
                Err(ApiError::new(Code::EphemeralQueueNotFound, message))
            }
            None => Err(partial_failure(&format!("No node that answered has queue {}; it may be", key.queue), &failed)),
        }
    }

    fn node_name(&self) -> String {
        self.mesh.members().as_ref().map_or_else(String::new, |members| members.me.to_string())
    }
}

/// The sum of the members' depths of one queue.
#[derive(Default)]
struct DepthSum {
    total: Option<DepthShare>,
    partitions: BTreeMap<String, (u64, u64)>,
    groups: BTreeMap<String, (u64, u64)>,
}

impl DepthSum {
    /// Adds a member's share. `None` if the member does not have the queue.
    fn add(&mut self, share: Option<DepthShare>) {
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

    /// The sum. `None` if no member has the queue.
    fn share(self) -> Option<DepthShare> {
        let rows = |sums: BTreeMap<String, (u64, u64)>| {
            sums.into_iter().map(|(name, (first, second))| (name, first, second)).collect()
        };
        Some(DepthShare { partitions: rows(self.partitions), groups: rows(self.groups), ..self.total? })
    }
}

/// Adds a member's share of a queue in the listing. Most groups are the same at all members, so the highest number of
/// groups counts. The options are those of a member where the queue is declared, if there is one.
fn add_queue(sum: &mut QueueShare, share: &QueueShare) {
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
