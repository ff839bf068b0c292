//! When a node begins to serve its partitions. [`Membership`](crate::membership::Membership) tells it what is known of the
//! peers.
//!
//! Peers forward to a node as soon as it is a member, so it must not wait for longer than it has to. But a node that the
//! others do not list must not serve at all: it would be a cluster of its own behind their load balancer.

/// How long a node waits for its peers after its start before it serves its own partitions.
pub const STARTING_MS: u64 = 2_000;

/// How long a node that serves has to be ignored by its peers before it stops. After a split, they may take 6 s to dial it.
const IGNORED_MS: u64 = 10_000;

/// What a node knows of its peers.
#[derive(Clone, Copy)]
pub(crate) struct Contacts {
    /// Whether it has heard of all members.
    pub(crate) knows_all: bool,
    /// The other nodes that are members or leaving.
    pub(crate) present: usize,
    /// The peers that accept its connection, but are not present.
    pub(crate) ignoring: usize,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Startup {
    /// It waits for its peers.
    Starting { until_ms: u64 },
    /// It waits until they list it.
    Unlisted,
    /// It serves its partitions. While it is ignored, that has an end.
    Serving { until_ms: Option<u64> },
}

impl Startup {
    pub(crate) fn new(has_peers: bool, now_ms: u64) -> Self {
        if has_peers { Self::Starting { until_ms: now_ms + STARTING_MS } } else { Self::Serving { until_ms: None } }
    }

    pub(crate) fn advance(&mut self, Contacts { knows_all, present, ignoring }: Contacts, now_ms: u64) {
        let is_ignored = ignoring > present;
        *self = match *self {
            Self::Starting { until_ms } if now_ms < until_ms && (is_ignored || !knows_all) => return,
            Self::Starting { .. } | Self::Unlisted if is_ignored => Self::Unlisted,
            Self::Unlisted if !knows_all => Self::new(true, now_ms),
            // A single peer with a wrong list must not take a node out of service.
            Self::Serving { until_ms } if is_ignored && ignoring > 1 => match until_ms.unwrap_or(now_ms + IGNORED_MS) {
                until_ms if now_ms < until_ms => Self::Serving { until_ms: Some(until_ms) },
                _ => Self::Unlisted,
            },
            _ => Self::Serving { until_ms: None },
        };
    }

    pub(crate) fn is_serving(self) -> bool {
        matches!(self, Self::Serving { .. })
    }

    /// When it may change without any event.
    pub(crate) fn next_ms(self) -> Option<u64> {
        match self {
            Self::Starting { until_ms } => Some(until_ms),
            Self::Unlisted => None,
            Self::Serving { until_ms } => until_ms,
        }
    }
}
