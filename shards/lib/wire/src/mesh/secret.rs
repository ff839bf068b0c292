//! The secret of a cluster, and the previous one while it is being replaced. Both are valid until every broker has the
//! new one.

use std::{
    hash::{DefaultHasher, Hash, Hasher},
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
};

/// The secret that all brokers of a cluster share. It never appears in `Debug` output. Clones share what they learn
/// about dialers.
#[derive(Clone)]
pub struct Secret {
    current: Arc<[u8]>,
    previous: Option<Arc<[u8]>>,
    /// Whether a dialer gets the proof for the current key first. Only dialers that read a single proof depend on this.
    /// There is one bit per dialer, which it may share with others: see [`bit_of`].
    current_first: Arc<AtomicU64>,
}

/// One of the two keys of a [`Secret`].
#[derive(Clone, Copy)]
pub(super) struct Key<'s> {
    pub(super) bytes: &'s [u8],
    /// Whether it is the one that is being replaced.
    pub(super) is_previous: bool,
}

impl Secret {
    /// A secret; `None` if `text` is empty.
    #[must_use]
    pub fn new(text: &str) -> Option<Self> {
        let current = Some(text.as_bytes()).filter(|bytes| !bytes.is_empty())?;
        Some(Self { current: current.into(), previous: None, current_first: Arc::default() })
    }

    /// Also accepts the secret that this one replaces. `previous` has no effect if it is empty or equal to this one.
    #[must_use]
    pub fn replacing(self, previous: &str) -> Self {
        let previous = Some(previous.as_bytes()).filter(|bytes| !bytes.is_empty() && **bytes != *self.current);
        Self { current: self.current, previous: previous.map(Arc::from), current_first: Arc::default() }
    }

    /// The secret with only one of its keys: the previous one if that is asked for and exists, or else the current one.
    #[must_use]
    pub fn only(&self, previous: bool) -> Self {
        let key = self.previous.as_ref().filter(|_| previous).unwrap_or(&self.current);
        Self { current: Arc::clone(key), previous: None, current_first: Arc::default() }
    }

    /// Whether the current key of `other` is one of this secret's keys.
    #[must_use]
    pub fn accepts(&self, other: &Self) -> bool {
        self.keys().any(|key| *key.bytes == *other.current)
    }

    pub(super) fn current(&self) -> Key<'_> {
        Key { bytes: &self.current, is_previous: false }
    }

    fn previous(&self) -> Option<Key<'_>> {
        self.previous.as_ref().map(|bytes| Key { bytes, is_previous: true })
    }

    /// The keys, the current one first: two ends that know both use the current one.
    pub(super) fn keys(&self) -> impl Iterator<Item = Key<'_>> {
        std::iter::once(self.current()).chain(self.previous())
    }

    /// The keys in the order in which a listener sends its proofs. A dialer of an older version reads only the first
    /// proof, and hangs up if it does not know that key. So the order alternates from one attempt to the next, until
    /// the dialer proves a key: see [`Self::remember_key`].
    pub(super) fn keys_for(&self, dialer_id: &str) -> (Key<'_>, Option<Key<'_>>) {
        let Some(previous) = self.previous() else { return (self.current(), None) };
        let bit = bit_of(dialer_id);
        // A dialer that does not have the new secret yet is more likely to run an older version.
        if self.current_first.fetch_xor(bit, Ordering::Relaxed) & bit == 0 {
            (previous, Some(self.current()))
        } else {
            (self.current(), Some(previous))
        }
    }

    /// Records which key a dialer has used. Its next connection gets the proof for that key first.
    pub(super) fn remember_key(&self, dialer_id: &str, key: Key<'_>) {
        let bit = bit_of(dialer_id);
        if key.is_previous {
            self.current_first.fetch_and(!bit, Ordering::Relaxed);
        } else {
            self.current_first.fetch_or(bit, Ordering::Relaxed);
        }
    }
}

/// The bit of a dialer's id. Dialers that share a bit may change each other's order, which costs them another attempt.
fn bit_of(dialer_id: &str) -> u64 {
    let mut hasher = DefaultHasher::new();
    dialer_id.hash(&mut hasher);
    1 << (hasher.finish() % u64::from(u64::BITS))
}

/// It does not take constant time, so it is only for a broker's own secrets.
impl PartialEq for Secret {
    fn eq(&self, other: &Self) -> bool {
        (&self.current, &self.previous) == (&other.current, &other.previous)
    }
}

impl std::fmt::Debug for Secret {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("(not shown)")
    }
}
