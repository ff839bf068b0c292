//! Caches verified tokens until they expire, so that a lookup replaces the check of a signature.
//!
//! The cache knows tokens by the SHA-256 of their text, so a memory dump contains none. Two generations limit its size.
//! New entries go into the younger one. When that is full, it takes the place of the older one, whose entries are
//! evicted. An entry that is used moves to the younger generation, so a token in use stays. Each step takes a few table
//! operations.

use std::{collections::HashMap, rc::Rc};

use crate::{Identity, VerifiedToken};

/// The maximum number of tokens that a shard caches.
pub const TOKENS_CACHED: usize = 10_000;

const GENERATION_MAX: usize = TOKENS_CACHED / 2;

/// The SHA-256 of a token's text.
pub(crate) type TokenDigest = [u8; 32];

/// The tokens that one shard has verified.
#[derive(Debug, Default)]
pub(crate) struct TokenCache {
    younger: HashMap<TokenDigest, Entry>,
    older: HashMap<TokenDigest, Entry>,
}

/// The bearer of a valid token.
#[derive(Clone, Debug)]
pub(crate) struct Bearer {
    pub(crate) identity: Rc<Identity>,
    /// Whether the token was signed with the previous secret.
    pub(crate) by_previous_secret: bool,
}

#[derive(Debug)]
struct Entry {
    bearer: Bearer,
    expires_s: Option<u64>,
}

impl Entry {
    fn is_live(&self, now_s: u64) -> bool {
        self.expires_s.is_none_or(|expires_s| now_s < expires_s)
    }
}

impl TokenCache {
    /// The bearer of a token, if it is cached and has not expired at `now_s`.
    pub(crate) fn get(&mut self, token: &TokenDigest, now_s: u64) -> Option<Bearer> {
        if let Some(entry) = self.younger.get(token) {
            if entry.is_live(now_s) {
                return Some(entry.bearer.clone());
            }
            self.younger.remove(token);
            return None;
        }
        let entry = self.older.remove(token).filter(|entry| entry.is_live(now_s))?;
        let bearer = entry.bearer.clone();
        self.put(*token, entry);
        Some(bearer)
    }

    /// Adds a token that was verified.
    pub(crate) fn insert(&mut self, token: TokenDigest, verified: VerifiedToken) -> Bearer {
        let VerifiedToken { identity, expires_s, by_previous_secret } = verified;
        let bearer = Bearer { identity: Rc::new(identity), by_previous_secret };
        self.put(token, Entry { bearer: bearer.clone(), expires_s });
        bearer
    }

    /// Removes all tokens, because the keys have changed.
    pub(crate) fn clear(&mut self) {
        self.younger.clear();
        self.older.clear();
    }

    fn put(&mut self, token: TokenDigest, entry: Entry) {
        if self.younger.len() >= GENERATION_MAX {
            std::mem::swap(&mut self.younger, &mut self.older);
            self.younger.clear();
        }
        self.younger.insert(token, entry);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Roles;

    fn verified(expires_s: Option<u64>) -> VerifiedToken {
        let identity = Identity::unlisted(None, Roles::NONE);
        VerifiedToken { identity, expires_s, by_previous_secret: false }
    }

    fn digest(number: usize) -> TokenDigest {
        let mut digest = [0; 32];
        digest[..8].copy_from_slice(&number.to_le_bytes());
        digest
    }

    fn held(cache: &TokenCache) -> usize {
        cache.younger.len() + cache.older.len()
    }

    #[test]
    fn a_token_is_cached_until_the_second_in_which_it_expires() {
        let mut cache = TokenCache::default();
        cache.insert(digest(1), verified(Some(100)));
        assert!(cache.get(&digest(1), 99).is_some());
        assert!(cache.get(&digest(1), 100).is_none());
        assert_eq!(held(&cache), 0, "expired tokens are removed");
    }

    #[test]
    fn a_token_that_expired_in_the_older_generation_is_removed_too() {
        let mut cache = TokenCache::default();
        cache.insert(digest(0), verified(Some(100)));
        (1..=GENERATION_MAX).for_each(|number| drop(cache.insert(digest(number), verified(None))));
        assert!(cache.older.contains_key(&digest(0)));
        assert!(cache.get(&digest(0), 100).is_none());
        assert!(!cache.older.contains_key(&digest(0)));
    }

    #[test]
    fn a_token_without_expiry_is_cached_for_ever() {
        let mut cache = TokenCache::default();
        cache.insert(digest(1), verified(None));
        assert!(cache.get(&digest(1), u64::MAX).is_some());
    }

    #[test]
    fn the_cache_never_exceeds_its_limit() {
        let mut cache = TokenCache::default();
        for number in 0..3 * TOKENS_CACHED {
            cache.insert(digest(number), verified(None));
            assert!(held(&cache) <= TOKENS_CACHED);
        }
        assert!(held(&cache) > GENERATION_MAX);
        assert!(cache.get(&digest(0), 0).is_none(), "the oldest one was evicted");
        assert!(cache.get(&digest(3 * TOKENS_CACHED - 1), 0).is_some(), "the newest one is there");
    }

    #[test]
    fn a_token_in_use_outlives_any_number_of_others() {
        let mut cache = TokenCache::default();
        let first = cache.insert(digest(0), verified(None));
        for number in 1..3 * TOKENS_CACHED {
            cache.insert(digest(number), verified(None));
            if number % (GENERATION_MAX / 2) == 0 {
                let known = cache.get(&digest(0), 0).expect("it is in use");
                assert!(Rc::ptr_eq(&known.identity, &first.identity));
            }
        }
    }
}
