//! The HTTP ports: starts a task for each connection, or refuses it.

use std::{rc::Rc, sync::LazyLock};

use queen_listener::net::{listener::OpenPort, stream::Stream};
use queen_runtime::{self as rt, TcpListener, TcpStream};
use queen_wire::response::{self, Head};

use crate::{
    http::{Edge, connection, overflow::Overflow},
    shard::error::Code,
};

/// The response to a client that speaks plain HTTP on a TLS port.
static TLS_REQUIRED: LazyLock<Vec<u8>> = LazyLock::new(|| {
    let mut body = Vec::new();
    response::append_error(&mut body, "This port speaks TLS: use https://", Code::TlsRequired.word());
    let head = Head { keep_alive: false, ..Head::json(Code::TlsRequired.status()) };
    let mut out = Vec::new();
    response::write(&mut out, &head, &body);
    out
});

/// The shard's open ports. `run` opens them at the start, and closes them on shutdown.
pub(crate) struct OpenPorts {
    edge: Rc<Edge>,
    ports: Vec<OpenPort>,
}

impl OpenPorts {
    /// Starts to accept connections.
    pub(crate) fn new(edge: &Rc<Edge>, listeners: Vec<TcpListener>) -> Self {
        let overflow = Rc::new(Overflow::default());
        let open = |listener| {
            let (edge, overflow) = (Rc::clone(edge), Rc::clone(&overflow));
            OpenPort::new(listener, move |accepted| match accepted {
                Ok(stream) => start_connection(&edge, &overflow, stream),
                Err(error) => edge.accept_failed(&error),
            })
        };
        Self { edge: Rc::clone(edge), ports: listeners.into_iter().map(open).collect() }
    }

    /// [Closes](OpenPort::close) the ports.
    pub(crate) async fn close(self) {
        for port in self.ports {
            port.close().await;
        }
        self.edge.is_port_closed.set(true);
    }
}

/// Starts the task of a new connection. It goes to `overflow` if the node has as many as it may have.
fn start_connection(edge: &Rc<Edge>, overflow: &Overflow, stream: TcpStream) {
    let can_spare = edge.can_spare(&stream);
    let stream = match &edge.node.tls {
        None => Stream::Plain(stream),
        Some(tls) => match tls.accept() {
            Ok(session) => Stream::tls(stream, session, &TLS_REQUIRED),
            Err(error) => {
                tracing::error!(%error, "cannot start a TLS session");
                return;
            }
        },
    };
    let Some(permit) = ConnectionPermit::take(edge).filter(|_| can_spare) else { return overflow.answer(edge, stream) };
    edge.metrics.connection_accepted();
    let edge = Rc::clone(edge);
    // During shutdown the node still accepts peer links, but refuses the requests of clients.
    let late = edge.node.is_stopping().then(|| LateConnection::new(&edge));
    rt::spawn_local(async move {
        connection::serve(edge, stream, late).await;
        drop(permit);
    })
    .detach();
}

/// Counts a connection that was accepted during shutdown, or left idle in it, until it becomes a peer link or closes.
/// While the port is open, the shutdown does not wait for such connections, because there could always be another one.
pub(crate) struct LateConnection {
    edge: Rc<Edge>,
}

impl LateConnection {
    pub(super) fn new(edge: &Rc<Edge>) -> Self {
        edge.late_connections.set(edge.late_connections.get() + 1);
        Self { edge: Rc::clone(edge) }
    }
}

impl Drop for LateConnection {
    fn drop(&mut self) {
        self.edge.late_connections.set(self.edge.late_connections.get() - 1);
    }
}

/// The right to one connection, out of the node's maximum.
struct ConnectionPermit {
    edge: Rc<Edge>,
}

impl ConnectionPermit {
    fn take(edge: &Rc<Edge>) -> Option<Self> {
        edge.connections.try_take(&edge.node.connections, 1).then(|| Self { edge: Rc::clone(edge) })
    }
}

impl Drop for ConnectionPermit {
    fn drop(&mut self) {
        self.edge.connections.give(&self.edge.node.connections, 1);
    }
}
