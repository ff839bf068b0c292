//! API keys. A key's text is `queen_ID_SECRET`, and only its SHA-256 is stored.
//!
//! Outside the default tenant, the secret begins with the tenant's id, so that the key is found without an index over
//! all tenants.

use std::fmt;

use base64::{Engine, prelude::BASE64_URL_SAFE_NO_PAD};
use queen_ids::TenantId;
use serde::{Deserialize, Serialize};

use super::user::base64_bytes;
use crate::hash::{is_same, sha256};

const PREFIX: &str = "queen_";
const ID_DIGITS: usize = 16;
const SECRET_BYTES: usize = 32;

/// The public name of an API key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct KeyId(u64);

impl KeyId {
    /// Parses its 16 hexadecimal digits.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        let is_id = text.len() == ID_DIGITS && text.bytes().all(|digit| digit.is_ascii_hexdigit());
        u64::from_str_radix(text, 16).ok().filter(|_| is_id).map(Self)
    }
}

impl fmt::Display for KeyId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:0ID_DIGITS$x}", self.0)
    }
}

/// What is stored of an API key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ApiKey {
    /// Its name.
    pub id: KeyId,
    #[serde(with = "base64_bytes")]
    sha256: Vec<u8>,
    /// When it was made, in seconds since 1970.
    pub created_s: u64,
    /// When it stops working.
    pub expires_s: Option<u64>,
}

impl ApiKey {
    /// Makes a key from random bytes. Returns its text, which cannot be had again.
    #[must_use]
    pub fn new(tenant: TenantId, random: [u8; 40], created_s: u64, expires_s: Option<u64>) -> (Self, String) {
        let (id, secret) = random.split_first_chunk().expect("40 bytes");
        let id = KeyId(u64::from_be_bytes(*id));
        let tenant: &[u8] = if tenant == TenantId::DEFAULT { &[] } else { &tenant.0 };
        let text = format!("{PREFIX}{id}_{}", BASE64_URL_SAFE_NO_PAD.encode([tenant, secret].concat()));
        (Self { id, sha256: sha256(text.as_bytes()).into(), created_s, expires_s }, text)
    }

    /// A text without the secrets of the keys in it. Their ids stay.
    #[must_use]
    pub fn redact(text: &str) -> String {
        let mut pieces = text.split(PREFIX);
        let first = pieces.next().unwrap_or_default().to_owned();
        pieces.fold(first, |shown, piece| match piece.split_once('_').filter(|(id, _)| KeyId::parse(id).is_some()) {
            Some((id, secret)) => {
                let rest = secret.trim_start_matches(|it: char| it.is_ascii_alphanumeric() || "-_".contains(it));
                format!("{shown}{PREFIX}{id}_…{rest}")
            }
            None => shown + PREFIX + piece,
        })
    }

    /// Whether a token is meant to be an API key. No JWT begins like one.
    pub(crate) fn is_like(token: &[u8]) -> bool {
        token.starts_with(PREFIX.as_bytes())
    }

    /// Where the key with this text is to be found.
    pub(super) fn address(token: &[u8]) -> Option<(TenantId, KeyId)> {
        let (id, secret) = str::from_utf8(token).ok()?.strip_prefix(PREFIX)?.split_once('_')?;
        let secret = BASE64_URL_SAFE_NO_PAD.decode(secret).ok()?;
        let tenant = match secret.split_last_chunk::<SECRET_BYTES>()?.0 {
            [] => TenantId::DEFAULT,
            tenant => TenantId(tenant.try_into().ok()?),
        };
        Some((tenant, KeyId::parse(id)?))
    }

    pub(super) fn has_digest(&self, digest: &[u8]) -> bool {
        is_same(&self.sha256, digest)
    }
}
