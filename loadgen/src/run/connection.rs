//! One client of the broker. It passes decoded events to its role, and writes all requests that the role starts at once.
//!
//! It has one [`Link`], or one to each broker of a Kafka cluster. A link that is lost is reopened with growing pauses, at the
//! next broker unless it is Kafka's. In a cluster, a broker that says that it is unavailable loses its link too. If a
//! broker refuses the login or a right, the run ends. So it does if a connection is refused again and again at the start.

use std::{
    future::{poll_fn, ready},
    io,
    pin::Pin,
    rc::Rc,
    sync::Arc,
    task::{Context, Poll},
    time::Duration,
};

use queen_runtime::{Notify, monotonic_ns, sleep, timeout};

use super::{
    core::{Core, Input, Local, socket_number},
    denial,
    link::Link,
    role::{Loss, Role},
    shared::nanos,
    socket::{Received, Socket},
};
use crate::driver::{self, Client, Event, Reason};

/// How many reads a connection may do in a row before others get their turn.
const READS_PER_TURN: usize = 8;

/// The shortest and the longest pause before a lost link is reopened. A measured gap may be too long by that much.
const PAUSE_MIN: Duration = Duration::from_millis(10);
const PAUSE_MAX: Duration = Duration::from_millis(100);

/// How long it may take to reopen a link.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// How often each broker may refuse a connection before the run begins. It may not have noticed yet that those of the
/// preparation or of an earlier run are closed.
const REFUSALS_MAX: usize = 10;

/// One connection of a run.
pub(super) struct Connection {
    local: Rc<Local>,
    slot: usize,
    notify: Rc<Notify>,
    client: Client,
    role: Box<dyn Role>,
    routes: Vec<Route>,
    /// The link after the one that has sent last. It goes first, so that all get due requests.
    next_link: usize,
}

/// A link, or the attempt to open it.
struct Route {
    /// An index into the brokers of the plan.
    broker: usize,
    pause: Duration,
    /// How often its handshake was refused.
    refusals: usize,
    state: State,
}

enum State {
    Opening(Pin<Box<dyn Future<Output = io::Result<Socket>>>>),
    Open(Link),
}

impl Drop for Connection {
    /// Counts the requests that are unanswered at the end of the run. Their messages are not lost: they may have arrived.
    fn drop(&mut self) {
        let local = Rc::clone(&self.local);
        let core = &mut *local.core.borrow_mut();
        for link in 0..self.routes.len() {
            self.select(link, core);
            let requests = self.role.on_loss(&Loss::End, core);
            if core.slots[self.slot].paced {
                core.recorder.failed(Loss::End.code(), core.now_ns, requests);
            }
        }
    }
}

impl Connection {
    /// `sockets` has the broker and the socket of each link.
    pub(super) fn new(
        local: &Rc<Local>,
        slot: usize,
        client: Client,
        role: Box<dyn Role>,
        sockets: Vec<(usize, Socket)>,
    ) -> Self {
        let own = &mut local.core.borrow_mut().slots[slot];
        own.input = vec![Input::Drained; sockets.len()];
        let route = |(broker, socket)| Route {
            broker,
            pause: PAUSE_MIN,
            refusals: 0,
            state: State::Opening(Box::pin(ready(Ok(socket)))),
        };
        let routes = sockets.into_iter().map(route).collect();
        Self { local: Rc::clone(local), slot, notify: Rc::clone(&own.notify), client, role, routes, next_link: 0 }
    }

    /// Works until it is cancelled.
    pub(super) async fn work(mut self) {
        let local = Rc::clone(&self.local);
        poll_fn(|cx| {
            let core = &mut *local.core.borrow_mut();
            if (0..READS_PER_TURN).all(|_| self.turn(cx, core)) {
                cx.waker().wake_by_ref();
            }
            self.report(core);
            local.notify_timer(core);
            Poll::Pending
        })
        .await
    }

