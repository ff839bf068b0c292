//! Routes durable requests to the [homes](queen_model::homes) of their queues.
//!
//! The store role says which queues have one ([`Routes`]). A queue's home is chosen by rendezvous hash among the members that can
//! serve now ([`candidate`]). If a group is split, each of them has a share of the partitions instead. Acks go to the broker that
//! their lease names.
//!
//! [`request`] and [`pop`] are the first broker's side, and [`serve`] is the home's. [`doubts`] ends leases that no client has got.

mod candidate;
mod doubts;
mod pop;
mod request;
pub(super) mod serve;

use std::{cell::RefCell, collections::HashMap, rc::Rc, sync::Arc};

use queen_contracts::homes::{Routes, queue_key};
use queen_ids::TenantId;
use queen_model::homes::{HOMES_MAX, Share};
use slab::Slab;

pub(crate) use self::request::HomedRequest;
use self::{
    candidate::Candidate,
    doubts::Doubts,
    pop::{Loads, Recall},
};
use super::Peers;

/// What a shard knows of homes.
#[derive(Default)]
pub(super) struct Homes {
    /// `None` if no other broker can use the database.
    routes: RefCell<Option<Arc<Routes>>>,
    /// One for each member, in their order, while any queue has a home.
    candidates: RefCell<Vec<Rc<Candidate>>>,
    /// The pops that wait, and go elsewhere if their route changes.
    waiting: RefCell<Slab<Rc<Recall>>>,
    /// How many pops each split group has at each share.
    loads: RefCell<HashMap<(u64, u64), Loads>>,
    doubts: Doubts,
}

impl Homes {
    fn with_routes<T: Default>(&self, read: impl FnOnce(&Routes) -> T) -> T {
        self.routes.borrow().as_deref().map(read).unwrap_or_default()
    }

    fn has_home(&self, queue: u64) -> bool {
        self.with_routes(|routes| routes.queues.contains(&queue))
    }

    /// The candidates that have a share, in the order of those.
    fn usable(&self) -> Vec<Rc<Candidate>> {
        self.candidates.borrow().iter().filter(|candidate| candidate.is_usable()).cloned().collect()
    }

    fn recall_pops(&self, is_affected: impl Fn(u64) -> bool) {
        self.waiting.borrow().iter().filter(|(_, pop)| is_affected(pop.queue)).for_each(|(_, pop)| pop.reroute());
    }
}

impl Peers {
    /// Follows the store role's routes, for as long as the shard runs.
    pub(crate) async fn follow_routes(self: Rc<Self>) {
        let (homes, mut before) = (&self.homes, Arc::<Routes>::default());
        while let Some(routes) = self.store.routes_after(before.version).await {
            homes.routes.replace(Some(Arc::clone(&routes)));
            homes.loads.borrow_mut().retain(|group, _| routes.splits.contains(group));
            if routes.fingerprint != before.fingerprint {
                homes.candidates.take();
            }
            if routes.fingerprint != before.fingerprint || routes.queues.is_empty() != before.queues.is_empty() {
                self.update_candidates();
            } else {
                let state = |routes: &Routes, queue| {
                    (routes.queues.contains(&queue), routes.splits.iter().filter(|split| split.0 == queue).count())
                };
                homes.recall_pops(|queue| state(&routes, queue) != state(&before, queue));
            }
            before = routes;
        }
    }

    /// Follows a change of the members or of the routes.
    pub(super) fn update_candidates(self: &Rc<Self>) {
        let before = self.homes.candidates.take();
        let fingerprint = self.homes.with_routes(|routes| routes.fingerprint.filter(|_| !routes.queues.is_empty()));
        if let (Some(fingerprint), Some(members)) = (fingerprint, &*self.mesh.members()) {
            let candidates = (0..).zip(members.members.iter().take(HOMES_MAX)).map(|(place, member)| {
                let known = before.iter().find(|known| known.member.is_same(member)).cloned();
                let candidate =
                    known.unwrap_or_else(|| Candidate::new(self, member, members.is_me(member), fingerprint));
                candidate.place.set(place);
                candidate
            });
            self.homes.candidates.replace(candidates.collect());
        }
        self.homes.recall_pops(|_| true);
    }

    /// The broker for a queue, or for one of its partitions. `None` if the queue has no home.
    fn home_of(&self, tenant: TenantId, queue: &str, partition: Option<&str>) -> Option<Rc<Candidate>> {
        let (homes, key) = (&self.homes, queue_key(tenant, queue));
        if !homes.has_home(key) {
            return None;
        }
        let usable = homes.usable();
        if let Some(partition) = partition.filter(|_| self.is_split(key)) {
            return usable.get(usize::from(Share::of(partition, usable.len() as u8).index)).cloned();
        }
        let find = |id: &str| usable.iter().find(|candidate| *candidate.member.id == *id);
        find(&self.mesh.members().as_ref()?.owner_among(tenant, queue, "", |member| find(&member.id).is_some())?.id)
            .cloned()
    }

    /// Whether any group of a queue is split.
    fn is_split(&self, queue: u64) -> bool {
        self.homes.with_routes(|routes| routes.splits.iter().any(|split| split.0 == queue))
    }
}
