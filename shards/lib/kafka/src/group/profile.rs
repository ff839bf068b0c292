//! What a member declares about itself when it joins.

use std::collections::BTreeSet;

use queen_wire::kafka::consumer_protocol::subscribed_topics;

use super::Join;

const REBALANCE_TIMEOUT_MAX_MS: u64 = 30 * 60_000;

/// An estimate of what a protocol takes in memory besides its name and metadata.
const PROTOCOL_OVERHEAD_BYTES: usize = 96;

#[derive(Debug, PartialEq, Eq)]
pub struct Protocol {
    pub name: String,
    pub metadata: Vec<u8>,
}

impl Protocol {
    fn topics(&self) -> Option<BTreeSet<&str>> {
        subscribed_topics(&self.metadata).ok().map(BTreeSet::from_iter)
    }
}

/// The part of a [`Join`] that the group keeps. It is a copy, so it does not keep a connection's buffer alive.
#[derive(Debug, PartialEq, Eq)]
pub struct Profile {
    pub client_id: String,
    pub client_host: String,
    pub session_timeout_ms: u64,
    pub rebalance_timeout_ms: u64,
    /// In order of preference. No name occurs twice.
    pub protocols: Vec<Protocol>,
}

impl Profile {
    pub fn new(join: &Join, session_timeout_ms: u64) -> Self {
        let rebalance_timeout_ms = u64::try_from(join.rebalance_timeout_ms).ok().filter(|ms| *ms > 0);
        let mut names = BTreeSet::new();
        let distinct = join.protocols.iter().filter(|(name, _)| names.insert(name));
        Self {
            client_id: join.client_id.clone(),
            client_host: join.client_host.clone(),
            session_timeout_ms,
            rebalance_timeout_ms: rebalance_timeout_ms.unwrap_or(session_timeout_ms).min(REBALANCE_TIMEOUT_MAX_MS),
            protocols: distinct
                .map(|(name, metadata)| Protocol { name: name.clone(), metadata: metadata.to_vec() })
                .collect(),
        }
    }

    pub fn protocol_names(&self) -> impl Iterator<Item = &str> {
        self.protocols.iter().map(|protocol| protocol.name.as_str())
    }

    pub fn metadata(&self, protocol_name: &str) -> &[u8] {
        self.protocols.iter().find(|protocol| protocol.name == protocol_name).map_or(&[], |protocol| &protocol.metadata)
    }

    pub fn has_same_topics(&self, other: &Self) -> bool {
        self.protocols.iter().map(Protocol::topics).eq(other.protocols.iter().map(Protocol::topics))
    }

    /// The topics of each protocol, or `None` where its metadata is not a subscription.
    pub fn subscriptions(&self) -> impl Iterator<Item = Option<BTreeSet<&str>>> {
        self.protocols.iter().map(Protocol::topics)
    }

    pub fn memory_bytes(&self) -> usize {
        // The index of protocols has a second copy of the name.
        let bytes = |protocol: &Protocol| PROTOCOL_OVERHEAD_BYTES + 2 * protocol.name.len() + protocol.metadata.len();
        self.client_id.len() + self.client_host.len() + self.protocols.iter().map(bytes).sum::<usize>()
    }
}
