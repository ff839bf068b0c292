//! Digests and HMACs of credentials.

use hmac::{Hmac, KeyInit};
use sha2::{Digest, Sha256};
use subtle::ConstantTimeEq;

pub(crate) type HmacSha256 = Hmac<Sha256>;

/// An HMAC with this key, before any input.
pub(crate) fn keyed<M: KeyInit>(key: &[u8]) -> M {
    M::new_from_slice(key).expect("an HMAC takes a key of any length")
}

pub(crate) fn sha256(bytes: &[u8]) -> [u8; 32] {
    Sha256::digest(bytes).into()
}

/// The SHA-256 of a token in hexadecimal, by which a facade names it to a broker.
#[must_use]
pub fn sha256_hex(token: &[u8]) -> String {
    sha256(token).map(|byte| format!("{byte:02x}")).concat()
}

/// Compares two digests in constant time.
pub(crate) fn is_same(one: &[u8], other: &[u8]) -> bool {
    one.ct_eq(other).into()
}
