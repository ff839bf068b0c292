//! Admission of Rembus links: what the request that opens a link allows its peer, and for how long.

use std::{
    rc::Rc,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use queen_listener::net::stream::Stream;
use queen_rembus::router::{Grant, Source};
use queen_runtime as rt;
use queen_wire::http::Request;

use crate::{
    http::{Edge, admission::AdmissionError},
    rembus::{self, grant_of, tenant_name},
    shard::error::{ApiError, Code},
};

/// How often the token of a link is verified again. Its signing key may have been withdrawn.
const RECHECK_INTERVAL: Duration = Duration::from_secs(10);

/// The shortest life of a link. A token is accepted for a moment after its end, because clocks differ.
const LIFE_MIN: Duration = Duration::from_secs(1);

/// A link that may be opened.
#[derive(Default)]
pub(crate) struct AdmittedLink {
    /// `None` if the peer has to prove its name first.
    grant: Option<Grant>,
    /// Where the grant comes from.
    token: Option<Token>,
}

/// A token, or a client certificate.
struct Token {
    /// `None` for a certificate.
    authorization: Option<Box<[u8]>>,
    expires_s: Option<u64>,
}

impl Edge {
    /// Checks a request that opens a link. `is_local` is whether it comes from this machine.
    pub(crate) fn admit_link(&self, request: &Request<'_>, is_local: bool) -> Result<AdmittedLink, ApiError> {
        let (config, has_tenants) = (&self.node.config.rembus, self.node.config.tenancy_header);
        if self.node.refuses_clients() {
            return Err(ApiError::ignores_users());
        }
        self.check_link_sender(request)?;
        if !self.node.is_rembus_ready() {
            // A component dials again after this. It would give up if its login took too long.
            let message = "The keys of Rembus components have not been read from the store yet; try again";
            return Err(ApiError::new(Code::StoreUnavailable, message));
        }
        if self.node.auth.is_some() && request.authorization.is_some() {
            let identity = self.authenticate(request.authorization).map_err(|error| match error {
                AdmissionError::Refused(error) => error,
                AdmissionError::KeyPending { .. } => {
                    ApiError::new(Code::AuthUnavailable, "Signing keys are being fetched; try again")
                }
            })?;
            let grant = grant_of(&identity, has_tenants, self.users.is_some())
                .map_err(|refusal| ApiError::new(Code::Forbidden, refusal))?;
            let token = Token { authorization: request.authorization.map(Into::into), expires_s: identity.expires_s };
            return Ok(AdmittedLink { grant: Some(grant), token: Some(token) });
        }
        let is_trusted = config.is_loopback_open && is_local;
        if config.needs_proof && !is_trusted {
            return Ok(AdmittedLink::default());
        }
        let tenant = has_tenants.then(|| self.tenant_for(None, request)).transpose()?;
        let source = if is_trusted || self.node.auth.is_none() { Source::Operator } else { Source::Nobody };
        let grant = Grant { tenant: tenant.map(tenant_name), source, ..Grant::default() };
        Ok(AdmittedLink { grant: Some(grant), token: None })
    }
}

impl AdmittedLink {
    /// Serves it until it ends. `early` has arrived already.
    pub(crate) async fn serve(self, edge: &Rc<Edge>, stream: &mut Stream, early: Vec<u8>) {
        let Self { mut grant, mut token } = self;
        if let Some(users) = &edge.users {
            // A token wins over a certificate.
            if let Some(subject) = stream.client_certificate().filter(|_| token.is_none()) {
                let has_tenants = edge.node.config.tenancy_header;
                let Ok(identity) = users.of_certificate(&subject.name) else { return };
                let Ok(certified) = grant_of(&identity, has_tenants, true) else { return };
                grant = Some(certified);
                token = Some(Token { authorization: None, expires_s: Some(subject.expires_s + 1) });
            }
            let unproved = || Grant { source: Source::Unproved, ..Grant::default() };
            grant.get_or_insert_with(unproved).address = stream.tcp().peer_addr().ok().map(|address| address.ip());
        }
        let token_end = token.map(|token| token.end(Rc::clone(edge)));
        rembus::serve(&edge.rembus, stream, early, grant, token_end).await;
    }
}

impl Token {
    /// Resolves when it has expired, or no longer verifies.
    async fn end(self, edge: Rc<Edge>) {
        let left = || {
            let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
            self.expires_s.map_or(Duration::MAX, |expires_s| Duration::from_secs(expires_s).saturating_sub(now))
        };
        loop {
            rt::sleep(left().clamp(LIFE_MIN, RECHECK_INTERVAL)).await;
            if left().is_zero()
                || self.authorization.as_deref().is_some_and(|token| edge.authenticate(Some(token)).is_err())
            {
                return;
            }
        }
    }
}
