//! Plans the operations on [permits](queen_model::permit), as [`keys`](super::keys) plans those on other keys.
//!
//! An acquire reads all slots of its semaphore in one snapshot, and writes the slot that it chooses. It also writes the
//! semaphore's *turn*, a key whose version it has read with the slots. So of two acquires at two brokers one is planned
//! again and sees the other's permit, even if they have chosen different slots: no owner gets two. Renewals, releases and
//! guards leave the turn alone, and do not wait for each other.

use std::{ops::ControlFlow, sync::Arc};

use queen_ids::TenantId;
use queen_model::{
    bundle::{KeyChange, KeyExpectation, KeyExpiry, KeyWrite},
    key::{KeyName, KeyRow},
    permit::{self, Holder, PermitChange, PermitResult},
};

use super::{
    Transactions,
    keys::{KeyPlan, KeyRows},
    transaction::TransactionOp,
};
use crate::{OpKey, Wait, features::Core, ops::Lock};

/// How long a turn is kept, in microseconds. No commit takes that long.
const TURN_US: i64 = 60_000_000;

/// How long a [mark](permit::repeat_mark) is kept, in microseconds. No two commits take that long.
const MARK_US: i64 = 600_000_000;

/// The keys that a change reads beside the one that it names.
pub(crate) fn slots_to_read(change: &PermitChange) -> Vec<KeyName> {
    match change {
        PermitChange::Acquire { lock, limit, .. } => (0..*limit).map(|slot| permit::slot_key(lock, slot)).collect(),
        PermitChange::Renew { .. } | PermitChange::Release { .. } => Vec::new(),
    }
}

/// Plans one change, whose result has the place `index`.
pub(crate) struct PermitPlanner<'a> {
    pub(crate) tenant: TenantId,
    pub(crate) index: usize,
    pub(crate) rows: &'a KeyRows,
    pub(crate) plan: &'a mut KeyPlan,
}

impl<'a> PermitPlanner<'a> {
    /// Adds the writes of a change to the plan. `name` is the key that the operation names.
    pub(crate) fn plan(mut self, name: &KeyName, change: &PermitChange) -> PermitResult {
        let holder = || self.row(name).and_then(Holder::of);
        match change {
            PermitChange::Acquire { lock, limit, owner, ttl_us, waits, waiters_ahead } => {
                let (slot, slot_name) = match self.choose_slot(lock, *limit, owner.as_deref(), *ttl_us, *waiters_ahead)
                {
                    ControlFlow::Continue(free) => free,
                    ControlFlow::Break(result) => return result,
                };
                if slot_name != *name {
                    self.write(name, KeyChange::Put { value: Arc::from(*b"0"), expiry: KeyExpiry::After(TURN_US) });
                }
                let owner = owner.as_deref();
                let value = if *waits { permit::value_for_waiter(owner) } else { permit::value(owner, None) };
                self.grant(&slot_name, slot, value, *ttl_us)
            }
            PermitChange::Renew { slot, token, owner, ttl_us } => match holder() {
                // The owner has an older token if the answer to its last renewal was lost.
                Some(held) if held.token == *token || owner.is_some() && held.owner == *owner => {
                    self.grant(name, *slot, permit::value(held.owner.as_deref(), Some(held.since_us)), *ttl_us)
                }
                held => PermitResult::Refused(held.into_iter().collect()),
            },
            PermitChange::Release { token, .. } => match holder() {
                Some(held) if held.token == *token => {
                    self.write(name, KeyChange::Delete);
                    PermitResult::Released
                }
                held => PermitResult::Refused(held.into_iter().collect()),
            },
        }
    }

    /// The free slot that an acquire gets, or its result if its owner has one or none is left for it.
    fn choose_slot(
        &mut self,
        lock: &str,
        limit: u32,
        owner: Option<&str>,
        ttl_us: i64,
        waiters_ahead: u32,
    ) -> ControlFlow<PermitResult, (u32, KeyName)> {
        let (mut holders, mut free) = (Vec::new(), None);
        for slot in 0..limit {
            queen_coop::spend(1);
            let name = permit::slot_key(lock, slot);
            let Some((row, held)) = self.row(&name).and_then(|row| Some((row, Holder::of(row)?))) else {
                free = free.or(Some((slot, name)));
                continue;
            };
            if owner.is_some() && held.owner.as_deref() == owner {
                // The client counts the lifetime from this request on.
                let longer = |_| KeyChange::Prolong { row: row.clone(), for_us: ttl_us };
                self.write(&name, row.expires_us.map_or(KeyChange::Keep, longer));
                if permit::is_of_waiter(row) {
                    let change = KeyChange::Put { value: Arc::from(*b"0"), expiry: KeyExpiry::After(MARK_US) };
                    let name = permit::repeat_mark(lock, slot, held.token);
                    self.plan.writes.push(KeyWrite { tenant: self.tenant, name, expect: KeyExpectation::Any, change });
                }
                return ControlFlow::Break(PermitResult::Granted { slot, token: held.token, already: true });
            }
            holders.push(held);
        }
        let has_enough = limit - holders.len() as u32 > waiters_ahead;
        free.filter(|_| has_enough)
            .map_or_else(|| ControlFlow::Break(PermitResult::Refused(holders)), ControlFlow::Continue)
    }

    /// Writes a permit. The commit gives it its token.
    fn grant(&mut self, name: &KeyName, slot: u32, value: Arc<[u8]>, ttl_us: i64) -> PermitResult {
        self.plan.versions.push((self.index, self.plan.writes.len()));
        self.write(name, KeyChange::Put { value, expiry: KeyExpiry::After(ttl_us) });
        PermitResult::Granted { slot, token: 0, already: false }
    }

