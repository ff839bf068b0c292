//! A second link to a member, which takes the requests while the first one cannot or should not.
//!
//! - While the first link is down, the spare goes through another member, which [relays](super::relay) it.
//! - While the first link has a secret that is being replaced, the spare connects with the new one. The first link then
//!   finishes its requests, and connects again.
//!
//! At all other times the spare has no connection.

use std::{
    pin::pin,
    rc::Rc,
    time::{Duration, Instant},
};

use futures_util::future::{Either, select};
use queen_runtime::{self as rt, timeout};

use super::{
    Peers,
    link::{self, Link, Path},
};

/// How long the first link has to be down before another member is tried.
const DETOUR_AFTER: Duration = Duration::from_millis(250);

/// The pause between two attempts, and between two looks at the secret.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// How often to check whether a link has finished its requests.
const DRAIN_INTERVAL: Duration = Duration::from_millis(100);

/// How long a link that gets no more requests is kept for those that wait. After that, waiting pops are sent again.
const DRAIN_MAX: Duration = Duration::from_secs(60);

/// Connects the spare whenever it is needed. The caller drops this future to close it.
pub(super) async fn maintain(peers: Rc<Peers>, first: Rc<Link>, spare: Rc<Link>) {
    for turn in 0..=usize::MAX {
        if let Some(path) = choose_path(&peers, &first, turn).await {
            let on_up = || {
                if let Path::Through(relay) = &path {
                    tracing::warn!(shard = peers.id(), "reaching {} through {}", first.member().id, relay.id);
                }
            };
            let (run, needed) = (link::run(&peers, &spare, &path, on_up), stand_in(&peers, &first, &spare));
            if let Either::Left((Err(error), _)) = select(pin!(run), pin!(needed)).await {
                tracing::debug!(shard = peers.id(), "spare link to {} failed: {error}", first.member().id);
            }
        }
        let _lost_or_due = timeout(RETRY_INTERVAL, first.lost()).await;
    }
}

/// How to connect the spare. `None` if it is not needed, or no member can relay it.
async fn choose_path(peers: &Peers, first: &Link, turn: usize) -> Option<Path> {
    if first.is_up() {
        return first.has_old_secret(peers).then_some(Path::WithNewSecret);
    }
    rt::sleep(DETOUR_AFTER).await;
    let members = peers.mesh.members().clone()?;
    if first.is_up() || !members.is_there(&first.member().id) {
        return None;
    }
    let relays: Vec<_> = members.members.iter().filter_map(|member| peers.links.reached_directly(&member.id)).collect();
    Some(Path::Through(relays[turn.checked_rem(relays.len())?].clone()))
}

/// Has the spare take the requests, and returns when it is no longer needed.
async fn stand_in(peers: &Peers, first: &Link, spare: &Link) {
    let (mut first_drain, mut spare_drain) = (Drain::default(), Drain::default());
    loop {
        rt::sleep(DRAIN_INTERVAL).await;
        let is_replaced = spare.is_up() && first.has_old_secret(peers) && !spare.has_old_secret(peers);
        first.set_replaced(is_replaced);
        if first_drain.is_over(first, is_replaced) {
            first.reconnect();
        }
        let is_renewing = !spare.is_up() && first.has_old_secret(peers);
        if spare_drain.is_over(spare, first.is_preferred() && !is_renewing) {
            return;
        }
    }
}

/// Since when a link has got no new requests.
#[derive(Default)]
struct Drain(Option<Instant>);

impl Drain {
    fn is_over(&mut self, link: &Link, is_draining: bool) -> bool {
        let since = self.0.filter(|_| is_draining);
        self.0 = is_draining.then(|| since.unwrap_or_else(Instant::now));
        since.is_some_and(|since| link.is_idle() || since.elapsed() >= DRAIN_MAX)
    }
}
