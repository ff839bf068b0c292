//! One client connection: reads requests, serves them in order, and writes their responses.
//!
//! [`serve`] is the connection's task; the listener starts it. It reads into a buffer that the whole shard shares,
//! serves every complete request in it, and sends all their responses in one write. The connection has buffers of its
//! own for three things only: an incomplete request, requests that it reads ahead while it waits for a response, and
//! responses that the socket does not accept at once.

mod affinity;
mod calls;
mod end;
mod excerpt;
mod feed;
mod head;
mod input;
mod key_wait;
mod large;
mod late;
mod pending;
mod read_ahead;
mod timeout;
mod timing;
mod unsent;

use std::{
    future::poll_fn,
    rc::Rc,
    task::{Context, Poll, ready},
    time::Instant,
};

use queen_coop as coop;
use queen_fabric::ShardId;
use queen_listener::{
    net::{requests::Reservation, stream::Stream, tenant::ConnectionTenant},
    slow::Cause,
};
use queen_runtime as rt;
use queen_wire::http::{CONTINUE, Decoded, Method, Phase, Pipeline};

pub(super) use self::late::LateConnection;
use self::{
    affinity::Affinity,
    head::HeadCheck,
    input::Input,
    key_wait::UnverifiedRequest,
    large::Weight,
    timeout::{Activity, Timer},
    timing::{Handled, Timing},
};
use crate::{
    http::{
        Edge,
        call::{Frame, HandlerOutcome, HeadNotes, PendingResponse, ResponseBuffer, Work, out::Unsent},
        client::Client,
        exchange::Feed,
        links::AdmittedLink,
        observe::is_probe,
        routes::Route,
    },
    peers,
    rembus::handshake,
    shard::{
        error::ApiError,
        protocol::{Ask, MovedConnection},
        refusal_log::{self, address_of},
    },
};

/// The response that turns a connection into a peer link.
const SWITCHING: &[u8] = b"HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\nUpgrade: queen-peer/1\r\n\r\n";

/// What a request costs besides its bytes and items.
const REQUEST_UNITS: usize = 2;

/// Once this many response bytes are waiting, they are written before the next pipelined request is served.
const FLUSH_BYTES: usize = 256 * 1024;

/// A request with a body of at most this size is served whatever the budgets say.
const UNCHARGED_BODY_BYTES: usize = 1024;

/// Serves a connection until either side closes it. `late` is present if the node was shutting down when it accepted
/// the connection. Such a connection can become a peer link or bring replies; all other requests on it are refused. If it has
/// `moved` here, that is its tenant and the shard that has accepted it.
pub(crate) async fn serve(
    edge: Rc<Edge>,
    stream: Stream,
    late: Option<LateConnection>,
    moved: Option<(ConnectionTenant, ShardId)>,
) {
    rt::name_task("http");
    let mut connection = Connection::new(&edge, stream, late, moved);
    while poll_fn(|cx| connection.poll_serve(cx)).await.is_ok() {
        let waited = match std::mem::replace(&mut connection.next, Next::Read) {
            // `poll_serve` does these itself.
            Next::Read | Next::Serve => Ok(()),
            Next::ServeLarge => Box::pin(connection.serve_large()).await,
            Next::AwaitResponse(pending) => connection.await_response(pending).await,
            Next::AwaitKey(request) => connection.await_key(request).await,
            Next::AwaitKeyOfHead(until) => {
                connection.await_key_of_head(until).await;
                Ok(())
            }
            Next::Upgrade(to) if to != edge.id() && connection.input.bytes.is_empty() => {
                return drop(edge.lanes.ask_parked(to, Ask::Link(Box::new(connection.stream.detach()))));
            }
            Next::Upgrade(_) => {
                let early = connection.input.take_rest();
                connection.timer.disarm();
                drop(connection.late.take());
                // Links are boxed, or every connection's task would have their size.
                return Box::pin(peers::serve(&edge, Rc::<Edge>::clone(&edge), &mut connection.stream, early)).await;
            }
            Next::Link(link) => {
                let early = connection.input.take_rest();
                connection.timer.disarm();
                return Box::pin(link.serve(&edge, &mut connection.stream, early)).await;
            }
            Next::Move { to, origin } => {
                let (stream, tenant) = (connection.stream.detach(), std::mem::take(&mut connection.tenant));
                let moved = MovedConnection { stream, tenant, origin };
                // The shard's admission bounds these, and one that is dropped is served all the same.
                return drop(edge.lanes.ask_parked(to, Ask::Move(Box::new(moved))));
            }
            Next::Close => return connection.end().await,
        };
        if waited.is_err() {
            return;
        }
    }
}

