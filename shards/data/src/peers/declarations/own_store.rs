//! Declarations in a cluster where each node has a store of its own.
//!
//! The nodes send each other every declaration and deletion. A node keeps what is newer than what it has. The time of a
//! declaration decides, and between two of the same time the higher id of the node where it was made. A deletion is
//! kept as a tombstone for a week, so that a node that was away does not bring the queue back.

use queen_contracts::{
    queries::writes::{Declare, Undeclare},
    store,
};
use queen_ids::QueueKey;
use queen_wire::{
    body::parse_options,
    peer::{Declaration, DeclarationState},
};

use super::{
    Change, JobResult,
    announce::{declaration, undeclared_deletion},
    known::is_tombstone_expired,
    store_unavailable,
};
use crate::{
    peers::Peers,
    shard::{
        error::ApiError,
        protocol::{Answer, ConfigureAsk, Configured, Deleted},
    },
};

impl Peers {
    /// Stores and applies a change of this node.
    pub(super) async fn store_change(&self, change: Change) -> JobResult {
        match change {
            Change::Declare(ask) => {
                let (configured, announcement) = self.store_declaration(ask).await?;
                Ok((Answer::Configured(Box::new(configured)), Some(announcement)))
            }
            Change::Delete(key) => {
                let (deleted, announcement) = self.store_deletion(key).await?;
                Ok((Answer::Deleted(Box::new(deleted)), Some(announcement)))
            }
        }
    }

    /// Stores and applies a declaration. Also returns the announcement for the other members.
    async fn store_declaration(&self, mut ask: Box<ConfigureAsk>) -> Result<(Configured, Declaration), ApiError> {
        let me = self.node_id().expect("this node is part of a cluster");
        let known = &self.declarations.known;
        let stored = self.store.try_query(ask.to_store(known.next_time_ms(&ask.key), me))?.await;
        let updated_at_ms = ask.confirm(stored)?;
        let key = &ask.key;
        let announcement = declaration(key, updated_at_ms, me, Some(ask.options_text.clone()));
        if let Err(error) = self.apply(key.tenant, &key.queue, &ask.options) {
            // Another queue has taken the room in the meantime. The declaration was not announced, and the store has to
            // forget it.
            drop(self.store.try_query(Undeclare { key: key.clone() })?.await);
            return Err(error);
        }
        known.note(key, updated_at_ms, me, Some(ask.options_text.clone()));
        Ok((Configured { ask, updated_at_ms, failed: Vec::new() }, announcement))
    }

    /// Stores and applies a deletion. Also returns the announcement for the other members.
    async fn store_deletion(&self, key: Box<QueueKey>) -> Result<(Deleted, Declaration), ApiError> {
        let me = self.node_id().expect("this node is part of a cluster");
        let known = &self.declarations.known;
        let was_declared = known.is_declared(&key);
        let announcement = if was_declared.is_some() {
            let announcement = declaration(&key, known.next_time_ms(&key), me, None);
            self.store_own(&announcement).await?;
            known.note(&key, announcement.updated_at_ms, me, None);
            announcement
        } else {
            // A queue that was never declared leaves no tombstone. Clients delete their inboxes by the thousand.
            undeclared_deletion(&key)
        };
        let existed = self.remove_here(&key);
        let was_declared = was_declared == Some(true);
        Ok((Deleted { key, existed, was_declared, failed: Vec::new() }, announcement))
    }

    /// Stores and applies a declaration or deletion of another node, if it is the newest.
    pub(super) async fn store_replicated(&self, received: &Declaration) -> Result<Answer, ApiError> {
        let known = &self.declarations.known;
        let key = &received.key;
        let is_newer = known.is_newer(key, received.updated_at_ms, &received.origin);
        match &received.state {
            DeclarationState::Declared(_) if !is_newer => Ok(Answer::Declared { applied: false }),
            DeclarationState::Declared(text) => {
                let options = parse_options(text)?;
                self.check_room(key.tenant, &key.queue)?;
                self.store_own(received).await?;
                // If this fails, the declaration stays unknown here, and the other node can send it again.
                self.apply(key.tenant, &key.queue, &options)?;
                known.note(key, received.updated_at_ms, &received.origin, Some(text.clone()));
                Ok(Answer::Declared { applied: true })
            }
            // The other node knows of no declaration. If this one does, it deletes that as if a client had asked.
            DeclarationState::Deleted if received.updated_at_ms == 0 => {
                let (deleted, _) = self.store_deletion(Box::new(key.clone())).await?;
                Ok(Answer::Dropped { existed: deleted.existed, messages: 0 })
            }
            DeclarationState::Deleted if !is_newer => Ok(Answer::Dropped { existed: false, messages: 0 }),
            DeclarationState::Deleted => {
                if !is_tombstone_expired(received.updated_at_ms) {
                    self.store_own(received).await?;
                    known.note(key, received.updated_at_ms, &received.origin, None);
                }
                Ok(Answer::Dropped { existed: self.remove_here(key), messages: 0 })
            }
        }
    }

    /// Writes a declaration or deletion to this node's own store.
    async fn store_own(&self, declaration: &Declaration) -> Result<(), ApiError> {
        let stored = store::Declaration {
            key: declaration.key.clone(),
            options_json: match &declaration.state {
                DeclarationState::Declared(text) => Some(text.clone()),
                DeclarationState::Deleted => None,
            },
            updated_at_ms: declaration.updated_at_ms,
            origin: declaration.origin.clone(),
        };
        self.store
            .try_query(Declare { declaration: stored, is_amendment: false })?
            .await
            .map(drop)
            .map_err(store_unavailable)
    }

    /// Removes tombstones that are too old or too many, also from this node's own store.
    pub(super) async fn remove_old_tombstones(&self) {
        for key in self.declarations.known.forget_tombstones() {
            if let Ok(asked) = self.store.try_query(Undeclare { key }) {
                // If this fails, the tombstone is removed after the next start, because it is too old.
                drop(asked.await);
            }
        }
    }
}
