//! The timeouts of a connection: each thing that it does has one of its own.

use std::{
    rc::Rc,
    task::{Context, Poll},
};

use queen_ephemeral::Millis;
use queen_listener::net::timeouts::Slot;
use queen_runtime as rt;
use queen_wire::http::{HttpError, Phase};

use super::{Abort, Connection, Next, late::LateConnection};
use crate::{
    http::Edge,
    shard::refusal_log::{self, address_of},
};

/// The lowest rate at which a request body may arrive, in bytes per millisecond: 1 KB/s. The header timeout is added to
/// the time that this allows.
const BODY_BYTES_PER_MS: u64 = 1;

/// A stop still serves idle connections for this long: a client whose waiting pop it answers sends its next request
/// at once, on any connection that it has.
const STOP_IDLE_MS: Millis = 250;

/// How long a late connection waits for a request to refuse. That is enough for a busy client too.
const LATE_IDLE_MS: Millis = 2000;

/// What the connection is doing. Each activity has a timeout of its own.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Activity {
    /// Waiting for the next request.
    Idle,
    /// Receiving a request, or doing the TLS handshake before the first one.
    Request,
    /// Waiting for the socket to accept a response.
    Write,
    /// Serving a request. This has no timeout; it makes the next activity start its own.
    Serving,
}

/// Measures how long the current activity takes.
pub(super) struct Timer {
    pub(super) activity: Activity,
    /// When the activity began.
    since_ms: Millis,
    /// Whether the connection has been idle since the node began to stop.
    has_idled_in_stop: bool,
    /// Bytes of buffered responses that the socket has accepted since then.
    pub(super) written_bytes: u64,
    /// Wakes the connection's task once the timeout has expired.
    slot: Rc<Slot>,
    slot_key: usize,
}

impl Timer {
    pub(super) fn new(edge: &Edge) -> Self {
        let (slot_key, slot) = edge.timeouts.add_slot();
        Self {
            activity: Activity::Idle,
            since_ms: edge.now_ms(),
            has_idled_in_stop: false,
            written_bytes: 0,
            slot,
            slot_key,
        }
    }

    /// Wakes the connection's task at this time, and before that if the node stops or its users change.
    pub(super) fn arm(&self, due_ms: Millis, cx: &Context<'_>) {
        self.slot.arm(due_ms, cx);
    }

    /// Ends the timeout, because the connection waits for something that has a timeout of its own or none.
    pub(super) fn disarm(&self) {
        self.slot.disarm();
    }

    /// Has to be called when the connection ends.
    pub(super) fn remove(&self, edge: &Edge) {
        edge.timeouts.remove_slot(self.slot_key);
    }
}

impl Connection {
    /// Is called when an activity has to wait. Starts its timeout, and ends the connection once that has expired.
    pub(super) fn check_timeout(&mut self, cx: &mut Context<'_>, activity: Activity) -> Poll<Result<(), Abort>> {
        if self.edge.is_grace_over.get() {
            return Poll::Ready(Err(Abort));
        }
        let now_ms = self.edge.clock.millis(rt::poll_started());
        if self.timer.activity != activity {
            self.timer.activity = activity;
            self.timer.since_ms = now_ms;
            self.timer.written_bytes = 0;
        }
        let config = &self.edge.node.config;
        let is_handshaking = self.stream.is_handshaking();
        let is_idle = activity == Activity::Idle || is_handshaking;
        let timeout_ms = match activity {
            _ if is_idle && self.closes_when_idle() => self.idle_timeout_in_stop_ms(now_ms),
            Activity::Idle | Activity::Write | Activity::Serving => config.idle_timeout_ms,
            Activity::Request => {
                let received = match self.input.decoder.phase() {
                    Phase::Body { received_bytes } => received_bytes,
                    Phase::Idle | Phase::Head => 0,
                };
                config.header_timeout_ms + received / BODY_BYTES_PER_MS
            }
        };
        let due_ms = self.timer.since_ms + timeout_ms;
        if now_ms < due_ms {
            self.timer.slot.arm(due_ms, cx);
            return Poll::Pending;
        }
        if activity == Activity::Write {
            return self.check_read_rate(cx);
        }
        if activity == Activity::Idle && self.stream.may_read_now() {
            // The next request has arrived at the last moment.
            return self.poll_again(cx);
        }
        if is_idle && self.becomes_late() {
            self.late = Some(LateConnection::new(&self.edge));
            return self.poll_again(cx);
        }
        self.next = Next::Close;
        if activity == Activity::Request && !is_handshaking {
            self.with_out(cx, |_, out| out.fail(&HttpError::Timeout))?;
            // The response has to be written before the connection closes.
            return self.poll_again(cx);
        }
        Poll::Ready(Ok(()))
    }

    /// How long the connection may be idle while the node stops. The time before the stop does not count.
    fn idle_timeout_in_stop_ms(&mut self, now_ms: Millis) -> Millis {
        if self.late.is_some() {
            return LATE_IDLE_MS.min(self.edge.node.config.shutdown_grace_ms / 2);
        }
        if !std::mem::replace(&mut self.timer.has_idled_in_stop, true) {
            self.timer.since_ms = now_ms;
        }
        STOP_IDLE_MS
    }

    /// Whether a stop keeps this idle connection to refuse its next request. One that crosses the close gets no
    /// response, which some clients do not retry. Without a cluster, nobody would serve during that wait.
    fn becomes_late(&self) -> bool {
        self.edge.node.is_stopping() && self.edge.node.cluster.is_some() && self.late.is_none()
    }

    /// Ends the connection if the client has read too little during the last timeout. The messages in its unsent
    /// responses are requeued. A pause is fine if the average is high enough.
    fn check_read_rate(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), Abort>> {
        let config = &self.edge.node.config;
        let min_bytes = (config.min_read_rate * config.idle_timeout_ms / 1000).max(1);
        if self.timer.written_bytes < min_bytes {
            self.edge.metrics.counters_mut().slow_readers += 1;
            let reason = "its client reads more slowly than QUEEN_HTTP_MIN_READ_RATE";
            refusal_log::warn(address_of(&self.stream), "closed an HTTP connection", reason);
            self.stream.abandon();
            return Poll::Ready(Err(Abort));
        }
        self.timer.written_bytes = 0;
        self.timer.since_ms = self.edge.now_ms();
        self.timer.slot.arm(self.timer.since_ms + config.idle_timeout_ms, cx);
        Poll::Pending
    }
}
