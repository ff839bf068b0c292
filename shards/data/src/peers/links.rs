//! This shard's links to all other members. [`Links::update`] is called after each change of the members.

use std::{
    cell::{Cell, RefCell},
    collections::HashMap,
    rc::Rc,
    sync::Arc,
};

use queen_ephemeral::Millis;
use queen_fabric::members::{Member, Members};
use queen_runtime::{self as rt, Task};
use queen_wire::target::TIMEOUT_MAX_MS;

use super::{
    link::{self, Link},
    spare,
};
use crate::{peers::Peers, shard::error::ApiError};

/// The links by member id.
#[derive(Default)]
pub(crate) struct Links {
    by_id: RefCell<HashMap<Arc<str>, LinkEntry>>,
    /// Until then, calls may be open that began before the members last changed.
    older_calls_until_ms: Cell<Option<Millis>>,
}

/// A link, its [`spare`], and the tasks that maintain them. Dropping the entry closes both, and their outstanding requests
/// end with an error.
struct LinkEntry {
    link: Rc<Link>,
    spare: Rc<Link>,
    _tasks: [Task<()>; 2],
}

impl LinkEntry {
    fn open(peers: &Rc<Peers>, member: &Member) -> Self {
        let [link, spare] = [(); 2].map(|()| Rc::new(Link::new(member.clone())));
        let tasks = [
            rt::spawn_local(link::maintain(Rc::clone(peers), Rc::clone(&link))),
            rt::spawn_local(spare::maintain(Rc::clone(peers), Rc::clone(&link), Rc::clone(&spare))),
        ];
        Self { link, spare, _tasks: tasks }
    }

    /// The one that takes new requests.
    fn active(&self) -> Rc<Link> {
        Rc::clone(if self.spare.is_up() && !self.link.is_preferred() { &self.spare } else { &self.link })
    }

    /// Whether it leads to this member. A link that is down may need the member's new name for its certificate.
    fn is_for(&self, member: &Member) -> bool {
        let own = self.link.member();
        member.is_same(own) && (self.link.is_up() || member.configured_host == own.configured_host)
    }
}

impl Links {
    /// The link to a member.
    pub(super) fn to(&self, member: &Member) -> Result<Rc<Link>, ApiError> {
        self.get(&member.id)
            .ok_or_else(|| ApiError::forward_failed(&format!("Not connected yet to the owner, node {}", member.id)))
    }

    /// The link to the member with an id, if there is one.
    pub(super) fn get(&self, id: &str) -> Option<Rc<Link>> {
        self.by_id.borrow().get(id).map(LinkEntry::active)
    }

    /// The member with an id, if the link to it is up without a relay.
    pub(super) fn reached_directly(&self, id: &str) -> Option<Member> {
        self.by_id.borrow().get(id).filter(|entry| entry.link.is_up()).map(|entry| entry.link.member().clone())
    }

    /// Wakes the requests that wait for a member.
    pub(super) fn wake_requests(&self, id: &str) {
        let by_id = self.by_id.borrow();
        by_id.get(id).into_iter().flat_map(|entry| [&entry.link, &entry.spare]).for_each(|link| link.wake_requests());
    }

    /// All links, also those to former members.
    pub(super) fn all(&self) -> Vec<Rc<Link>> {
        self.by_id.borrow().values().map(LinkEntry::active).collect()
    }

    pub(super) fn note_change_of_members(&self, now_ms: Millis) {
        self.older_calls_until_ms.set(Some(now_ms + TIMEOUT_MAX_MS));
    }

    /// Whether a call may be open that began before the members last changed.
    pub(super) fn may_have_older_calls(&self, peers: &Peers) -> bool {
        self.older_calls_until_ms.update(|until_ms| until_ms.filter(|&until_ms| peers.now_ms() < until_ms));
        self.older_calls_until_ms.get().is_some()
    }

    /// Opens links to new members, and closes those to nodes that are no longer needed.
    pub(crate) fn update(&self, peers: &Rc<Peers>, members: &Members) {
        let mut others: Vec<_> = members.members.iter().filter(|member| !members.is_me(member)).cloned().collect();
        // A node that has just left may still hold partitions that this node owns now, and has to be asked for them.
        for former in peers.previous_owners() {
            if former.id != members.me && !others.iter().any(|member| member.id == former.id) {
                others.push(former);
            }
        }
        // One that is leaving may still wait for replies.
        let has_calls = |entry: &LinkEntry| {
            entry.active().is_up()
                && members.leaving.iter().any(|member| entry.is_for(member))
                && self.may_have_older_calls(peers)
        };
        let is_needed = |entry: &LinkEntry| others.iter().any(|member| entry.is_for(member)) || has_calls(entry);
        let closed: Vec<_> = self.by_id.borrow_mut().extract_if(|_, entry| !is_needed(entry)).collect();
        // This wakes the requests that were outstanding on these links. They may be sent over another link.
        drop(closed);
        for member in &others {
            let link = self.by_id.borrow().get(&member.id).map(|entry| Rc::clone(&entry.link));
            if let Some(link) = link {
                link.note_losses(member.losses);
            } else {
                let entry = LinkEntry::open(peers, member);
                self.by_id.borrow_mut().insert(Arc::clone(&member.id), entry);
            }
        }
    }
}
