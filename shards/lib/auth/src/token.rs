//! Verifies tokens: first the signature, and only then the claims.
//!
//! The key decides how a token may be signed: HS256 with the secret, RS256 with an RSA key, ES256 with a P-256 key. The
//! token's header can only choose among these. So neither `none` nor an HMAC keyed with the text of a public key
//! passes.

use std::borrow::Cow;

use base64::{Engine as _, engine::general_purpose::URL_SAFE_NO_PAD};
use hmac::Mac;
use serde::{Deserialize, de::IgnoredAny};
use serde_json::json;

use crate::hash::{HmacSha256, keyed};
use crate::{
    Identity, KeySet, Refusal, Roles, Secret, TenantClaim,
    claims::Claims,
    public_key::{Algorithm, PublicKey},
    without_byte_order_mark,
};

/// The longest token that is accepted, in bytes. One with the ids of 200 groups, as Entra ID issues it, has 11,000.
pub const TOKEN_BYTES_MAX: usize = 16 * 1024;

/// How far the issuer's clock may be off in either direction, in seconds.
pub const LEEWAY_S: u64 = 30;

/// How tokens are verified. At least one of the three keys has to be there.
#[derive(Clone, Debug, Default)]
pub struct VerifierConfig {
    /// The secret that signs HS256 tokens.
    pub secret: Option<Secret>,
    /// The secret before it. Tokens that are signed with either one are valid.
    pub previous_secret: Option<Secret>,
    /// An RSA or P-256 public key in PEM. The two characters `\n` may stand for the end of a line.
    pub public_key_pem: Option<String>,
    /// Whether keys are fetched, see [`SharedKeys`](crate::SharedKeys).
    pub has_jwks: bool,
    /// What the claim `iss` must be.
    pub issuer: Option<String>,
    /// What the claim `aud` must be or contain. If unset, tokens for any audience are accepted.
    pub audience: Option<String>,
    /// The claim that names the tenant.
    pub tenant_claim: String,
    /// The claim that has the roles. If unset, the claims `role` and `roles` have them.
    pub role_claim: Option<String>,
}

/// Why a configuration cannot verify tokens.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum VerifierError {
    /// No key of any kind.
    #[error("no key to verify tokens with")]
    NoKey,
    /// An empty secret would be known to everyone.
    #[error("the secret is empty")]
    EmptySecret,
    /// The PEM text is a private key, a certificate, a key of another type, or nothing.
    #[error("it is neither an RSA public key of at least 2048 bits nor a P-256 public key in PEM")]
    PublicKey,
}

/// Verifies tokens. It never changes, and all shards use the same one.
#[derive(Debug)]
pub struct Verifier {
    secret: Option<HmacSha256>,
    previous_secret: Option<HmacSha256>,
    public_key: Option<PublicKey>,
    has_jwks: bool,
    issuer: Option<String>,
    audience: Option<String>,
    tenant_claim: String,
    role_claim: Option<String>,
}

/// A valid token.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct VerifiedToken {
    /// The identity of its bearer.
    pub identity: Identity,
    /// When it stops being valid, in seconds since 1970, with the leeway included. `None` is never.
    pub expires_s: Option<u64>,
    /// Whether it is signed with the previous secret, which then is still needed.
    pub by_previous_secret: bool,
}

impl Verifier {
    /// Reads and checks the keys.
    ///
    /// # Errors
    /// See [`VerifierError`].
    pub fn new(config: VerifierConfig) -> Result<Self, VerifierError> {
        let VerifierConfig {
            secret,
            previous_secret,
            public_key_pem,
            has_jwks,
            issuer,
            audience,
            tenant_claim,
            role_claim,
        } = config;
        if secret.is_none() && public_key_pem.is_none() && !has_jwks {
            return Err(VerifierError::NoKey);
        }
        let hmac_key = |secret: Option<Secret>| match secret {
            Some(secret) if secret.reveal().is_empty() => Err(VerifierError::EmptySecret),
            secret => Ok(secret.map(|secret| keyed(secret.reveal()))),
        };
        let (secret, previous_secret) = (hmac_key(secret)?, hmac_key(previous_secret)?);
        let public_key = public_key_pem.map(|pem| PublicKey::from_pem(&pem).ok_or(VerifierError::PublicKey));
        let public_key = public_key.transpose()?;
        Ok(Self { secret, previous_secret, public_key, has_jwks, issuer, audience, tenant_claim, role_claim })
    }

