//! Closing a connection gracefully: every request gets its response, and the client can read the last one.

use std::{
    future::poll_fn,
    time::{Duration, Instant},
};

use queen_runtime as rt;
use queen_wire::http::Phase;

use super::Connection;

/// How long a client may go on sending after the last response.
const LINGER: Duration = Duration::from_secs(5);

/// How long it may pause while it does.
const LINGER_IDLE: Duration = Duration::from_secs(1);

impl Connection {
    /// Whether the connection closes after a short idle time. A late one may still become a peer link, so it stays
    /// until the port is closed.
    pub(super) fn closes_when_idle(&self) -> bool {
        self.edge.node.is_stopping() && (self.late.is_none() || self.edge.is_port_closed.get())
    }

    /// Closes the connection after its last response.
    ///
    /// The kernel resets a connection that is closed with unread input, and then a client that is still sending could
    /// lose the response. To prevent that, the rest of the input is read and dropped for up to [`LINGER`].
    pub(super) async fn end(&mut self) {
        self.timer.disarm();
        self.stream.finish();
        let is_between_requests = self.input.decoder.phase() == Phase::Idle && !self.input.is_cut_off;
        if self.input.has_ended || is_between_requests && !self.stream.may_read_now() {
            return;
        }
        drop(self.input.take_rest());
        let until = Instant::now() + LINGER;
        while Instant::now() < until && self.drop_input().await {
            rt::yield_now().await;
        }
    }

    /// Reads some input and drops it. Returns false if the input has ended or nothing came for [`LINGER_IDLE`].
    async fn drop_input(&mut self) -> bool {
        let (stream, scratch) = (&mut self.stream, &self.edge.scratch);
        let read = poll_fn(|cx| stream.poll_read_raw(cx, &mut scratch.borrow_mut()));
        matches!(rt::timeout(LINGER_IDLE, read).await, Some(Ok(1..)))
    }
}
