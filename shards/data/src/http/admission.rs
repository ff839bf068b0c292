//! Authentication and authorization: who sends a request, whether that caller may use the route, and for which tenant.
//!
//! Both can be switched off, and then cost nothing. Without authentication every caller may do everything. Without the
//! tenancy header everything belongs to the default tenant.

use std::{
    rc::Rc,
    time::{SystemTime, UNIX_EPOCH},
};

use queen_auth::{Access, Denial, Identity, Refusal, TenantClaim};
use queen_ids::TenantId;
use queen_listener::net::stream::Stream;
use queen_wire::http::Request;

use crate::{
    http::{
        Edge,
        client::Client,
        routes::{Route, Surface, Tag},
    },
    shard::error::{ApiError, Code},
};

/// The sender of a request.
pub(crate) struct Caller {
    /// The identity in the token. `None` if the request needs no token.
    pub(crate) identity: Option<Rc<Identity>>,
}

impl Caller {
    /// Whether the caller is an operator: an admin for all tenants.
    pub(crate) fn is_operator(&self) -> bool {
        self.identity.as_ref().is_some_and(|identity| identity.is_operator())
    }
}

/// Whether a token is bound to one tenant.
fn is_bound(identity: &Identity) -> bool {
    identity.tenant != TenantClaim::Absent
}

/// Why a request is not served, or not yet.
pub(crate) enum AdmissionError {
    /// It is refused with this error.
    Refused(ApiError),
    /// The signing key of its token is still being fetched. The request can be handled again once `until` key fetches
    /// have ended.
    KeyPending { until: u64 },
}

impl From<ApiError> for AdmissionError {
    fn from(error: ApiError) -> Self {
        Self::Refused(error)
    }
}

impl From<Denial> for AdmissionError {
    fn from(denial: Denial) -> Self {
        match denial {
            Denial::Wait { until } => Self::KeyPending { until },
            Denial::Refused(refusal) => Self::Refused(refusal.into()),
            Denial::Unavailable | Denial::UsersUnknown => {
                Self::Refused(ApiError::new(Code::AuthUnavailable, format!("{denial}; try again")))
            }
        }
    }
}

impl Edge {
    /// Authenticates the sender of a request. This comes before the check whether the path exists, so that callers
    /// without a valid token cannot find out. Probes and the files of the page have no token, whatever the
    /// settings say.
    pub(crate) fn caller_of(
        &self,
        request: &Request<'_>,
        route: Route,
        stream: &Stream,
        client: &Client,
    ) -> Result<Caller, AdmissionError> {
        if self.node.refuses_clients() && route.row().access != Access::Open {
            return Err(ApiError::ignores_users().into());
        }
        let Some(auth) = &self.node.auth else { return Ok(Caller { identity: None }) };
        let identify = || {
            let users = self.users.as_ref().filter(|_| request.authorization.is_none());
            let identity = match users.and_then(|users| client.certified(stream, users)) {
                Some(certified) => certified?,
                None => self.authenticate(request.authorization)?,
            };
            Ok(Caller { identity: Some(identity) })
        };
        if !route.has(Tag::NoToken) && !auth.skip_paths.iter().any(|path| path == request.path) {
            return identify();
        }
        // These reports name queues to a caller who could read them if their path were not open. Other credentials are ignored.
        let known = route.has(Tag::NamesQueues).then(identify).and_then(Result::ok);
        Ok(known.filter(|caller| self.check_access(caller, route).is_ok()).unwrap_or(Caller { identity: None }))
    }

    /// Verifies the token in the value of an `Authorization` header.
    pub(super) fn authenticate(&self, authorization: Option<&[u8]>) -> Result<Rc<Identity>, AdmissionError> {
        let now_s = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_secs();
        let mut authenticator = self.authenticator.borrow_mut();
        let authenticator = authenticator.as_mut().expect("with authentication, every shard has an authenticator");
        Ok(authenticator.authenticate(authorization, now_s)?)
    }

    /// Checks whether the caller may use a route. With tenants, routes that cover all of them are for operators only: a
    /// token that is bound to a tenant makes its holder an admin of that tenant alone.
    pub(crate) fn check_access(&self, caller: &Caller, route: Route) -> Result<(), ApiError> {
        let Some(identity) = &caller.identity else { return Ok(()) };
        if let Some(users) = self.users.as_ref().filter(|_| route.surface().has_resources()) {
            // The handler asks about each resource.
            let unknown = || ApiError::new(Code::AuthUnavailable, format!("{}; try again", Denial::UsersUnknown));
            return if users.are_known() || identity.is_operator() { Ok(()) } else { Err(unknown()) };
        }
        let tenants = self.node.config.tenancy_header;
        let access = route.access(tenants);
        if !identity.roles.allow(access) {
            let has = match identity.role() {
                "none" if identity.proof.is_some() => "the user has none, and no rule can take its place".to_owned(),
                "none" => "the token has none (claims `role` and `roles`, or the one in JWT_ROLE_CLAIM)".to_owned(),
                role => format!("the token has the role {role}"),
            };
            let message = format!("Insufficient permissions: this needs {}, but {has}", access.requirement());
            return Err(ApiError::new(Code::Forbidden, message));
        }
        let covers_all_tenants =
            tenants && access == Access::Admin && !matches!(route.surface(), Surface::Durable | Surface::Users);
        if covers_all_tenants && is_bound(identity) {
            let message = "Insufficient permissions: this covers all tenants, but the token is bound to one";
            return Err(ApiError::new(Code::Forbidden, message));
        }
        Ok(())
    }

