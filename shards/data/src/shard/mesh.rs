//! The shard's lane to the mesh role, which reports the cluster's members, the state of the connections to them, and
//! what other brokers have done to their ephemeral queues.

use std::{
    cell::{Ref, RefCell},
    sync::Arc,
};

use queen_contracts::mesh::{MeshAnswer, MeshAsk, MeshProtocol, Report, mesh_role_id};
use queen_fabric::{members::Members, port::Port};

use crate::shard::{error::ApiError, protocol::payload_of};

/// The lane to the mesh role, and the members that it has reported.
pub(crate) struct MeshLane {
    pub(crate) port: Port<MeshProtocol>,
    /// The members as reported last. `None` before the first report.
    pub(crate) members: RefCell<Option<Arc<Members>>>,
}

impl MeshLane {
    pub(crate) fn new(port: Port<MeshProtocol>) -> Self {
        Self { port, members: RefCell::default() }
    }

    /// The members as reported last. `None` before the first report.
    pub(crate) fn members(&self) -> Ref<'_, Option<Arc<Members>>> {
        self.members.borrow()
    }

    /// The version of the members that this shard uses. 0 before the first report.
    pub(crate) fn members_version(&self) -> u64 {
        self.members.borrow().as_ref().map_or(0, |members| members.version)
    }

    /// Whether some node has users, so that those without `QUEEN_USERS` are no members.
    pub(crate) fn requires_users(&self) -> bool {
        self.members.borrow().as_ref().is_some_and(|members| members.requires_users)
    }

    /// Reports whether this node has a user, a rule or a client quota. Resolves once the members reflect that.
    pub(crate) fn set_has_users(&self, has_users: bool) -> impl Future<Output = ()> + use<> {
        let asked = self.port.ask_parked(mesh_role_id(self.port.shards()), MeshAsk::HasUsers(has_users));
        async { drop(asked.await) }
    }

    /// Reports that this node has calls with deadlines.
    pub(crate) fn note_deadlines(&self) -> impl Future<Output = ()> + use<> {
        let asked = self.port.ask_parked(mesh_role_id(self.port.shards()), MeshAsk::HasDeadlines);
        async { drop(asked.await) }
    }

    /// Asks for the state of the mesh.
    pub(crate) async fn report(&self) -> Result<Report, ApiError> {
        let asked = self.port.ask(mesh_role_id(self.port.shards()), MeshAsk::Report);
        let asked = asked.map_err(|_| ApiError::overloaded("The lane to the mesh is full"))?;
        Ok(*payload_of!(MeshAnswer::Report, asked.await.answer))
    }
}
