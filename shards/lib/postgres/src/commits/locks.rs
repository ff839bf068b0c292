//! The locks of a commit for its keys, timers, receipts and state. There may be no row to lock, so these are advisory locks.
//!
//! All sessions of a server share one table of locks, which by default has room for 64 of each. So only a commit with few
//! names takes a lock for each of them, and then the lock for all keys in shared mode. A commit with more takes nothing but
//! that lock, exclusively. Whoever holds or awaits it has locked no segment, cursor or dead letter yet, and needs no more
//! locks for names, so there is no deadlock.
//!
//! Older brokers lock each name, however many there are. A trigger on `queen.lane` takes the shared lock for them, at the
//! same point. `LOCK TABLE` would exclude them too, but also autovacuum.
//!
//! A fixed set of locks, chosen by hash, would not help: a large commit needs most of them.

use std::collections::BTreeSet;

use queen_ids::TenantId;
use queen_model::{
    bundle::{Bundle, KeyWrite},
    id::{PartitionId, hash_of_id},
    timer::counter_of,
    transaction::Receipt,
};
use tokio_postgres::types::{ToSql, Type};

use crate::connection::session::Sql;

/// The most names that a commit locks one by one. That leaves room for its locks on tables and indexes.
const NAMES_MAX: usize = 40;

/// The lock for all keys is named by two numbers, which no lock with one number collides with. The first is "Quee" in
/// ASCII. The trigger in `schema_3_9.sql` has them too.
const EACH: Sql = Sql {
    text: "SELECT pg_advisory_xact_lock(k) FROM unnest($1) AS k
        UNION ALL SELECT pg_advisory_xact_lock_shared(1366648165, 1)",
    types: &[Type::INT8_ARRAY],
};
pub(crate) const ALL: Sql = Sql { text: "SELECT pg_advisory_xact_lock(1366648165, 1)", types: &[] };

/// The numbers of the locks for a commit's names, which are hashes. Two names may share one, so they are sorted by number,
/// not by name.
pub(crate) struct Locks(Vec<i64>);

impl Locks {
    pub(crate) fn of(bundles: &[Bundle]) -> Self {
        let keys = bundles.iter().flat_map(|bundle| &bundle.keys).map(lock_of_key);
        let receipts = bundles.iter().flat_map(|bundle| &bundle.receipts).map(lock_of_receipt);
        let timers = bundles.iter().flat_map(|bundle| &bundle.timers);
        let timers: BTreeSet<_> = timers.map(|timer| lock_of_timers(timer.tenant, &timer.name.queue)).collect();
        let states = bundles.iter().flat_map(|bundle| &bundle.states).map(|state| lock_of_state(state.owner.partition));
        let mut numbers: Vec<_> = keys.chain(receipts).chain(timers).chain(states).take(NAMES_MAX + 1).collect();
        numbers.sort_unstable();
        Self(numbers)
    }

    /// The lock for all timers of a queue.
    pub(crate) fn of_timers(tenant: TenantId, queue: &str) -> Self {
        Self(vec![lock_of_timers(tenant, queue)])
    }

    /// The lock for the state that streams have in a partition.
    pub(crate) fn of_state(partition: PartitionId) -> Self {
        Self(vec![lock_of_state(partition)])
    }

    /// The statement that takes the locks, with its parameters. `None` if there is nothing to lock.
    pub(crate) fn statement(&self) -> Option<(&'static Sql, Vec<&(dyn ToSql + Sync)>)> {
        match self.0.len() {
            0 => None,
            1..=NAMES_MAX => Some((&EACH, vec![&self.0])),
            _ => Some((&ALL, Vec::new())),
        }
    }
}

fn lock_of_key(key: &KeyWrite) -> i64 {
    let name = [&key.tenant.0[..], key.name.namespace.as_bytes(), &[0], key.name.key.as_bytes()];
    hash_of_id(&name.concat()).cast_signed()
}

/// Queues that share a counter share the lock.
fn lock_of_timers(tenant: TenantId, queue: &str) -> i64 {
    hash_of_id(&[&tenant.0[..], &counter_of(queue).to_le_bytes()].concat()).cast_signed()
}

fn lock_of_state(partition: PartitionId) -> i64 {
    hash_of_id(&partition.0).cast_signed()
}

fn lock_of_receipt((tenant, receipt): &(TenantId, Receipt)) -> i64 {
    hash_of_id(&[tenant.0, receipt.0].concat()).cast_signed()
}
