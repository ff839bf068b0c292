//! Listings and depths of the whole cluster. Each member reports its share, and the client's node adds them up.
//!
//! If a member does not answer, its share is missing in the sums, and the member is listed under `failed` with the
//! error.

use std::sync::Arc;

use queen_ids::TenantId;
use queen_wire::peer::{Answer, Ask, DepthShare, QUEUES_MAX, QueueShare};

use super::broadcast::partial_failure;
use crate::{
    peers::Peers,
    shard::{
        error::{ApiError, Code},
        listing::{Listing, Selection},
        protocol::{DepthAsk, Failed},
        sums::{DepthSum, add_queue},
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
        let is_filtered = selection.rights.is_some();
        let mut all = ClusterTotal::of(self.list_here(tenant, selection).await?, &self.node_name());
        if is_filtered {
            self.add_every_queue(tenant, &mut all).await;
            return Ok(all);
        }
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

    /// Adds all queues of the other members, a page at a time. They know nothing of the caller, so their own limits and sums
    /// would count queues that it may not see.
    async fn add_every_queue(&self, tenant: TenantId, all: &mut ClusterTotal<Listing>) {
        let mut after = None;
        loop {
            let answers = self.broadcast(tenant, Ask::Queues { after, limit: QUEUES_MAX as u32 }).await;
            let last_names = answers.iter().filter_map(|(_, answer)| match answer {
                Ok(Answer::Queues { queues, more: true, .. }) => Some(&queues.last()?.queue),
                _ => None,
            });
            // Up to here, all members are complete.
            after = last_names.min().cloned();
            all.nodes.truncate(1);
            for (node, answer) in answers {
                if all.failed.iter().any(|failed| failed.node == node) {
                    continue;
                }
                let add = |listing: &mut Listing, answer| {
                    let Answer::Queues { queues, .. } = answer else { return false };
                    let is_due = |row: &QueueShare| after.as_ref().is_none_or(|last| row.queue <= *last);
                    listing.add(queues.into_iter().inspect(|_| queen_coop::spend(1)).take_while(is_due));
                    true
                };
                queen_runtime::sliced(usize::MAX, || all.add(node, answer, add)).await;
            }
            if after.is_none() {
                return;
            }
        }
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
