//! Authenticates the requests of one data shard, from the `Authorization` header to an identity.

use std::rc::Rc;
use std::sync::Arc;

use ring::digest::{SHA256, digest};

use crate::cache::{Bearer, TokenCache, TokenDigest};
use crate::shared::{Cooldown, KeySnapshot};
use crate::{
    Identity, KeySet, Refusal, SharedKeys, TOKEN_BYTES_MAX, Users, VerifiedToken, Verifier, without_byte_order_mark,
};

/// The scheme before the token, in any letter case.
const SCHEME: &[u8] = b"bearer";

/// Authenticates the requests of one shard. It caches the tokens that it has verified.
#[derive(Debug)]
pub struct Authenticator {
    shared: Option<Arc<SharedKeys>>,
    /// `None` if no JWT is valid.
    tokens: Option<CachingVerifier>,
    users: Option<KnownKeys>,
    by_previous_secret: u64,
}

/// Finds the bearers of API keys and of the operator's key.
#[derive(Debug)]
struct KnownKeys {
    users: Rc<Users>,
    /// Those that were found in this generation of the users.
    cache: TokenCache,
    generation: u64,
}

/// A verifier with a cache of the tokens that it has verified.
#[derive(Debug)]
struct CachingVerifier {
    verifier: Arc<Verifier>,
    /// The fetched keys that the cached tokens were verified with.
    keys: Option<Arc<KeySet>>,
    cache: TokenCache,
}

/// Why a request has no identity, for now or at all.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Denial {
    /// The token is refused: 401.
    #[error(transparent)]
    Refused(#[from] Refusal),
    /// The token's key may be among those that are being fetched. Try again when [`SharedKeys::fetches_done`] has
    /// reached `until`.
    #[error("Signing keys are being fetched")]
    Wait {
        /// A count of fetches.
        until: u64,
    },
    /// No keys were ever fetched, and none can be fetched now: 503.
    #[error("Signing keys cannot be fetched")]
    Unavailable,
    /// The users have not been read from the store yet: 503.
    #[error("The users have not been read from the store yet")]
    UsersUnknown,
}

impl Authenticator {
    /// Creates an authenticator with an empty cache. Pass `shared` if the verifier is configured for fetched keys, and
    /// only then.
    #[must_use]
    pub fn new(verifier: Arc<Verifier>, shared: Option<Arc<SharedKeys>>) -> Self {
        let tokens = CachingVerifier { verifier, keys: None, cache: TokenCache::default() };
        Self { shared, tokens: Some(tokens), users: None, by_previous_secret: 0 }
    }

    /// Creates one that accepts no JWT.
    #[must_use]
    pub fn without_jwt() -> Self {
        Self { shared: None, tokens: None, users: None, by_previous_secret: 0 }
    }

    /// The same authenticator, which also accepts API keys and the operator's key if there are users.
    #[must_use]
    pub fn with_users(self, users: Option<Rc<Users>>) -> Self {
        Self { users: users.map(|users| KnownKeys { users, cache: TokenCache::default(), generation: 0 }), ..self }
    }

    /// How many requests had a token that was signed with the previous secret.
    #[must_use]
    pub fn by_previous_secret(&self) -> u64 {
        self.by_previous_secret
    }

    /// Authenticates a request by the value of its `Authorization` header: `Bearer` and a token, or the token alone.
    /// `now_s` is the time in seconds since 1970.
    ///
    /// # Errors
    /// See [`Denial`].
    pub fn authenticate(&mut self, header: Option<&[u8]>, now_s: u64) -> Result<Rc<Identity>, Denial> {
        let Bearer { identity, by_previous_secret } = self.bearer(header, now_s)?;
        self.by_previous_secret += u64::from(by_previous_secret);
        Ok(identity)
    }

