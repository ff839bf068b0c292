//! Users and rules on a data shard. They are in the store, and one shard hands each version of their table to the others.
//!
//! | part | does |
//! |---|---|
//! | [`keeper`], [`queue`] | make the edits of all shards, with tenants taking turns |
//! | [`follower`] | reads what has changed, and puts it in force |
//! | [`replica`], [`worker`] | turn rows into tables and edits into rows, off the shard |
//! | [`refusal`] | takes the place of all that without `QUEEN_USERS` |
//! | [`marker`] | remembers over a restart that there are users |

mod error;
mod follower;
mod keeper;
mod marker;
mod queue;
mod refusal;
mod replica;
mod worker;

use std::{
    rc::Rc,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use futures_util::future::join_all;
use queen_auth::{Authenticator, Edit, EditError, Edited, Table};
use queen_fabric::ShardId;
use queen_ids::TenantId;
use queen_runtime as rt;

use self::keeper::Keeper;
pub(super) use self::queue::EditQueue;
pub use self::{error::UsersError, marker::UsersMarker};
use crate::shard::{
    Shard,
    error::ApiError,
    node::Node,
    protocol::{Answer, Ask, payload_of},
};

/// The shard that keeps the table.
const KEEPER: ShardId = 0;

/// How often the other shards check at boot whether it has read the store.
const BOOT_CHECK_INTERVAL: Duration = Duration::from_millis(1);

/// What the shard that keeps the table has to know.
#[derive(Clone, Debug)]
pub struct KeeperConfig {
    /// Whether other brokers may write to the store.
    pub is_store_shared: bool,
    /// Whether neither a key nor a JWT can make somebody an operator.
    pub needs_stored_operator: bool,
    /// Set while the store refuses to use its database, because that has users and this broker lacks `QUEEN_USERS`.
    pub store_found_users: Arc<AtomicBool>,
    /// Whether the store had users when it was last seen.
    pub marker: UsersMarker,
}

/// Edits of a tenant's users, rules and quotas. Their author may alter its cluster.
#[derive(Debug)]
pub struct EditAsk {
    /// The tenant.
    pub tenant: TenantId,
    /// Whether their author is an operator.
    pub by_operator: bool,
    /// Whether one that is refused keeps the others from being made.
    pub is_all_or_nothing: bool,
    /// The edits, in order.
    pub edits: Vec<Edit>,
}

/// The outcome of each edit, or why none is known.
pub type EditResult = Result<Vec<Result<Edited, EditError>>, ApiError>;

impl Node {
    /// Why the stored users have stopped the boot, if they have.
    pub fn users_error(&self) -> Option<&UsersError> {
        self.users_at_boot.get()?.as_ref().err()
    }
}

impl Shard {
    /// A new authenticator, if clients need a credential.
    pub(crate) fn authenticator(&self) -> Option<Authenticator> {
        let auth = self.node.auth.as_ref()?;
        let for_jwt = auth.verifier.clone().map(|verifier| Authenticator::new(verifier, auth.keys.clone()));
        Some(for_jwt.unwrap_or_else(Authenticator::without_jwt).with_users(self.users.clone()))
    }

    /// Makes edits. Once this returns, they are stored, and in force on every shard. Dropping the future does not stop them.
    pub(crate) async fn edit_users(self: &Rc<Self>, ask: EditAsk) -> EditResult {
        if self.id() != KEEPER {
            return *payload_of!(Answer::Edited, self.ask(KEEPER, Ask::EditUsers(Box::new(ask)))?.await.answer);
        }
        self.user_edits.push(ask)?.await.unwrap_or_else(|_| Err(ApiError::stopping()))
    }

    /// Puts a version of the table in force on this shard.
    pub(crate) fn take_users(&self, table: Arc<Table>) {
        if let Some(users) = &self.users {
            users.set(table);
        }
    }

    /// Returns once the stored users are in force on every shard, or the store has turned out to be unavailable. The shard has
    /// to serve its lanes meanwhile.
    pub(crate) async fn start_users(
        self: &Rc<Self>,
        config: KeeperConfig,
        is_store_reachable: bool,
    ) -> Result<(), UsersError> {
        if self.id() == KEEPER {
            let started = self.start_keeper(config, is_store_reachable).await;
            self.node.users_at_boot.get_or_init(|| started);
        }
        loop {
            match self.node.users_at_boot.get() {
                Some(started) => return started.clone(),
                None => rt::sleep(BOOT_CHECK_INTERVAL).await,
            }
        }
    }

    async fn start_keeper(self: &Rc<Self>, config: KeeperConfig, is_store_reachable: bool) -> Result<(), UsersError> {
        let Some(users) = self.users.clone() else {
            let has_users = refusal::has_users(self).await;
            if has_users == Ok(true) {
                config.marker.set(true).await;
                return Err(UsersError::Ignored);
            }
            if config.is_store_shared {
                if config.marker.is_set() && !(is_store_reachable && has_users.is_ok()) {
                    self.node.ignores_users.store(true, Ordering::Relaxed);
                    tracing::error!("refusing all clients until the database shows otherwise: {}", UsersError::Ignored);
                }
                rt::spawn_local(refusal::watch(Rc::clone(self), config)).detach();
                return Ok(());
            }
            // Nothing would look again.
            return has_users.map(drop);
        };
        let mut keeper = Keeper::new(Rc::clone(self), users, config)?;
        if is_store_reachable {
            match keeper.follow().await {
                Ok(()) | Err(UsersError::Unavailable(_)) => {}
                Err(error) => return Err(error),
            }
        }
        rt::spawn_local(keeper.run()).detach();
        Ok(())
    }

    /// Returns once every shard, this one included, has served a request.
    pub(crate) async fn tell_all(&self, ask: impl Fn() -> Ask) {
        join_all((0..self.lanes.shards() as ShardId).map(|to| self.lanes.ask_parked(to, ask()))).await;
    }
}
