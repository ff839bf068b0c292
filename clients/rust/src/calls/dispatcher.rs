//! The task that owns a client's calls and their connections. It ends with the client.

use std::{
    collections::{HashMap, VecDeque},
    future::poll_fn,
    mem::{replace, take},
    sync::Arc,
    task::{Context, Poll, ready},
    time::Duration,
};

use futures_util::{FutureExt, future::BoxFuture};
use tokio::{
    sync::mpsc,
    time::{Instant, Interval, MissedTickBehavior, interval, sleep},
};

use super::{Backlog, OpenCall, link::Link};
use crate::{
    Error, Result,
    brokers::{Brokers, CONNECTIONS_MAX},
    connection::Endpoint,
    silence::CALLS_SILENCE,
};

/// How often cancelled and overdue calls are looked for. That saves each call a timer.
const SWEEP_INTERVAL: Duration = Duration::from_millis(50);
/// Beyond `CONNECTIONS_MAX`, only calls to queues with few open batches get a link. So behind a proxy, a service that is down
/// does not stop calls to the others.
const SPARE_LINKS_MAX: usize = 768;
const BATCHES_OF_QUEUE_MAX: usize = 8;

struct Dispatcher {
    brokers: Arc<Brokers>,
    receiver: mpsc::UnboundedReceiver<OpenCall>,
    received: Vec<OpenCall>,
    backlog: Backlog,
    links: Vec<Link>,
    opening: Option<BoxFuture<'static, Result<Link>>>,
    /// Present while calls wait for a new token.
    renewing: Option<BoxFuture<'static, Result<()>>>,
    /// Present while calls wait for this broker.
    silence: Option<(Arc<Endpoint>, BoxFuture<'static, ()>)>,
    sweeps: Interval,
}

pub(super) fn start(brokers: Arc<Brokers>) -> mpsc::UnboundedSender<OpenCall> {
    let (sender, receiver) = mpsc::unbounded_channel();
    let mut sweeps = interval(SWEEP_INTERVAL);
    sweeps.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let (received, backlog, links, opening, renewing) = Default::default();
    let mut dispatcher =
        Dispatcher { brokers, receiver, received, backlog, links, opening, renewing, silence: None, sweeps };
    tokio::spawn(poll_fn(move |context| dispatcher.poll(context)));
    sender
}

impl Dispatcher {
    fn poll(&mut self, context: &mut Context<'_>) -> Poll<()> {
        if self.brokers.lifecycle.is_closed() {
            return Poll::Ready(());
        }
        while let Poll::Ready(count) = self.receiver.poll_recv_many(context, &mut self.received, usize::MAX) {
            if count == 0 {
                return Poll::Ready(());
            }
            self.backlog.calls.extend(self.received.drain(..));
        }
        // A runtime with several threads runs this task right after the first caller. Let the other runnable ones go
        // first.
        if !self.backlog.calls.is_empty() && self.backlog.calls.len() < take(&mut self.backlog.woken) {
            context.waker().wake_by_ref();
            return Poll::Pending;
        }
        let mut is_sweep_due = false;
        let is_idle = self.links.is_empty()
            && self.opening.is_none()
            && self.backlog.calls.is_empty()
            && self.backlog.delayed.is_empty();
        while !is_idle && self.sweeps.poll_tick(context).is_ready() {
            is_sweep_due = true;
        }
        loop {
            self.links.retain_mut(|link| link.poll(context, &mut self.backlog).is_pending());
            if take(&mut is_sweep_due) {
                self.sweep();
                self.watch_broker();
            } else if self.silence.as_mut().is_some_and(|(_, silence)| silence.poll_unpin(context).is_ready()) {
                (self.silence, self.opening) = (None, None);
            } else {
                ready!(self.poll_token(context));
                let sendable = self.bring_forward();
                if !self.dispatch(sendable) && !self.open_link(context, sendable) {
                    return Poll::Pending;
                }
            }
        }
    }