    /// Verifies `token` at the time `now_s`, in seconds since 1970, with the keys that were fetched last.
    ///
    /// # Errors
    /// The first thing that is wrong with it. Claims are not read before the signature is checked.
    /// [`Refusal::UnknownKey`] may change with other `keys`, and is the result while there are none.
    pub fn verify(&self, token: &[u8], keys: Option<&KeySet>, now_s: u64) -> Result<VerifiedToken, Refusal> {
        if token.len() > TOKEN_BYTES_MAX {
            return Err(Refusal::TooLong);
        }
        let parts = Parts::split(token).ok_or(Refusal::Malformed)?;
        let header = decode(parts.header).ok_or(Refusal::Malformed)?;
        let header = Header::parse(&header)?;
        let by_previous_secret = if header.alg == "HS256" {
            self.check_secret(&parts)?
        } else {
            self.check_public_key(&parts, &header, keys)?;
            false
        };
        let claims = Claims::parse(&decode(parts.claims).ok_or(Refusal::Claims)?)?;
        let (identity, expires_s) = self.check_claims(&claims, now_s)?;
        Ok(VerifiedToken { identity, expires_s, by_previous_secret })
    }

    /// Signs a token that this verifier accepts, with the secret. `None` if it has none.
    #[must_use]
    pub fn sign(&self, identity: &Identity) -> Option<String> {
        let roles = Some(identity.roles).filter(|roles| *roles != Roles::NONE);
        let tenant = if let TenantClaim::Is(tenant) = identity.tenant { Some(tenant.to_string()) } else { None };
        let claims = [
            ("sub", json!(identity.subject)),
            ("exp", json!(identity.expires_s)),
            ("iss", json!(self.issuer)),
            ("aud", json!(self.audience)),
            (self.role_claim.as_deref().unwrap_or("roles"), json!(roles)),
            (&self.tenant_claim, json!(tenant)),
        ];
        let claims = serde_json::Value::from_iter(claims.into_iter().filter(|(_, value)| !value.is_null()));
        let [header, claims] =
            [r#"{"alg":"HS256","typ":"JWT"}"#, &claims.to_string()].map(|part| URL_SAFE_NO_PAD.encode(part));
        let signed = format!("{header}.{claims}");
        let signature = self.secret.clone()?.chain_update(&signed).finalize().into_bytes();
        Some(format!("{signed}.{}", URL_SAFE_NO_PAD.encode(signature)))
    }

    /// Checks the signature. Returns whether it was made with the previous secret.
    fn check_secret(&self, parts: &Parts<'_>) -> Result<bool, Refusal> {
        let secret = self.secret.as_ref().ok_or(Refusal::Algorithm)?;
        let signature = parts.signature()?;
        let is_made_with =
            |secret: &HmacSha256| secret.clone().chain_update(parts.signed).verify_slice(&signature).is_ok();
        if is_made_with(secret) {
            Ok(false)
        } else if self.previous_secret.as_ref().is_some_and(is_made_with) {
            Ok(true)
        } else {
            Err(Refusal::Signature)
        }
    }

    fn check_public_key(&self, parts: &Parts<'_>, header: &Header<'_>, keys: Option<&KeySet>) -> Result<(), Refusal> {
        let algorithm = Algorithm::named(&header.alg).ok_or(Refusal::Algorithm)?;
        let fetched = match keys {
            Some(keys) => keys.find(header.kid.as_deref(), algorithm),
            None if self.has_jwks => Err(Refusal::UnknownKey),
            None => Err(Refusal::Algorithm),
        };
        let configured = self.public_key.as_ref().filter(|key| key.algorithm() == algorithm);
        match (fetched, configured) {
            (Ok(key), _) => parts.check(key),
            // A key that is not fetched yet may be the right one nevertheless.
            (Err(refusal), Some(key)) if self.has_jwks => parts.check(key).map_err(|_| refusal),
            (Err(_), Some(key)) => parts.check(key),
            (Err(refusal), None) => Err(refusal),
        }
    }

    /// Checks the claims, and returns the bearer's identity and when the token expires.
    fn check_claims(&self, claims: &Claims, now_s: u64) -> Result<(Identity, Option<u64>), Refusal> {
        let (issuer, audience, subject) = (claims.issuer()?, claims.audience()?, claims.subject()?);
        let expires_s = claims.expires_s()?.map(|time_s| time_s.saturating_add(LEEWAY_S));
        let not_before_s = claims.not_before_s()?.map(|time_s| time_s.saturating_sub(LEEWAY_S));
        if expires_s.is_some_and(|time_s| time_s <= now_s) {
            return Err(Refusal::Expired);
        }
        if not_before_s.is_some_and(|time_s| time_s > now_s) {
            return Err(Refusal::NotYetValid);
        }
        if self.issuer.as_deref().is_some_and(|expected| issuer != Some(expected)) {
            return Err(Refusal::Issuer);
        }
        if self.audience.as_deref().is_some_and(|expected| !audience.contains(&expected)) {
            return Err(Refusal::Audience);
        }
        let (roles, tenant) = (claims.roles(self.role_claim.as_deref()), claims.tenant(&self.tenant_claim));
        let identity = Identity { tenant, expires_s: claims.expires_s()?, ..Identity::unlisted(subject, roles) };
        Ok((identity, expires_s))
    }
}

/// The parts of a token's text, still in base64.
struct Parts<'a> {
    header: &'a str,
    claims: &'a str,
    /// Header and claims with the dot between them, which is what is signed.
    signed: &'a [u8],
    signature: &'a str,
}

