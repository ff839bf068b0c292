//! A Kafka connection: reads frames, starts their handlers in order, and sends the responses in that order.
//!
//! One request is handled at a time. Produce requests are the exception: the next one starts as soon as the log has the
//! batches of the one before, so that several share a commit.

mod input;
mod output;
mod timing;

use std::{
    collections::VecDeque,
    future::poll_fn,
    hash::{BuildHasher, BuildHasherDefault, DefaultHasher},
    io, mem,
    net::SocketAddr,
    rc::Rc,
    task::{Context, Poll, ready},
    time::Duration,
};

use futures_util::future::LocalBoxFuture;
use queen_coop as coop;
use queen_runtime::{self as rt, Deadline};
use queen_wire::kafka::{Api, DecodeError, LENGTH_BYTES};

pub(super) use self::input::{RESERVED_BYTES, RequestMemory};
use self::{
    input::{Input, REQUESTS_MAX, ReadLimit},
    output::Output,
    timing::Timing,
};
use super::{
    Host, Kafka,
    client::{Client, Wait},
    handlers::{self, Hangup, Reply},
    host::Millis,
    observation::RequestStart,
    throttle,
};
use crate::{
    net::{stream::Stream, timeouts::Slot},
    slow::Cause,
};

const LOG_TARGET: &str = "queen_data::kafka::connection";

/// The maximum size of a request from a client that has not authenticated.
const ANONYMOUS_FRAME_BYTES_MAX: usize = 64 * 1024;

/// The maximum size of the requests behind one that is parked.
const PARKED_BYTES_MAX: usize = 2 * 1024 * 1024;

/// The time for the TLS handshake and the first frame, and for authentication.
const FIRST_FRAME_MS: u64 = 10_000;
const AUTHENTICATION_MS: u64 = 30_000;
/// The time for a frame to arrive, from its first byte on.
const FRAME_MS: u64 = 30_000;
/// How long a client may leave a response unread, and how long it may send nothing.
const UNREAD_MS: u64 = 60_000;
const IDLE_MS: u64 = 600_000;

/// How often a connection checks whether the shard has memory for its request again.
const MEMORY_CHECK_MS: u64 = 5;

/// How long a client has to read its last response. Some lose it if the connection closes at once.
const LINGER: Duration = Duration::from_millis(100);

/// How long a stopping broker goes on reading from a producer with `acks=0` that has requests in progress.
const BACKLOG_MS: u64 = 2000;

/// What a request costs of the budget, besides its parts and its bytes.
const REQUEST_UNITS: usize = 2;

/// A request in progress, with the size of its frame and its start. A request that is parked has let go of its frame.
type Pending<'c> = (LocalBoxFuture<'c, Result<Reply<'c>, Hangup>>, usize, Option<RequestStart>);

struct Connection<'c, H: Host> {
    client: &'c Client<'c, H>,
    stream: Stream,
    input: Input,
    output: Output,
    /// The request whose handler is running.
    current: Option<Pending<'c>>,
    /// Produce requests before it, which wait for their commits.
    committing: VecDeque<Pending<'c>>,
    opened_ms: Millis,
    /// When a frame was last completed or bytes were last sent. `None` before the first frame.
    active_ms: Option<Millis>,
    /// When the incomplete frame began.
    partial_since_ms: Millis,
    /// When it stops reading, once the broker stops.
    last_read_ms: Option<Millis>,
    /// The timer for timeouts, and a precise one for the end of a pause.
    timeout: Rc<Slot>,
    pause: Deadline,
    /// Woken when the users change, if there are any.
    users_changed: Option<Rc<Slot>>,
    /// Whether the TLS handshake, in which the client may show a certificate, has yet to end.
    awaits_certificate: bool,
    /// Whether it has yet to send the response to a change of credentials.
    is_altering_credentials: bool,
    /// Whether the last response says why the connection ends.
    has_final_response: bool,
    /// Whether the budget has ended the last round. Then the requests that have arrived go on before more are read.
    is_interrupted: bool,
    /// Present if the shard keeps its slow requests.
    timing: Option<Timing<'c>>,
}

