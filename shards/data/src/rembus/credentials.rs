//! Keys, pins and tokens of Rembus components.

use std::{
    cell::RefCell,
    sync::Arc,
    time::{SystemTime, UNIX_EPOCH},
};

use queen_auth::{Access, Authenticator, Denial, Identity, PublicKey, TenantClaim};
use queen_ids::TenantId;
use queen_rembus::router::{Grant, Level, NO_TENANT, Source};
use rustls::{SignatureScheme, sign::SigningKey};

use crate::shard::{Shard, config::PinDigest};

/// Verifies the credentials of components, and signs with this broker's own key.
pub(super) struct Credentials {
    /// Verifies the tokens with which keys are registered.
    authenticator: Option<RefCell<Authenticator>>,
    pin: Option<PinDigest>,
    own: Option<Arc<dyn SigningKey>>,
    has_tenants: bool,
    has_users: bool,
}

/// The signature schemes that other Rembus implementations support.
const SCHEMES: [SignatureScheme; 2] = [SignatureScheme::RSA_PKCS1_SHA256, SignatureScheme::ECDSA_NISTP256_SHA256];

impl Credentials {
    pub(super) fn new(shard: &Shard) -> Self {
        let node = &shard.node;
        Self {
            authenticator: shard.authenticator().map(RefCell::new),
            pin: node.config.rembus.pin,
            own: node.config.rembus.key.clone(),
            has_tenants: node.config.tenancy_header,
            has_users: shard.users.is_some(),
        }
    }
}

impl Credentials {
    /// Checks the pin of a registration, and returns what it grants. An error says why it is refused.
    pub(super) fn grant(&self, pin: &str) -> Result<Grant, Box<str>> {
        if self.pin.is_some_and(|own| own == PinDigest::of(pin)) {
            return Ok(Grant { tenant: self.has_tenants.then(|| tenant_name(TenantId::DEFAULT)), ..Grant::default() });
        }
        let Some(authenticator) = &self.authenticator else { return Err("the pin is not valid".into()) };
        let now_s = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_secs();
        match authenticator.borrow_mut().authenticate(Some(pin.as_bytes()), now_s) {
            Ok(identity) => grant_of(&identity, self.has_tenants, self.has_users),
            Err(Denial::Refused(refusal)) => Err(format!("the pin is not a valid token: {refusal}").into()),
            Err(denial @ Denial::UsersUnknown) => Err(format!("{denial}; try again").into()),
            Err(Denial::Wait { .. } | Denial::Unavailable) => {
                Err("the signing keys of tokens are being fetched; try again".into())
            }
        }
    }

    pub(super) fn is_key(&self, key: &[u8]) -> bool {
        public_key(key).is_some()
    }

    pub(super) fn has_signed(&self, key: &[u8], message: &[u8], signature: &[u8]) -> bool {
        public_key(key).is_some_and(|key| key.verifies_der(message, signature))
    }

    pub(super) fn can_sign(&self) -> bool {
        self.own.is_some()
    }

    pub(super) fn sign(&self, message: &[u8]) -> Option<Vec<u8>> {
        self.own.as_ref()?.choose_scheme(&SCHEMES)?.sign(message).ok()
    }
}

/// Reads a public key in PEM or DER.
fn public_key(key: &[u8]) -> Option<PublicKey> {
    PublicKey::from_der(key).or_else(|| PublicKey::from_pem(std::str::from_utf8(key).ok()?))
}

/// The grant of a token. An error says why the token grants nothing. With users it needs no role: rules decide.
pub(crate) fn grant_of(identity: &Identity, has_tenants: bool, has_users: bool) -> Result<Grant, Box<str>> {
    let level = [(Access::Admin, Level::Administer), (Access::ReadWrite, Level::Use), (Access::Push, Level::Publish)]
        .into_iter()
        .find_map(|(access, level)| identity.roles.allow(access).then_some(level))
        .or(has_users.then_some(Level::Publish))
        .ok_or("the token has none of the roles write-only, read-write and admin")?;
    let tenant = match identity.tenant {
        _ if !has_tenants => None,
        TenantClaim::Is(tenant) => Some(tenant_name(tenant)),
        TenantClaim::Malformed => return Err("the token's tenant claim is not a UUID".into()),
        TenantClaim::Absent if level == Level::Administer => None,
        TenantClaim::Absent => Some(tenant_name(TenantId::DEFAULT)),
    };
    let (subject, identity) =
        (identity.subject.as_deref().map(Into::into), has_users.then(|| Arc::new(identity.clone())));
    Ok(Grant { level, tenant, subject, source: Source::Token, identity, address: None })
}

/// A tenant as it follows the first dot of a component's name. A name without a dot belongs to the default tenant.
pub(crate) fn tenant_name(tenant: TenantId) -> Arc<str> {
    if tenant == TenantId::DEFAULT { NO_TENANT.into() } else { tenant.to_string().into() }
}