    /// Makes the role and the recorder refer to a link.
    fn select(&mut self, link: usize, core: &mut Core) {
        self.role.select_link(link);
        core.recorder.select(Some(self.routes[link].broker));
    }

    /// Reads from each link once, lets the role act, and writes. False if there was nothing to do.
    fn turn(&mut self, cx: &mut Context<'_>, core: &mut Core) -> bool {
        let is_woken = self.notify.poll_wait(cx).is_ready();
        let mut has_news = false;
        for link in 0..self.routes.len() {
            self.select(link, core);
            has_news |= self.receive(link, cx, core).unwrap_or_else(|loss| {
                self.on_loss(link, &loss, core);
                true
            });
        }
        if !has_news && !is_woken {
            return false;
        }
        if !has_news {
            core.set_now(monotonic_ns());
        }
        let has_timed_out = std::mem::take(&mut core.slots[self.slot].timed_out);
        for link in (self.next_link..self.routes.len()).chain(0..self.next_link) {
            self.select(link, core);
            if has_timed_out && self.deadline_ns(link, core).is_some_and(|deadline_ns| deadline_ns <= core.now_ns) {
                self.on_loss(link, &Loss::Timeout, core);
            }
            let State::Open(open) = &mut self.routes[link].state else { continue };
            if !open.is_in_handshake {
                self.role.send(&mut *open.driver, &mut open.out, core);
            }
            if !open.out.is_empty() {
                self.next_link = link + 1;
            }
            if open.write().is_err() {
                self.on_loss(link, &Loss::Disconnected, core);
            } else if !open.driver.takes_calls() && !self.role.is_busy() {
                self.on_loss(link, &Loss::Unavailable("stopping".into()), core);
            }
        }
        true
    }

    /// Reads once, and passes the events to the role. False unless there were bytes, or the link has just opened.
    fn receive(&mut self, link: usize, cx: &mut Context<'_>, core: &mut Core) -> Result<bool, Loss> {
        let route = &mut self.routes[link];
        let open = match &mut route.state {
            State::Open(open) if core.slots[self.slot].input[link] != Input::Drained => open,
            State::Open(_) => return Ok(false),
            State::Opening(socket) => {
                let Poll::Ready(socket) = socket.as_mut().poll(cx) else { return Ok(false) };
                let number = socket_number(self.slot, link);
                let socket = socket.and_then(|socket| self.local.sockets.add(&socket, number).map(|_| socket));
                let socket = socket.map_err(|error| {
                    core.shared.reasons.note(&core.plan, Loss::NotConnected.code(), &error.to_string());
                    Loss::NotConnected
                })?;
                core.slots[self.slot].input[link] = Input::Drained;
                core.set_now(monotonic_ns());
                let driver = driver::new(&core.plan, route.broker, &self.client);
                route.state = State::Open(Link::new(socket, driver, core.now_ns));
                return Ok(true);
            }
        };
        let scratch = &mut **self.local.scratch.borrow_mut();
        let Received { bytes, has_more } = open.read(scratch)?;
        if let input @ Input::Readable = &mut core.slots[self.slot].input[link]
            && !has_more
        {
            *input = Input::Drained;
        }
        if bytes == 0 {
            return Ok(false);
        }
        core.set_now(monotonic_ns());
        let mut loss = None;
        let decoded = open.decode(&scratch[..bytes], |event, is_in_handshake| match event {
            Event::Message { .. } => {
                core.shared.note_delivery();
                self.role.on_event(event, core);
            }
            // The role would take it for the answer to the request that it is going to retry.
            _ if loss.is_some() => {}
            Event::Unavailable { code } if core.plan.is_cluster() => loss = Some(Loss::Unavailable(code.to_owned())),
            Event::Refused { code } | Event::CallEnded { result: Err(code), .. } if denial::is_final(code) => {
                core.shared.deny(code)
            }
            Event::Refused { code } if is_in_handshake => loss = Some(Loss::Refused(code.to_owned())),
            event => self.role.on_event(event, core),
        });
        for Reason { code, text } in open.driver.take_reasons() {
            core.shared.reasons.note(&core.plan, &code, &text);
        }
        loss.map_or(decoded.map(|()| true), Err)
    }

