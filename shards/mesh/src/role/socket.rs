//! One connection: moves bytes between its socket and the node.

use std::{
    cell::Cell,
    future::poll_fn,
    io,
    net::IpAddr,
    rc::Rc,
    task::{Context, Poll},
    time::{Duration, Instant},
};

use queen_coop as coop;
use queen_runtime::{Deadline, Notify, TcpStream};

use super::Role;
use crate::Connection;

/// Bytes read from a socket in one system call, into a buffer that all connections share.
pub(super) const SCRATCH_BYTES: usize = 64 << 10;

/// What a byte takes of the budget. Frames are signed JSON.
const WORK_PER_BYTE: usize = 4;

/// What the role knows about a connection.
pub(super) struct Socket {
    remote: IpAddr,
    is_to_own_host: bool,
    is_closed: Cell<bool>,
    /// The socket has taken everything that there was to send.
    is_idle: Cell<bool>,
    wake: Notify,
}

impl Socket {
    pub(super) fn new(stream: &TcpStream) -> io::Result<Self> {
        let remote = stream.peer_addr()?.ip();
        Ok(Self {
            remote,
            is_to_own_host: stream.local_addr()?.ip() == remote,
            is_closed: Cell::new(false),
            is_idle: Cell::new(true),
            wake: Notify::default(),
        })
    }

    /// The address of the other end.
    pub(super) fn remote(&self) -> IpAddr {
        self.remote.to_canonical()
    }

    /// Whether both ends have the same address.
    pub(super) fn is_to_own_host(&self) -> bool {
        self.is_to_own_host
    }

    /// Whether the socket had taken everything that there was to send when it was last checked.
    pub(super) fn is_idle(&self) -> bool {
        self.is_idle.get()
    }

    /// Wakes the connection's task: there may be something to send, or room for what it reads.
    pub(super) fn wake_up(&self) {
        self.wake.notify();
    }

    /// Ends the connection, which the node knows already.
    pub(super) fn close(&self) {
        self.is_closed.set(true);
        self.wake.notify();
    }
}

/// Serves a connection until either end closes it.
pub(super) async fn serve(role: Rc<Role>, connection: Connection, stream: TcpStream, socket: Rc<Socket>) {
    let stall_timeout = Duration::from_millis(role.config.node.dead_ms);
    let mut task = ConnectionTask {
        role: Rc::clone(&role),
        connection,
        stream,
        out: Vec::new(),
        written: 0,
        stall_timeout,
        stall_deadline: Deadline::default(),
    };
    poll_fn(|cx| task.turn(cx, &socket)).await;
    drop(task);
    if !socket.is_closed.get() {
        role.sockets.borrow_mut().remove(&connection);
        role.node.borrow_mut().closed(connection, role.now_ms());
        role.act();
    }
}

struct ConnectionTask {
    role: Rc<Role>,
    connection: Connection,
    stream: TcpStream,
    /// Bytes that the socket has not taken yet.
    out: Vec<u8>,
    written: usize,
    /// How long the socket may take nothing.
    stall_timeout: Duration,
    stall_deadline: Deadline,
}

impl ConnectionTask {
    /// Ready when the connection has ended.
    fn turn(&mut self, cx: &mut Context<'_>, socket: &Socket) -> Poll<()> {
        // Check this first: everything that comes during this turn wakes the task again.
        while socket.wake.poll_wait(cx).is_ready() {}
        if socket.is_closed.get() {
            return Poll::Ready(());
        }
        if let Err(error) = self.write(cx) {
            return self.failed(&error);
        }
        socket.is_idle.set(self.written == self.out.len());
        if self.stall_deadline.poll(cx).is_ready() {
            return self.stalled();
        }
        loop {
            if self.role.is_behind() {
                return Poll::Pending;
            }
            match self.read(cx) {
                Poll::Pending => return Poll::Pending,
                Poll::Ready(Ok(0)) => return Poll::Ready(()),
                Poll::Ready(Err(error)) => return self.failed(&error),
                Poll::Ready(Ok(_)) => {}
            }
            if socket.is_closed.get() {
                return Poll::Ready(());
            }
        }
    }

    /// The other end takes nothing: tells the node and ends.
    fn stalled(&self) -> Poll<()> {
        self.role.node.borrow_mut().stalled(self.connection, self.role.now_ms());
        self.role.act();
        Poll::Ready(())
    }

    fn failed(&self, error: &io::Error) -> Poll<()> {
        // The kernel has noticed it first.
        if error.kind() == io::ErrorKind::TimedOut { self.stalled() } else { Poll::Ready(()) }
    }

    fn read(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<usize>> {
        let role = &self.role;
        let read = {
            let mut scratch = role.scratch.borrow_mut();
            let read = std::task::ready!(self.stream.poll_read(cx, &mut scratch))?;
            role.node.borrow_mut().received(self.connection, &scratch[..read], role.now_ms());
            read
        };
        coop::spend_bytes(read * WORK_PER_BYTE);
        // The answer is sent when the connection's task is woken, which this call does.
        role.act();
        Poll::Ready(Ok(read))
    }

    /// Writes what there is to send, as far as the socket takes it.
    fn write(&mut self, cx: &mut Context<'_>) -> io::Result<()> {
        loop {
            if self.written == self.out.len() {
                let role = &self.role;
                let next = role.node.borrow_mut().take_output(self.connection, role.now_ms());
                self.stall_deadline.set(None);
                let Some(next) = next else { return Ok(()) };
                coop::spend_bytes(next.len() * WORK_PER_BYTE);
                // Any frame postpones the next heartbeat.
                role.rearm.notify();
                (self.out, self.written) = (next, 0);
            }
            match self.stream.poll_write(cx, &self.out[self.written..]) {
                Poll::Ready(written) => {
                    self.written += written?;
                    self.stall_deadline.set(None);
                }
                Poll::Pending => {
                    if self.stall_deadline.at().is_none() {
                        self.stall_deadline.set(Some(Instant::now() + self.stall_timeout));
                    }
                    return Ok(());
                }
            }
        }
    }
}
