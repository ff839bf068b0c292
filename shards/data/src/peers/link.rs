//! This shard's link to one other member, over which it sends the requests that the member owns.
//!
//! [`Links`](super::links::Links) keeps one [`Link`] per member. A link is dialled as soon as the member is known, and
//! again after each failure.

use std::{
    cell::{Cell, RefCell},
    future::poll_fn,
    io,
    pin::pin,
    rc::Rc,
    task::{Context, Poll, Waker, ready},
    time::{Duration, Instant},
};

use queen_coop as coop;
use queen_fabric::members::Member;
use queen_ids::TenantId;
use queen_listener::net::semaphore::Semaphore;
use queen_runtime::{self as rt, Notify, timeout};
use queen_wire::{
    mesh::Secret,
    peer::{Answer, Ask, Dialing, DialingEvent, Limits, Read, Request, SendError},
};

use super::{
    batches::OpenBatch,
    convert,
    declarations::Missed,
    dial::dial,
    pipe::{FRAME_UNITS, Pipe},
    relay,
    reports::REPORTS_MAX,
    unconfirmed::Unconfirmed,
};
use crate::{
    peers::Peers,
    shard::{
        claim::RemoteClaim,
        error::{ApiError, Code},
    },
};

/// The timeout of dialling, and that of the handshake.
pub(super) const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// The backoff before a member is dialled again. It starts at the minimum and doubles up to the maximum.
const BACKOFF_MIN: Duration = Duration::from_millis(50);
const BACKOFF_MAX: Duration = Duration::from_secs(1);

/// How long a peer may be silent while answers are due, before it is sent a probe that it answers at once.
const PROBE_AFTER: Duration = Duration::from_secs(2);

/// How long a peer may be silent while answers are due, before its connection is closed. A starting peer defers
/// requests for less than that.
pub(super) const SILENCE_TIMEOUT: Duration = Duration::from_secs(7);

/// The timeout of the probe that is sent after the mesh has lost a connection to the same member.
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);

/// The same after the mesh has heard nothing of the member for its whole TTL.
const EXPIRED_PROBE_TIMEOUT: Duration = Duration::from_millis(200);

/// How long requests are retried while the first connection to a new member is being made.
const FIRST_CONNECT_MAX: Duration = Duration::from_secs(1);

/// The same after a connection has ended. By then there is another one, or the mesh knows that the member is dead.
const RECONNECT_MAX: Duration = Duration::from_millis(500);

/// How often to check whether the peer is silent.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The queue and the partition that a probe asks for. No node has them.
const PROBE_NAME: &str = "_quiet";

/// The error of a connection that was closed because [`Link::check_alive`] got no answer.
const PROBE_FAILED: &str = "no answer to a probe after the mesh lost contact";

/// How a link is connected.
pub(super) enum Path {
    /// Directly, with either secret.
    Direct,
    /// Directly, and not with the previous secret.
    WithNewSecret,
    /// Through this member.
    Through(Member),
}

/// The link to one member.
pub(crate) struct Link {
    member: Member,
    connection: RefCell<Option<Dialing<Rc<Slot>>>>,
    /// How many connections to the member the mesh had lost when this link was last checked for that reason.
    losses: Cell<u64>,
    /// Counts the connections. The number of a request is valid only on the connection that it was sent on.
    generation: Cell<u64>,
    /// When the last frame arrived, or when the first request was sent after all others had been answered.
    silent_since: Cell<Instant>,
    /// When a view sent a probe, if no frame has arrived since.
    probed_at: Cell<Option<Instant>>,
    /// Notified when there is something to send.
    wake: Notify,
    /// Whether the current outage was logged.
    is_outage_logged: Cell<bool>,
    /// Until when requests are retried because the first connection is being made. `None` once there was one.
    connecting_until: Cell<Option<Instant>>,
    /// The secret that the connection was authenticated with. `None` while the link is not up.
    secret: RefCell<Option<Secret>>,
    /// Whether the [`spare`](super::spare) takes new requests, so that this connection can be closed.
    is_replaced: Cell<bool>,
    /// Notified when a connection that was up has ended, and when that was.
    lost: Notify,
    lost_at: Cell<Option<Instant>>,
    pub(super) unconfirmed: Unconfirmed,
    pub(super) batch: OpenBatch,
    /// The declarations that were not announced over it.
    pub(super) missed: Missed,
    /// The half of its credit that calls and their replies may use.
    pub(super) calls: Rc<Semaphore>,
    /// The part of its credit that reports may use.
    pub(super) reports: Semaphore,
}

