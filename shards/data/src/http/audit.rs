//! The audit log: one line for each request that deletes, resets or reconfigures something. It says who sent the
//! request, from where, what it asked for, and how it ended.

use std::{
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

use super::{
    access::without_password,
    connection::{Extra, PendingResponse},
    dispatch::{Call, HandlerOutcome},
    routes::{Route, Surface},
};
use crate::shard::error::ApiError;

/// The most bytes of a request's body that are logged.
const BODY_BYTES_MAX: usize = 1024;

/// A request whose outcome will be logged.
#[derive(Debug)]
pub(crate) struct AuditEntry {
    action: &'static str,
    path: Box<str>,
    body: Box<str>,
    client: Option<SocketAddr>,
    /// The caller, once the token is verified.
    caller: OnceCell<Rc<Identity>>,
    /// The tenant, once it is known.
    tenant: OnceCell<TenantId>,
    is_logged: Cell<bool>,
}

impl AuditEntry {
    /// An entry for a request, if its route is one that is audited.
    pub(crate) fn new(
        route: Route,
        request: &Request<'_>,
        client: impl FnOnce() -> Option<SocketAddr>,
    ) -> Option<Self> {
        route.is_audited().then(|| {
            let mut entry = Self::of(route.name(), request, request.body, client());
            if route.surface() == Surface::Users {
                // A secret may also be where it does not belong.
                if matches!(route, Route::AddUser | Route::ChangeUser) || entry.body.to_lowercase().contains("passw") {
                    let shown = without_password(request.body);
                    entry.body = shown[..shown.floor_char_boundary(BODY_BYTES_MAX)].into();
                }
                (entry.path, entry.body) = (ApiKey::redact(&entry.path).into(), ApiKey::redact(&entry.body).into());
            }
            entry
        })
    }

    fn of(action: &'static str, request: &Request<'_>, body: &[u8], client: Option<SocketAddr>) -> Self {
        Self {
            action,
            path: request.query.map_or_else(|| request.path.into(), |query| format!("{}?{query}", request.path).into()),
            body: String::from_utf8_lossy(&body[..body.len().min(BODY_BYTES_MAX)]).into(),
            client,
            caller: OnceCell::new(),
            tenant: OnceCell::new(),
            is_logged: Cell::new(false),
        }
    }

    pub(crate) fn set_caller(&self, identity: Option<Rc<Identity>>) {
        let _already_known = identity.map(|identity| self.caller.set(identity));
    }

    pub(crate) fn set_tenant(&self, tenant: TenantId) {
        let _already_known = self.tenant.set(tenant);
    }

    /// The request will be handled again, with an entry of its own.
    pub(crate) fn cancel(&self) {
        self.is_logged.set(true);
    }

    /// Logs the outcome: the status of the response.
    pub(crate) fn log(&self, status: u16) {
        self.log_outcome(&status.to_string());
    }

    fn log_outcome(&self, outcome: &str) {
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
            body = &*self.body,
            "administrative request"
        );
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
            let entry = AuditEntry::of("lock_break", call.request, permits.join(" ").as_bytes(), (call.client)());
            entry.set_caller(call.identity.clone());
            entry.set_tenant(call.tenant);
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
        self.log_outcome("unknown: the client disconnected");
    }
}
