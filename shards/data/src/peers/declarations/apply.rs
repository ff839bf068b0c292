//! Passes declarations to the engine: those that were just made, and those that the store has.

use std::rc::Rc;

use queen_contracts::store::Declaration;
use queen_ephemeral::{Policy, QueueOptions, Window};
use queen_ids::TenantId;
use queen_wire::body::{self, Options, parse_options};

use crate::{peers::Peers, shard::error::ApiError};

impl Peers {
    /// Returns an error if the engine has no room for the declaration of a queue.
    pub(super) fn check_room(&self, tenant: TenantId, queue: &str) -> Result<(), ApiError> {
        self.make_room(tenant, queue, 0, queue.len() as u64 + 1024);
        let possible = self.engine.borrow_mut().check_configure(self.engine_now_ms(), tenant, queue);
        possible.map_err(|error| self.retryable_while_counting(tenant, ApiError::configure(error, queue)))
    }

    /// Applies a declaration to the engine.
    pub(super) fn apply(&self, tenant: TenantId, queue: &str, options: &Options) -> Result<(), ApiError> {
        let now_ms = self.engine_now_ms();
        self.make_room(tenant, queue, 0, queue.len() as u64 + 1024);
        let options = engine_options(options);
        let applied = self.engine.borrow_mut().configure(now_ms, tenant, queue, options, &mut &self.outlet);
        self.node.plain_topics.note_queue(queen_fabric::slice::slice(tenant, queue));
        if applied.is_ok() {
            self.node.targets.set(tenant, queue, options.sla);
            self.configure_parts(tenant, queue, options);
        }
        self.timers.rearm(self);
        applied.map_err(|error| self.retryable_while_counting(tenant, ApiError::configure(error, queue)))
    }

    /// Applies the stored declarations as soon as the store can be reached.
    pub(crate) async fn restore_from_store(self: Rc<Self>) {
        let declarations = self.store.declarations().await;
        self.restore(declarations);
    }

    /// Applies declarations from the store to the engine: all of this shard's slice at boot, and later those that other
    /// brokers have changed.
    pub(crate) fn restore(&self, mut declarations: Vec<Declaration>) {
        // Tombstones are forgotten in the order in which they are noted, so the oldest have to come first.
        declarations.sort_by_key(|declaration| declaration.updated_at_ms);
        let count = declarations.len();
        for declaration in declarations {
            let (true, Some(options_json)) = (self.note_stored(&declaration), &declaration.options_json) else {
                continue;
            };
            let restored = parse_options(options_json)
                .map_err(ApiError::from)
                .and_then(|options| self.apply(declaration.key.tenant, &declaration.key.queue, &options));
            if let Err(error) = restored {
                let queue = declaration.key.queue;
                tracing::error!(queue, %error, "cannot apply a stored declaration; the queue uses the defaults");
            }
        }
        tracing::debug!(shard = self.id(), declarations = count, "declarations restored");
    }

    /// Records a declaration from the store. Returns false if a newer one is known.
    fn note_stored(&self, stored: &Declaration) -> bool {
        if self.node.cluster.is_none() {
            return true;
        }
        let is_newer = self.declarations.known.is_newer(&stored.key, stored.updated_at_ms, &stored.origin);
        if is_newer {
            self.declarations.known.note(
                &stored.key,
                stored.updated_at_ms,
                &stored.origin,
                stored.options_json.clone(),
            );
        }
        is_newer
    }
}

/// Converts the options of a declaration to the engine's units. As in a request, 0 means the default.
fn engine_options(options: &Options) -> QueueOptions {
    let set = |value: Option<u64>| value.filter(|&value| value > 0);
    let seconds = |value: Option<u64>| set(value).map(|seconds| seconds.saturating_mul(1000));
    QueueOptions {
        max_bytes: set(options.max_bytes),
        max_length: set(options.max_length),
        policy: match options.policy {
            Some(body::Policy::DropOldest) => Policy::DropOldest,
            Some(body::Policy::Reject) | None => Policy::Reject,
        },
        ttl_ms: seconds(options.ttl_seconds),
        lease_ms: seconds(options.lease_seconds),
        retry_limit: set(options.retry_limit).map(|limit| u32::try_from(limit).unwrap_or(u32::MAX)),
        sla: options.sla,
        is_sharded: options.sharded == Some(true),
        window: options
            .window_buffer
            .as_ref()
            .map(|window| Window { ms: window.ms, count: u32::try_from(window.count).unwrap_or(u32::MAX) }),
    }
}