/// Receives the answer to a request.
#[derive(Default)]
struct Slot {
    /// Whether its claim is confirmed as soon as its answer is read, before the client can have it.
    confirms: bool,
    answer: Cell<Option<Result<Answer, ConnectionLost>>>,
    waker: Cell<Option<Waker>>,
}

impl Slot {
    fn put(&self, answer: Result<Answer, ConnectionLost>) {
        self.answer.set(Some(answer));
        if let Some(waker) = self.waker.take() {
            waker.wake();
        }
    }
}

/// The connection ended before the answer arrived. The request may have been served.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ConnectionLost;

impl Link {
    pub(super) fn new(member: Member) -> Self {
        Self {
            losses: Cell::new(member.losses),
            member,
            connection: RefCell::default(),
            generation: Cell::new(0),
            silent_since: Cell::new(Instant::now()),
            probed_at: Cell::new(None),
            wake: Notify::default(),
            is_outage_logged: Cell::new(false),
            connecting_until: Cell::new(Some(Instant::now() + FIRST_CONNECT_MAX)),
            secret: RefCell::default(),
            is_replaced: Cell::new(false),
            lost: Notify::default(),
            lost_at: Cell::new(None),
            unconfirmed: Unconfirmed::default(),
            batch: OpenBatch::default(),
            missed: Missed::default(),
            calls: Rc::new(Semaphore::new(Limits::default().credit as usize / 2)),
            reports: Semaphore::new(REPORTS_MAX),
        }
    }

    /// The member at the other end.
    pub(super) fn member(&self) -> &Member {
        &self.member
    }

    /// Whether the member accepts requests over it.
    pub(super) fn is_up(&self) -> bool {
        self.secret.borrow().is_some()
    }

    /// Whether it is up, and not about to be closed.
    pub(super) fn is_preferred(&self) -> bool {
        self.is_up() && !self.is_replaced.get()
    }

    /// Whether it is up, and takes no push until an earlier request is answered.
    pub(super) fn lacks_credit(&self) -> bool {
        self.is_up() && self.connection.borrow().as_ref().is_some_and(|connection| connection.credit() == 0)
    }

    pub(super) fn set_replaced(&self, is_replaced: bool) {
        self.is_replaced.set(is_replaced);
    }

    /// Whether it is up with another secret than the current one.
    pub(super) fn has_old_secret(&self, peers: &Peers) -> bool {
        let (used, cluster) = (self.secret.borrow(), peers.node.cluster.as_ref());
        used.as_ref().zip(cluster).is_some_and(|(used, cluster)| !used.accepts(&cluster.secret.load()))
    }

    /// Whether closing it would affect no request.
    pub(super) fn is_idle(&self) -> bool {
        self.connection.borrow().as_ref().is_none_or(|open| open.outstanding() == 0 && open.waiting_bytes() == 0)
    }

    /// Resolves when a connection that was up has ended.
    pub(super) async fn lost(&self) {
        self.lost.wait().await;
    }

    /// Closes the connection, so that another one is made.
    pub(super) fn reconnect(&self) {
        self.disconnect();
        self.wake.notify();
    }

    /// Whether the first connection is still being made and may be up in a moment.
    pub(super) fn is_connecting(&self) -> bool {
        self.connecting_until.get().is_some_and(|until| Instant::now() < until)
    }

