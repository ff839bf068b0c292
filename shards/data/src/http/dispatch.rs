//! Dispatching requests. The connection passes every complete request to [`Edge::handle`], which finds the route,
//! checks the caller, determines the tenant, and calls the handler.

use std::{cell::Cell, net::SocketAddr, rc::Rc, time::Instant};

use queen_listener::net::{stream::Stream, tenant::ConnectionTenant};
use queen_runtime as rt;
use queen_wire::http::{Method, Request};

use crate::{
    http::{
        Edge,
        admission::{AdmissionError, Caller},
        audit::AuditEntry,
        browsers::PREFLIGHT_LINES,
        call::{Call, Extra, Frame, HandlerOutcome, HeadNotes, ResponseBuffer},
        client::Client,
        guard::Guard,
        ignored::ignored_parameters,
        preconditions,
        reply::Reply,
        routes::{Quota, Route, RouteMatch, Surface, Tag, call_handler, resolve},
    },
    shard::error::ApiError,
};

/// What the response needs that only few responses have.
fn extra(
    edge: &Edge,
    route: Route,
    request: &Request<'_>,
    client: impl FnOnce() -> Option<SocketAddr>,
) -> Option<Rc<Extra>> {
    let mut header_lines = request.query.map_or_else(String::new, |query| ignored_parameters(query, route.row()));
    if let Some(lines) = edge.cors_lines(request) {
        header_lines += &lines;
    }
    let audit = AuditEntry::new(route, request, client).map(Rc::new);
    (!header_lines.is_empty() || audit.is_some()).then(|| Rc::new(Extra { header_lines, audit }))
}

/// The route of a request, and the [`extra`] of its response.
#[inline]
fn look_up<'r>(
    edge: &Edge,
    request: &Request<'r>,
    notes: Option<&HeadNotes>,
    stream: &Stream,
) -> (RouteMatch<'r>, Option<Rc<Extra>>) {
    if let Some(route) = notes.and_then(|notes| notes.plain_route.get()) {
        return (RouteMatch::Route { route, segments: [None; 3] }, None);
    }
    let route_match = resolve(request.method, request.path);
    let extra = extra(edge, route_match.route(), request, || stream.tcp().peer_addr().ok());
    if let (Some(notes), RouteMatch::Route { route, segments: [None, ..] }, None) = (notes, &route_match, &extra) {
        notes.plain_route.set(Some(*route));
    }
    (route_match, extra)
}

fn audit(frame: &Frame) -> Option<&AuditEntry> {
    frame.extra.as_ref()?.audit.as_deref()
}