/// Serves a connection until it ends.
pub(super) async fn serve(kafka: &Rc<Kafka<impl Host>>, stream: Stream, address: SocketAddr, listener: usize) {
    rt::name_task("kafka");
    let (client, timeouts) = (Client::new(kafka, address, listener), kafka.host.timeouts());
    let (slot, timeout) = timeouts.add_slot();
    let (watch, users_changed) = kafka.logins.as_ref().map(|logins| logins.connections.add_slot()).unzip();
    let mut connection = Connection {
        client: &client,
        stream,
        input: Input::new(Rc::clone(&kafka.memory)),
        output: Output::default(),
        current: None,
        committing: VecDeque::new(),
        opened_ms: kafka.host.now_ms(),
        active_ms: None,
        partial_since_ms: 0,
        last_read_ms: None,
        timeout,
        pause: Deadline::default(),
        users_changed,
        awaits_certificate: client.listener().has_client_ca(),
        is_altering_credentials: false,
        has_final_response: false,
        is_interrupted: false,
        timing: kafka.host.slow_requests().map(Timing::new),
    };
    let ended = poll_fn(|cx| connection.poll(cx)).await;
    timeouts.remove_slot(slot);
    if let (Some(logins), Some(watch)) = (&kafka.logins, watch) {
        logins.connections.remove_slot(watch);
    }
    match ended {
        Ok(()) => connection.linger().await,
        Err(error) if error.kind() == io::ErrorKind::InvalidData => {
            drop(connection);
            let hint = match error.get_ref().and_then(|error| error.downcast_ref()) {
                Some(rustls::Error::InvalidCertificate(_)) => {
                    "a client's certificate must be a valid one of version 3 from the client CA, and allow client authentication"
                }
                _ => "clients need security.protocol=SSL or SASL_SSL, and must trust the certificate",
            };
            kafka.warn(address.ip(), "TLS failed on the Kafka port", format_args!("{error}; {hint}"));
        }
        Err(error) => {
            drop(connection);
            tracing::debug!(target: LOG_TARGET, from = %address, %error, "Kafka connection ended");
        }
    }
    // The connection is dropped, so neither its socket nor a claim in progress outlasts this.
    client.share_sessions.close(kafka).await;
}

