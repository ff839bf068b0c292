//! Authentication and authorisation: tokens, the keys that sign them, and the roles that they carry. No I/O, no clock,
//! no runtime.
//!
//! A data shard is the caller. It has an [`Authenticator`] of its own and passes it the `Authorization` header of each
//! request. The result is an [`Identity`], whose [`Roles`] decide which [`Access`] the request has. All shards share
//! the [`Verifier`], which never changes, and [`SharedKeys`], which a thread outside this crate fills with the keys
//! that it fetches.
//!
//! With `QUEEN_USERS`, a shard also has [`Users`]. An identity then becomes a [`Principal`], which is asked about each
//! operation and resource.
//!
//! ```
//! use std::sync::Arc;
//! use queen_auth::{Authenticator, Denial, Refusal, Secret, Verifier, VerifierConfig};
//!
//! let config = VerifierConfig { secret: Some(Secret::new("not for others")), ..VerifierConfig::default() };
//! let verifier = Verifier::new(config).expect("a key is named");
//! let mut authenticator = Authenticator::new(Arc::new(verifier), None);
//! let now_s = 1_764_478_051;
//! assert_eq!(authenticator.authenticate(None, now_s), Err(Denial::Refused(Refusal::Missing)));
//! ```

mod access;
mod authenticator;
mod cache;
mod claims;
mod hash;
mod identity;
mod keys;
mod public_key;
mod refusal;
mod scram;
mod secret;
mod shared;
mod subject;
mod subject_text;
mod token;
mod users;

pub use access::{Access, Roles};
pub use authenticator::{Authenticator, Denial};
pub use cache::TOKENS_CACHED;
pub use hash::sha256_hex;
pub use identity::{Credential, Identity, Proof, TenantClaim};
pub use keys::{KEYS_MAX, KeySet, KeySetError};
pub use public_key::PublicKey;
pub use refusal::Refusal;
pub use scram::{SaltSeed, ScramError, ScramExchange, ScramLogin};
pub use secret::Secret;
pub use shared::{SharedKeys, UNKNOWN_KEY_COOLDOWN_S};
pub use subject::Subject;
pub use subject_text::normalized_subject;
pub use token::{LEEWAY_S, TOKEN_BYTES_MAX, VerifiedToken, Verifier, VerifierConfig, VerifierError};
pub use users::*;

/// A text without the byte order mark with which some editors and libraries begin UTF-8.
fn without_byte_order_mark(text: &[u8]) -> &[u8] {
    text.strip_prefix("\u{feff}".as_bytes()).unwrap_or(text)
}
