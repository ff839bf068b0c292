//! One link: reads messages from its WebSocket, writes what the router sends, and closes it as RFC 6455 says.

mod input;
mod outbox;
mod output;
mod silence;
mod throttle;

use std::{
    future::poll_fn,
    io,
    rc::Rc,
    task::{Context, Poll, ready},
    time::{Duration, Instant},
};

use futures_util::future::LocalBoxFuture;
use queen_coop as coop;
use queen_ids::TenantId;
use queen_listener::net::stream::Stream;
use queen_rembus::router::{DRAINED_REASON, Grant, LinkId, Source};
use queen_runtime as rt;
use queen_wire::websocket::{self, Fault, Part, Reader};

pub(super) use self::outbox::{Close, Outbox};
use self::{
    input::{Input, LOGIN_BYTES_MAX, MESSAGE_BYTES_MAX, UNCHARGED_BYTES},
    output::Output,
};
use super::Rembus;
use crate::shard::protocol::LinkEvent;

/// A link that is being closed is cut off if its peer reads nothing for this long.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(5);

/// How long a peer may go on sending after the close frame, and how long it may pause.
const LINGER: Duration = Duration::from_secs(10);
const LINGER_IDLE: Duration = Duration::from_secs(1);

/// The same pause while the broker stops.
const STOPPING_LINGER_IDLE: Duration = Duration::from_millis(100);

/// Who has dialled a link.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Side {
    /// A component, or a downstream broker.
    Peer,
    /// This broker. The other side is the upstream broker with this index.
    Upstream(usize),
}

/// Serves a link that a component has opened, until either side ends it. `early` has arrived already.
/// With a grant, the component is served without a proof of its name. `token_end` resolves when the token that the grant
/// comes from is no longer valid.
pub(crate) async fn serve(
    rembus: &Rc<Rembus>,
    stream: &mut Stream,
    early: Vec<u8>,
    grant: Option<Grant>,
    token_end: Option<impl Future<Output = ()> + 'static>,
) {
    let tenant = grant.as_ref().and_then(|grant| TenantId::parse(grant.tenant.as_ref()?.as_bytes()));
    rt::set_tenant(tenant.unwrap_or(TenantId::DEFAULT).turn_key());
    let (id, outbox) = rembus.add_link();
    outbox.needs_proof.set(grant.as_ref().is_none_or(|grant| grant.source == Source::Unproved));
    if let Some(identity) = grant.as_ref().and_then(|grant| grant.identity.as_deref()) {
        // The router says so too, but from another shard that comes after the first messages.
        rembus.set_principal(&outbox, identity.clone(), tenant.unwrap_or(TenantId::DEFAULT));
    }
    rembus.report(LinkEvent::Accepted(id, grant));
    let _watch = token_end.map(|token_end| {
        let rembus = Rc::clone(rembus);
        rt::spawn_local(async move {
            token_end.await;
            rembus.report(LinkEvent::TokenEnded(id));
        })
    });
    run(rembus, id, outbox, Side::Peer, stream, early).await;
}

/// Serves a link of either side.
pub(super) async fn run(
    rembus: &Rc<Rembus>,
    id: LinkId,
    outbox: Rc<Outbox>,
    side: Side,
    stream: &mut Stream,
    mut early: Vec<u8>,
) {
    rt::name_task("rembus link");
    let mut link = Link {
        rembus,
        id,
        side,
        outbox,
        // What a client sends is masked.
        reader: Reader::new(side == Side::Peer),
        rest: Vec::new(),
        has_unread_parts: false,
        slow_part: None,
        input: Input::default(),
        alive_at_bytes: 0,
        output: Output::new(side != Side::Peer),
        has_peer_closed: false,
        has_peer_drained: false,
        is_beyond_limit: false,
        pause_end: rt::Deadline::default(),
    };
    link.read(&mut early);
    drop(early);
    let served = poll_fn(|cx| link.poll(cx, stream)).await;
    link.slow_part = None;
    // The router has to learn of the end, whatever caused it.
    rembus.remove_link(id, link.has_peer_drained);
    if served.is_ok() {
        link.close(stream).await;
    }
}

