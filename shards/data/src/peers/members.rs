//! This shard's tasks for the mesh: one follows the members of the cluster, the other one receives messages of peers.

use std::{future::poll_fn, rc::Rc, sync::Arc, time::Instant};

use queen_contracts::mesh::{MeshAnswer, MeshAsk, mesh_role_id};
use queen_fabric::port::Incoming;
use queen_ids::QueueKey;
use queen_runtime as rt;
use queen_wire::{
    mesh::{Administration, Message, QueueName},
    name,
};

use super::Peers;
use crate::shard::{
    engine::check_not_inbox,
    protocol::{Ask, payload_of},
};

impl Peers {
    /// Follows changes of the members, for as long as the shard runs.
    pub(crate) async fn follow_members(self: Rc<Self>) {
        let port = &self.mesh.port;
        loop {
            let seen = self.mesh.members_version();
            let asked = port.ask_parked(mesh_role_id(port.shards()), MeshAsk::WatchMembers { seen });
            let members = payload_of!(MeshAnswer::Members, asked.await.answer);
            let before = self.mesh.members.replace(Some(Arc::clone(&members)));
            self.update_detours();
            if before.as_ref().is_some_and(|before| before.places_like(&members)) {
                continue;
            }
            if self.node.cluster.is_some() {
                self.links.note_change_of_members(self.now_ms());
                self.engine.borrow_mut().expect_workers(self.engine_now_ms());
                self.note_previous_owners(before.as_deref(), &members);
                self.lost_members.update(before.as_deref(), &members, Instant::now());
                self.links.update(&self, &members);
                self.update_candidates();
                // A member that is gone may not have announced its last changes.
                if before.is_some_and(|before| {
                    before.members.iter().any(|former| !members.members.iter().any(|member| member.is_same(former)))
                }) {
                    self.reread_declarations();
                }
                rt::spawn_local(Rc::clone(&self).forget_previous_owners()).detach();
            }
            self.changes.members_changed();
            // Before that, requests for ephemeral queues wait until their owners are known.
            if self.node.cluster.is_none() || !members.is_starting {
                self.node.shard_serves(self.id().into());
            }
        }
    }

    /// Receives messages of peers from the mesh, for as long as the shard runs. queen-engine announces operations on
    /// ephemeral queues in this way.
    pub(crate) async fn listen_to_mesh(self: Rc<Self>) {
        loop {
            if let Incoming::Ask { ticket, ask } = poll_fn(|cx| self.mesh.port.poll_incoming(cx)).await {
                if let MeshAsk::Received(message) = ask
                    && let Message::EphemeralAdmin(operation, QueueName { queue, tenant: Some(tenant) }) = *message
                {
                    self.administer(operation, QueueKey { tenant, queue });
                }
                self.mesh.port.answer(ticket, MeshAnswer::Done);
            }
        }
    }

    /// Carries out a queen-engine's operation on this shard's queue of the same name.
    fn administer(self: &Rc<Self>, operation: Administration, key: QueueKey) {
        if check_not_inbox(&key.queue).is_err() || name::check("queue", &key.queue).is_err() {
            return tracing::debug!("ignoring an invalid queue name from a peer");
        }
        tracing::debug!(queue = key.queue, ?operation, "carrying out an operation of a peer on an ephemeral queue");
        match operation {
            Administration::Reset if self.is_sharded(key.tenant, &key.queue) => {
                if let Err(error) = self.ask_owner(Ask::Reset(Box::new(key))) {
                    tracing::warn!(%error, "a peer's reset of a sharded queue was not carried out");
                }
            }
            Administration::Reset => drop(self.reset_here(&key)),
            Administration::Delete => self.delete_here(Box::new(key), None),
            Administration::ConfigSet => {
                let peers = Rc::clone(self);
                rt::spawn_local(async move {
                    let declarations = peers.store.declarations().await;
                    peers.restore(declarations.into_iter().filter(|declaration| declaration.key == key).collect());
                })
                .detach();
            }
        }
    }
}