    /// Whether its connection has ended only a moment ago.
    pub(super) fn was_just_lost(&self) -> bool {
        self.lost_at.get().is_some_and(|at| at.elapsed() < RECONNECT_MAX)
    }

    /// Wakes the requests that wait for answers.
    pub(super) fn wake_requests(&self) {
        let connection = self.connection.borrow();
        let wakers = connection.iter().flat_map(Dialing::tokens).filter_map(|slot| slot.waker.take());
        wakers.for_each(rt::wake_within_budget);
    }

    /// Whether a part of a large answer has arrived since then.
    pub(super) fn is_receiving_since(&self, then: Instant) -> bool {
        self.silent_since.get() > then
            && self.connection.borrow().as_ref().is_some_and(|open| open.unfinished_bytes() > 0)
    }

    /// Whether answers are due and nothing has arrived for `time`.
    pub(super) fn is_silent_for(&self, time: Duration) -> bool {
        let waits = self.connection.borrow().as_ref().is_some_and(|connection| connection.outstanding() > 0);
        waits && self.silent_since.get().elapsed() >= time
    }

    /// Whether it is up, and the member serves batches and looks.
    pub(super) fn has_shortcuts(&self) -> bool {
        self.is_up() && self.connection.borrow().as_ref().is_some_and(Dialing::has_shortcuts)
    }

    /// Sends a request to the member, behind the open batch.
    pub(super) fn ask(self: &Rc<Self>, request: &Request) -> Result<OutstandingRequest, ApiError> {
        self.batch.send(self);
        let mut connection = self.connection.borrow_mut();
        let Some(connection) = &mut *connection else { return Err(self.unreachable()) };
        if connection.outstanding() == 0 {
            self.silent_since.set(Instant::now());
        }
        let slot = Rc::new(Slot { confirms: matches!(request.ask, Ask::Durable(_)), ..Slot::default() });
        let id = connection.request(request, Rc::clone(&slot)).map_err(|unsent| match unsent.error {
            SendError::NotUp => self.unreachable(),
            error @ (SendError::TooLarge | SendError::Field(_)) => ApiError::new(
                Code::PayloadTooLarge,
                format!("Cannot forward the request to node {}: {error}", self.member.id),
            ),
            error @ (SendError::TooMany | SendError::NoCredit | SendError::Full) => {
                ApiError::overloaded(&format!("Cannot forward the request to node {}: {error}", self.member.id))
            }
        })?;
        self.wake.notify();
        let generation = self.generation.get();
        Ok(OutstandingRequest { link: Rc::clone(self), generation, id, slot, is_answered: false })
    }

    /// Sends a request that the peer answers at once.
    fn probe(self: &Rc<Self>) -> Option<OutstandingRequest> {
        let ask = Ask::Inquire { queue: PROBE_NAME.to_owned(), partition: PROBE_NAME.to_owned() };
        self.ask(&convert::request(TenantId::DEFAULT, ask)).ok()
    }

    /// Sends a probe, unless one is unanswered. Returns when that was sent. So views in a row wait only once for a hung member.
    pub(super) fn probe_for_view(self: &Rc<Self>) -> Instant {
        if self.probed_at.get().is_none() {
            self.probed_at.set(self.probe().map(|_| Instant::now()));
        }
        self.probed_at.get().unwrap_or_else(Instant::now)
    }

    /// Whether nothing has arrived for `time` after such a probe.
    pub(super) fn is_hung_for(&self, time: Duration) -> bool {
        self.probed_at.get().is_some_and(|at| at.elapsed() >= time)
    }

    /// Checks the connection if the mesh has lost another one to the same member. `losses` is how many it has lost so
    /// far. A firewall that has silently dropped that connection has probably dropped this one as well.
    pub(super) fn note_losses(self: &Rc<Self>, losses: u64) {
        if losses > self.losses.get() {
            self.losses.set(losses);
            rt::spawn_local(Rc::clone(self).check_alive(PROBE_TIMEOUT)).detach();
        }
    }

