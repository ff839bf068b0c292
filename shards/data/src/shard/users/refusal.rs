//! What a broker without `QUEEN_USERS` does about users: it serves nobody while its store has any, since it would ignore them.
//! While another broker of its cluster has any, it serves no ephemeral queues.

use std::{rc::Rc, sync::atomic::Ordering, time::Duration};

use queen_contracts::{Feature, queries::reads::HasUsers};
use queen_runtime as rt;

use super::{KeeperConfig, UsersError};
use crate::shard::{
    Shard,
    error::{ApiError, Code},
    node::Node,
    protocol::Ask,
};

/// The pause between two looks at a store that other brokers write to.
const INTERVAL: Duration = Duration::from_secs(1);

impl Node {
    /// Whether it would ignore the rules in its store, and so must not serve anybody.
    pub(crate) fn refuses_clients(&self) -> bool {
        self.ignores_users.load(Ordering::Relaxed)
    }
}

impl Shard {
    /// Refuses the use of ephemeral queues if this broker would ignore the rules of another.
    #[inline]
    pub(crate) fn check_cluster_users(&self) -> Result<(), ApiError> {
        let is_left_out = self.node.cluster.is_some() && self.users.is_none() && self.mesh.requires_users();
        if is_left_out { Err(ApiError::ignores_cluster_users()) } else { Ok(()) }
    }
}

impl ApiError {
    /// See [`Shard::check_cluster_users`].
    pub(crate) fn ignores_cluster_users() -> Self {
        let message =
            "The cluster has users or rules, but this broker runs without QUEEN_USERS=true: restart it with that";
        Self::new(Code::AuthUnavailable, message)
    }

    /// See [`Node::refuses_clients`].
    pub(crate) fn ignores_users() -> Self {
        let message =
            "The store has users or rules, but this broker runs without QUEEN_USERS=true: restart it with that";
        Self::new(Code::AuthUnavailable, message)
    }
}

/// Whether the store has a user, a rule or a client quota.
pub(super) async fn has_users(shard: &Shard) -> Result<bool, UsersError> {
    Ok(shard.has_feature(Feature::Access) && shard.store.query(HasUsers).await?)
}

/// Begins and ends the refusal, for as long as the shard runs. An outage changes nothing.
pub(super) async fn watch(shard: Rc<Shard>, config: KeeperConfig) {
    rt::name_task("users");
    loop {
        rt::sleep(INTERVAL).await;
        // Without the database, the store's features may be unknown too.
        let is_connected = shard.node.is_store_connected();
        let found = if config.store_found_users.load(Ordering::Relaxed) { Ok(true) } else { has_users(&shard).await };
        let Some(refuses) = found.ok().filter(|has_users| *has_users || is_connected) else { continue };
        match (shard.node.ignores_users.swap(refuses, Ordering::Relaxed), refuses) {
            (false, true) => {
                tracing::error!("refusing all clients: {}", UsersError::Ignored);
                shard.tell_all(|| Ask::RefuseClients).await;
            }
            (true, false) => tracing::info!("serving clients again: the store has no users, rules or client quotas"),
            _ => {}
        }
        config.marker.set(refuses).await;
    }
}
