//! Times a connection's requests for the shard's list of [slow ones](queen_listener::slow).
//!
//! A request that arrives in one piece and is answered at once costs a comparison. A stopwatch starts only for one that
//! arrives in pieces, has stood behind another, may be late, has a large response, or has waited for long enough.

use std::time::{Duration, Instant};

use queen_ids::TenantId;
use queen_listener::{
    net::stream::Stream,
    slow::{Cause, LARGE_RESPONSE_BYTES, SlowRequests, Stopwatch, Subject},
};
use queen_wire::http::Request;

use super::excerpt::Excerpt;
use crate::http::{
    Edge,
    call::{PendingResponse, Wish},
    routes::{Route, Surface, Tag},
};

/// A wait that ends this much later than the client has asked for is still on time. Timers count in milliseconds, and a
/// wait begins only when the store has the request.
const WAIT_TOLERANCE: Duration = Duration::from_millis(10);

/// A request whose handler has returned.
pub(super) struct Handled<'r> {
    pub(super) request: &'r Request<'r>,
    pub(super) route: Route,
    pub(super) started: Instant,
    pub(super) ended: Instant,
}

/// What is known of the time of a connection's requests.
#[derive(Default)]
pub(super) struct Timing {
    /// Of the request that is being received or served, if it needs one.
    watch: Option<Box<Stopwatch>>,
    /// Whether the last read found nothing.
    is_starved: bool,
    /// When bytes were last read ahead.
    read_ahead_at: Option<Instant>,
    /// When the last wait ended that the client had asked for. A request behind it was meant to wait, too.
    wished_until: Option<Instant>,
    /// The request whose response is pending.
    parked: Option<Parked>,
    excerpt: Excerpt,
    /// The request whose response is being written, if that may be slow.
    sending: Option<Box<(Stopwatch, Subject)>>,
}

struct Parked {
    at: Instant,
    /// The route of its path. That of its response may be another.
    route: Route,
    tenant: Option<TenantId>,
    bytes: usize,
    wish: Wish,
}

impl Timing {
    /// Is called before a read. Returns the time, if the read continues a request.
    pub(super) fn before_read(&self) -> Option<Instant> {
        self.watch.as_ref().map(|_| Instant::now())
    }

    /// Is called if a read has found nothing.
    pub(super) fn starved(&mut self) {
        self.is_starved = true;
    }

    /// Is called if a read that began at `resumed` has found more of a request.
    pub(super) fn continued(&mut self, slow: &SlowRequests, stream: &Stream, resumed: Instant) {
        let Some(watch) = &mut self.watch else { return };
        if std::mem::take(&mut self.is_starved) {
            watch.lap(Cause::Socket, stream.tcp().arrival().map_or(resumed, |arrival| arrival.min(resumed)));
        }
        watch.ran(Cause::Turn, resumed, slow.timeline());
    }

    /// Is called if the bytes that were decoded at `now` end with an incomplete request.
    pub(super) fn incomplete(&mut self, slow: &SlowRequests, stream: &Stream, now: Instant) {
        self.is_starved = false;
        self.running(slow, stream, now).ran(Cause::Work, now, slow.timeline());
    }

    /// Is called if no request is being received, or the current one is not to be timed.
    pub(super) fn idle(&mut self) {
        self.watch = None;
    }

    pub(super) fn read_ahead(&mut self) {
        self.read_ahead_at = Some(Instant::now());
    }

    /// Is called before requests are served that have stood behind another.
    pub(super) fn resumed(&mut self, slow: &SlowRequests, stream: &Stream) {
        let now = Instant::now();
        self.running(slow, stream, now).lap(Cause::Turn, now);
    }

    /// Is called when a handler has written its response. `unsent_bytes` is the size of that, and of those before it.
    #[inline]
    pub(super) fn answered(&mut self, edge: &Edge, stream: &Stream, handled: &Handled<'_>, unsent_bytes: usize) {
        let is_large = unsent_bytes >= LARGE_RESPONSE_BYTES;
        if is_large || self.is_due(edge, handled) {
            self.answered_late(edge, stream, handled, is_large);
        }
    }

    /// Is called when a handler has left its response pending.
    pub(super) fn parked(&mut self, edge: &Edge, stream: &Stream, handled: &Handled<'_>, pending: &PendingResponse) {
        if self.is_due(edge, handled) {
            self.lap_handler(&edge.slow, stream, handled);
        }
        if pending.queue.is_empty() {
            self.excerpt.set(handled.route, handled.request);
        }
        let Handled { request, route, ended: at, .. } = *handled;
        let (tenant, bytes, wish) = (edge.last_tenant.get(), request.body.len(), pending.wish());
        self.parked = Some(Parked { at, route, tenant, bytes, wish });
    }

