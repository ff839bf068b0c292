//! The audit log: one line for each request that deletes, resets or reconfigures something. It says who sent the
//! request, from where, what it asked for, and how it ended.

mod rest;

use std::{
    borrow::Cow,
    cell::{Cell, OnceCell},
    net::SocketAddr,
    rc::Rc,
};

use queen_auth::{ApiKey, Identity};
use queen_ids::TenantId;
use queen_listener::audit::AUDIT_TARGET;
use queen_model::{
    key::{Change, KeyOp},
    permit,
};
use queen_wire::http::Request;

use self::rest::{Outcome, split_line};
use super::{
    access::without_password,
    connection::{Extra, PendingResponse},
    dispatch::{Call, HandlerOutcome},
    routes::{Route, Surface},
};
use crate::shard::error::ApiError;

/// A request whose outcome will be logged.
#[derive(Debug)]
pub(crate) struct AuditEntry {
    action: &'static str,
    route: Route,
    path: Box<str>,
    /// The beginning of the body.
    body: Box<str>,
    /// The size of a body that takes more than one line.
    body_bytes: Option<usize>,
    /// Where the outcome goes, if the rest of the body waits for it.
    rest: OnceCell<Rc<Outcome>>,
    client: Option<SocketAddr>,
    /// The caller, once the token is verified.
    caller: OnceCell<Rc<Identity>>,
    /// The tenant, once it is known.
    tenant: OnceCell<TenantId>,
    is_logged: Cell<bool>,
}

/// What may be shown of a request's body.
fn shown_body<'r>(route: Route, request: &Request<'r>) -> Cow<'r, [u8]> {
    match route {
        Route::AddUser | Route::ChangeUser => without_password(request.body).into_bytes().into(),
        _ => request.body.into(),
    }
}

/// A part of a body without secrets, which may also be where they do not belong.
fn redacted(part: &str, route: Route, outcome: &str) -> String {
    let may_have_password = match route {
        Route::AddUser | Route::ChangeUser => false,
        // These refuse unknown members, and a queue may be named `password-resets`.
        Route::AddRules | Route::PutClientQuota => outcome != "200",
        route => route.surface() == Surface::Users,
    };
    if may_have_password && part.to_lowercase().contains("passw") { String::new() } else { ApiKey::redact(part) }
}

impl AuditEntry {
    /// An entry for a request, if its route is one that is audited.
    pub(crate) fn new(
        route: Route,
        request: &Request<'_>,
        client: impl FnOnce() -> Option<SocketAddr>,
    ) -> Option<Self> {
        route.is_audited().then(|| {
            let mut entry = Self::of(route.name(), route, request, &shown_body(route, request), client());
            if route.surface() == Surface::Users {
                entry.path = ApiKey::redact(&entry.path).into();
            }
            entry
        })
    }

    fn of(action: &'static str, route: Route, request: &Request<'_>, body: &[u8], client: Option<SocketAddr>) -> Self {
        let (first, rest) = split_line(body);
        Self {
            action,
            route,
            path: request.query.map_or_else(|| request.path.into(), |query| format!("{}?{query}", request.path).into()),
            body: String::from_utf8_lossy(first).into(),
            body_bytes: (!rest.is_empty()).then_some(body.len()),
            rest: OnceCell::new(),
            client,
            caller: OnceCell::new(),
            tenant: OnceCell::new(),
            is_logged: Cell::new(false),
        }
    }

    /// Notes that the caller has been let in. If the body lists what the request changes, all of it will be logged.
    pub(crate) fn admit(&self, tenant: TenantId, request: &Request<'_>) {
        self.set_tenant(tenant);
        let has_list = matches!(
            self.route,
            Route::AddRules | Route::AddUser | Route::ChangeUser | Route::LogStart | Route::Redrive
        );
        if has_list && self.body_bytes.is_some() {
            self.keep_rest(&shown_body(self.route, request));
        }
    }

    pub(crate) fn set_caller(&self, identity: Option<Rc<Identity>>) {
        let _already_known = identity.map(|identity| self.caller.set(identity));
    }

    fn set_tenant(&self, tenant: TenantId) {
        let _already_known = self.tenant.set(tenant);
    }

    /// The request will be handled again, with an entry of its own.
    pub(crate) fn cancel(&self) {
        self.is_logged.set(true);
        self.finish_rest(None);
    }

    /// Logs the outcome: the status of the response.
    pub(crate) fn log(&self, status: u16) {
        self.log_outcome(&status.to_string(), (400..500).contains(&status));
    }

    fn log_outcome(&self, outcome: &str, is_refused: bool) {
        if self.is_logged.replace(true) {
            return;
        }
        tracing::info!(
            target: AUDIT_TARGET,
            action = self.action,
            outcome,
            by = self.caller.get().and_then(|identity| identity.subject.as_deref()),
            from = self.client.map(tracing::field::display),
            tenant = self.tenant.get().map(tracing::field::display),
            path = &*self.path,
            body = redacted(&self.body, self.route, outcome),
            body_bytes = self.body_bytes,
            "administrative request"
        );
        self.finish_rest(Some(outcome).filter(|_| !is_refused));
    }
}

/// The entry of a request that changes the keys of permits as plain keys, and so takes them from their holders.
pub(crate) struct LockBreak(Option<AuditEntry>);

impl LockBreak {
    /// It names those keys in place of the body, which may have payloads.
    pub(crate) fn of(call: &Call<'_>, ops: &[KeyOp]) -> Self {
        let permits = ops.iter().filter_map(|op| match op {
            KeyOp::Write { change: Change::Check { .. }, .. } => None,
            KeyOp::Write { name, .. } if *name.namespace == *permit::NAMESPACE => Some(&*name.key),
            _ => None,
        });
        let permits: Vec<_> = permits.collect();
        Self((!permits.is_empty()).then(|| {
            let names = permits.join(" ");
            let entry = AuditEntry::of("lock_break", call.frame.route, call.request, names.as_bytes(), (call.client)());
            entry.set_caller(call.identity.clone());
            entry.set_tenant(call.tenant);
            entry.keep_rest(names.as_bytes());
            entry
        }))
    }

    /// Has the request's response complete the entry.
    pub(crate) fn attach(self, mut handled: Result<HandlerOutcome, ApiError>) -> Result<HandlerOutcome, ApiError> {
        match (self.0, &mut handled) {
            (Some(entry), Ok(HandlerOutcome::Pending(PendingResponse { frame, .. }))) => {
                let header_lines = frame.extra.as_ref().map(|extra| extra.header_lines.clone()).unwrap_or_default();
                frame.extra = Some(Rc::new(Extra { header_lines, audit: Some(Rc::new(entry)) }));
            }
            // The store was not asked.
            (Some(entry), _) => entry.cancel(),
            (None, _) => {}
        }
        handled
    }
}

impl Drop for AuditEntry {
    fn drop(&mut self) {
        self.log_outcome("unknown: the client disconnected", false);
    }
}