    /// Checks the connection to a node whose membership has expired. If it hangs, the requests that wait for it go on.
    pub(super) fn note_expired(self: Rc<Self>) {
        rt::spawn_local(self.check_alive(EXPIRED_PROBE_TIMEOUT)).detach();
    }

    /// Sends a probe, and disconnects if nothing arrives within `time`.
    async fn check_alive(self: Rc<Self>, time: Duration) {
        let generation = self.generation.get();
        let probe = self.probe();
        // A full link takes no probe, but its other answers are due.
        if probe.is_none() && !self.is_silent_for(time) {
            return;
        }
        let probed_at = Instant::now();
        rt::sleep(time).await;
        if self.generation.get() == generation && self.silent_since.get() <= probed_at {
            self.reconnect();
        }
    }

    fn unreachable(&self) -> ApiError {
        ApiError::forward_failed(&format!("Cannot reach the owner, node {}", self.member.id))
    }

    /// Calls `act` with the connection of this generation, if it is still open.
    fn with_connection(&self, generation: u64, act: impl FnOnce(&mut Dialing<Rc<Slot>>)) {
        if self.generation.get() == generation
            && let Some(connection) = &mut *self.connection.borrow_mut()
        {
            act(connection);
            self.wake.notify();
        }
    }

    /// Drops the connection. All outstanding requests end with [`ConnectionLost`].
    fn disconnect(&self) {
        let ended = self.connection.borrow_mut().take();
        if self.secret.take().is_some() {
            self.lost.notify();
            self.lost_at.set(Some(Instant::now()));
        }
        self.probed_at.set(None);
        self.generation.set(self.generation.get() + 1);
        for slot in ended.into_iter().flat_map(Dialing::end) {
            slot.put(Err(ConnectionLost));
        }
    }
}

/// A request that was sent. If it is dropped before its answer was taken, it is cancelled, and messages in the answer
/// are requeued.
pub(super) struct OutstandingRequest {
    link: Rc<Link>,
    generation: u64,
    id: u32,
    slot: Rc<Slot>,
    /// Whether the answer was taken.
    is_answered: bool,
}

impl OutstandingRequest {
    pub(super) fn poll(&mut self, cx: &mut Context<'_>) -> Poll<Result<Answer, ConnectionLost>> {
        match self.slot.answer.take() {
            Some(answer) => {
                self.is_answered = true;
                Poll::Ready(answer)
            }
            None => {
                self.slot.waker.set(Some(cx.waker().clone()));
                Poll::Pending
            }
        }
    }

    pub(super) fn link(&self) -> Rc<Link> {
        Rc::clone(&self.link)
    }

    /// Has a durable pop answered now.
    pub(super) fn end_wait(&self) {
        self.link.with_connection(self.generation, |connection| connection.end_wait(self.id));
    }

    /// The claim on the messages in the answer. Call this once, after taking an answer that has a claim.
    pub(super) fn claim(&self) -> LinkClaim {
        LinkClaim { link: Rc::clone(&self.link), generation: self.generation, id: self.id }
    }
}

impl Drop for OutstandingRequest {
    fn drop(&mut self) {
        if self.is_answered {
            return;
        }
        match self.slot.answer.take() {
            Some(Ok(Answer::Popped { has_claim: true, .. })) => Box::new(self.claim()).requeue(),
            Some(_) => {}
            None => self.link.with_connection(self.generation, |connection| drop(connection.cancel(self.id))),
        }
    }
}

/// A claim on messages that another node has delivered. If the connection is gone, that node has requeued them already.
pub(crate) struct LinkClaim {
    link: Rc<Link>,
    generation: u64,
    id: u32,
}

impl RemoteClaim for LinkClaim {
    fn confirm(self: Box<Self>) {
        self.link.with_connection(self.generation, |connection| connection.settled(self.id));
    }

    fn requeue(self: Box<Self>) {
        self.link.with_connection(self.generation, |connection| connection.requeue(self.id));
    }
}

