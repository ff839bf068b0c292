//! Shares the fetched keys between the thread that fetches them and the shards that use them.
//!
//! Shards take no lock. A shard reads a snapshot, which has the keys and the number of fetches up to then. It requests
//! another fetch by raising a counter. Only the fetching thread writes snapshots.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::thread::Thread;

use arc_swap::{ArcSwap, Guard};

use crate::KeySet;

/// For this time after a fetch, in seconds, an unknown key does not request another one. Otherwise tokens with made-up
/// key ids could make the broker flood its issuer.
pub const UNKNOWN_KEY_COOLDOWN_S: u64 = 10;

/// The last fetched keys. All shards and the fetching thread share them.
#[derive(Debug)]
pub struct SharedKeys {
    latest: ArcSwap<KeySnapshot>,
    /// The number of the last fetch that was requested, counted from 1.
    wanted: AtomicU64,
    fetcher: OnceLock<Thread>,
}

/// The result of the fetches so far.
#[derive(Debug, Default)]
pub(crate) struct KeySnapshot {
    /// The last key set, if any fetch has brought one.
    pub(crate) keys: Option<Arc<KeySet>>,
    /// The number of fetches that have ended, with or without a key set.
    done: u64,
    /// When the last fetch ended, in seconds since 1970.
    done_at_s: Option<u64>,
}

/// The last fetch has ended too recently to request another one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Cooldown;

impl SharedKeys {
    /// The last key set; `None` until a fetch has brought one.
    #[must_use]
    pub fn current(&self) -> Option<Arc<KeySet>> {
        self.latest.load().keys.clone()
    }

    /// The number of fetches that have ended, with or without a key set.
    #[must_use]
    pub fn fetches_done(&self) -> u64 {
        self.latest.load().done
    }

    /// For the fetching thread: sets the thread to unpark when a fetch is requested. Only the first call has an effect.
    pub fn set_fetcher(&self, fetcher: Thread) {
        self.fetcher.get_or_init(|| fetcher);
    }

    /// For the fetching thread: whether a fetch is requested.
    #[must_use]
    pub fn is_fetch_wanted(&self) -> bool {
        self.wanted.load(Ordering::Acquire) > self.fetches_done()
    }

    /// For the fetching thread alone: a fetch has ended at `now_s` and brought `keys`. Returns whether they differ from
    /// the last ones. If they do not, the shards keep their caches.
    pub fn replace(&self, keys: KeySet, now_s: u64) -> bool {
        let before = self.latest.load_full();
        let same = before.keys.clone().filter(|held| **held == keys);
        let changed = same.is_none();
        self.finish(&before, Some(same.unwrap_or_else(|| Arc::new(keys))), now_s);
        changed
    }

    /// For the fetching thread alone: a fetch has failed at `now_s`. The last key set, if any, stays in use.
    pub fn note_failure(&self, now_s: u64) {
        let before = self.latest.load_full();
        self.finish(&before, before.keys.clone(), now_s);
    }

    fn finish(&self, before: &KeySnapshot, keys: Option<Arc<KeySet>>, now_s: u64) {
        self.latest.store(Arc::new(KeySnapshot { keys, done: before.done + 1, done_at_s: Some(now_s) }));
    }

    /// The snapshot to look a key up in.
    pub(crate) fn latest(&self) -> Guard<Arc<KeySnapshot>> {
        self.latest.load()
    }

    /// Requests a fetch, because the wanted key is not in `seen`. Returns the number of fetches that must have ended
    /// before the caller tries again.
    ///
    /// # Errors
    /// [`Cooldown`] when a fetch ended less than [`UNKNOWN_KEY_COOLDOWN_S`] before `now_s`.
    pub(crate) fn request_fetch(&self, seen: &KeySnapshot, now_s: u64) -> Result<u64, Cooldown> {
        // If the clock was set back, the cooldown must not last until it has caught up.
        if seen.done_at_s.is_some_and(|done_at_s| done_at_s.abs_diff(now_s) < UNKNOWN_KEY_COOLDOWN_S) {
            return Err(Cooldown);
        }
        let until = seen.done + 1;
        // Only the first request for a fetch wakes the fetching thread. If that fetch has ended since the snapshot was
        // read, nothing needs to be requested.
        if self.wanted.fetch_max(until, Ordering::AcqRel) < until
            && let Some(fetcher) = self.fetcher.get()
        {
            fetcher.unpark();
        }
        Ok(until)
    }
}

impl Default for SharedKeys {
    /// Starts without keys, and requests the first fetch.
    fn default() -> Self {
        Self { latest: ArcSwap::default(), wanted: AtomicU64::new(1), fetcher: OnceLock::new() }
    }
}
