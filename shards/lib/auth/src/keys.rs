//! JSON Web Key Sets. A token names the key that verifies it.

use serde::Deserialize;
use serde_json::Value;

use crate::public_key::{Algorithm, Jwk, PublicKey};
use crate::{Refusal, without_byte_order_mark};

/// The maximum number of usable keys in a set. Issuers have two or three. Every token that is not cached searches them.
pub const KEYS_MAX: usize = 256;

/// The keys that verify tokens, as an issuer publishes them.
#[derive(Clone, Debug, PartialEq)]
pub struct KeySet(Vec<NamedKey>);

/// A key and its `kid`.
#[derive(Clone, Debug, PartialEq)]
struct NamedKey {
    id: Option<Box<str>>,
    key: PublicKey,
}

/// Why a key set cannot be used.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum KeySetError {
    /// It is not a JSON object with an array `keys`.
    #[error("it is not a JSON Web Key Set")]
    NoKeySet,
    /// It has no key for RS256 or ES256 signatures: neither an RSA key of at least 2048 bits nor a P-256 key.
    #[error("it has no usable key: neither an RSA key of at least 2048 bits nor a P-256 key for signatures")]
    NoUsableKey,
    /// It has more than [`KEYS_MAX`] such keys.
    #[error("it has more than {KEYS_MAX} usable keys")]
    TooManyKeys,
}

/// The outer structure. The keys are parsed one by one, because one that cannot be parsed must not invalidate the
/// others.
#[derive(Deserialize)]
struct RawKeySet {
    keys: Vec<Value>,
}

impl KeySet {
    /// Parses a JSON Web Key Set. Keys of other types, for other uses or for other algorithms are skipped.
    ///
    /// # Errors
    /// See [`KeySetError`].
    pub fn parse(json: &[u8]) -> Result<Self, KeySetError> {
        let raw: RawKeySet =
            serde_json::from_slice(without_byte_order_mark(json)).map_err(|_| KeySetError::NoKeySet)?;
        let usable = raw.keys.into_iter().filter_map(|value| {
            let jwk: Jwk = serde_json::from_value(value).ok()?;
            let key = PublicKey::from_jwk(&jwk)?;
            Some(NamedKey { id: jwk.id, key })
        });
        // One more than allowed is enough to know that there are too many.
        let keys: Vec<_> = usable.take(KEYS_MAX + 1).collect();
        match keys.len() {
            0 => Err(KeySetError::NoUsableKey),
            1..=KEYS_MAX => Ok(Self(keys)),
            _ => Err(KeySetError::TooManyKeys),
        }
    }

    /// The number of keys, which is never 0.
    #[must_use]
    #[expect(clippy::len_without_is_empty, reason = "a set without keys is refused")]
    pub fn len(&self) -> usize {
        self.0.len()
    }

    /// The key with this `kid` for this algorithm. Without a `kid`, the only key for the algorithm.
    ///
    /// # Errors
    /// [`Refusal::UnknownKey`] when there is none, or there are several to choose from; [`Refusal::Algorithm`] when the
    /// key with this `kid` is for another algorithm.
    pub(crate) fn find(&self, id: Option<&str>, algorithm: Algorithm) -> Result<&PublicKey, Refusal> {
        let fits = |named: &&NamedKey| named.key.algorithm() == algorithm;
        let Some(id) = id else {
            let mut fitting = self.0.iter().filter(fits);
            return match (fitting.next(), fitting.next()) {
                (Some(named), None) => Ok(&named.key),
                _ => Err(Refusal::UnknownKey),
            };
        };
        let mut with_this_id = self.0.iter().filter(|named| named.id.as_deref() == Some(id)).peekable();
        if with_this_id.peek().is_none() {
            return Err(Refusal::UnknownKey);
        }
        with_this_id.find(fits).map(|named| &named.key).ok_or(Refusal::Algorithm)
    }
}
