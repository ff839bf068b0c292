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
        call::{Call, Extra, Frame, HandlerOutcome, ResponseBuffer},
        client::Client,
        guard::Guard,
        ignored::ignored_parameters,
        preconditions,
        reference::OPENAPI,
        reply::Reply,
        routes::{Route, RouteMatch, Surface, resolve},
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

fn audit(frame: &Frame) -> Option<&AuditEntry> {
    frame.extra.as_ref()?.audit.as_deref()
}

impl Edge {
    /// Handles one request, and writes its response to `out` if that is complete already. Also returns the route.
    /// `stream` is the connection of its client, which has to be closed if `counted` is refused.
    pub(crate) fn handle(
        self: &Rc<Self>,
        request: &Request<'_>,
        now: Instant,
        stream: &Stream,
        (counted, client): (&ConnectionTenant, &Client),
        out: &mut ResponseBuffer,
    ) -> (Route, HandlerOutcome) {
        let route_match = resolve(request.method, request.path);
        let route = match route_match {
            RouteMatch::Route { route, .. } => route,
            RouteMatch::WrongMethod { .. } | RouteMatch::Unknown => Route::None,
        };
        let frame = Frame {
            route,
            started: now,
            keep_alive: request.keep_alive && !self.node.is_stopping(),
            http10: request.http10,
            head_only: request.method == Method::Head,
            extra: extra(self, route, request, || stream.tcp().peer_addr().ok()),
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
        let (header_lines, mut admitted) = (Cell::default(), None);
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
                if !matches!(route, Route::Push | Route::Request) {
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
            };
            let Some(generation) = generation else { return Ok(self.dispatch(&call, out)?) };
            let handled = self.dispatch(&call, out)?;
            match handled {
                // Nothing takes a push back, and it counts for no quota afterwards.
                HandlerOutcome::Pending(_) if matches!(route, Route::Push | Route::DurablePush) => {}
                HandlerOutcome::Pending(_) => client.await_response(call.guard, generation, self),
                _ => call.guard.count_response(route, out.bytes_since(mark), self),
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
        (route, handled)
    }

    fn dispatch(self: &Rc<Self>, call: &Call<'_>, out: &mut ResponseBuffer) -> Result<HandlerOutcome, ApiError> {
        match call.frame.route {
            Route::Push => self.push(call, out),
            Route::Pop | Route::WaitingPop => self.pop(call, out),
            Route::Ack => self.ack(call, out),
            Route::Request => self.request(call),
            Route::Exchange | Route::WaitingExchange => self.exchange(call),
            Route::Configure => self.configure(call),
            Route::Reset => self.reset(call),
            Route::Delete => self.delete(call),
            Route::DeleteGroup => self.delete_group(call),
            Route::Queues => self.queues(call),
            Route::Depth => self.depth(call),
            Route::DurablePush => self.durable_push(call, out),
            Route::DurablePop | Route::DurableWaitingPop => self.durable_pop(call, out),
            Route::DurableAck => self.durable_ack(call),
            Route::DurableAckBatch => self.durable_ack_batch(call, out),
            Route::Transaction => self.transaction(call, out),
            Route::Keys | Route::GetKey | Route::PutKey | Route::DeleteKey => self.keys(call, out),
            Route::Locks | Route::WaitingLock | Route::ListLocks => self.locks(call, out),
            Route::Timers | Route::CancelTimer => self.timers(call, out),
            Route::ListTimers | Route::PeekTimer => self.read_timers(call, out),
            Route::ExtendLease => self.extend_lease(call),
            Route::DurableConfigure => self.durable_configure(call),
            Route::DurableDelete => self.durable_delete(call),
            Route::LogStart => self.move_log_starts(call),
            Route::Fetch | Route::WaitingFetch => self.fetch(call),
            Route::ChangedPartitions => self.changed_partitions(call),
            Route::DurableQueues
            | Route::DurableQueue
            | Route::WaitingQueue
            | Route::DurableDepth
            | Route::Namespaces
            | Route::Tasks
            | Route::Overview
            | Route::Partitions => self.read_resource(call),
            Route::ConsumerGroups | Route::ConsumerGroup | Route::LaggingGroups => self.consumer_groups(call),
            Route::DeleteConsumerGroup | Route::DeleteQueueGroup => self.delete_consumer_group(call),
            Route::SeekGroup => self.seek_consumer_group(call),
            Route::SubscribeGroup => self.subscribe_consumer_group(call),
            Route::RecordTrace => self.record_trace(call),
            Route::TraceNames | Route::TracesByName | Route::MessageTraces => self.traces(call),
            Route::DurableStatus | Route::QueueStatuses | Route::QueueStatus => self.durable_status(call),
            Route::BufferStatus => Ok(self.buffer_status(call, out)),
            Route::RefreshStats => Ok(self.refresh_stats(call, out)),
            Route::Letters => self.letters(call),
            Route::DeleteLetters => self.delete_letters(call),
            Route::Redrive => self.redrive(call),
            Route::Messages => self.messages(call, out),
            Route::Message => self.message(call),
            Route::DeleteLetter => self.delete_letter(call),
            Route::RetryLetter => self.retry_letter(call),
            Route::RegisterStream => self.register_stream(call),
            Route::DeleteStream => self.delete_stream(call),
            Route::StreamState => self.read_stream_state(call),
            Route::StreamCycle => self.commit_stream_cycle(call),
            Route::StreamPartitions => self.list_stream_partitions(call),
            Route::StreamClaim => self.claim_stream_partitions(call),
            Route::WhoAmI => Ok(self.who_am_i(call, out)),
            Route::AuthCheck => self.auth_check(call),
            Route::Users | Route::User => self.list_users(call),
            Route::AddUser | Route::ChangeUser | Route::DeleteUser => self.change_user(call),
            Route::AddApiKey | Route::DeleteApiKey => self.change_api_keys(call),
            Route::Rules => self.list_rules(call),
            Route::AddRules | Route::DeleteRules => self.change_rules(call),
            Route::Why => self.why(call),
            Route::ClientQuotas => self.list_client_quotas(call),
            Route::PutClientQuota => self.put_client_quota(call),
            Route::EphemeralState | Route::SwitchEphemeral => self.switch_ephemeral(call),
            Route::Quotas => self.quotas(call),
            Route::Quota | Route::PutQuota | Route::DeleteQuota => self.quota(call),
            Route::DurableQuotas => self.durable_quotas(call),
            Route::DurableQuota | Route::PutDurableQuota | Route::DeleteDurableQuota => self.durable_quota(call),
            Route::DurableUsage => self.durable_usage(call),
            Route::Maintenance | Route::SwitchMaintenance => self.maintenance(call),
            Route::PopMaintenance | Route::SwitchPopMaintenance => self.pop_maintenance(call),
            Route::KeysTimersState | Route::SwitchKeysTimers => self.switch_keys_and_timers(call),
            Route::Features | Route::ChangeFeatures => self.features(call),
            Route::SharedState => self.shared_state(call),
            Route::MeshStats => Ok(self.mesh_stats(call)),
            Route::Page => Ok(self.page(call, out)),
            Route::PageFile => Ok(self.page_file(call, out)),
            Route::OpenApi => {
                Ok(call.respond_with(async { Ok(Reply::json(200, queen_runtime::offload(|| OPENAPI.clone()).await)) }))
            }
            Route::Live => self.live(call),
            Route::Slow => Ok(self.slow_requests(call)),
            Route::Livez => Ok(self.livez(call, out)),
            Route::Ready => self.readyz(call, out),
            Route::Health => Ok(self.health(call, out)),
            Route::Status
            | Route::Metrics
            | Route::Prometheus
            | Route::Analytics
            | Route::SystemMetrics
            | Route::WorkerMetrics => Ok(self.report(call)),
            Route::None => unreachable!("requests without a route are refused before"),
        }
    }
}