impl Edge {
    /// Handles one request, and writes its response to `out` if that is complete already. Also returns the route.
    /// `stream` is the connection of its client, which has to be closed if `counted` is refused.
    pub(crate) fn handle(
        self: &Rc<Self>,
        request: &Request<'_>,
        notes: Option<&HeadNotes>,
        now: Instant,
        stream: &Stream,
        (counted, client): (&ConnectionTenant, &Client),
        out: &mut ResponseBuffer,
    ) -> (Route, HandlerOutcome) {
        let (route_match, extra) = look_up(self, request, notes, stream);
        let route = route_match.route();
        let frame = Frame {
            route,
            started: now,
            keep_alive: request.keep_alive && !self.node.is_stopping(),
            http10: request.http10,
            head_only: request.method == Method::Head,
            extra,
        };
        rt::name_task(route.name());
        self.last_tenant.set(None);
        if let Err(error) = self.check_sender(request, route) {
            out.reply(&frame, &error.into());
            return (route, HandlerOutcome::Done);
        }
        // A preflight has no token.
        if request.method == Method::Options && self.allowed_origin(request).is_some() {
            out.no_content(&frame.with_header_lines(PREFLIGHT_LINES));
            return (route, HandlerOutcome::Done);
        }
        let mark = out.mark();
        let (header_lines, counts_for, mut admitted) = (Cell::default(), Cell::new(route), None);
        let handled = self.caller_of(request, route, stream, client).and_then(|caller| {
            let segments = match route_match {
                RouteMatch::Route { segments, .. } => segments,
                RouteMatch::WrongMethod { allow } => {
                    out.reply(&frame, &Reply::method_not_allowed(allow));
                    return Ok(HandlerOutcome::Done);
                }
                RouteMatch::Unknown => {
                    out.reply(&frame, &Reply::no_such_route(request.path));
                    return Ok(HandlerOutcome::Done);
                }
            };
            if let Some(audit) = audit(&frame) {
                audit.set_caller(caller.identity.clone());
            }
            self.check_access(&caller, route)?;
            let tenant = self.tenant_of(&caller, route, request)?;
            admitted = Some(tenant);
            rt::set_tenant(tenant.turn_key());
            if let Some(audit) = audit(&frame) {
                audit.admit(tenant, request);
            }
            if matches!(route.surface(), Surface::Ephemeral | Surface::Durable)
                && !caller.is_operator()
                && let Err(error) = self.count_connection(counted, tenant)
            {
                out.reply(&Frame { keep_alive: false, ..frame.clone() }, &error.into());
                return Ok(HandlerOutcome::Done);
            }
            if route.surface() == Surface::Ephemeral {
                self.check_cluster_users()?;
                // For writes, the gate checks this in its turn.
                if route.row().quota != Quota::Produce {
                    self.check_ephemeral(tenant, caller.is_operator())?;
                }
            }
            preconditions::check_supported(route, request)?;
            let Caller { identity } = caller;
            let users = self.users.as_ref().zip(identity.as_ref());
            let principal = users.map(|(users, it)| users.principal(Rc::clone(it), tenant, client.host(stream)));
            let generation = users.map(|(users, _)| users.generation());
            let frame = frame.clone();
            let call = Call {
                request,
                notes,
                counts_for: &counts_for,
                tenant,
                identity,
                guard: Guard::new(principal, route),
                frame,
                now,
                now_ms: self.clock.engine_millis(now),
                segments,
                has_client_ended: &|| stream.has_ended_now(),
                json_depth_max: self.node.config.json_depth_max,
                header_lines: &header_lines,
                client: &|| stream.tcp().peer_addr().ok(),
                calls: &client.calls,
                feed: &client.feed,
                called: client.called_queue(),
                holder: &client.holder,
            };
            let Some(generation) = generation else { return Ok(self.dispatch(&call, out)?) };
            let handled = self.dispatch(&call, out)?;
            if !matches!(handled, HandlerOutcome::Done) {
                call.guard.checklist.require_named()?;
            } else if out.is_success(mark) {
                call.guard.checklist.require_for_immediate().inspect_err(|_| out.take_back(mark, self))?;
            }
            match handled {
                // Nothing takes a push back, and it counts for no quota afterwards.
                HandlerOutcome::Pending(_) if route.has(Tag::OnlyPushes) => {}
                HandlerOutcome::Pending(_) => client.await_response(call.guard, route, generation, self),
                _ => call.guard.count_response(out.bytes_since(mark), self),
            }
            Ok(handled)
        });
        let mut handled = handled.unwrap_or_else(|error| match error {
            AdmissionError::Refused(error) => {
                out.reply(&frame, &error.into());
                HandlerOutcome::Done
            }
            AdmissionError::KeyPending { until } => {
                if let Some(audit) = audit(&frame) {
                    audit.cancel();
                }
                HandlerOutcome::KeyPending { until }
            }
        });
        let header_lines = header_lines.take();
        if !header_lines.is_empty() {
            handled.add_header_lines(&header_lines, mark, out);
        }
        out.charge_since(mark, self, &frame);
        // Only now, because other requests may have been handled in a pause.
        self.last_tenant.set(admitted);
        (counts_for.get(), handled)
    }

    fn dispatch(self: &Rc<Self>, call: &Call<'_>, out: &mut ResponseBuffer) -> Result<HandlerOutcome, ApiError> {
        call_handler!(self, call, out)
    }
}