    /// Counts what the selected link had in flight, and begins to reopen it.
    fn on_loss(&mut self, link: usize, loss: &Loss, core: &mut Core) {
        core.set_now(monotonic_ns());
        let (plan, route) = (Arc::clone(&core.plan), &mut self.routes[link]);
        let mut requests = 0;
        if let State::Open(open) = &route.state {
            if open.driver.has_session_expired() {
                core.shared.deny("token_expired");
            }
            if core.now_ns - open.opened_ns > nanos(CONNECT_TIMEOUT) {
                route.pause = PAUSE_MIN;
            }
            requests = self.role.on_loss(loss, core);
            core.stop_waiting(self.slot);
        }
        if let Loss::Refused(code) = loss {
            core.shared.reasons.note(&plan, code, "");
            route.refusals += 1;
            if !core.slots[self.slot].started && route.refusals >= REFUSALS_MAX * plan.brokers().len() {
                let url = &plan.brokers()[route.broker].url;
                core.shared
                    .abort(format!("{url} refuses some of the run's connections: use fewer, or raise its limit"));
            }
        }
        if !plan.is_cluster() || *loss == Loss::Garbled {
            core.recorder.failed(loss.code(), core.now_ns, requests.max(1));
        } else if self.role.retries() {
            core.recorder.retried(loss.code(), core.now_ns, requests);
        } else {
            core.recorder.failed(loss.code(), core.now_ns, requests);
        }
        // A failover is over once the dead broker leads nothing, although the attempts to reach it go on.
        let is_over = *loss == Loss::NotConnected && plan.leaders.as_ref().is_some_and(|it| !it.includes(route.broker));
        if plan.is_cluster() && !is_over {
            core.shared.note_failover(core.now_ns);
        }
        if plan.leaders.is_none() {
            route.broker = (route.broker + 1) % plan.brokers().len();
        }
        let (broker, pause) = (route.broker, route.pause);
        route.pause = (pause * 2).min(PAUSE_MAX);
        route.state = State::Opening(Box::pin(async move {
            sleep(pause).await;
            timeout(CONNECT_TIMEOUT, Socket::connect(&plan, broker)).await.ok_or(io::ErrorKind::TimedOut)?
        }));
    }

    /// When the selected link times out.
    fn deadline_ns(&self, link: usize, core: &Core) -> Option<u64> {
        let timeout_ns = nanos(core.plan.answer_timeout());
        match &self.routes[link].state {
            State::Opening(_) => None,
            State::Open(open) if open.is_in_handshake => Some(open.opened_ns + timeout_ns),
            State::Open(_) if core.plan.is_cluster() && !self.role.retries() => {
                self.role.deadline_ns(nanos(core.plan.cluster_call_timeout()))
            }
            State::Open(_) => self.role.deadline_ns(timeout_ns),
        }
    }

    /// Updates what the executor needs to know to begin and end the run, and to detect a timeout.
    fn report(&mut self, core: &mut Core) {
        let (mut deadline_ns, mut is_busy) = (None, false);
        for link in 0..self.routes.len() {
            self.role.select_link(link);
            deadline_ns = deadline_ns.into_iter().chain(self.deadline_ns(link, core)).min();
            is_busy |= self.role.is_busy();
        }
        let is_ready =
            |route: &Route| matches!(&route.state, State::Open(open) if !open.is_in_handshake && open.out.is_empty());
        let slot = &mut core.slots[self.slot];
        (slot.deadline_ns, slot.busy, slot.exhausted) = (deadline_ns, is_busy, self.role.is_exhausted());
        slot.started = slot.started || self.routes.iter().all(is_ready);
    }
}