/// What the connection does once all responses so far are written.
enum Next {
    /// Read more bytes. If the client has sent its last one, close.
    Read,
    /// Serve the requests that it has read already.
    Serve,
    /// The same in slices.
    ServeLarge,
    /// Wait for a response, and watch the socket in the meantime. No other request is served until then.
    AwaitResponse(Box<PendingResponse>),
    /// Wait for the signing key of a request's token, if it needs one, and handle it in slices. No other request is served
    /// until then.
    AwaitKey(Box<UnverifiedRequest>),
    /// Wait until this many key fetches have ended, before the body of a request is read.
    AwaitKeyOfHead(u64),
    /// Become a peer link of this shard.
    Upgrade(ShardId),
    /// Become a link of a Rembus component.
    Link(Box<AdmittedLink>),
    /// Go on at another shard.
    Move { to: ShardId, origin: ShardId },
    /// Close gracefully.
    Close,
}

/// Whether the work that is running can pause.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Pace {
    AtOnce,
    InSlices,
}

/// The connection ends without another response: the client has disconnected or reads too slowly, the node has no room
/// for its responses, or the shutdown grace period has expired.
struct Abort;

struct Connection {
    edge: Rc<Edge>,
    stream: Stream,
    /// Present if the connection was accepted during shutdown, or left idle in it.
    late: Option<LateConnection>,
    input: Input,
    /// The memory of what was made from the request whose response is pending.
    copies: Reservation,
    unsent: Unsent,
    /// The ends of responses to `serve`, which go out with the next write.
    held_back: Vec<u8>,
    next: Next,
    timer: Timer,
    timing: Timing,
    tenant: ConnectionTenant,
    client: Client,
    affinity: Affinity,
}

impl Connection {
    fn new(
        edge: &Rc<Edge>,
        stream: Stream,
        late: Option<LateConnection>,
        moved: Option<(ConnectionTenant, ShardId)>,
    ) -> Self {
        let (tenant, origin) = moved.unzip();
        Self {
            stream,
            late,
            input: Input::new(edge),
            copies: edge.requests.reservation(),
            unsent: Unsent::default(),
            held_back: Vec::new(),
            next: Next::Read,
            timer: Timer::new(edge),
            timing: Timing::default(),
            tenant: tenant.unwrap_or_default(),
            client: Client::default(),
            affinity: Affinity::new(edge.id(), origin),
            edge: Rc::clone(edge),
        }
    }

    /// Reads, serves and writes. Ready once all responses are written and something else is next.
    fn poll_serve(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), Abort>> {
        loop {
            match &self.next {
                Next::Serve | Next::ServeLarge => {}
                Next::AwaitResponse(pending) if matches!(pending.work, Work::Feed) => {}
                _ => self.await_next_serve(cx)?,
            }
            ready!(self.poll_flush(cx))?;
            match self.next {
                Next::Read if self.input.has_ended => self.next = Next::Close,
                Next::Read
                    if self.input.is_between_requests()
                        && self.client.calls.is_empty()
                        && let Some((to, origin)) = self.affinity.take_move()
                        && !self.edge.node.is_stopping() =>
                {
                    self.next = Next::Move { to, origin };
                }
                Next::Read | Next::Serve if coop::is_spent() => return self.poll_again(cx),
                Next::Read => {
                    if self.poll_read(cx)?.is_pending() {
                        self.timing.starved();
                        let is_idle = self.input.is_between_requests() && !self.stream.is_handshaking();
                        return self.check_timeout(cx, if is_idle { Activity::Idle } else { Activity::Request });
                    }
                }
                Next::Serve => {
                    self.timing.resumed(&self.edge.slow, &self.stream);
                    self.with_out(cx, Self::serve_input_if_small)?;
                }
                Next::ServeLarge
                | Next::AwaitResponse(_)
                | Next::AwaitKey(_)
                | Next::AwaitKeyOfHead(_)
                | Next::Upgrade(_)
                | Next::Link(_)
                | Next::Move { .. }
                | Next::Close => {
                    return Poll::Ready(Ok(()));
                }
            }
        }
    }