    /// Renews a token that was refused. Ready when calls may be sent.
    fn poll_token(&mut self, context: &mut Context<'_>) -> Poll<()> {
        if let Some(refusal) = self.backlog.refusal.take().filter(|_| self.renewing.is_none()) {
            let (brokers, is_first) = (Arc::clone(&self.brokers), !replace(&mut self.backlog.has_renewed, true));
            let failures = self.backlog.failure_count() + 1;
            // What a call gets if its time ends meanwhile.
            self.backlog
                .note_failure(Error::new("token_unavailable", format!("no valid token came in time: {refusal}")));
            self.renewing = Some(Box::pin(async move {
                match brokers.token.renew(refusal, is_first).await {
                    Err(error) if error.is_transient => {
                        sleep(brokers.backoff(failures, &error)).await;
                        Err(error)
                    }
                    result => result,
                }
            }));
        }
        let Some(renewing) = &mut self.renewing else { return Poll::Ready(()) };
        match ready!(renewing.poll_unpin(context)) {
            Ok(()) => self.backlog.failures = None,
            Err(error) if error.is_transient => self.backlog.failures = Some((self.backlog.failure_count(), error)),
            Err(error) => self.fail_backlog(&error),
        }
        self.renewing = None;
        Poll::Ready(())
    }

    /// Moves the calls that may have a link to the front of the backlog, and returns their number.
    fn bring_forward(&mut self) -> usize {
        if self.backlog.calls.is_empty() || self.links.iter().filter(|link| !link.is_idle()).count() < CONNECTIONS_MAX {
            return self.backlog.calls.len();
        }
        let mut batches = HashMap::<_, usize>::new();
        for queue in self.links.iter().flat_map(Link::queues) {
            *batches.entry(queue).or_default() += 1;
        }
        let has_few = |call: &OpenCall| batches.get(call.queue()).is_none_or(|&count| count < BATCHES_OF_QUEUE_MAX);
        let (sendable, held): (VecDeque<_>, _) = self.backlog.calls.drain(..).partition(has_few);
        let count = sendable.len();
        self.backlog.calls.extend(sendable.into_iter().chain(held));
        count
    }

    fn fail_backlog(&mut self, error: &Error) {
        (self.backlog.failures, self.backlog.has_renewed) = (None, false);
        self.backlog.calls.drain(..).for_each(|call| call.end(Err(error.clone())));
    }

    /// Queues a batch on a link, and returns whether it could.
    fn dispatch(&mut self, sendable: usize) -> bool {
        let Some(first) = self.backlog.calls.front().filter(|_| sendable > 0) else { return false };
        let now = Instant::now();
        let Some(link) = self.links.iter_mut().find(|link| link.takes(first, now)) else { return false };
        link.send(&mut self.backlog, sendable, now);
        true
    }

    /// Opens a link if calls wait for one, and returns whether an attempt has ended.
    fn open_link(&mut self, context: &mut Context<'_>, sendable: usize) -> bool {
        if self.opening.is_none() && sendable > 0 && self.links.len() < CONNECTIONS_MAX + SPARE_LINKS_MAX {
            let brokers = Arc::clone(&self.brokers);
            let pause =
                self.backlog.failures.as_ref().map_or(Duration::ZERO, |(count, error)| brokers.backoff(*count, error));
            self.opening = Some(Box::pin(async move {
                if !pause.is_zero() {
                    sleep(pause).await;
                }
                Link::open(brokers).await
            }));
        }
        let Some(Poll::Ready(result)) = self.opening.as_mut().map(|link| link.poll_unpin(context)) else {
            return false;
        };
        self.opening = None;
        match result {
            Ok(link) => self.links.push(link),
            Err(error) if self.brokers.token.may_cure(&error) => self.backlog.refusal = Some(error),
            Err(error) if error.is_transient || !self.brokers.have_all_failed(self.backlog.failure_count() + 1) => {
                self.backlog.note_failure(error);
            }
            Err(error) => self.fail_backlog(&error),
        }
        true
    }

    fn watch_broker(&mut self) {
        let (endpoint, is_awaited) =
            (self.brokers.current(), self.opening.is_some() || self.links.iter().any(Link::awaits_replies));
        self.silence.take_if(|(watched, _)| !is_awaited || !Arc::ptr_eq(watched, endpoint));
        if is_awaited && self.silence.is_none() {
            let (brokers, watched) = (Arc::clone(&self.brokers), Arc::clone(endpoint));
            let silence = async move { brokers.until_silent(&watched, CALLS_SILENCE).await };
            self.silence = Some((Arc::clone(endpoint), Box::pin(silence)));
        }
    }

    fn sweep(&mut self) {
        let now = Instant::now();
        self.backlog.calls.extend(self.backlog.delayed.drain(..));
        self.links.retain_mut(|link| link.sweep(now, self.renewing.is_none()));
        for call in take(&mut self.backlog.calls) {
            let call = self.backlog.end_if_late(call, now);
            self.backlog.calls.extend(call);
        }
    }
}
