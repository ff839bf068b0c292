//! A stored user with its credentials.

use std::{fmt, ops::RangeInclusive};

use hmac::{Hmac, Mac};
use queen_ids::TenantId;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256, Sha512};

use super::ApiKey;
use crate::{Access, Roles, hash::keyed};

/// The user of a client that has shown no credential.
pub const ANONYMOUS: &str = "ANONYMOUS";

/// The user of the operator's key.
pub(super) const OPERATOR: &str = "QUEEN_OPERATOR_KEY";

/// The iterations that a SCRAM credential may have, as in Kafka.
pub const SCRAM_ITERATIONS: RangeInclusive<u32> = 4096..=16384;

/// A stored user.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct User {
    /// Its name in its tenant.
    pub name: String,
    /// Tells it from an earlier user of that name: the version of the tenant's table that first had it.
    pub id: u64,
    /// What it may do without a rule.
    pub roles: Roles,
    /// Its API keys.
    pub keys: Vec<ApiKey>,
    /// Its password, once for each mechanism.
    pub scram: Vec<ScramCredential>,
    /// The subjects of its client certificates, as they were given.
    pub subjects: Vec<String>,
}

impl User {
    /// Whether it is an operator, if it belongs to this tenant.
    #[must_use]
    pub fn is_operator(&self, tenant: TenantId) -> bool {
        tenant == TenantId::DEFAULT && self.roles.allow(Access::Admin)
    }

    /// Its credential for a mechanism.
    #[must_use]
    pub fn scram(&self, mechanism: ScramMechanism) -> Option<&ScramCredential> {
        self.scram.iter().find(|credential| credential.mechanism == mechanism)
    }
}

/// Splits the name with which somebody logs in: `NAME`, or `NAME.TENANT-ID`.
#[must_use]
pub fn split_login(login: &str) -> (TenantId, &str) {
    let split = login.rsplit_once('.').and_then(|(name, tenant)| Some((TenantId::parse(tenant.as_bytes())?, name)));
    split.unwrap_or((TenantId::DEFAULT, login))
}

/// The hash function of SCRAM. The values are those of Kafka's protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
pub enum ScramMechanism {
    /// SCRAM-SHA-256.
    #[serde(rename = "SCRAM-SHA-256")]
    Sha256 = 1,
    /// SCRAM-SHA-512.
    #[serde(rename = "SCRAM-SHA-512")]
    Sha512 = 2,
}

impl ScramMechanism {
    /// Both.
    pub const ALL: [Self; 2] = [Self::Sha256, Self::Sha512];

    /// Its name in SASL.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Sha256 => "SCRAM-SHA-256",
            Self::Sha512 => "SCRAM-SHA-512",
        }
    }

    /// The size of its digests, and so of a salted password.
    #[must_use]
    pub fn digest_bytes(self) -> usize {
        match self {
            Self::Sha256 => Sha256::output_size(),
            Self::Sha512 => Sha512::output_size(),
        }
    }

    pub(crate) fn digest(self, bytes: &[u8]) -> Vec<u8> {
        match self {
            Self::Sha256 => Sha256::digest(bytes).to_vec(),
            Self::Sha512 => Sha512::digest(bytes).to_vec(),
        }
    }

    pub(crate) fn hmac(self, key: &[u8], bytes: &[u8]) -> Vec<u8> {
        match self {
            Self::Sha256 => keyed::<Hmac<Sha256>>(key).chain_update(bytes).finalize().into_bytes().to_vec(),
            Self::Sha512 => keyed::<Hmac<Sha512>>(key).chain_update(bytes).finalize().into_bytes().to_vec(),
        }
    }
}

/// What is stored of a password (RFC 5802). It verifies a login, but does not suffice for one.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ScramCredential {
    /// The hash function.
    pub mechanism: ScramMechanism,
    /// How often the client has to hash the password.
    pub iterations: u32,
    /// What it hashes it with.
    #[serde(with = "base64_bytes")]
    pub salt: Vec<u8>,
    /// Verifies the client's proof.
    #[serde(with = "base64_bytes")]
    pub stored_key: Vec<u8>,
    /// Signs the server's answer.
    #[serde(with = "base64_bytes")]
    pub server_key: Vec<u8>,
}

impl ScramCredential {
    /// Derives both keys from the result of PBKDF2, which is not kept.
    #[must_use]
    pub fn of_salted_password(mechanism: ScramMechanism, iterations: u32, salt: &[u8], salted_password: &[u8]) -> Self {
        let stored_key = mechanism.digest(&mechanism.hmac(salted_password, b"Client Key"));
        let server_key = mechanism.hmac(salted_password, b"Server Key");
        Self { mechanism, iterations, salt: salt.into(), stored_key, server_key }
    }

    /// Hashes a password with the fewest iterations. That takes milliseconds, so it must not run on a shard.
    #[must_use]
    pub fn of_password(mechanism: ScramMechanism, salt: &[u8], password: &str) -> Self {
        let algorithm = match mechanism {
            ScramMechanism::Sha256 => ring::pbkdf2::PBKDF2_HMAC_SHA256,
            ScramMechanism::Sha512 => ring::pbkdf2::PBKDF2_HMAC_SHA512,
        };
        let iterations = *SCRAM_ITERATIONS.start();
        let mut salted = vec![0; mechanism.digest_bytes()];
        ring::pbkdf2::derive(algorithm, iterations.try_into().expect("not 0"), salt, password.as_bytes(), &mut salted);
        Self::of_salted_password(mechanism, iterations, salt, &salted)
    }
}

impl fmt::Debug for ScramCredential {
    /// Leaves the keys out, so that they cannot reach a log.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ScramCredential").field("mechanism", &self.mechanism).finish_non_exhaustive()
    }
}

/// Bytes as Base64 in JSON.
pub(super) mod base64_bytes {
    use base64::{Engine, prelude::BASE64_STANDARD};
    use serde::{Deserialize, Deserializer, Serializer, de::Error};

    pub(crate) fn serialize<S: Serializer>(bytes: &[u8], serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(&BASE64_STANDARD.encode(bytes))
    }

    pub(crate) fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<u8>, D::Error> {
        BASE64_STANDARD.decode(String::deserialize(deserializer)?).map_err(D::Error::custom)
    }
}
