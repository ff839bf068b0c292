//! Connections that a shutdown does not wait for.

use std::rc::Rc;

use crate::http::Edge;

/// Counts a connection that was accepted during shutdown, or left idle in it, until it becomes a peer link or closes.
/// While the port is open, the shutdown does not wait for such connections, because there could always be another one.
pub(crate) struct LateConnection {
    edge: Rc<Edge>,
}

impl LateConnection {
    pub(crate) fn new(edge: &Rc<Edge>) -> Self {
        edge.late_connections.set(edge.late_connections.get() + 1);
        Self { edge: Rc::clone(edge) }
    }
}

impl Drop for LateConnection {
    fn drop(&mut self) {
        self.edge.late_connections.set(self.edge.late_connections.get() - 1);
    }
}
