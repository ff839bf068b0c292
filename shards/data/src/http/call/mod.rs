//! What handlers and connections share, below both: a handler gets a [`Call`], and either writes its response into the
//! [`ResponseBuffer`] or returns a [`PendingResponse`], which the connection waits for.

mod head_notes;
mod lines;
pub(super) mod out;
mod pending;

use std::{borrow::Cow, cell::Cell, net::SocketAddr, rc::Rc, time::Instant};

use queen_auth::{Flow, Identity};
use queen_ephemeral::Millis;
use queen_ids::TenantId;
use queen_runtime as rt;
use queen_wire::{body::Context, http::Request, target::Query};

pub(crate) use self::{
    head_notes::HeadNotes,
    lines::ReplyLines,
    out::{Buffers, Extra, Frame, Mark, ResponseBuffer, empty},
    pending::{Completion, PendingResponse, StoreResult, StoreWork, WaitKind, Wish, Work},
};
use crate::{
    http::{
        client::{CalledQueue, KeptCalls, KeptFeed, KeptHolder},
        guard::Guard,
        ignored::{ignored_members, ignored_value},
        reply::{Reply, ReplySender, StopSignal, reply_channel},
        routes::Route,
    },
    shard::{error::ApiError, gate::Writer},
};

/// The state of a request when its handler returns.
pub(crate) enum HandlerOutcome {
    /// The response is in [`ResponseBuffer`].
    Done,
    /// The response is still being made.
    Pending(PendingResponse),
    /// The signing key of the token is still being fetched. The request has to be handled again once `until` key
    /// fetches have ended.
    KeyPending { until: u64 },
}

impl HandlerOutcome {
    /// Adds header lines to the response, each beginning with CRLF. If it is complete already, it begins at `mark`.
    pub(super) fn add_header_lines(&mut self, lines: &str, mark: Mark, out: &mut ResponseBuffer) {
        match self {
            Self::Done => out.add_header_lines(mark, lines),
            Self::Pending(pending) => pending.frame = pending.frame.with_header_lines(lines),
            Self::KeyPending { .. } => {}
        }
    }
}

/// What a handler returns. An error becomes the response.
pub(crate) type HandlerResult = Result<HandlerOutcome, ApiError>;

/// A handler that cannot fail needs no `Result`.
impl From<HandlerOutcome> for HandlerResult {
    fn from(outcome: HandlerOutcome) -> Self {
        Ok(outcome)
    }
}

/// A request for a handler, with what was found out about it.
pub(crate) struct Call<'r> {
    pub(crate) request: &'r Request<'r>,
    /// Present for most pipelined requests.
    pub(crate) notes: Option<&'r HeadNotes>,
    /// The route that a response counts for if it is complete at once. At first it is that of the frame.
    pub(crate) counts_for: &'r Cell<Route>,
    pub(crate) tenant: TenantId,
    /// The identity in the token. `None` if the request needs no token.
    pub(crate) identity: Option<Rc<Identity>>,
    pub(crate) guard: Guard,
    pub(crate) frame: Frame,
    pub(crate) now: Instant,
    /// The same time on the engine's clock.
    pub(crate) now_ms: Millis,
    /// The variable segments of the path, not decoded.
    pub(crate) segments: [Option<&'r str>; 3],
    /// Whether the client has closed its side of the connection. Asking costs a system call.
    pub(crate) has_client_ended: &'r dyn Fn() -> bool,
    /// The deepest nesting of JSON that the node accepts.
    pub(super) json_depth_max: u32,
    /// Header lines that the handler adds to the response.
    pub(super) header_lines: &'r Cell<String>,
    /// Finds the address of the client.
    pub(crate) client: &'r dyn Fn() -> Option<SocketAddr>,
    /// The open calls of its connection.
    pub(crate) calls: &'r KeptCalls,
    /// The pop that the connection's last response has passed on.
    pub(super) feed: &'r KeptFeed,
    /// Where a call notes its queue, for a new check when the rules change. `None` without users.
    pub(crate) called: Option<&'r CalledQueue>,
    pub(crate) holder: &'r KeptHolder,
}

/// The parsers of bodies report the members that they ignore, and the response names them.
impl Context for &Call<'_> {
    fn depth_max(&self) -> u32 {
        self.json_depth_max
    }

    fn members_ignored(&self, names: &[&str]) {
        self.add_header_lines(&ignored_members(names, self.frame.route.row().body));
    }
}

