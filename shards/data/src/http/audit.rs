//! The audit log: one line for each request that deletes, resets or reconfigures something. It says who sent the
//! request, from where, what it asked for, and how it ended.

use std::{
    cell::{Cell, OnceCell},
    net::SocketAddr,
    rc::Rc,
};

use queen_auth::Identity;
use queen_ids::TenantId;
use queen_wire::http::Request;

use super::routes::Route;
use crate::audit::AUDIT_TARGET;

/// The most bytes of a request's body that are logged.
const BODY_BYTES_MAX: usize = 1024;

/// A request whose outcome will be logged.
#[derive(Debug)]
pub(crate) struct AuditEntry {
    route: Route,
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
        route.is_audited().then(|| Self {
            route,
            path: request.query.map_or_else(|| request.path.into(), |query| format!("{}?{query}", request.path).into()),
            body: String::from_utf8_lossy(&request.body[..request.body.len().min(BODY_BYTES_MAX)]).into(),
            client: client(),
            caller: OnceCell::new(),
            tenant: OnceCell::new(),
            is_logged: Cell::new(false),
        })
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
            action = self.route.name(),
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

impl Drop for AuditEntry {
    fn drop(&mut self) {
        self.log_outcome("unknown: the client disconnected");
    }
}