struct Link<'a> {
    rembus: &'a Rc<Rembus>,
    id: LinkId,
    side: Side,
    outbox: Rc<Outbox>,
    reader: Reader,
    /// What is left of the last read: an incomplete frame head, or parts that the budget did not last for.
    rest: Vec<u8>,
    has_unread_parts: bool,
    /// Takes a part that is not quick, and gives the input back.
    slow_part: Option<LocalBoxFuture<'a, Result<Input, Close>>>,
    input: Input,
    /// How much of a large message had arrived at the last sign of life.
    alive_at_bytes: usize,
    output: Output,
    has_peer_closed: bool,
    /// Whether it has closed with [`DRAINED_REASON`].
    has_peer_drained: bool,
    /// Whether the peer has begun a message above the size limit of all brokers.
    is_beyond_limit: bool,
    /// When a frame that waits for a client quota is tried again.
    pause_end: rt::Deadline,
}

impl Link<'_> {
    /// Ready once the link is to be closed, or with an error if its connection has ended.
    fn poll(&mut self, cx: &mut Context<'_>, stream: &mut Stream) -> Poll<io::Result<()>> {
        let served = self.poll_frames(cx, stream);
        if let Some(pause_ms) = self.outbox.throttle.take_pause_ms() {
            self.pause_end = rt::Deadline::until(Instant::now() + Duration::from_millis(pause_ms));
            if self.pause_end.poll(cx).is_ready() {
                cx.waker().wake_by_ref();
            }
        }
        served
    }

    fn poll_frames(&mut self, cx: &mut Context<'_>, stream: &mut Stream) -> Poll<io::Result<()>> {
        while self.outbox.changed.poll_wait(cx).is_ready() {}
        self.outbox.is_woken.set(false);
        if self.outbox.is_dead() {
            if self.input.charged_bytes() == 0 {
                return Poll::Ready(Err(io::ErrorKind::TimedOut.into()));
            }
            self.outbox.abort(Close::new(websocket::POLICY_VIOLATION, "a large message arrives too slowly"));
        }
        loop {
            if self.outbox.close.get().is_some() {
                return Poll::Ready(Ok(()));
            }
            if self.outbox.throttle.is_holding() && !self.resume() {
                let _is_written = self.output.poll_write(cx, stream, self.rembus, &self.outbox)?;
                return Poll::Pending;
            }
            // Before any write, which would end the link if the peer has sent its last messages and gone.
            if self.has_unread_parts {
                if self.poll_unread(cx).is_ready() {
                    continue;
                }
                // Pongs are not read while the broker converts a large message.
                if self.slow_part.is_some() {
                    self.outbox.excuse_silence();
                }
                return Poll::Pending;
            }
            let _is_written = self.output.poll_write(cx, stream, self.rembus, &self.outbox)?;
            if self.outbox.is_paused() {
                self.outbox.excuse_silence();
                return Poll::Pending;
            }
            // Backpressure: stop reading from a peer that does not read its own messages.
            if self.outbox.is_full() || self.rembus.poll_room(cx).is_pending() {
                return Poll::Pending;
            }
            let shard = Rc::clone(&self.rembus.shard);
            let mut scratch = shard.scratch.borrow_mut();
            match stream.poll_read(cx, &mut scratch)? {
                Poll::Pending => return Poll::Pending,
                Poll::Ready(0) => return Poll::Ready(Err(io::ErrorKind::UnexpectedEof.into())),
                Poll::Ready(n) if self.rest.is_empty() => self.read(&mut scratch[..n]),
                Poll::Ready(n) => {
                    let mut bytes = std::mem::take(&mut self.rest);
                    bytes.extend_from_slice(&scratch[..n]);
                    self.read(&mut bytes);
                }
            }
        }
    }

    /// Passes on the frame that waits for a client quota, if it may go on now.
    fn resume(&mut self) -> bool {
        let (rembus, id) = (self.rembus, self.id);
        let Some(frame) = self.outbox.throttle.release(|| rembus.shard.now_ms()) else {
            // Pongs are not read now, so only a ping that cannot be written shows that the peer has gone.
            self.outbox.excuse_silence();
            return false;
        };
        self.has_unread_parts = true;
        self.slow_part = Some(Box::pin(async move {
            rembus.report_sliced(LinkEvent::Message(id, frame)).await;
            Ok(Input::default())
        }));
        true
    }

    /// Goes on with what has been read.
    fn poll_unread(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        if let Some(part) = &mut self.slow_part {
            match ready!(part.as_mut().poll(cx)) {
                Ok(input) => self.input = input,
                Err(close) => self.outbox.close(close),
            }
            self.slow_part = None;
            if self.outbox.throttle.is_holding() {
                return Poll::Ready(());
            }
        }
        ready!(rt::poll_budget(cx));
        ready!(self.rembus.poll_room(cx));
        self.has_unread_parts = false;
        let mut rest = std::mem::take(&mut self.rest);
        self.read(&mut rest);
        Poll::Ready(())
    }

    /// Passes on the complete messages as far as the budget lasts, and keeps the rest.
    fn read(&mut self, bytes: &mut [u8]) {
        self.outbox.has_received.set(true);
        self.outbox.liveness.note_progress();
        if let Err(close) = self.read_parts(bytes) {
            self.outbox.close(close);
        }
        if self.slow_part.is_some() {
            return;
        }
        // While a message holds memory that others could use, only its progress is a sign of life.
        let charged_bytes = self.input.charged_bytes();
        if !(self.alive_at_bytes.max(1)..self.alive_at_bytes + UNCHARGED_BYTES).contains(&charged_bytes) {
            self.alive_at_bytes = charged_bytes;
            self.outbox.silent_checks.set(0);
        }
    }

    fn read_parts(&mut self, mut bytes: &mut [u8]) -> Result<(), Close> {
        while self.outbox.close.get().is_none() {
            let needs_proof = self.outbox.needs_proof.get();
            let bytes_max = if needs_proof { LOGIN_BYTES_MAX } else { MESSAGE_BYTES_MAX };
            let part = self.reader.next(&mut bytes, bytes_max).map_err(|fault| {
                self.is_beyond_limit = fault == Fault::TooLarge && !needs_proof;
                close_for(fault, needs_proof)
            });
            match part? {
                None => {
                    self.rest = bytes.to_vec();
                    break;
                }
                Some(Part::Message { is_text, bytes, missing })
                    if !self.input.is_quick(is_text, bytes.len(), missing) =>
                {
                    self.take_slowly(is_text, bytes.to_vec(), missing)
                }
                Some(Part::Message { is_text, bytes, missing }) => {
                    if let Some(frame) = self.input.take(self.rembus, is_text, bytes, missing)? {
                        self.note_message(is_text);
                        if let Some(frame) = self.outbox.throttle.pass(frame, || self.rembus.shard.now_ms()) {
                            self.rembus.report(LinkEvent::Message(self.id, frame));
                        }
                    }
                }
                Some(Part::Ping(payload)) => self.output.pong(payload),
                Some(Part::Pong) => self.rembus.report(LinkEvent::Answered(self.id)),
                Some(Part::Close(code, reason)) => {
                    let code = code.unwrap_or(websocket::NORMAL);
                    self.has_peer_drained = reason == DRAINED_REASON;
                    if self.side != Side::Peer && (code > websocket::GOING_AWAY || is_warning(reason)) {
                        self.rembus.warn(format_args!("the broker above has closed the link with {code}: {reason}"));
                    }
                    self.has_peer_closed = true;
                    // The peer expects only the close frame now.
                    self.outbox.abort(Close::new(code, ""));
                }
            }
            if self.slow_part.is_some() || self.outbox.throttle.is_holding() || coop::is_spent() && !bytes.is_empty() {
                (self.rest, self.has_unread_parts) = (bytes.to_vec(), true);
                break;
            }
        }
        Ok(())
    }

    fn note_message(&mut self, is_text: bool) {
        self.output.is_text = is_text;
        self.alive_at_bytes = 0;
        self.outbox.silent_checks.set(0);
    }

    fn take_slowly(&mut self, is_text: bool, part: Vec<u8>, missing: Option<usize>) {
        if missing == Some(0) {
            self.note_message(is_text);
        }
        let (rembus, id, mut input) = (self.rembus, self.id, std::mem::take(&mut self.input));
        let outbox = Rc::clone(&self.outbox);
        self.slow_part = Some(Box::pin(async move {
            let frame = input.take_slowly(rembus, is_text, &part, missing).await?;
            if let Some(frame) = frame.and_then(|frame| outbox.throttle.pass(frame, || rembus.shard.now_ms())) {
                rembus.report_sliced(LinkEvent::Message(id, frame)).await;
            }
            Ok(input)
        }));
    }

    /// Sends what is left, then the close frame, and ends the connection.
    async fn close(mut self, stream: &mut Stream) {
        self.input = Input::default();
        if let Some(Close { code, reason }) = self.outbox.close.get().filter(|close| is_warning(&close.reason)) {
            let peer = stream
                .tcp()
                .peer_addr()
                .map_or_else(|_| "a peer without an address".to_owned(), |peer| peer.to_string());
            self.rembus.warn(format_args!("closing the link of {peer} with {code}: {reason}"));
        }
        loop {
            let before = self.output.total_bytes;
            let flush = poll_fn(|cx| self.output.poll_write(cx, stream, self.rembus, &self.outbox));
            match rt::timeout(FLUSH_TIMEOUT, flush).await {
                Some(Ok(())) => break,
                None if self.output.total_bytes > before => {}
                _ => return stream.abandon(),
            }
        }
        // RFC 6455 has the server close the TCP connection first.
        if self.side == Side::Peer {
            stream.finish();
        }
        if self.side != Side::Peer || !self.has_peer_closed || stream.may_read_now() {
            self.linger(stream).await;
        }
        if self.side != Side::Peer {
            stream.finish();
        }
    }

    /// Drops what arrives until the peer ends the connection. The kernel resets one that is closed with unread input, and
    /// a peer that is still sending would then never see the close frame.
    async fn linger(&self, stream: &mut Stream) {
        let (shard, until) = (&self.rembus.shard, Instant::now() + LINGER);
        while Instant::now() < until {
            let idle = if shard.node.is_stopping() { STOPPING_LINGER_IDLE } else { LINGER_IDLE };
            if self.is_beyond_limit {
                // Give the peer time to read the close frame, then let its send fail.
                return rt::sleep(idle).await;
            }
            let read = poll_fn(|cx| stream.poll_read_raw(cx, &mut shard.scratch.borrow_mut()));
            if !matches!(rt::timeout(idle, read).await, Some(Ok(1..))) {
                return;
            }
            rt::yield_if_spent().await;
        }
    }
}

fn close_for(fault: Fault, needs_proof: bool) -> Close {
    let reason = match fault {
        Fault::Protocol(rule) => rule.to_owned(),
        Fault::Encoding => "the reason of a close frame is not UTF-8".to_owned(),
        Fault::TooLarge if needs_proof => format!("a message may have {} KiB before the login", LOGIN_BYTES_MAX >> 10),
        Fault::TooLarge => format!("a message may have {} MiB", MESSAGE_BYTES_MAX >> 20),
    };
    Close::new(fault.close_code(), reason)
}

/// Whether the reason of a close frame belongs in the log.
fn is_warning(reason: &str) -> bool {
    !reason.is_empty() && reason != DRAINED_REASON
}