/// Disconnects the link when it is dropped: at the end of the connection, or with the link's task.
struct DisconnectGuard(Rc<Link>);

impl Drop for DisconnectGuard {
    fn drop(&mut self) {
        self.0.disconnect();
    }
}

/// Keeps the link connected. The caller drops this future to close the link.
pub(super) async fn maintain(peers: Rc<Peers>, link: Rc<Link>) {
    let mut backoff = BACKOFF_MIN;
    let outage = peers.node.broken_links.of(&link.member.id, peers.id().into());
    let on_up = || {
        outage.end();
        if link.is_outage_logged.replace(false) {
            tracing::info!(shard = peers.id(), "peer link to {} is up", link.member.id);
        }
    };
    loop {
        let error = match run(&peers, &link, &Path::Direct, on_up).await {
            _ if link.is_replaced.take() => continue,
            Ok(()) => "the peer closed the connection".to_owned(),
            Err(error) => error.to_string(),
        };
        outage.note(&error);
        // Only the first error of an outage is logged.
        if !link.is_outage_logged.replace(true) {
            backoff = BACKOFF_MIN;
            let (shard, member) = (peers.id(), link.member());
            tracing::warn!(shard, "peer link to {} at {} is down: {error}; reconnecting", member.id, member.http_addr);
        }
        rt::sleep(backoff).await;
        backoff = (backoff * 2).min(BACKOFF_MAX);
    }
}

/// Dials the member, and serves the connection until it ends.
pub(super) async fn run(peers: &Rc<Peers>, link: &Rc<Link>, path: &Path, on_up: impl FnOnce()) -> io::Result<()> {
    let Some(cluster) = &peers.node.cluster else { return Ok(()) };
    let member = link.member();
    let next_hop = if let Path::Through(relay) = path { relay } else { member };
    let (mut stream, early) =
        timeout(CONNECT_TIMEOUT, dial(peers, cluster, next_hop)).await.ok_or_else(timed_out)??;
    let secret = if matches!(path, Path::WithNewSecret) { cluster.secret().only(false) } else { cluster.secret() };
    let begin = |id: &str, dialled: &str| {
        Dialing::new(secret.clone(), &cluster.me, id, dialled, &rt::random::salt(), Limits::default())
    };
    let _guard = DisconnectGuard(Rc::clone(link));
    let mut driver = LinkDriver { peers, link, pipe: Pipe::new(peers, &mut stream, early, SILENCE_TIMEOUT)? };
    if let Path::Through(relay) = path {
        driver.shake_hands(begin(&relay.id, &[relay::PREFIX, &member.id].concat())).await?;
    }
    let dialled = member.http_addr.split_once("://").map_or(&*member.http_addr, |(_, authority)| authority);
    driver.shake_hands(begin(&member.id, dialled)).await?;
    let is_by_previous = link.connection.borrow().as_ref().is_some_and(Dialing::is_by_previous);
    link.secret.replace(Some(secret.only(is_by_previous)));
    link.connecting_until.set(None);
    let _announcing = peers.link_is_up(link);
    on_up();
    let mut silence = pin!(detect_silence(link));
    poll_fn(|cx| match driver.poll(cx, false) {
        Poll::Pending => silence.as_mut().poll(cx).map(Err),
        ended => ended,
    })
    .await
}

fn timed_out() -> io::Error {
    io::Error::new(io::ErrorKind::TimedOut, format!("no answer within {} s", CONNECT_TIMEOUT.as_secs()))
}

/// Ready when the peer has been silent for too long while answers are due. The peer may still be a member, because the
/// mesh uses other connections. The link is closed so that the outstanding requests end.
async fn detect_silence(link: &Rc<Link>) -> io::Error {
    let mut probe = None;
    loop {
        rt::sleep(CHECK_INTERVAL).await;
        if link.is_silent_for(SILENCE_TIMEOUT) {
            return io::Error::new(io::ErrorKind::TimedOut, format!("silent for {} s", SILENCE_TIMEOUT.as_secs()));
        }
        if !link.is_silent_for(PROBE_AFTER) {
            probe = None;
        } else if probe.is_none() {
            // The outstanding requests may all be pops that wait for messages.
            probe = link.probe();
        }
    }
}

