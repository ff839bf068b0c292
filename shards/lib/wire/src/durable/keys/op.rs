//! Operations on keys, as clients send them.

use std::borrow::Cow;

/// An operation on keys.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeyOp<'a> {
    /// The namespace.
    pub namespace: Cow<'a, str>,
    /// What to do.
    pub action: KeyAction<'a>,
}

/// What an operation does.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum KeyAction<'a> {
    /// Reads a key.
    Get(Cow<'a, str>),
    /// Reads several keys.
    GetMany(Vec<Cow<'a, str>>),
    /// Reads keys in byte order.
    GetPrefix {
        /// How they begin.
        prefix: Cow<'a, str>,
        /// Only keys after this one.
        after: Option<Cow<'a, str>>,
        /// The maximum number of keys.
        limit: u32,
        /// Whether to leave out the values.
        keys_only: bool,
    },
    /// Changes or checks a key.
    Write {
        /// The key.
        key: Cow<'a, str>,
        /// The change.
        change: KeyChange<'a>,
        /// Whether the whole call fails if this has no effect.
        required: bool,
    },
}

/// A change of one key. Values and numbers are JSON text. `ttl_s` is `None` for a key that does not expire, and an
/// `expect` of 0 means that the key must not exist.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum KeyChange<'a> {
    /// `put`
    Put {
        /// The value.
        value: &'a str,
        /// Seconds until the key expires.
        ttl_s: Option<u64>,
        /// The version that the key must have.
        expect: Option<u64>,
    },
    /// `putIfAbsent`
    PutIfAbsent {
        /// The value.
        value: &'a str,
        /// Seconds until the key expires.
        ttl_s: Option<u64>,
    },
    /// `delete`
    Delete {
        /// The version that the key must have.
        expect: Option<u64>,
    },
    /// `incr`
    Increment {
        /// What to add.
        delta: &'a str,
        /// The lowest result.
        min: Option<&'a str>,
        /// The highest result.
        max: Option<&'a str>,
        /// Seconds until the key expires, if this creates it.
        ttl_s: Option<u64>,
    },
    /// `check`
    Check {
        /// The version that the key must have.
        expect: u64,
    },
}

impl KeyOp<'_> {
    /// The number of keys that it may read or write.
    pub(super) fn keys(&self) -> usize {
        match &self.action {
            KeyAction::Get(_) | KeyAction::Write { .. } => 1,
            KeyAction::GetMany(keys) => keys.len(),
            KeyAction::GetPrefix { limit, .. } => *limit as usize,
        }
    }

    /// The namespace and the key that it writes, if it writes one.
    pub(super) fn written(&self) -> Option<(&str, &str)> {
        match &self.action {
            KeyAction::Write { change: KeyChange::Check { .. }, .. } => None,
            KeyAction::Write { key, .. } => Some((&self.namespace, key)),
            _ => None,
        }
    }
}