    fn bearer(&mut self, header: Option<&[u8]>, now_s: u64) -> Result<Bearer, Denial> {
        let token = header
            .map(token_of)
            .map(without_byte_order_mark)
            .filter(|token| !token.is_empty())
            .ok_or(Refusal::Missing)?;
        if token.len() > TOKEN_BYTES_MAX {
            return Err(Refusal::TooLong.into());
        }
        queen_coop::spend_hashed(token.len());
        let digest = digest_of(token);
        if let Some(bearer) = self.users.as_mut().and_then(|keys| keys.bearer(token, digest, now_s)) {
            return bearer;
        }
        let tokens = self.tokens.as_mut().ok_or(Refusal::UnknownApiKey)?;
        let Some(shared) = &self.shared else { return Ok(tokens.bearer(token, digest, now_s)?) };
        let latest = shared.latest();
        tokens.adopt(&latest);
        match tokens.bearer(token, digest, now_s) {
            Err(Refusal::UnknownKey) => Err(match shared.request_fetch(&latest, now_s) {
                Ok(until) => Denial::Wait { until },
                Err(Cooldown) if latest.keys.is_none() => Denial::Unavailable,
                Err(Cooldown) => Refusal::UnknownKey.into(),
            }),
            outcome => Ok(outcome?),
        }
    }
}

impl KnownKeys {
    /// The bearer of a key. `None` if the token is not like one.
    fn bearer(&mut self, token: &[u8], digest: TokenDigest, now_s: u64) -> Option<Result<Bearer, Denial>> {
        if self.generation != self.users.generation() {
            self.generation = self.users.generation();
            self.cache.clear();
        }
        if let Some(bearer) = self.cache.get(&digest, now_s) {
            return Some(Ok(bearer));
        }
        Some(self.users.of_key(token, &digest, now_s)?.map(|identity| {
            let expires_s = identity.expires_s;
            self.cache.insert(digest, VerifiedToken { identity, expires_s, by_previous_secret: false })
        }))
    }
}

impl CachingVerifier {
    /// Adopts the latest keys. If they have changed, this clears the cache, because the issuer may have withdrawn the
    /// key that verified a cached token.
    fn adopt(&mut self, latest: &KeySnapshot) {
        let same = match (&self.keys, &latest.keys) {
            (Some(held), Some(keys)) => Arc::ptr_eq(held, keys),
            (None, None) => true,
            _ => false,
        };
        if !same {
            self.keys.clone_from(&latest.keys);
            self.cache.clear();
        }
    }

    /// The bearer of a token, from the cache or by verifying it.
    fn bearer(&mut self, token: &[u8], digest: TokenDigest, now_s: u64) -> Result<Bearer, Refusal> {
        if let Some(bearer) = self.cache.get(&digest, now_s) {
            return Ok(bearer);
        }
        let verified = self.verifier.verify(token, self.keys.as_deref(), now_s)?;
        Ok(self.cache.insert(digest, verified))
    }
}

/// The token in a header's value: what follows `Bearer` and white space, or all of it.
fn token_of(value: &[u8]) -> &[u8] {
    let value = value.trim_ascii();
    match value.split_at_checked(SCHEME.len()) {
        Some((scheme, rest)) if scheme.eq_ignore_ascii_case(SCHEME) => match rest {
            [] => &[],
            [b' ' | b'\t', token @ ..] => token.trim_ascii_start(),
            _ => value,
        },
        _ => value,
    }
}

/// Every request pays for this, and on a CPU without SHA instructions `sha2` takes up to twice as long as ring.
fn digest_of(token: &[u8]) -> TokenDigest {
    digest(&SHA256, token).as_ref().try_into().expect("SHA-256 has 32 bytes")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_token_comes_with_the_word_bearer_in_any_case_or_without_it() {
        for value in ["Bearer a.b.c", "bearer a.b.c", "BEARER \t a.b.c ", "a.b.c", "  a.b.c"] {
            assert_eq!(token_of(value.as_bytes()), b"a.b.c", "{value}");
        }
        assert_eq!(token_of(b"bearera.b.c"), b"bearera.b.c");
        assert_eq!(token_of(b"Basic YTpi"), b"Basic YTpi");
        for value in ["", " ", "Bearer", "Bearer  "] {
            assert_eq!(token_of(value.as_bytes()), b"", "{value}");
        }
    }
}