impl<'a> Parts<'a> {
    /// Splits a token into its three parts, which dots separate.
    fn split(token: &'a [u8]) -> Option<Self> {
        let token = str::from_utf8(token).ok()?;
        let (signed, signature) = token.rsplit_once('.')?;
        let (header, claims) = signed.split_once('.')?;
        (!claims.contains('.')).then_some(Self { header, claims, signed: signed.as_bytes(), signature })
    }

    fn signature(&self) -> Result<Vec<u8>, Refusal> {
        decode(self.signature).ok_or(Refusal::Signature)
    }

    /// Checks whether the owner of this key made the signature.
    fn check(&self, key: &PublicKey) -> Result<(), Refusal> {
        if key.verifies(self.signed, &self.signature()?) { Ok(()) } else { Err(Refusal::Signature) }
    }
}

fn decode(part: &str) -> Option<Vec<u8>> {
    URL_SAFE_NO_PAD.decode(part).ok()
}

/// The fields of a token's header that matter.
#[derive(Deserialize)]
struct Header<'a> {
    #[serde(borrow)]
    alg: Cow<'a, str>,
    #[serde(borrow)]
    kid: Option<Cow<'a, str>>,
    crit: Option<IgnoredAny>,
}

impl<'a> Header<'a> {
    fn parse(json: &'a [u8]) -> Result<Self, Refusal> {
        let header: Self = serde_json::from_slice(without_byte_order_mark(json)).map_err(|_| Refusal::Malformed)?;
        // No extension is supported, so a token with a critical one has to be refused.
        if header.crit.is_some() { Err(Refusal::Malformed) } else { Ok(header) }
    }
}
