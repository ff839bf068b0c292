//! The HTTP ports: starts a task for each connection, or refuses it.

use std::{net::Shutdown, rc::Rc, sync::LazyLock};

use queen_listener::net::{listener::OpenPort, stream::Stream};
use queen_runtime::{self as rt, TcpListener, TcpStream};
use queen_wire::response::{self, Head};
use rustix::net::SendFlags;

use crate::{
    http::{Edge, connection},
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
        let open = |listener| {
            let edge = Rc::clone(edge);
            OpenPort::new(listener, move |accepted| match accepted {
                Ok(stream) => start_connection(&edge, stream),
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

/// Starts the task of a new connection. Refuses the connection if the node has as many as it may have.
fn start_connection(edge: &Rc<Edge>, stream: TcpStream) {
    let Some(permit) = ConnectionPermit::take(edge) else {
        edge.metrics.connection_refused();
        // With TLS, an error would need a handshake first, which is too expensive here.
        if edge.node.tls.is_none() {
            reject_overloaded(stream);
        }
        return;
    };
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

/// Sends a client the error that the node is full. Does not wait if the socket does not accept it at once.
fn reject_overloaded(stream: TcpStream) {
    let mut body = Vec::new();
    response::append_error(
        &mut body,
        "The node has as many connections as QUEEN_HTTP_MAX_CONNECTIONS allows; try again",
        Code::Overloaded.word(),
    );
    let head = Head {
        keep_alive: false,
        retry_after_s: Code::Overloaded.retry_after_s(),
        ..Head::json(Code::Overloaded.status())
    };
    let mut out = Vec::new();
    response::write(&mut out, &head, &body);
    // Best effort: if this fails, the client only sees that the connection is closed.
    let _ = rustix::net::send(&stream, &out, SendFlags::DONTWAIT | SendFlags::NOSIGNAL);
    let _ = stream.shutdown(Shutdown::Write);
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
