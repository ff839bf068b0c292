//! The HTTP ports: starts a task for each connection, or refuses it.
//!
//! The kernel does not spread the connections of a Unix socket. So one shard accepts them, and hands them to all in turn.

use std::{cell::Cell, io, os::fd::OwnedFd, rc::Rc, sync::LazyLock};

use queen_fabric::{ShardId, port::Overloaded};
use queen_listener::net::{
    listener::OpenPort,
    stream::{DetachedStream, Stream},
    tenant::ConnectionTenant,
};
use queen_runtime::{self as rt, TcpListener, TcpStream};
use queen_wire::response::{self, Head};

use crate::{
    http::{
        Edge,
        connection::{self, LateConnection},
    },
    peers,
    shard::{
        error::Code,
        protocol::{Ask, MovedConnection},
    },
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
    pub(crate) fn new(edge: &Rc<Edge>, listeners: Vec<TcpListener>, unix_socket: Option<TcpListener>) -> Self {
        let open = |listener| {
            let edge = Rc::clone(edge);
            OpenPort::new(listener, move |accepted| accept_tcp(&edge, accepted))
        };
        let open_unix = |listener| {
            let (edge, last) = (Rc::clone(edge), Cell::new(0));
            OpenPort::new(listener, move |accepted| match accepted {
                Ok(stream) => hand_on(&edge, stream.into_fd(), &last),
                Err(error) => edge.accept_failed(&error),
            })
        };
        Self {
            edge: Rc::clone(edge),
            ports: listeners.into_iter().map(open).chain(unix_socket.map(open_unix)).collect(),
        }
    }

    /// [Closes](OpenPort::close) the ports.
    pub(crate) async fn close(self) {
        for port in self.ports {
            port.close().await;
        }
        self.edge.is_port_closed.set(true);
    }
}

fn accept_tcp(edge: &Rc<Edge>, accepted: io::Result<TcpStream>) {
    match (accepted, &edge.node.tls) {
        (Err(error), _) => edge.accept_failed(&error),
        (Ok(stream), None) => start_connection(edge, Stream::Plain(stream)),
        (Ok(stream), Some(tls)) => match tls.accept() {
            Ok(session) => start_connection(edge, Stream::tls(stream, session, &TLS_REQUIRED)),
            Err(error) => tracing::error!(%error, "cannot start a TLS session"),
        },
    }
}

/// Gives a connection of the Unix socket to the shard after the `last`. During a stop that one may be done already.
fn hand_on(edge: &Rc<Edge>, socket: OwnedFd, last: &Cell<ShardId>) {
    last.update(|last| (last + 1) % edge.lanes.shards() as ShardId);
    if last.get() == edge.id() || edge.node.is_stopping() {
        serve_unix(edge, socket);
    } else if let Err(Overloaded(Ask::Connection(socket))) = edge.lanes.ask(last.get(), Ask::Connection(socket)) {
        serve_unix(edge, socket);
    }
}

/// Serves a connection of the Unix socket, which never speaks TLS.
pub(crate) fn serve_unix(edge: &Rc<Edge>, socket: OwnedFd) {
    match TcpStream::from_fd(socket) {
        Ok(stream) => start_connection(edge, Stream::Plain(stream)),
        Err(error) => edge.accept_failed(&error),
    }
}

/// Starts the task of a new connection. It goes to the overflow if the node has as many as it may have.
fn start_connection(edge: &Rc<Edge>, stream: Stream) {
    let can_spare = edge.can_spare(stream.tcp());
    let Some(permit) = ConnectionPermit::take(edge).filter(|_| can_spare) else {
        return edge.overflow.answer(edge, stream);
    };
    edge.metrics.counters_mut().accepted += 1;
    spawn(permit, stream, None);
}

/// Serves a connection of another shard. It has had a permit, so it is not refused.
pub(crate) fn serve_moved(edge: &Rc<Edge>, MovedConnection { stream, tenant, origin }: MovedConnection) {
    match stream.attach() {
        Ok(stream) => {
            edge.connections.charge(&edge.node.connections, 1);
            spawn(ConnectionPermit { edge: Rc::clone(edge) }, stream, Some((tenant, origin)));
        }
        Err(error) => edge.accept_failed(&error),
    }
}

/// The same for a peer link.
pub(crate) fn serve_link(edge: &Rc<Edge>, stream: DetachedStream) {
    let mut stream = match stream.attach() {
        Ok(stream) => stream,
        Err(error) => return edge.accept_failed(&error),
    };
    edge.connections.charge(&edge.node.connections, 1);
    let permit = ConnectionPermit { edge: Rc::clone(edge) };
    rt::spawn_local(async move {
        peers::serve(&permit.edge, Rc::<Edge>::clone(&permit.edge), &mut stream, Vec::new()).await;
        drop(permit);
    })
    .detach();
}

fn spawn(permit: ConnectionPermit, stream: Stream, moved: Option<(ConnectionTenant, ShardId)>) {
    let edge = Rc::clone(&permit.edge);
    // During shutdown the node still accepts peer links, but refuses the requests of clients.
    let late = edge.node.is_stopping().then(|| LateConnection::new(&edge));
    rt::spawn_local(async move {
        connection::serve(edge, stream, late, moved).await;
        drop(permit);
    })
    .detach();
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