    /// Lets other tasks run, then has this one polled again.
    fn poll_again(&mut self, cx: &Context<'_>) -> Poll<Result<(), Abort>> {
        // A deferred write wakes this task at the end of the turn. Another wake-up from here would come first, and the
        // poll would find the write still deferred.
        if !std::mem::take(&mut self.unsent.is_deferred) {
            cx.waker().wake_by_ref();
        }
        Poll::Pending
    }

    /// Reads once into the shard's buffer, and serves the complete requests.
    fn poll_read(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), Abort>> {
        let edge = Rc::clone(&self.edge);
        let mut scratch = edge.scratch.borrow_mut();
        let wanted = self.input.wanted_bytes().min(scratch.len());
        let resumed = self.timing.before_read();
        let read = ready!(self.stream.poll_read(cx, &mut scratch[..wanted]));
        if let Some(resumed) = resumed {
            self.timing.continued(&edge.slow, &self.stream, resumed);
        }
        Poll::Ready(match read {
            Err(error) => {
                refusal_log::warn_if_tls(&self.stream, &error);
                Err(Abort)
            }
            Ok(0) => {
                self.input.has_ended = true;
                Ok(())
            }
            Ok(n) => self.with_out(cx, |this, out| {
                if this.input.bytes.is_empty() && !this.input.is_large_with(n) {
                    this.serve_bytes(&scratch[..n], out);
                } else if this.input.keep(&scratch[..n], &edge.limits) {
                    this.serve_input_if_small(out);
                } else {
                    this.refuse(out);
                }
            }),
        })
    }

    /// Sends what `respond` writes into the shard's response buffer.
    fn with_out(
        &mut self,
        cx: &mut Context<'_>,
        respond: impl FnOnce(&mut Self, &mut ResponseBuffer),
    ) -> Result<(), Abort> {
        let edge = Rc::clone(&self.edge);
        let mut out = edge.out.borrow_mut();
        respond(self, &mut out);
        self.send(cx, &mut out)
    }

    fn serve_input_if_small(&mut self, out: &mut ResponseBuffer) {
        if self.input.is_large_with(0) || self.input.next_capacity().is_some() {
            self.next = Next::ServeLarge;
        } else {
            self.serve_input(Pace::AtOnce, out);
        }
    }

    /// Serves the complete requests in the connection's own buffer.
    fn serve_input(&mut self, pace: Pace, out: &mut ResponseBuffer) {
        let bytes = std::mem::take(&mut self.input.bytes);
        let (consumed, next) = self.serve_requests(&bytes, pace, out);
        self.input.bytes = bytes;
        if !self.input.discard(consumed, &self.edge.limits) && !matches!(next, Next::Close) {
            return self.refuse(out);
        }
        self.next = next;
    }

    /// Serves the complete requests in the shard's buffer, and keeps the rest of the bytes.
    fn serve_bytes(&mut self, bytes: &[u8], out: &mut ResponseBuffer) {
        let (consumed, next) = self.serve_requests(bytes, Pace::AtOnce, out);
        match next {
            Next::Close => {}
            Next::Read | Next::AwaitKeyOfHead(_) => {
                if !self.input.keep(&bytes[consumed..], &self.edge.limits) {
                    return self.refuse(out);
                }
            }
            // An error would be taken for the response to the request that has started. And small requests are not refused
            // because they had to let others go first.
            Next::Serve
            | Next::ServeLarge
            | Next::AwaitResponse(_)
            | Next::AwaitKey(_)
            | Next::Upgrade(_)
            | Next::Move { .. }
            | Next::Link(_) => {
                self.input.keep_ahead(&bytes[consumed..], &self.edge.limits);
            }
        }
        self.next = next;
    }

