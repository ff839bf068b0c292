//! A group whose coordinator runs here, and the two guards of each call that writes it.
//!
//! The first is the version of `qk:fence:`, in a cluster. A takeover writes that key, so the previous owner's calls fail.
//! Its value has the time of the heartbeat that has shown the node to be the owner, and only a later one may replace it.
//! So a node whose view is stale cannot take the fence back.
//!
//! The second is the version of `qk:groups:`, which every writer of offsets changes. A call that was given up and arrives
//! after its successor does nothing, and another facade's commit is noticed.

use std::{
    cell::{Cell, RefCell},
    rc::Rc,
    sync::Arc,
};

use queen_listener::kafka::{
    storage::{Credential, Fenced, Refusal},
    unix_ms,
};
use queen_model::kafka::{
    facade_keys::{self, Group},
    groups::{GroupId, Presence, TakenGroup, Takeover},
};
use serde::{Deserialize, Serialize};

use super::repeats::{DIGEST_BYTES, LastCommits, REMEMBERED_MAX};
use crate::{
    Backend,
    keys::{self, Op},
};

/// The most operations of a call, beside its guards.
pub(super) const GUARDED_OPS_MAX: usize = keys::OPS_MAX - 2;

pub(super) struct Held {
    pub(super) name: Arc<str>,
    /// What the coordinator has last said, with the stored protocol type if it knows none.
    pub(super) presence: RefCell<Presence>,
    pub(super) first_join_ms: Cell<Option<u64>>,
    pub(super) commits: RefCell<LastCommits>,
    fence_version: Option<u64>,
    /// That of the group's own key when it was last seen, or 0 if there was none.
    version: Cell<u64>,
}

/// The value of `qk:fence:`.
#[derive(Default, Deserialize, Serialize)]
struct FenceValue {
    fence: i64,
    #[serde(skip_deserializing)]
    node: i32,
}

/// The fence in a value. One that has none stops nobody.
fn fence_in(json: &[u8]) -> i64 {
    serde_json::from_slice::<FenceValue>(json).unwrap_or_default().fence
}

/// What a call does to the group's own key.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Guard {
    /// Writes it, unless somebody else has.
    Renew,
    /// Only checks that nobody has.
    Check,
    /// Writes it in any case.
    Overwrite,
}

/// Why a call has written nothing.
pub(super) enum Stopped {
    Fenced(Fenced),
    /// Somebody has written the group since this coordinator last did. The next call goes on from there.
    Overtaken,
    /// It may have been written all the same.
    Refused(Refusal),
}

impl From<Refusal> for Stopped {
    fn from(refusal: Refusal) -> Self {
        Self::Refused(refusal)
    }
}

pub(crate) async fn take_group(
    backend: &Backend,
    credential: &Credential,
    Takeover { group, fence, .. }: Takeover,
) -> Result<Result<TakenGroup, Fenced>, Refusal> {
    let (own_key, fence_key) = (facade_keys::group_key(&group.name), facade_keys::fence_key(&group.name));
    let wanted = Vec::from_iter([own_key.clone()].into_iter().chain(fence.map(|_| fence_key.clone())));
    let rows = keys::get_many(backend, credential, &wanted).await?;
    let [own, fenced] = [&own_key, &fence_key].map(|key| rows.iter().find(|row| row.key == *key));
    let mut fence_version = None;
    if let Some(fence) = fence {
        let (stored, version) = fenced.map_or((0, 0), |row| (fence_in(row.json()), row.version));
        if stored >= fence {
            return Ok(Err(Fenced(stored)));
        }
        let value = serde_json::to_vec(&FenceValue { fence, node: backend.config.kafka.node.id }).expect("two numbers");
        match keys::write(backend, credential, &[Op::put(fence_key, value).expecting(version)]).await? {
            Ok(versions) => fence_version = Some(versions[0]),
            Err(conflict) => return Ok(Err(Fenced(fence_in(conflict.json())))),
        }
    }
    let stored = own.and_then(|row| Group::read(&row.key, row.json()));
    let presence = stored.as_ref().map(Group::presence).unwrap_or_default();
    let generation = presence.generation.max(0);
    let executors = backend.shards.count();
    let digest_bytes = backend.config.kafka.within_limit(REMEMBERED_MAX * DIGEST_BYTES * executors) / executors;
    let held = Held {
        name: Arc::clone(&group.name),
        presence: RefCell::new(presence),
        first_join_ms: Cell::new(stored.and_then(|group| group.first_join_ms)),
        commits: RefCell::new(LastCommits::new(Rc::clone(&backend.groups.remembered), digest_bytes / DIGEST_BYTES)),
        fence_version,
        version: Cell::new(own.map_or(0, |row| row.version)),
    };
    backend.groups.held.borrow_mut().insert(group, Rc::new(held));
    Ok(Ok(TakenGroup { fence, generation, ..TakenGroup::default() }))
}

pub(crate) fn release_group(backend: &Backend, group: &GroupId) {
    backend.groups.held.borrow_mut().remove(group);
}

/// The put of a group's own key.
pub(crate) fn put_group(name: &Arc<str>, presence: &Presence, first_join_ms: Option<u64>) -> Op {
    let (protocol_type, generation) = (Arc::clone(&presence.protocol_type), presence.generation);
    let group =
        Group { name: Arc::clone(name), protocol_type, generation, group_type: presence.group_type, first_join_ms };
    Op::put(group.key(), group.value(unix_ms().unsigned_abs()))
}

impl Held {
    pub(super) fn of(backend: &Backend, group: &GroupId) -> Rc<Self> {
        Rc::clone(backend.groups.held.borrow().get(group).expect("a coordinator takes its group over before it writes"))
    }

    /// Makes one call, with at most [`GUARDED_OPS_MAX`] operations.
    pub(super) async fn write(
        &self,
        backend: &Backend,
        credential: &Credential,
        guard: Guard,
        ops: impl IntoIterator<Item = Op>,
    ) -> Result<(), Stopped> {
        let version = self.version.get();
        let put = || put_group(&self.name, &self.presence.borrow(), self.first_join_ms.get());
        let own = match guard {
            Guard::Renew => put().expecting(version),
            Guard::Check => Op::check(facade_keys::group_key(&self.name), version),
            Guard::Overwrite => put(),
        };
        let fence = self.fence_version.map(|version| Op::check(facade_keys::fence_key(&self.name), version));
        let call = Vec::from_iter([own].into_iter().chain(fence).chain(ops));
        match keys::write(backend, credential, &call).await? {
            Ok(versions) => {
                self.version.set(versions[0]);
                Ok(())
            }
            Err(conflict) if conflict.op == 0 => {
                self.version.set(conflict.version);
                Err(Stopped::Overtaken)
            }
            Err(conflict) => Err(Stopped::Fenced(Fenced(fence_in(conflict.json())))),
        }
    }

    /// Deletes the keys of the group that are no offsets.
    pub(super) async fn delete(&self, backend: &Backend, credential: &Credential) -> Result<(), Stopped> {
        let fence = self.fence_version.map(|version| Op::delete(facade_keys::fence_key(&self.name)).expecting(version));
        let others = [facade_keys::group_key, facade_keys::live_key].map(|key| Op::delete(key(&self.name)));
        let deleted = keys::write(backend, credential, &Vec::from_iter(fence.into_iter().chain(others))).await?;
        deleted.map(drop).map_err(|conflict| Stopped::Fenced(Fenced(fence_in(conflict.json()))))
    }
}