impl Call<'_> {
    /// The value of a query parameter that may be given only once. Ephemeral routes have another error code.
    pub(crate) fn parameter(&self, name: &'static str) -> Result<Option<Cow<'_, str>>, ApiError> {
        Query::new(self.request.query).once(name).map_err(ApiError::bad_request)
    }

    /// Adds header lines to the response, each beginning with CRLF.
    pub(crate) fn add_header_lines(&self, lines: &str) {
        self.header_lines.set(self.header_lines.take() + lines);
    }

    /// The tenant, for a request that goes to an engine now. It fails if the handler has left out a check.
    #[inline]
    pub(crate) fn checked_tenant(&self) -> Result<TenantId, ApiError> {
        self.guard.checklist.require_all().map(|()| self.tenant)
    }

    /// The caller as the gate sees it. These bytes count for its client quota.
    #[inline]
    pub(crate) fn writer(&self, bytes: usize) -> Writer {
        Writer { tenant: self.tenant, quota: self.guard.quota(Flow::Produce).zip(Some(bytes as u64)), now: self.now }
    }

    /// Says in the response that a member or parameter has an unknown value, and what is done instead.
    pub(crate) fn value_ignored(&self, name: &str, value: &str, instead: &str) {
        self.add_header_lines(&ignored_value(name, value, instead));
    }

    /// A response that is complete already.
    pub(crate) fn reply(&self, out: &mut ResponseBuffer, reply: &Reply) -> HandlerOutcome {
        out.reply(&self.frame, reply);
        HandlerOutcome::Done
    }

    /// A response that `work` produces. The work is completed even if the client disconnects.
    pub(crate) fn pending(&self, work: impl Into<Work>) -> HandlerOutcome {
        self.pending_as(self.frame.route, work, WaitKind::No, "")
    }

    /// A response whose client may wait for more than the work. The request counts for `route`. `queue` is that of an ephemeral pop.
    #[inline]
    pub(crate) fn pending_as(
        &self,
        route: Route,
        work: impl Into<Work>,
        waits: WaitKind,
        queue: &str,
    ) -> HandlerOutcome {
        let frame = Frame { route, ..self.frame.clone() };
        HandlerOutcome::Pending(PendingResponse { work: work.into(), frame, waits, queue: queue.into() })
    }

    /// A response for which the store may wait long. The request counts for the route `waiting`.
    pub(crate) fn waiting(&self, work: Work, waiting: Route) -> HandlerOutcome {
        self.pending_as(waiting, work, WaitKind::ForStore, "")
    }

    /// A response that a new task of this shard produces. The task is completed even if the client disconnects.
    pub(crate) fn respond_with(&self, task: impl Future<Output = Result<Reply, ApiError>> + 'static) -> HandlerOutcome {
        self.respond_with_items(0, task)
    }

    /// The same for a request that lists items. They count towards the budget for requests until it is answered.
    pub(crate) fn respond_with_items(
        &self,
        items: usize,
        task: impl Future<Output = Result<Reply, ApiError>> + 'static,
    ) -> HandlerOutcome {
        let (sender, receiver) = reply_channel();
        self.spawn(task, sender);
        self.pending(Work::Task(receiver, items))
    }

    /// The same for a task that may take long. It has to respond soon once its [`StopSignal`] is set.
    pub(crate) fn respond_until_stopped<F>(&self, task: impl FnOnce(StopSignal) -> F) -> HandlerOutcome
    where
        F: Future<Output = Result<Reply, ApiError>> + 'static,
    {
        let (sender, receiver) = reply_channel();
        let task = task(sender.stop_signal());
        self.spawn(task, sender);
        self.waiting(Work::Task(receiver, 0), self.frame.route)
    }

    fn spawn(&self, task: impl Future<Output = Result<Reply, ApiError>> + 'static, sender: ReplySender) {
        let (route, tenant, checklist) = (self.frame.route, self.tenant, self.guard.checklist.clone());
        if let Err(error) = checklist.require_named() {
            return sender.send(error.into());
        }
        let named = async move {
            rt::name_task(route.name());
            rt::set_tenant(tenant.turn_key());
            let reply = task.await.and_then(|reply| checklist.require_all().map(|()| reply));
            sender.send(reply.unwrap_or_else(Reply::from));
        };
        rt::spawn_local(named).detach();
    }
}
