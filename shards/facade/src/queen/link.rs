//! One HTTP/1 connection to Queen. It has no task: the call that uses it drives it, so dropping the call closes it.

use std::{
    cell::RefCell,
    error::Error,
    future::poll_fn,
    io::{self, IoSlice},
    pin::{Pin, pin},
    rc::Rc,
    task::{Context, Poll, ready},
    time::Instant,
};

use bytes::Bytes;
use http_body_util::Full;
use hyper::{
    Request,
    client::conn::http1::{Builder, Connection, SendRequest},
    rt::{Read, ReadBufCursor, Write},
};
use queen_listener::net::stream::Stream;

use super::{Answer, AnswerRoom, QueenConfig, response};

/// The most bytes of one read, and of the head of an answer.
pub(super) const READ_BYTES_MAX: usize = 128 * 1024;

/// The buffer into which all connections of an executor read.
pub(super) type Scratch = Rc<RefCell<Box<[u8]>>>;

pub(super) struct Link {
    sender: SendRequest<Full<Bytes>>,
    /// `None` once it has ended.
    connection: Option<Connection<Io, Full<Bytes>>>,
    socket: Rc<RefCell<Socket>>,
    /// When it was opened, or has last got an answer.
    pub(super) used: Instant,
}

struct Socket {
    stream: Stream,
    writing: Writing,
}

#[derive(PartialEq, Eq)]
enum Writing {
    Done,
    Blocked,
    Failed,
}

impl Link {
    pub(super) async fn new(stream: Stream, scratch: Scratch) -> Result<Box<Self>, String> {
        let socket = Rc::new(RefCell::new(Socket { stream, writing: Writing::Done }));
        let io = Io { socket: Rc::clone(&socket), scratch };
        let handshake = Builder::new().writev(true).max_buf_size(READ_BYTES_MAX).handshake(io);
        let (sender, connection) = handshake.await.map_err(|error| reason(&error))?;
        Ok(Box::new(Self { sender, connection: Some(connection), socket, used: Instant::now() }))
    }

    /// Whether it can take another request. This asks the kernel whether the other side has closed it meanwhile.
    pub(super) fn is_open(&self) -> bool {
        self.is_idle() && matches!(self.socket.borrow_mut().stream.read_now(&mut [0]), Ok(None))
    }

    /// Whether its last exchange has ended well. An answer may come before the whole request is written.
    pub(super) fn is_idle(&self) -> bool {
        self.connection.is_some() && self.sender.is_ready() && self.socket.borrow().writing == Writing::Done
    }

    /// Sends a request, and reads its answer within the budget.
    ///
    /// # Errors
    /// What has become of the connection. Queen may have got the request.
    pub(super) async fn exchange(
        &mut self,
        request: Request<Full<Bytes>>,
        config: &QueenConfig,
        room: AnswerRoom,
    ) -> Result<Answer, String> {
        let head = self.sender.send_request(request);
        let mut answer =
            pin!(async { response::read(head.await.map_err(|error| reason(&error))?, config, room).await });
        let answer = poll_fn(|cx| {
            self.drive(cx);
            let answer = ready!(answer.as_mut().poll(cx));
            // Only now does it get ready for the next request.
            self.drive(cx);
            Poll::Ready(answer)
        })
        .await;
        self.used = Instant::now();
        answer
    }

    /// Lets hyper read and write. It reports an error to the request, or to the body of the response.
    fn drive(&mut self, cx: &mut Context<'_>) {
        if self.connection.as_mut().is_some_and(|connection| Pin::new(connection).poll(cx).is_ready()) {
            self.connection = None;
        }
    }
}

/// The text of an error with its cause.
pub(super) fn reason(error: &hyper::Error) -> String {
    error.source().map_or_else(|| error.to_string(), |cause| format!("{error}: {cause}"))
}

/// The socket as hyper reads and writes it.
struct Io {
    socket: Rc<RefCell<Socket>>,
    scratch: Scratch,
}

impl Read for Io {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, mut buffer: ReadBufCursor<'_>) -> Poll<io::Result<()>> {
        let mut scratch = self.scratch.borrow_mut();
        let room_bytes = buffer.remaining().min(scratch.len());
        let read = ready!(self.socket.borrow_mut().stream.poll_read(cx, &mut scratch[..room_bytes]))?;
        buffer.put_slice(&scratch[..read]);
        Poll::Ready(Ok(()))
    }
}

impl Write for Io {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(cx, &[IoSlice::new(bytes)])
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    /// Never fails. A proxy that refuses a large request answers and closes without reading it, and hyper would not
    /// read that answer after an error. If there is none, reading fails too.
    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let mut socket = self.socket.borrow_mut();
        if socket.writing != Writing::Failed {
            let written = socket.stream.poll_write_vectored(cx, slices);
            socket.writing = match written {
                Poll::Ready(Ok(_)) => Writing::Done,
                Poll::Ready(Err(_)) => Writing::Failed,
                Poll::Pending => Writing::Blocked,
            };
            if socket.writing != Writing::Failed {
                return written;
            }
            cx.waker().wake_by_ref();
        }
        Poll::Pending
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.socket.borrow_mut().stream.finish();
        Poll::Ready(Ok(()))
    }
}
