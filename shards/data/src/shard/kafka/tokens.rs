//! Verifies the tokens and API keys of Kafka's clients, as the HTTP port does.

use std::{cell::RefCell, rc::Rc, time::Duration};

use queen_auth::{Authenticator, Denial, Identity, Refusal as Flaw, TenantClaim, Users};
use queen_ids::TenantId;
use queen_listener::kafka::{
    Authority,
    storage::{Bearer, Cause, Credential, Login, Refusal},
    unix_ms,
};
use queen_runtime as rt;

use crate::shard::Shard;

/// How often the token of a connection is verified again. Its signing key may have been withdrawn.
const RECHECK_MS: u64 = 10_000;

/// How long to wait for a signing key that is being fetched, and how often to check.
const KEY_WAIT: Duration = Duration::from_secs(5);
const KEY_CHECK: Duration = Duration::from_millis(20);

/// What a shard needs to verify tokens.
pub(super) struct Tokens {
    authenticator: Option<RefCell<Authenticator>>,
    users: Option<Rc<Users>>,
    has_tenants: bool,
}

impl Tokens {
    pub(super) fn new(shard: &Shard) -> Self {
        let authenticator = shard.authenticator().map(RefCell::new);
        Self { authenticator, users: shard.users.clone(), has_tenants: shard.node.config.tenancy_header }
    }

    pub(super) async fn authenticate(&self, Login { token, address, .. }: Login<'_>) -> Result<Bearer, Refusal> {
        let verified = rt::timeout(KEY_WAIT, async {
            loop {
                match self.verify(token) {
                    Err(Denial::Wait { .. }) => rt::sleep(KEY_CHECK).await,
                    verified => return verified,
                }
            }
        });
        let identity = match verified.await {
            // Without the rules it would be refused everything, which clients take for final.
            Some(Ok(identity))
                if !identity.is_operator() && self.users.as_ref().is_some_and(|users| !users.are_known()) =>
            {
                return Err(Refusal::new(Cause::Unavailable, Denial::UsersUnknown.to_string()));
            }
            Some(Ok(identity)) => identity,
            Some(Err(Denial::Refused(Flaw::Missing | Flaw::Malformed | Flaw::UnknownApiKey)))
                if self.users.is_some() =>
            {
                let message =
                    "the token is mistyped, or is an API key that was removed; a user's password only works with SCRAM";
                return Err(Refusal::new(Cause::Forbidden, message));
            }
            Some(Err(Denial::Refused(Flaw::Missing | Flaw::Malformed))) => {
                return Err(Refusal::new(Cause::Forbidden, "the password must be a token (a JWT)"));
            }
            Some(Err(Denial::Refused(flaw))) => return Err(Refusal::new(Cause::Forbidden, flaw.to_string())),
            _ => return Err(Refusal::new(Cause::Unavailable, "the signing keys of tokens are unavailable")),
        };
        let tenant = match identity.tenant {
            _ if !self.has_tenants => TenantId::DEFAULT,
            TenantClaim::Is(tenant) => tenant,
            TenantClaim::Absent => TenantId::DEFAULT,
            TenantClaim::Malformed => {
                return Err(Refusal::new(Cause::Forbidden, "the token's tenant claim is not a UUID"));
            }
        };
        let principal =
            self.users.as_ref().map(|users| users.principal(Rc::clone(&identity), tenant, Some(address.ip())));
        Ok(Bearer {
            authority: principal.map_or(Authority::Roles, Authority::Users),
            credential: Credential { tenant, token: Some(token.into()), server_name: None },
            roles: identity.roles,
            subject: identity.subject.clone(),
            expires_s: identity.expires_s,
            recheck_ms: RECHECK_MS,
        })
    }

    pub(super) fn is_still_valid(&self, credential: &Credential) -> bool {
        credential.token.as_ref().is_some_and(|token| self.verify(token).is_ok())
    }

    fn verify(&self, token: &str) -> Result<Rc<Identity>, Denial> {
        let authenticator = self.authenticator.as_ref().expect("SASL is only enabled together with tokens");
        authenticator.borrow_mut().authenticate(Some(token.as_bytes()), unix_ms().cast_unsigned() / 1000)
    }
}