    /// Serves the complete requests at the start of `bytes`. Returns how many bytes they took, and what comes next.
    fn serve_requests(&mut self, bytes: &[u8], pace: Pace, out: &mut ResponseBuffer) -> (usize, Next) {
        let edge = Rc::clone(&self.edge);
        let mut consumed = 0;
        let mut started = Instant::now();
        let refuses_bodies = self.late.is_some() && !edge.node.has_last_calls();
        let mut pipeline = Pipeline::<HeadNotes>::default();
        let next = loop {
            let (decoded, notes) = pipeline.decode(&mut self.input.decoder, &bytes[consumed..], &edge.limits);
            match decoded {
                Decoded::NeedMore { consumed: taken } => {
                    consumed += taken;
                    if consumed == bytes.len() && self.input.decoder.phase() == Phase::Idle {
                        self.timing.idle();
                    } else {
                        self.timing.incomplete(&edge.slow, &self.stream, started);
                    }
                    if refuses_bodies && matches!(self.input.decoder.phase(), Phase::Body { .. }) {
                        // The request is refused whatever its body is, so the response does not wait for the body.
                        out.reply(&Frame::last(started), &ApiError::stopping().into());
                        break Next::Close;
                    }
                    break self.check_head(&bytes[consumed..], out);
                }
                Decoded::ExpectContinue if refuses_bodies => {
                    out.reply(&Frame::last(started), &ApiError::stopping().into());
                    break Next::Close;
                }
                Decoded::ExpectContinue => {
                    self.timing.incomplete(&edge.slow, &self.stream, started);
                    let next = self.check_head(&bytes[consumed..], out);
                    if !matches!(next, Next::Close) {
                        out.append_raw(CONTINUE);
                    }
                    break next;
                }
                Decoded::Failed(error) => {
                    edge.metrics.counters_mut().malformed += 1;
                    refusal_log::warn(address_of(&self.stream), "refused an invalid HTTP request", error);
                    out.fail(&error);
                    break Next::Close;
                }
                Decoded::Request { request, consumed: taken } if let Some(shard) = edge.shard_of_link(&request) => {
                    out.append_raw(SWITCHING);
                    consumed += taken;
                    break Next::Upgrade(shard);
                }
                Decoded::Request { request, consumed: taken }
                    if self.late.is_some() && !is_probe(request.path) && !edge.brings_last_replies(&request) =>
                {
                    let frame = Frame { head_only: request.method == Method::Head, ..Frame::last(started) };
                    out.reply(&frame, &ApiError::stopping().into());
                    consumed += taken;
                    break Next::Close;
                }
                Decoded::Request { request, consumed: taken } if edge.rembus.is_link(&request) => {
                    consumed += taken;
                    let is_local = self.stream.tcp().is_local();
                    match handshake::check(&request).and_then(|()| edge.admit_link(&request, is_local)) {
                        Ok(link) => {
                            out.append_raw(&handshake::switching(&request));
                            break Next::Link(Box::new(link));
                        }
                        Err(error) => {
                            refusal_log::warn(address_of(&self.stream), "refused a Rembus link", &error);
                            let frame = Frame { head_only: request.method == Method::Head, ..Frame::last(started) };
                            out.reply(&frame.with_header_lines(handshake::header_lines(&error)), &error.into());
                            break Next::Close;
                        }
                    }
                }
                Decoded::Request { request, consumed: taken } => {
                    let weight = Weight::of(&request, &edge.limits);
                    if let Some(refusal) = lack_of_room(&edge, weight) {
                        out.reply(&Frame::last(started), &refusal.into());
                        break Next::Close;
                    }
                    self.input.head_check = HeadCheck::Due;
                    // A copy does not say where it came from, so a sender that is refused has to be refused now.
                    if weight.needs_slices && pace == Pace::AtOnce && edge.check_sender(&request, Route::None).is_ok() {
                        consumed += taken;
                        self.timer.activity = Activity::Serving;
                        self.timing.idle();
                        break defer(UnverifiedRequest::new(&edge, &request, weight, started, 0), started, out);
                    }
                    let keep_alive = request.keep_alive && !edge.node.is_stopping();
                    // Handlers would ask the socket, which does not know that TLS has ended.
                    let notes = notes.filter(|_| !self.input.has_ended);
                    let (route, outcome) =
                        edge.handle(&request, notes, started, &self.stream, (&self.tenant, &self.client), out);
                    self.affinity.note(&edge);
                    if !matches!(outcome, HandlerOutcome::Pending(PendingResponse { work: Work::Feed, .. })) {
                        self.client.feed.update(Feed::pause);
                    }
                    consumed += taken;
                    // The next request gets its own timeout. Only the pieces of one request share a timeout.
                    self.timer.activity = Activity::Serving;
                    let ended = Instant::now();
                    let (took, handled) = (ended - started, Handled { request: &request, route, started, ended });
                    coop::spend(REQUEST_UNITS);
                    match outcome {
                        HandlerOutcome::Pending(pending) => {
                            self.timing.parked(&edge, &self.stream, &handled, &pending);
                            self.copies.set_ephemeral(weight.is_ephemeral);
                            self.copies.resize(pending.memory_bytes(weight.bytes));
                            break Next::AwaitResponse(Box::new(pending));
                        }
                        HandlerOutcome::KeyPending { until } => {
                            self.timing.idle();
                            break defer(UnverifiedRequest::new(&edge, &request, weight, started, until), started, out);
                        }
                        HandlerOutcome::Done => {
                            edge.metrics.observe_request(route as usize, took);
                            self.timing.answered(&edge, &self.stream, &handled, out.bytes().len());
                        }
                    }
                    started = ended;
                    if !keep_alive || self.tenant.is_refused() {
                        break Next::Close;
                    }
                    if out.bytes().len() >= FLUSH_BYTES || coop::is_spent() && consumed < bytes.len() {
                        break Next::Serve;
                    }
                }
            }
        };
        (consumed, next)
    }

