//! Users and rules on a data shard. One shard keeps the table: it makes every change, and hands each version to the others.

use std::{
    rc::Rc,
    sync::{Arc, atomic::Ordering},
};

use queen_auth::{Authenticator, Edit, EditError, Edited, Table};
use queen_fabric::ShardId;
use queen_ids::TenantId;

use crate::shard::{
    Shard,
    error::{ApiError, Code},
    node::Node,
    protocol::{Answer, Ask, payload_of},
};

/// The shard that keeps the table.
const KEEPER: ShardId = 0;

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
    /// Whether it would ignore the rules in its store, and so must not serve anybody.
    pub(crate) fn refuses_clients(&self) -> bool {
        self.ignores_users.load(Ordering::Relaxed)
    }
}

impl ApiError {
    /// See [`Node::refuses_clients`].
    pub(crate) fn ignores_users() -> Self {
        let message =
            "The store has users or rules, but this broker runs without QUEEN_USERS=true: restart it with that";
        Self::new(Code::AuthUnavailable, message)
    }
}

impl Shard {
    /// A new authenticator, if clients need a credential.
    pub(crate) fn authenticator(&self) -> Option<Authenticator> {
        let auth = self.node.auth.as_ref()?;
        let for_jwt = auth.verifier.clone().map(|verifier| Authenticator::new(verifier, auth.keys.clone()));
        Some(for_jwt.unwrap_or_else(Authenticator::without_jwt).with_users(self.users.clone()))
    }

    /// Makes edits. Once this returns, they are in force on every shard.
    pub(crate) async fn edit_users(self: &Rc<Self>, ask: EditAsk) -> EditResult {
        if self.id() != KEEPER {
            return *payload_of!(Answer::Edited, self.ask(KEEPER, Ask::EditUsers(Box::new(ask)))?.await.answer);
        }
        let mut table = Table::clone(&self.users.as_ref().expect("the caller has checked").table());
        let plan = table.plan(ask.tenant, ask.by_operator, &ask.edits);
        let plan = if ask.is_all_or_nothing { plan.all_or_nothing() } else { plan };
        table.apply(ask.tenant, table.version(ask.tenant) + 1, &plan.changes);
        let table = Arc::new(table);
        self.take_users(Arc::clone(&table));
        let others = (0..self.lanes.shards() as ShardId).filter(|shard| *shard != KEEPER);
        for asked in Vec::from_iter(others.map(|to| self.lanes.ask_parked(to, Ask::Users(Arc::clone(&table))))) {
            drop(asked.await);
        }
        Ok(plan.outcomes)
    }

    /// Puts a version of the table in force on this shard.
    pub(crate) fn take_users(&self, table: Arc<Table>) {
        if let Some(users) = &self.users {
            users.set(table);
        }
    }
}
