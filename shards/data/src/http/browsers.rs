//! Keeps web pages away from the broker, and lets those of `QUEEN_ALLOWED_ORIGINS` in with CORS.

use queen_wire::http::{Request, browser::is_bearer};

use crate::{
    http::{Edge, routes::Route},
    shard::error::{ApiError, Code},
};

/// The rest of the answer to a preflight. The asterisk does not cover `authorization`.
pub(super) const PREFLIGHT_LINES: &str = "\r\naccess-control-allow-methods: GET, HEAD, POST, PUT, DELETE\
    \r\naccess-control-allow-headers: authorization, content-type, if-match, if-none-match, x-queen-tenant, *\
    \r\naccess-control-allow-private-network: true\
    \r\naccess-control-max-age: 600";

impl Edge {
    /// Refuses a request for another host, and one from a page of another origin.
    pub(super) fn check_sender(&self, request: &Request<'_>, route: Route) -> Result<(), ApiError> {
        self.check_host(request)?;
        let from = &request.provenance;
        // Other pages may link to the live page, which holds no data.
        if !from.is_foreign() || route == Route::Page {
            return Ok(());
        }
        let origins = self.node.config.allowed_origins.as_ref();
        if origins.is_some_and(|origins| origins.grant(from.origin).is_some()) {
            return Ok(());
        }
        // A proxy may have CORS rules of its own.
        let is_trusted = request.authorization.is_some_and(is_bearer) || origins.is_none() && from.is_forwarded;
        // But forms get past those, and a proxy may turn a cookie into a token. JSON shows that a preflight has passed.
        let needs_preflight = matches!(
            route,
            Route::Redrive | Route::ReleaseLease | Route::SeekGroup | Route::PauseGroup | Route::ResumeGroup
        );
        if is_trusted && (from.is_json || !needs_preflight) { Ok(()) } else { Err(foreign_origin()) }
    }

    /// The same for a request that opens a link. Browsers apply no CORS to a WebSocket, so only listed origins pass.
    pub(super) fn check_link_sender(&self, request: &Request<'_>) -> Result<(), ApiError> {
        self.check_host(request)?;
        if request.provenance.origin.is_none() || self.allowed_origin(request).is_some() {
            return Ok(());
        }
        Err(foreign_origin())
    }

    fn check_host(&self, request: &Request<'_>) -> Result<(), ApiError> {
        match (&self.node.config.allowed_hosts, request.provenance.host) {
            (Some(hosts), Some(host)) if !hosts.allow(host) => {
                Err(ApiError::new(Code::Forbidden, "The request's Host is not in QUEEN_ALLOWED_HOSTS"))
            }
            _ => Ok(()),
        }
    }

    /// The value of `Access-Control-Allow-Origin`, if the request has an origin that is allowed.
    pub(super) fn allowed_origin(&self, request: &Request<'_>) -> Option<&str> {
        let origin = request.provenance.origin?;
        self.node.config.allowed_origins.as_ref()?.grant(Some(origin))
    }

    /// The header lines that let an allowed page read the response, each beginning with CRLF.
    pub(super) fn cors_lines(&self, request: &Request<'_>) -> Option<String> {
        let exposed = "access-control-expose-headers: etag, link, retry-after, x-queen-ignored, *";
        let origin = self.allowed_origin(request)?;
        Some(format!("\r\naccess-control-allow-origin: {origin}\r\n{exposed}\r\nvary: origin"))
    }
}

fn foreign_origin() -> ApiError {
    ApiError::new(Code::Forbidden, "The request comes from a web page whose Origin is not in QUEEN_ALLOWED_ORIGINS")
}