impl<'c, H: Host> Connection<'c, H> {
    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let host = self.client.kafka.host();
        let now_ms = host.now_ms();
        if host.refuses_clients() {
            return Poll::Ready(Err(io::Error::other("the store has users, and this broker lacks QUEEN_USERS")));
        }
        if self.client.kafka.sends_clients_away() {
            return Poll::Ready(Err(io::Error::other("only other brokers have the database")));
        }
        if host.is_stopping() {
            let is_busy = self.input.held_bytes() > 0;
            let backlog_ms = if is_busy && self.client.throttle.has_unacked.get() { BACKLOG_MS } else { 0 };
            if *self.last_read_ms.get_or_insert(now_ms + backlog_ms) <= now_ms {
                self.client.is_leaving.set(true);
            }
        }
        if !self.client.is_leaving.get() && self.client.sasl.borrow().closes_ms().is_some_and(|at_ms| at_ms <= now_ms) {
            self.hang_up(Hangup::Routine("its credential has expired"));
        }
        loop {
            if self.is_shut_out(cx) {
                self.report(Hangup::Routine("its credential is removed"));
                return Poll::Ready(Ok(()));
            }
            self.pause.set(None);
            let may_read_more = mem::take(&mut self.is_interrupted) || self.read(cx, now_ms)?;
            let has_served = self.serve_requests(cx, now_ms);
            self.is_interrupted = coop::is_spent() && self.current.is_some();
            let has_written = self.write(cx, now_ms)?;
            ready!(rt::poll_budget(cx));
            if may_read_more || has_served || has_written {
                continue;
            }
            if self.client.is_leaving.get() && !self.has_requests() && self.output.is_empty() {
                return Poll::Ready(Ok(()));
            }
            let due_ms = self.due_ms(now_ms);
            if due_ms <= now_ms {
                return Poll::Ready(Err(io::ErrorKind::TimedOut.into()));
            }
            let last_read_ms = self.last_read_ms.filter(|&last_ms| now_ms < last_ms);
            let closes_ms = self.client.sasl.borrow().closes_ms().filter(|&at_ms| now_ms < at_ms);
            self.timeout.arm(last_read_ms.into_iter().chain(closes_ms).fold(due_ms, Millis::min), cx);
            if self.pause.poll(cx).is_pending() {
                return Poll::Pending;
            }
            break;
        }
        cx.waker().wake_by_ref();
        Poll::Pending
    }

    /// Whether the client has lost its credential. It gets no more responses then, except to the request that may have
    /// removed it.
    fn is_shut_out(&mut self, cx: &Context<'_>) -> bool {
        let Some(users_changed) = &self.users_changed else { return false };
        users_changed.arm(Millis::MAX, cx);
        self.is_altering_credentials &= self.current.is_some() || !self.output.is_empty();
        !self.is_altering_credentials && self.client.sasl.borrow().is_revoked()
    }

    fn has_requests(&self) -> bool {
        self.current.is_some() || !self.committing.is_empty() || !self.input.frames.is_empty()
    }

    /// When the connection times out.
    fn due_ms(&self, now_ms: Millis) -> Millis {
        let by_activity = match self.active_ms {
            None => self.opened_ms + FIRST_FRAME_MS,
            Some(active_ms) if !self.output.is_empty() => active_ms + UNREAD_MS,
            // The client is waiting for the broker.
            Some(_) if self.has_requests() => return now_ms + IDLE_MS,
            Some(active_ms) if self.input.has_partial_frame() => self.partial_since_ms.max(active_ms) + FRAME_MS,
            Some(active_ms) => active_ms + IDLE_MS,
        };
        if self.client.is_trusted() { by_activity } else { by_activity.min(self.opened_ms + AUTHENTICATION_MS) }
    }

    fn pause_until(&mut self, until_ms: Millis) {
        self.pause.set(Some(self.client.kafka.host.instant(until_ms)));
    }

    fn is_throttled(&self, now_ms: Millis) -> bool {
        let has_to_wait = self.client.throttle.is_paused(now_ms)
            || self.client.throttle.was_held.get() && !self.committing.is_empty()
            || self.input.is_receiving(Api::Produce) && throttle::has_long_wait(self.client, now_ms);
        has_to_wait && self.last_read_ms.is_none()
    }

    /// Reads once, if there is room. Returns whether anything has happened.
    fn read(&mut self, cx: &mut Context<'_>, now_ms: Millis) -> io::Result<bool> {
        let client = self.client;
        if client.is_leaving.get() {
            return Ok(false);
        }
        if self.awaits_certificate {
            if self.stream.poll_handshake(cx)?.is_pending() {
                return Ok(false);
            }
            self.awaits_certificate = false;
            client.sasl.borrow_mut().certificate = self.stream.client_certificate();
        }
        if matches!(self.current, Some((_, 0, _))) && self.input.held_bytes() > PARKED_BYTES_MAX {
            // What is piled up behind a parked request would keep memory from other clients for minutes.
            self.hang_up(Hangup::Routine("it has sent too much behind a request that waits for its group"));
            return Ok(true);
        }
        if self.is_throttled(now_ms) && self.input.can_rest() {
            // Its backlog stays in the socket, where it takes no memory from other tenants.
            self.active_ms = Some(now_ms);
            self.pause_until(client.throttle.wake_ms(now_ms));
            return Ok(false);
        }
        let shared = client.kafka.shared();
        let (turns, hasher) = (&shared.holding_turns, BuildHasherDefault::<DefaultHasher>::new());
        let own_turns = || &turns[hasher.hash_one(client.credential()) as usize % turns.len()];
        let has_unacked = client.throttle.has_unacked.get();
        let room_bytes = match self.input.reserve(has_unacked, &shared.holding, own_turns, now_ms) {
            ReadLimit::Available(bytes) => bytes,
            ReadLimit::ConnectionIsFull => return Ok(false),
            ReadLimit::NodeIsFull => {
                if self.stream.has_plaintext() || self.stream.may_read_now() {
                    // The delay is not the client's fault.
                    self.active_ms = Some(now_ms);
                }
                self.pause_until(now_ms + MEMORY_CHECK_MS);
                return Ok(false);
            }
        };
        // Of a client that has to wait, no more is taken than it may always hold.
        let room_bytes = if self.is_throttled(now_ms) { room_bytes.min(RESERVED_BYTES) } else { room_bytes };
        let (bytes_max, limit) = match client.is_trusted() {
            true => (client.kafka.config.max_request_bytes as usize, "QUEEN_KAFKA_MAX_REQUEST_BYTES"),
            false => (ANONYMOUS_FRAME_BYTES_MAX, "before authentication"),
        };
        let (mut scratch, is_at_start) = (client.kafka.host.scratch().borrow_mut(), !self.input.has_partial_frame());
        let read = match self.input.poll_read(cx, &mut self.stream, &mut scratch, room_bytes, bytes_max) {
            Poll::Pending => return Ok(false),
            // A producer with acks=0 may be long gone when its requests have their turn.
            Poll::Ready(Err(error)) if error.raw_os_error().is_some() && self.has_requests() => Ok(0),
            Poll::Ready(read) => read?,
        };
        if let Some(timing) = &mut self.timing {
            timing.has_read(&self.stream, self.input.frames.len(), self.input.has_partial_frame());
        }
        if is_at_start {
            self.partial_since_ms = now_ms;
        }
        client.is_leaving.set(!matches!(read, Ok(1..)));
        if let Err(DecodeError::FrameLength(length)) = read {
            self.report(bad_length(length, bytes_max, limit));
        }
        Ok(true)
    }

    /// Moves the requests on as far as they can go. Returns whether any has moved.
    fn serve_requests(&mut self, cx: &mut Context<'_>, now_ms: Millis) -> bool {
        let mut has_moved = false;
        for _ in 0..REQUESTS_MAX {
            if self.current.is_none() {
                self.start_request(now_ms);
            }
            let (reply, request, has_committed) = if let Some((handler, ..)) = self.committing.front_mut()
                && let Poll::Ready(reply) = handler.as_mut().poll(cx)
            {
                (reply, self.committing.pop_front(), true)
            } else if let Some((handler, ..)) = &mut self.current
                && let Poll::Ready(reply) = handler.as_mut().poll(cx)
            {
                (reply, self.current.take(), false)
            } else {
                if let Some(timing) = &mut self.timing {
                    timing.waits(match self.client.wait.get() {
                        Wait::For(_) if coop::is_spent() => Wait::For(Cause::Work),
                        wait => wait,
                    });
                }
                break;
            };
            let (_, frame_bytes, start) = request.expect("just polled");
            self.time_reply(&reply, has_committed);
            self.take_reply(reply, frame_bytes, start);
            (has_moved, self.active_ms) = (true, Some(now_ms));
            coop::spend(REQUEST_UNITS);
            if coop::is_spent() {
                break;
            }
        }
        has_moved
    }

    fn start_request(&mut self, now_ms: Millis) {
        let Some(frame) = self.input.frames.front() else { return };
        let is_produce = frame.starts_with(&Api::Produce.key().to_be_bytes());
        let is_paused = self.client.throttle.is_paused(now_ms) && throttle::carries_messages(frame);
        if is_paused && !self.client.is_leaving.get() && self.last_read_ms.is_none() {
            self.pause_until(self.client.throttle.wake_ms(now_ms));
        } else if !self.output.is_full() && self.committing.len() < if is_produce { REQUESTS_MAX } else { 1 } {
            let (frame_bytes, frame) = (LENGTH_BYTES + frame.len(), self.input.frames.pop_front().expect("just seen"));
            let start = RequestStart::now(&frame).filter(|_| !self.client.sasl.borrow().expects_bare_message());
            if let Some(timing) = &mut self.timing {
                timing.starts(self.client, &frame);
            }
            self.is_altering_credentials |= frame.starts_with(&Api::AlterUserScramCredentials.key().to_be_bytes());
            if is_produce && self.client.kafka.shared().hangs.has_just_woken(now_ms) {
                self.client.awareness.has_given_up.set(self.stream.has_ended_now());
            }
            self.client.has_dialled(self.stream.server_name());
            self.current = Some((Box::pin(handlers::handle(self.client, frame)), frame_bytes, start));
            self.active_ms = Some(now_ms);
        }
    }

    fn time_reply(&mut self, reply: &Result<Reply<'c>, Hangup>, has_committed: bool) {
        let Some(timing) = &mut self.timing else { return };
        match reply {
            Ok(Reply::AfterCommit(_)) => timing.commits(self.client),
            Ok(Reply::Parked(_)) => self.client.wait.set(Wait::Wished),
            Ok(Reply::Now(frame) | Reply::Last(frame, _)) => {
                timing.ends(self.client, has_committed, frame.chunks.iter().map(|chunk| chunk.len()).sum());
            }
            Err(_) => timing.ends(self.client, has_committed, 0),
        }
    }

    fn take_reply(&mut self, reply: Result<Reply<'c>, Hangup>, frame_bytes: usize, start: Option<RequestStart>) {
        if let (Ok(Reply::Now(_) | Reply::Last(..)), Some(start)) = (&reply, start) {
            self.client.kafka.counters.borrow_mut().request_times.record(start);
        }
        match reply {
            Ok(Reply::AfterCommit(rest)) => return self.committing.push_back((rest, frame_bytes, start)),
            Ok(Reply::Now(frame)) => self.output.push(frame),
            Ok(Reply::Parked(rest)) => self.current = Some((rest, 0, start)),
            Ok(Reply::Last(frame, hangup)) => {
                self.has_final_response = true;
                self.output.push(frame);
                self.hang_up(hangup);
            }
            Err(hangup) => self.hang_up(hangup),
        }
        self.input.release(frame_bytes);
    }

    /// Starts no more requests. Those that have started are still answered.
    fn hang_up(&mut self, hangup: Hangup) {
        self.report(hangup);
        self.input.frames.clear();
        self.client.is_leaving.set(true);
    }

    fn report(&self, hangup: Hangup) {
        let (kafka, from) = (self.client.kafka, self.client.address.ip());
        match hangup {
            Hangup::Routine(reason) => tracing::debug!(
                target: LOG_TARGET,
                %from, "closing a Kafka connection: {reason}"
            ),
            Hangup::Fault { event, reason } => {
                kafka.counters.borrow_mut().connections_failed += 1;
                kafka.warn(from, event, reason);
            }
        }
    }

    /// Writes once. Returns whether the socket has taken anything.
    fn write(&mut self, cx: &mut Context<'_>, now_ms: Millis) -> io::Result<bool> {
        if self.output.is_empty() {
            return Ok(false);
        }
        self.timing.iter_mut().for_each(|timing| timing.writing(Cause::Socket));
        let written = self.output.poll_write(cx, &mut self.stream);
        if let Some(timing) = &mut self.timing {
            timing.writing(Cause::Work);
            if self.output.is_empty() {
                timing.written();
            }
        }
        match written {
            Poll::Pending => return Ok(false),
            // The client has gone, but the rest of its records may still be read.
            Poll::Ready(Err(_)) if self.client.throttle.has_unacked.get() => self.output = Output::default(),
            Poll::Ready(written) => written?,
        }
        self.active_ms = Some(now_ms);
        Ok(true)
    }

    /// Waits a moment for the client to close too. Closing with unread input would reset the connection, and the kernel
    /// would drop the last responses.
    async fn linger(mut self) {
        if self.has_final_response {
            rt::sleep(LINGER).await;
        }
        self.stream.finish();
        let scratch = self.client.kafka.host.scratch();
        let discard_input = async {
            while let Ok(1..) = poll_fn(|cx| self.stream.poll_read_raw(cx, &mut scratch.borrow_mut())).await {
                rt::yield_if_spent().await;
            }
        };
        rt::timeout(LINGER, discard_input).await;
    }
}

/// The likely mistake behind the length of a frame that is out of range.
fn bad_length(length: i32, bytes_max: usize, limit: &str) -> Hangup {
    match length.to_be_bytes() {
        [0x16, 0x03, ..] => Hangup::fault(
            "TLS on the plain Kafka port",
            "set QUEEN_KAFKA_TLS_CERT and QUEEN_KAFKA_TLS_KEY, or use a security.protocol without SSL",
        ),
        // The health checks of load balancers do this.
        [b'G', b'E', b'T', b' '] | [b'H', b'E', b'A', b'D'] | [b'O', b'P', b'T', b'I'] => {
            Hangup::Routine("it speaks HTTP")
        }
        [b'A'..=b'Z', b'A'..=b'Z', b'A'..=b'Z', _] => {
            Hangup::fault("HTTP on the Kafka port", "the HTTP API is on PORT")
        }
        _ => Hangup::fault(
            "invalid Kafka frame",
            format_args!("its length is {length}, but must be 1 to {bytes_max} ({limit})"),
        ),
    }
}