    /// Is called when a pending response has been made. Its result was there at `completed`.
    pub(super) fn responded(&mut self, edge: &Edge, pending: &PendingResponse, completed: Instant, bytes: usize) {
        let (slow, started, is_large) = (&edge.slow, pending.frame.started, bytes >= LARGE_RESPONSE_BYTES);
        let Some(parked) = self.parked.take() else { return };
        let wished_until = match parked.wish {
            Wish::None => parked.at,
            Wish::AtMost(wait) if completed > parked.at + wait + WAIT_TOLERANCE => parked.at + wait,
            Wish::AtMost(_) | Wish::Unlimited => completed,
        };
        if wished_until > parked.at {
            self.wished_until = Some(wished_until);
        }
        if self.watch.is_none() && !is_large && completed < wished_until + slow.threshold() {
            return;
        }
        let watch = self.watch.take();
        // Reports about the node ask all shards and roles. They would fill the list as long as somebody looks at it.
        if parked.route.surface() == Surface::Node || parked.route.has(Tag::OfPage) {
            return;
        }
        let mut watch = watch.map_or_else(|| Stopwatch::new(started), |watch| *watch);
        watch.lap(Cause::Work, parked.at);
        watch.wished(wished_until);
        watch.awaited(pending.cause(edge), completed, slow.timeline());
        if is_large {
            watch.ran(Cause::Work, Instant::now(), slow.timeline());
        } else if !slow.would_keep(&watch) {
            return;
        }
        let queue =
            if pending.queue.is_empty() { self.excerpt.queue(parked.route) } else { Some(pending.queue.clone()) };
        self.finish(slow, watch, subject(pending.frame.route, parked.tenant, queue, parked.bytes), is_large);
    }

    /// Is called before and after the socket is written to. `cause` is what the time up to now was spent on.
    #[inline]
    pub(super) fn writing(&mut self, slow: &SlowRequests, cause: Cause) {
        if let Some((watch, _)) = self.sending.as_deref_mut() {
            match cause {
                Cause::Socket => watch.awaited(cause, Instant::now(), slow.timeline()),
                _ => watch.ran(cause, Instant::now(), slow.timeline()),
            }
        }
    }

    /// Is called when all responses are written, or the connection ends. `cause` is as for [`Timing::writing`].
    #[inline]
    pub(super) fn written(&mut self, slow: &SlowRequests, cause: Cause) {
        if self.sending.is_some() {
            self.writing(slow, cause);
            self.record_sending(slow);
        }
    }

    fn is_due(&self, edge: &Edge, handled: &Handled<'_>) -> bool {
        self.watch.is_some() || edge.slow.timeline().may_be_late(handled.ended)
    }

    #[cold]
    fn answered_late(&mut self, edge: &Edge, stream: &Stream, handled: &Handled<'_>, is_large: bool) {
        self.lap_handler(&edge.slow, stream, handled);
        let Some(watch) = self.watch.take().filter(|watch| is_large || edge.slow.would_keep(watch)) else { return };
        let Handled { request, route, .. } = *handled;
        // Whoever opens the page to look at the list would find the page in it.
        if route.has(Tag::OfPage) {
            return;
        }
        let mut excerpt = Excerpt::default();
        excerpt.set(route, request);
        let subject = subject(route, edge.last_tenant.get(), excerpt.queue(route), request.body.len());
        self.finish(&edge.slow, *watch, subject, is_large);
    }

    #[cold]
    fn lap_handler(&mut self, slow: &SlowRequests, stream: &Stream, handled: &Handled<'_>) {
        slow.timeline().checked(handled.ended);
        self.running(slow, stream, handled.started).ran(Cause::Work, handled.ended, slow.timeline());
    }

    /// The stopwatch of the request whose turn has come at `now`. A new one starts when the request has arrived.
    fn running(&mut self, slow: &SlowRequests, stream: &Stream, now: Instant) -> &mut Stopwatch {
        self.watch.get_or_insert_with(|| {
            let arrival = stream.tcp().arrival().map_or(now, |at| self.read_ahead_at.unwrap_or(at).max(at).min(now));
            let mut watch = Stopwatch::new(arrival);
            watch.wished(self.wished_until.unwrap_or(arrival));
            watch.ran(Cause::Turn, now, slow.timeline());
            Box::new(watch)
        })
    }

    /// Records a request now, or once its response is written if that is large.
    fn finish(&mut self, slow: &SlowRequests, watch: Stopwatch, subject: Subject, is_large: bool) {
        if is_large {
            // Responses that are written together count for the last of their requests.
            self.record_sending(slow);
            self.sending = Some(Box::new((watch, subject)));
        } else {
            slow.record(&watch, || subject);
        }
    }

    fn record_sending(&mut self, slow: &SlowRequests) {
        if let Some((watch, subject)) = self.sending.take().map(|sending| *sending) {
            slow.record(&watch, || subject);
        }
    }
}

/// A caller who was not admitted cannot put a name on the list.
fn subject(route: Route, tenant: Option<TenantId>, queue: Option<Box<str>>, bytes: usize) -> Subject {
    let tenant = tenant.filter(|_| route.surface() != Surface::Node);
    Subject { protocol: "http", route: route.name(), tenant, queue: tenant.and(queue), bytes }
}
