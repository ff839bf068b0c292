//! Ends the leases that a home may have granted without telling. They would hold their messages until they expire.
//!
//! The home's commit may still be on its way, or come after a hang. So the search is repeated until the database refuses it.

use std::{
    cell::RefCell,
    collections::HashMap,
    rc::Rc,
    sync::Arc,
    time::{Duration, Instant},
};

use futures_channel::oneshot;
use futures_util::future::join_all;
use queen_contracts::queries::reads::FindTaggedLeases;
use queen_ids::TenantId;
use queen_model::{homes::LeaseTag, leases::Revocation, request::Request};
use queen_runtime as rt;

use crate::peers::Peers;

/// The pops that are given up together share their searches.
const GATHER_TIME: Duration = Duration::from_millis(1);
/// The pause between two searches doubles from the first to the second.
const PAUSE_MIN: Duration = Duration::from_millis(25);
const PAUSE_MAX: Duration = Duration::from_secs(2);
/// How long a statement may wait for locks after it has read the clock.
const STATEMENT_TIME: Duration = Duration::from_secs(5);
/// How long searches go on beyond that while they fail.
const FAILING_MAX: Duration = Duration::from_secs(600);

/// A tenant, a queue and a group.
type Group = (TenantId, Arc<str>, Arc<str>);

/// A pop whose answer is unknown.
pub(super) struct Doubt {
    pub(super) group: Group,
    pub(super) tag: LeaseTag,
    /// When its terms end.
    pub(super) until: Instant,
}

/// Those whose searches have not begun. Their senders are dropped after the first.
#[derive(Default)]
pub(super) struct Doubts(RefCell<HashMap<Group, Gathered>>);

type Gathered = Vec<(Doubt, oneshot::Sender<()>)>;

impl Peers {
    /// Returns after the first search.
    pub(super) async fn end_doubt(self: &Rc<Self>, doubt: Doubt) {
        let (sender, searched) = oneshot::channel();
        let begin = |group: &Group| {
            rt::spawn_local(Rc::clone(self).search(group.clone())).detach();
            Vec::new()
        };
        self.homes.doubts.0.borrow_mut().entry(doubt.group.clone()).or_insert_with_key(begin).push((doubt, sender));
        let _always_dropped = searched.await;
    }

    async fn search(self: Rc<Self>, group: Group) {
        rt::sleep(GATHER_TIME).await;
        let gathered = self.homes.doubts.0.borrow_mut().remove(&group).unwrap_or_default();
        let (mut doubts, mut waiting): (Vec<_>, Vec<_>) = gathered.into_iter().unzip();
        let mut pause = PAUSE_MIN;
        while !doubts.is_empty() {
            let began = Instant::now();
            let has_worked = self.revoke_tagged(&group, doubts.iter().map(|doubt| doubt.tag).collect()).await;
            doubts.retain(|doubt| began < doubt.until + if has_worked { STATEMENT_TIME } else { FAILING_MAX });
            waiting.clear();
            rt::sleep(pause).await;
            pause = PAUSE_MAX.min(2 * pause);
        }
    }

    async fn revoke_tagged(&self, (tenant, queue, group): &Group, tags: Vec<LeaseTag>) -> bool {
        let find = FindTaggedLeases { tenant: *tenant, queue: Arc::clone(queue), group: Arc::clone(group), tags };
        let Ok(found) = self.store.query(find).await else { return false };
        let revoke = |(lease, partition)| {
            self.store.request(Request::Revoke(Revocation::of_pop(*tenant, group, lease, partition)))
        };
        join_all(found.into_iter().map(revoke)).await.iter().all(Result::is_ok)
    }
}
