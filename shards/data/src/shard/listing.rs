//! The listing and the depth of a tenant's ephemeral queues on this node, collected from all its shards.

use std::{collections::BTreeMap, rc::Rc};

use queen_auth::{Access, Operation, Resource, Rights};
use queen_fabric::ShardId;
use queen_ids::TenantId;
use queen_runtime as rt;
use queen_wire::peer::{DepthShare, QueueShare};

use crate::shard::{
    Shard,
    error::ApiError,
    protocol::{Answer, Ask, DepthAsk, ScanAsk, payload_of},
    sums::add_queue,
};

/// The part of the listing that a request asks for.
pub(crate) struct Selection {
    /// The maximum number of queues to return.
    pub(crate) limit: usize,
    /// The listing starts after this name.
    pub(crate) after: Option<String>,
    /// The caller's, unless it may see all. Other queues do not count at all.
    pub(crate) rights: Option<Rights>,
}

impl Shard {
    /// Lists the selected queues of a tenant on this node.
    pub(crate) async fn list_here(&self, tenant: TenantId, selection: Selection) -> Result<Listing, ApiError> {
        let mut listing = Listing { selection, rows: BTreeMap::new(), bytes: 0, is_more: false };
        self.collect(tenant, &mut listing).await?;
        Ok(listing)
    }

    /// Reads the queues of every shard in small pieces, so that the listing does not hold up other requests.
    async fn collect(&self, tenant: TenantId, listing: &mut Listing) -> Result<(), ApiError> {
        for id in 0..self.lanes.shards() as ShardId {
            let mut from = Some(0);
            while let Some(slot) = from {
                let ask = ScanAsk { tenant, from: slot };
                let piece = if id == self.id() {
                    rt::yield_if_spent().await;
                    self.scan_here(&ask)
                } else {
                    *payload_of!(Answer::Piece, self.ask(id, Ask::Scan(Box::new(ask)))?.await.answer)
                };
                from = piece.next;
                listing.add(piece.rows);
            }
        }
        Ok(())
    }

    /// The depth of a queue on this node. `None` if the queue is not here.
    pub(crate) async fn depth_of(self: &Rc<Self>, ask: &DepthAsk) -> Result<Option<DepthShare>, ApiError> {
        Ok(*payload_of!(Answer::Depth, self.ask_owner(Ask::Depth(Box::new(ask.clone())))?.await.answer))
    }
}

/// The listing while it is collected: the first `limit` names after `after`, in order.
pub(crate) struct Listing {
    selection: Selection,
    /// By name.
    pub(crate) rows: BTreeMap<String, QueueShare>,
    /// Payload bytes of all queues, selected or not.
    pub(crate) bytes: u64,
    /// Whether there are more names after the last.
    pub(crate) is_more: bool,
}

impl Listing {
    /// Whether its caller may do this with a queue.
    pub(crate) fn allows(&self, operation: Operation, queue: &str) -> bool {
        self.selection
            .rights
            .as_ref()
            .is_none_or(|rights| rights.allows(Access::Read, operation, Resource::Topic(queue)))
    }

    pub(crate) fn add(&mut self, rows: impl IntoIterator<Item = QueueShare>) {
        for row in rows {
            if !self.allows(Operation::Describe, &row.queue) {
                continue;
            }
            self.bytes += row.bytes;
            if self.selection.after.as_ref().is_some_and(|after| row.queue <= *after) {
                continue;
            }
            match self.rows.get_mut(&row.queue) {
                Some(sum) => add_queue(sum, &row),
                None => drop(self.rows.insert(row.queue.clone(), row)),
            }
            self.keep_to_limit();
        }
    }

    /// Drops the last rows until the limit is kept.
    pub(crate) fn keep_to_limit(&mut self) {
        while self.rows.len() > self.selection.limit {
            self.rows.pop_last();
            self.is_more = true;
        }
    }
}