    /// Changes a key that has to be as it was read.
    fn write(&mut self, name: &KeyName, change: KeyChange) {
        let expect = self.row(name).map_or(KeyExpectation::Absent, |row| KeyExpectation::Version(row.version));
        self.plan.writes.push(KeyWrite { tenant: self.tenant, name: name.clone(), expect, change });
    }

    fn row(&self, name: &KeyName) -> Option<&'a KeyRow> {
        self.rows.get(name)?.as_ref()
    }
}

impl Transactions {
    /// Locks the slots that a transaction's acquires have chosen. Locking all slots before the choice would let the holders
    /// of a busy semaphore starve every acquire.
    ///
    /// Returns false if one is locked. The transaction then waits for it without any lock, and starts again.
    pub(crate) fn lock_chosen_slots(
        &mut self,
        core: &mut Core,
        key: OpKey,
        tx: &mut TransactionOp,
        plan: &KeyPlan,
    ) -> bool {
        for write in plan.writes.iter().filter(|write| &*write.name.namespace == permit::NAMESPACE) {
            let lock = Lock::Key(write.tenant, write.name.clone());
            if tx.locks.contains(&lock) {
                continue;
            }
            if self.locks.is_held(&lock) {
                tx.rows = None;
                self.unlock(core, std::mem::take(&mut tx.locks));
                core.ops.wait(key, Wait::Lock(lock));
                return false;
            }
            self.locks.take(lock.clone());
            tx.locks.push(lock);
        }
        true
    }
}

#[cfg(test)]
mod tests {
    use queen_model::key::KeyResult;

    use super::{super::keys, *};

    fn held(slot: u32, owner: &str, token: u64) -> (KeyName, Option<KeyRow>) {
        let (name, value) = (permit::slot_key("l", slot), permit::value(Some(owner), None));
        let row = KeyRow { key: Arc::clone(&name.key), value, version: token, expires_us: Some(99), updated_us: 5 };
        (name, Some(row))
    }

    fn acquire(owner: &str, limit: u32) -> PermitChange {
        PermitChange::Acquire {
            lock: "l".into(),
            limit,
            owner: Some(owner.into()),
            ttl_us: 10,
            waits: false,
            waiters_ahead: 0,
        }
    }

    /// The result after a commit in which every written key got the version 100, and the writes.
    fn planned<const N: usize>(
        change: PermitChange,
        rows: [(KeyName, Option<KeyRow>); N],
    ) -> (PermitResult, Vec<KeyWrite>) {
        let plan = keys::plan(TenantId::DEFAULT, &[change.into_op("l")], &KeyRows::from_iter(rows));
        let mut plan = plan.expect("not required");
        plan.complete(50, &[100; 2]);
        let Some(Some(KeyResult::Permit(result))) = plan.results.pop() else { panic!("{plan:?}") };
        (result, plan.writes)
    }

    #[test]
    fn an_acquire_takes_the_lowest_free_slot_and_the_turn() {
        let (result, writes) = planned(acquire("c", 4), [held(0, "a", 7), held(2, "b", 8)]);
        assert_eq!(result, PermitResult::Granted { slot: 1, token: 100, already: false });
        let written: Vec<_> = writes.iter().map(|write| (&*write.name.key, write.expect)).collect();
        assert_eq!(written, [("l", KeyExpectation::Absent), ("l#1", KeyExpectation::Absent)]);
        assert_eq!(planned(acquire("c", 1), []).1.len(), 1, "the only slot of a lock is its turn");
    }

    #[test]
    fn an_acquire_leaves_a_slot_for_each_waiter_before_it() {
        let behind = |waiters_ahead, owner: &str| {
            let (lock, owner) = ("l".into(), Some(owner.into()));
            let change = PermitChange::Acquire { lock, limit: 3, owner, ttl_us: 10, waits: false, waiters_ahead };
            planned(change, [held(0, "a", 7)]).0
        };
        assert_eq!(behind(1, "b"), PermitResult::Granted { slot: 1, token: 100, already: false });
        assert!(matches!(behind(2, "b"), PermitResult::Refused(holders) if holders.len() == 1));
        assert_eq!(behind(2, "a"), PermitResult::Granted { slot: 0, token: 7, already: true });
    }

    #[test]
    fn an_owner_keeps_its_permit_although_a_lower_slot_is_free() {
        let (result, writes) = planned(acquire("b", 4), [held(2, "b", 8)]);
        assert_eq!(result, PermitResult::Granted { slot: 2, token: 8, already: true });
        assert!(matches!(&writes[..], [KeyWrite { change: KeyChange::Prolong { for_us: 10, .. }, .. }]), "{writes:?}");
    }

    #[test]
    fn only_the_owner_renews_with_an_older_token() {
        let renew = |owner: Option<&str>, token| {
            planned(PermitChange::Renew { slot: 0, token, owner: owner.map(Arc::from), ttl_us: 10 }, [held(0, "a", 7)])
        };
        for (owner, token) in [(Some("a"), 6), (None, 7)] {
            let (result, writes) = renew(owner, token);
            assert_eq!(result, PermitResult::Granted { slot: 0, token: 100, already: false });
            let KeyChange::Put { value, .. } = &writes[0].change else { panic!("{writes:?}") };
            assert_eq!(&**value, br#"{"owner":"a","since":5}"#);
        }
        for owner in [Some("b"), None] {
            let (result, writes) = renew(owner, 6);
            assert!(matches!(result, PermitResult::Refused(holders) if holders.len() == 1) && writes.is_empty());
        }
    }
}