    /// What follows a request that had to wait. `keep_alive` is false if its response was the last one.
    fn next_after_wait(&self, keep_alive: bool) -> Next {
        if !keep_alive || self.tenant.is_refused() {
            Next::Close
        } else if self.input.bytes.is_empty() {
            Next::Read
        } else {
            Next::Serve
        }
    }

    /// Refuses a request because the node has no memory for the rest of it.
    fn refuse(&mut self, out: &mut ResponseBuffer) {
        drop(self.input.take_rest());
        self.input.is_cut_off = true;
        out.reply(&Frame::last(Instant::now()), &ApiError::buffered().into());
        self.next = Next::Close;
    }
}

/// The error for a request that the node's budgets have no room for.
fn lack_of_room(edge: &Edge, weight: Weight) -> Option<ApiError> {
    if weight.bytes <= UNCHARGED_BODY_BYTES {
        None
    } else if !(edge.requests.has_room_for_small() || weight.is_ephemeral && edge.requests.has_room_for_ephemeral(0)) {
        // Even if its body is charged already: the work on many small items takes ten times as much.
        Some(ApiError::buffered())
    } else {
        // Its response could be large too, and could not be refused once the work is done.
        edge.node.unsent.is_overdrawn().then(ApiError::unsent)
    }
}

/// Goes on with the copy of a request, or refuses it if there was no room for one.
fn defer(copy: Result<UnverifiedRequest, ApiError>, started: Instant, out: &mut ResponseBuffer) -> Next {
    copy.map(|request| Next::AwaitKey(Box::new(request))).unwrap_or_else(|error| {
        out.reply(&Frame::last(started), &error.into());
        Next::Close
    })
}

impl Drop for Connection {
    fn drop(&mut self) {
        self.unsent.finish_deliveries(&self.edge);
        self.timing.written(&self.edge.slow, Cause::Socket);
        self.timer.remove(&self.edge);
        if self.stream.is_handshaking() {
            self.edge.metrics.counters_mut().failed_handshakes += 1;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each connection has one, also while it is idle or its pop waits.
    #[test]
    fn the_task_of_a_connection_is_small() {
        fn future_bytes<F>(
            _: impl Fn(Rc<Edge>, Stream, Option<LateConnection>, Option<(ConnectionTenant, ShardId)>) -> F,
        ) -> usize {
            size_of::<F>()
        }
        let bytes = future_bytes(serve);
        assert!(bytes <= 2048, "{bytes} bytes: box what few connections need");
    }
}
