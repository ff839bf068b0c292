//! This shard's links to all other members. [`Links::update`] is called after each change of the members.

use std::{cell::RefCell, collections::HashMap, rc::Rc, sync::Arc};

use queen_fabric::members::{Member, Members};
use queen_runtime::{self as rt, Task};

use super::link::{self, Link};
use crate::{peers::Peers, shard::error::ApiError};

/// The links by member id.
#[derive(Default)]
pub(crate) struct Links(RefCell<HashMap<Arc<str>, LinkEntry>>);

/// A link and the task that maintains it. Dropping the entry closes the link, and its outstanding requests end with an
/// error.
struct LinkEntry {
    link: Rc<Link>,
    _task: Task<()>,
}

impl Links {
    /// The link to a member.
    pub(super) fn to(&self, member: &Member) -> Result<Rc<Link>, ApiError> {
        self.get(&member.id)
            .ok_or_else(|| ApiError::forward_failed(&format!("Not connected yet to the owner, node {}", member.id)))
    }

    /// The link to the member with an id, if there is one.
    pub(super) fn get(&self, id: &str) -> Option<Rc<Link>> {
        self.0.borrow().get(id).map(|entry| Rc::clone(&entry.link))
    }

    /// All links, also those to former members.
    pub(super) fn all(&self) -> Vec<Rc<Link>> {
        self.0.borrow().values().map(|entry| Rc::clone(&entry.link)).collect()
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
        let is_needed = |entry: &LinkEntry| others.iter().any(|member| member.is_same(entry.link.member()));
        let closed: Vec<_> = self.0.borrow_mut().extract_if(|_, entry| !is_needed(entry)).collect();
        // This wakes the requests that were outstanding on these links. They may be sent over another link.
        drop(closed);
        for member in &others {
            if let Some(link) = self.get(&member.id) {
                link.note_losses(member.losses);
            } else {
                let link = Rc::new(Link::new(member.clone()));
                let task = rt::spawn_local(link::maintain(Rc::clone(peers), Rc::clone(&link)));
                self.0.borrow_mut().insert(Arc::clone(&member.id), LinkEntry { link, _task: task });
            }
        }
    }
}