/// Moves the frames of an open connection between its socket and its [`Dialing`].
struct LinkDriver<'s> {
    peers: &'s Rc<Peers>,
    link: &'s Rc<Link>,
    pipe: Pipe<'s>,
}

impl LinkDriver<'_> {
    /// Makes this the link's connection, and waits until its listener accepts requests.
    async fn shake_hands(&mut self, connection: Dialing<Rc<Slot>>) -> io::Result<()> {
        self.link.disconnect();
        self.link.connection.replace(Some(connection));
        timeout(CONNECT_TIMEOUT, poll_fn(|cx| self.poll(cx, true))).await.ok_or_else(timed_out)?
    }

    /// Ready at the end of the connection. With `until_credited`, ready as soon as the peer accepts requests.
    fn poll(&mut self, cx: &mut Context<'_>, until_credited: bool) -> Poll<io::Result<()>> {
        while self.link.wake.poll_wait(cx).is_ready() {}
        loop {
            if self.receive(cx)?.is_pending() {
                // Confirmations go out before the tasks run that the answers have woken.
                self.write(cx)?;
                return Poll::Pending;
            }
            // The peer accepts requests once it has sent credits.
            let is_credited = self.link.connection.borrow().as_ref().is_some_and(|connection| connection.credit() > 0);
            self.write(cx)?;
            if is_credited && until_credited {
                return Poll::Ready(Ok(()));
            }
            let parts_bytes = self.link.connection.borrow().as_ref().map_or(0, Dialing::unfinished_bytes);
            let mut scratch = self.peers.scratch.borrow_mut();
            if !ready!(self.pipe.poll_read(cx, &mut scratch, parts_bytes))? {
                return Poll::Ready(if until_credited { Err(io::ErrorKind::UnexpectedEof.into()) } else { Ok(()) });
            }
        }
    }

    fn write(&mut self, cx: &mut Context<'_>) -> io::Result<()> {
        let connection = &self.link.connection;
        let written = self.pipe.poll_write(cx, |out, bytes_max| {
            if let Some(connection) = &mut *connection.borrow_mut() {
                connection.output(out, bytes_max);
            }
        });
        match written {
            Poll::Ready(written) => written,
            Poll::Pending => Ok(()),
        }
    }

    /// Handles the frames that have arrived.
    fn receive(&mut self, cx: &Context<'_>) -> Poll<io::Result<()>> {
        let mut start = 0;
        let frame_bytes = loop {
            ready!(self.pipe.poll_budget(cx, start));
            let read = match &mut *self.link.connection.borrow_mut() {
                Some(connection) => connection.read(&self.pipe.input[start..]).map_err(io::Error::other)?,
                None => return Poll::Ready(Err(io::Error::new(io::ErrorKind::TimedOut, PROBE_FAILED))),
            };
            match read {
                Read::NeedMore { bytes } => break bytes,
                Read::Hold => break 0,
                Read::Frame { consumed, event } => {
                    start += consumed;
                    coop::spend(FRAME_UNITS);
                    self.peers.metrics.counters_mut().link_frames += 1;
                    self.link.silent_since.set(Instant::now());
                    self.link.probed_at.set(None);
                    if let Some(DialingEvent::Answer { id, token, mut answer }) = event {
                        if let (true, Answer::Popped { messages, .. }) = (token.confirms, &mut answer) {
                            self.link.connection.borrow_mut().iter_mut().for_each(|connection| connection.settled(id));
                            answer = Answer::Replied(std::mem::take(messages));
                        }
                        token.put(Ok(answer));
                    }
                }
            }
        };
        self.pipe.consume(start, frame_bytes);
        Poll::Ready(Ok(()))
    }
}
