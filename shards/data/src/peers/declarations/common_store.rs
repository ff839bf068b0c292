//! Declarations in a store that decides which one is the newest: the only node's, or the database that all nodes use.
//!
//! In a cluster, a declaration is announced to the other members once it is stored. A member that is not reached reads
//! the database when a link from it or to it is up again, and when another member is gone.

use std::rc::Rc;

use futures_util::future::LocalBoxFuture;
use queen_contracts::queries::{
    Query,
    writes::{Declare, Undeclare},
};
use queen_ids::QueueKey;
use queen_model::request::Failure;
use queen_runtime as rt;
use queen_wire::{
    body::parse_options,
    peer::{Declaration, DeclarationState},
};

use super::{Change, JobResult, announce::declaration, store_unavailable};
use crate::{
    peers::Peers,
    shard::{
        error::ApiError,
        protocol::{Answer, Ask, ConfigureAsk, Configured, Deleted},
    },
};

/// A change that the store has been asked to make.
pub(super) enum Confirmation {
    Declared(Box<ConfigureAsk>, Stored<Declare>),
    Deleted(Box<QueueKey>, Stored<Undeclare>),
}

type Stored<Q> = LocalBoxFuture<'static, Result<<Q as Query>::Output, Failure>>;

impl Peers {
    /// Has the store make a change.
    pub(super) fn ask_common_store(&self, change: Change) -> Result<Confirmation, ApiError> {
        Ok(match change {
            Change::Declare(ask) => {
                let stored = self.store.try_query(ask.to_store(0, ""))?;
                Confirmation::Declared(ask, Box::pin(stored))
            }
            Change::Delete(key) => {
                Confirmation::Deleted(key.clone(), Box::pin(self.store.try_query(Undeclare { key: *key })?))
            }
        })
    }

    /// Makes a change once the store has confirmed it.
    pub(super) async fn finish_change(&self, confirmation: Confirmation) -> JobResult {
        match confirmation {
            Confirmation::Declared(mut ask, stored) => {
                let updated_at_ms = ask.confirm(stored.await)?;
                let options_text = Some(ask.options_text.clone());
                let (is_newest, announcement) = self.note_own(&ask.key, updated_at_ms, options_text);
                if is_newest && let Err(error) = self.apply(ask.key.tenant, &ask.key.queue, &ask.options) {
                    // Another queue has taken the room in the meantime, so the store has to forget the declaration.
                    self.delete_here(Box::new(ask.key), None);
                    return Err(error);
                }
                let configured = Configured { ask, updated_at_ms, failed: Vec::new() };
                Ok((Answer::Configured(Box::new(configured)), announcement))
            }
            Confirmation::Deleted(key, stored) => {
                let (was_declared, updated_at_ms) = stored.await.map_err(store_unavailable)?;
                let (_, announcement) = self.note_own(&key, updated_at_ms, None);
                let existed = self.remove_here(&key);
                let deleted = Deleted { key, existed, was_declared, failed: Vec::new() };
                Ok((Answer::Deleted(Box::new(deleted)), announcement))
            }
        }
    }

    /// Records a declaration or deletion that this node has just written to the store. Returns false if a newer one of
    /// another node is known. Also returns the announcement for the other members. There is none on a single node.
    fn note_own(
        &self,
        key: &QueueKey,
        updated_at_ms: u64,
        options_text: Option<String>,
    ) -> (bool, Option<Declaration>) {
        let Some(me) = self.node_id() else { return (true, None) };
        let is_newer = self.declarations.known.is_newer(key, updated_at_ms, me);
        let announcement = declaration(key, updated_at_ms, me, options_text.clone());
        if is_newer {
            self.note_newest(key, updated_at_ms, me, options_text);
        }
        (is_newer, Some(announcement))
    }

    /// Records the newest declaration or deletion of a queue. The common store has no tombstones, so they are only
    /// forgotten here.
    fn note_newest(&self, key: &QueueKey, updated_at_ms: u64, origin: &str, options_text: Option<String>) {
        self.declarations.known.note(key, updated_at_ms, origin, options_text);
        drop(self.declarations.known.forget_tombstones());
    }

    /// Applies a declaration or deletion that another node has already written to the common store.
    pub(super) fn apply_replicated(&self, received: &Declaration) -> Result<Answer, ApiError> {
        let key = &received.key;
        let (updated_at_ms, origin) = (received.updated_at_ms, &received.origin);
        if self.declarations.known.is_tie(key, updated_at_ms, origin) {
            // Two declarations have the same time. The store knows which one came last.
            self.declarations.is_stale.notify();
        }
        let is_newer = self.declarations.known.is_newer(key, updated_at_ms, origin);
        match &received.state {
            DeclarationState::Declared(text) => {
                if is_newer {
                    self.apply(key.tenant, &key.queue, &parse_options(text)?)?;
                    self.note_newest(key, updated_at_ms, origin, Some(text.clone()));
                }
                Ok(Answer::Declared { applied: is_newer })
            }
            DeclarationState::Deleted => {
                let existed = is_newer && self.remove_here(key);
                if is_newer {
                    self.note_newest(key, updated_at_ms, origin, None);
                }
                Ok(Answer::Dropped { existed, messages: 0 })
            }
        }
    }

    /// Has this shard read its declarations again, if other nodes write to the same database.
    pub(crate) fn reread_declarations(&self) {
        if !self.keeps_own_declarations() {
            self.declarations.is_stale.notify();
        }
    }

    /// Called when another node has opened a link. Without one, it could not announce its changes, whichever shard they
    /// concern. This node may not have noticed: its own links outlast a pause of its process.
    pub(in crate::peers) fn link_is_accepted(self: &Rc<Self>) {
        if !self.keeps_own_declarations() {
            let peers = Rc::clone(self);
            rt::spawn_local(async move { peers.tell_all(|| Ask::RereadDeclarations).await }).detach();
        }
    }

    /// Reads the declarations in the common database whenever they may be newer, for as long as the shard runs.
    pub(crate) async fn refresh_declarations(self: Rc<Self>) {
        loop {
            self.declarations.is_stale.wait().await;
            let revision = self.declarations.known.revision();
            let stored = self.store.declarations().await;
            let (changed, deleted) = self.declarations.known.forget_outdated(stored, revision);
            for key in &deleted {
                self.remove_here(key);
            }
            self.restore(changed);
        }
    }
}