    /// The tenant that a request acts for.
    pub(crate) fn tenant_of(&self, caller: &Caller, route: Route, request: &Request<'_>) -> Result<TenantId, ApiError> {
        if !self.node.config.tenancy_header || route.surface() == Surface::Node {
            return Ok(TenantId::DEFAULT);
        }
        self.tenant_for(caller.identity.as_deref(), request)
    }

    /// The same on a broker that has tenants, whatever the route.
    pub(super) fn tenant_for(&self, identity: Option<&Identity>, request: &Request<'_>) -> Result<TenantId, ApiError> {
        let named = named_tenant(request)?;
        if self.node.auth.is_none() {
            return Ok(named.unwrap_or(TenantId::DEFAULT));
        }
        tenant_by_token(identity, named)
    }
}

/// The tenant in a request's header.
fn named_tenant(request: &Request<'_>) -> Result<Option<TenantId>, ApiError> {
    let text = match request.tenant.map(<[u8]>::trim_ascii) {
        None | Some(b"") => return Ok(None),
        Some(text) => text,
    };
    let message = "invalid x-queen-tenant header (must be a UUID such as 00000000-0000-0000-0000-000000000001)";
    TenantId::parse(text).map(Some).ok_or_else(|| ApiError::new(Code::BadTenant, message))
}

/// The tenant of a request with a token, where `named` is the tenant in the header. A tenant claim in the token
/// decides, and the header may only repeat it.
fn tenant_by_token(identity: Option<&Identity>, named: Option<TenantId>) -> Result<TenantId, ApiError> {
    let forbidden = |message| Err(ApiError::new(Code::Forbidden, message));
    let claim = identity.map_or(TenantClaim::Absent, |identity| identity.tenant);
    let may_name_any = identity.is_some_and(|identity| identity.roles.allow(Access::Admin));
    match (claim, named) {
        (TenantClaim::Malformed, _) => forbidden("The token's tenant claim is not a UUID"),
        (TenantClaim::Is(own), Some(named)) if named != own => {
            forbidden("The token belongs to another tenant: omit x-queen-tenant or send the token's own tenant")
        }
        (TenantClaim::Is(own), _) => Ok(own),
        (TenantClaim::Absent, Some(named)) if named != TenantId::DEFAULT && identity.is_none() => {
            forbidden("x-queen-tenant alone chooses no tenant: send a token of that tenant")
        }
        (TenantClaim::Absent, Some(named)) if named != TenantId::DEFAULT && !may_name_any => {
            forbidden("The token has no tenant claim: only the role admin may choose a tenant")
        }
        (TenantClaim::Absent, named) => Ok(named.unwrap_or(TenantId::DEFAULT)),
    }
}

impl From<Refusal> for ApiError {
    fn from(refusal: Refusal) -> Self {
        let code = match refusal {
            Refusal::Missing => Code::AuthRequired,
            Refusal::Expired => Code::TokenExpired,
            _ => Code::InvalidToken,
        };
        Self::new(code, refusal.to_string())
    }
}

#[cfg(test)]
mod tests {
    use queen_auth::Roles;

    use super::*;

    const OWN: TenantId = TenantId([1; 16]);
    const OTHER: TenantId = TenantId([2; 16]);

    fn token(tenant: TenantClaim, role: &str) -> Identity {
        Identity { tenant, ..Identity::unlisted(None, Roles::from_names([role])) }
    }

    fn tenant(tenant: TenantClaim, role: &str, named: Option<TenantId>) -> Result<TenantId, Code> {
        tenant_by_token(Some(&token(tenant, role)), named).map_err(|error| error.code)
    }

    #[test]
    fn the_tenant_claim_decides_and_the_header_may_only_repeat_it() {
        for role in ["read-only", "admin"] {
            assert_eq!(tenant(TenantClaim::Is(OWN), role, None), Ok(OWN));
            assert_eq!(tenant(TenantClaim::Is(OWN), role, Some(OWN)), Ok(OWN));
            assert_eq!(tenant(TenantClaim::Is(OWN), role, Some(OTHER)), Err(Code::Forbidden));
            assert_eq!(tenant(TenantClaim::Is(OWN), role, Some(TenantId::DEFAULT)), Err(Code::Forbidden));
        }
    }

    #[test]
    fn without_a_tenant_claim_only_an_admin_may_choose_the_tenant() {
        assert_eq!(tenant(TenantClaim::Absent, "admin", Some(OTHER)), Ok(OTHER));
        assert_eq!(tenant(TenantClaim::Absent, "read-write", Some(OTHER)), Err(Code::Forbidden));
        assert_eq!(tenant(TenantClaim::Absent, "read-write", None), Ok(TenantId::DEFAULT));
        assert_eq!(tenant(TenantClaim::Absent, "read-write", Some(TenantId::DEFAULT)), Ok(TenantId::DEFAULT));
    }

    #[test]
    fn a_malformed_tenant_claim_is_refused() {
        assert_eq!(tenant(TenantClaim::Malformed, "admin", None), Err(Code::Forbidden));
        assert_eq!(tenant(TenantClaim::Malformed, "admin", Some(OTHER)), Err(Code::Forbidden));
    }

    #[test]
    fn a_request_without_a_token_cannot_choose_its_tenant() {
        assert_eq!(tenant_by_token(None, Some(OTHER)).map_err(|error| error.code), Err(Code::Forbidden));
        assert_eq!(tenant_by_token(None, None), Ok(TenantId::DEFAULT));
    }
}
