//! The audit log: one line for each administrative request, such as deleting a queue. It says who sent the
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
use queen_wire::http::Request;

use self::rest::{Outcome, split_line};
use super::{
    routes::{Audit, Route, Surface, Tag},
    strict_body::without_password,
};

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
    match route.row().audit {
        Audit::User => without_password(request.body).into_bytes().into(),
        _ => request.body.into(),
    }
}

/// A part of a body without secrets, which may also be where they do not belong.
fn redacted(part: &str, route: Route, outcome: &str) -> String {
    let may_have_password = match route.row().audit {
        Audit::User => false,
        // A queue may be named `password-resets`.
        _ if route.has(Tag::StrictBody) => outcome != "200",
        _ => route.surface() == Surface::Users,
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
        matches!(route.row().audit, Audit::Line | Audit::WholeBody | Audit::User).then(|| {
            let mut entry = Self::of(route.name(), route, request, &shown_body(route, request), client());
            if route.surface() == Surface::Users {
                entry.path = ApiKey::redact(&entry.path).into();
            }
            entry
        })
    }

    pub(super) fn of(
        action: &'static str,
        route: Route,
        request: &Request<'_>,
        body: &[u8],
        client: Option<SocketAddr>,
    ) -> Self {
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
        if self.route.row().audit != Audit::Line && self.body_bytes.is_some() {
            self.keep_rest(&shown_body(self.route, request));
        }
    }

    pub(crate) fn set_caller(&self, identity: Option<Rc<Identity>>) {
        let _already_known = identity.map(|identity| self.caller.set(identity));
    }

    pub(super) fn set_tenant(&self, tenant: TenantId) {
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
        self.finish_rest((!is_refused).then_some(outcome));
    }
}

impl Drop for AuditEntry {
    fn drop(&mut self) {
        self.log_outcome("unknown: the client disconnected", false);
    }
}
