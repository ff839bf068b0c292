//! The other nodes of the cluster, which serve the same ephemeral queues.
//!
//! - Every partition has one owner among the members. All nodes that know the same members agree on it ([`placement`]).
//! - A data shard has a [`link`] to each other member, at the member's HTTP port ([`dial`]). It sends the requests that
//!   the member owns over this link ([`request`]). At the other end, the shard that accepted the connection passes them
//!   to the shard that owns the queue ([`serve`](mod@serve)).
//! - Calls and replies cross in [`batches`], unless a worker [`nearby`] takes the call.
//! - While a link is down, a [`spare`] one goes through a third member ([`relay`]).
//! - Calls go around a member that is quiet ([`detours`]), and replies do not wait for one ([`unconfirmed`]).
//! - When the members change, partitions move to their new owners ([`handover`]). A new owner defers requests until the
//!   partition has arrived ([`deferrals`]).
//! - Operations on a whole queue go to all members ([`broadcast`]): resets, [`declarations`], and listings
//!   ([`shares`]).
//! - The two ends of a call send each other [`notices`]. Replies follow an inbox that the members have left behind ([`moved_inbox`]).
//! - Durable queues that several nodes use have [`homes`].
//! - Views of the whole cluster ask each member for [`reports`].
//!
//! Declarations pass through here on a single node as well. The HTTP handlers and the shard's pump call this layer
//! through [`Peers`].

mod acks;
mod administer;
mod batches;
mod broadcast;
mod convert;
mod declarations;
mod deferrals;
mod detours;
mod dial;
mod handover;
mod homes;
mod inbox;
mod intake;
mod link;
mod links;
mod local_watch;
mod members;
mod moved_inbox;
mod nearby;
mod notices;
mod pipe;
mod placement;
mod relay;
mod reports;
mod request;
mod reused_inbox;
mod serve;
mod shares;
mod spare;
mod unconfirmed;
mod wait_lists;

use std::{cell::Cell, ops::Deref, rc::Rc};

pub(crate) use queen_cluster::{DEFAULT_PARTITION, Owner};
use queen_ids::GroupKey;

#[cfg(test)]
pub(crate) use self::convert::access_to;
pub(crate) use self::{
    acks::AckOwner,
    convert::peer_refusal,
    homes::HomedRequest,
    inbox::InboxRequest,
    moved_inbox::is_offer,
    reports::{Missing, Reporter},
    serve::serve,
    shares::ClusterTotal,
};
use self::{
    declarations::Declarations, deferrals::Deferrals, detours::Detours, handover::Handover, links::Links,
    reports::LostMembers, reused_inbox::InboxHolders, wait_lists::WaitLists,
};
use crate::shard::Shard;

/// A shard's view of the cluster: its links to other nodes, and the partitions and declarations that move between them.
///
/// It dereferences to its [`Shard`]. The shard does not know this type. It reports what matters here through
/// [`Changes`](crate::shard::changes::Changes).
pub(crate) struct Peers {
    shard: Rc<Shard>,
    links: Links,
    pub(crate) lost_members: LostMembers,
    handover: Handover,
    deferrals: Deferrals,
    detours: Detours,
    declarations: Declarations,
    inbox_holders: InboxHolders,
    homes: homes::Homes,
    nearby: nearby::Nearby,
    /// The pops that wait at another node, and take turns at a [`local_watch`].
    local_watches: WaitLists<GroupKey>,
    /// The number of connections that are links of other nodes. They stay open until the process ends.
    accepted_links: Cell<u64>,
    /// The number of deliveries to other nodes' clients that are not confirmed yet.
    unconfirmed: Cell<u64>,
}

impl Peers {
    pub(crate) fn shard(&self) -> &Rc<Shard> {
        &self.shard
    }

    pub(crate) fn new(shard: Rc<Shard>) -> Self {
        Self {
            shard,
            links: Links::default(),
            lost_members: LostMembers::default(),
            handover: Handover::default(),
            deferrals: Deferrals::default(),
            detours: Detours::default(),
            declarations: Declarations::default(),
            inbox_holders: InboxHolders::default(),
            homes: homes::Homes::default(),
            nearby: nearby::Nearby::default(),
            local_watches: WaitLists::default(),
            accepted_links: Cell::new(0),
            unconfirmed: Cell::new(0),
        }
    }

    /// The number of connections that are links of other nodes.
    pub(crate) fn accepted_links(&self) -> u64 {
        self.accepted_links.get()
    }
}

impl Deref for Peers {
    type Target = Rc<Shard>;

    fn deref(&self) -> &Rc<Shard> {
        &self.shard
    }
}

/// The path at which a node accepts peer links, on its HTTP port.
pub(crate) const PATH: &str = "/internal/peer";
