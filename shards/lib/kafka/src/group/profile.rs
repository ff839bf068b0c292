//! What a member declares about itself when it joins.

use std::collections::{BTreeMap, BTreeSet};

use queen_wire::kafka::consumer_protocol::subscribed_topics;

use super::Join;

const REBALANCE_TIMEOUT_MAX_MS: u64 = 30 * 60_000;

/// An estimate of what a protocol takes in memory besides its name and metadata.
const PROTOCOL_OVERHEAD_BYTES: usize = 96;

/// The rebalance timeout of a member that asks for this one.
pub fn rebalance_timeout_ms(asked_ms: i32, session_timeout_ms: u64) -> u64 {
    u64::try_from(asked_ms).ok().filter(|ms| *ms > 0).unwrap_or(session_timeout_ms).min(REBALANCE_TIMEOUT_MAX_MS)
}

#[derive(Clone, Debug, PartialEq, Eq)]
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
#[derive(Clone, Debug, PartialEq, Eq)]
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
        let mut names = BTreeSet::new();
        let distinct = join.protocols.iter().filter(|(name, _)| names.insert(name));
        Self {
            client_id: join.client_id.clone(),
            client_host: join.client_host.clone(),
            session_timeout_ms,
            rebalance_timeout_ms: rebalance_timeout_ms(join.rebalance_timeout_ms, session_timeout_ms),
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

/// How many members support each protocol.
#[derive(Debug, Default)]
pub struct Supporters(BTreeMap<String, usize>);

impl Supporters {
    pub fn add(&mut self, profile: &Profile) {
        for name in profile.protocol_names() {
            *self.0.entry(name.to_owned()).or_default() += 1;
        }
    }

    pub fn remove(&mut self, profile: &Profile) {
        for name in profile.protocol_names() {
            let count = self.0.get_mut(name).expect("the member was counted");
            *count -= 1;
            if *count == 0 {
                self.0.remove(name);
            }
        }
    }

    pub fn of(&self, protocol_name: &str) -> usize {
        self.0.get(protocol_name).copied().unwrap_or(0)
    }

    /// Whether the profile has a protocol that all of so many members support, apart from the one that it replaces.
    pub fn agree_with(&self, profile: &Profile, members: usize, previous: Option<&Profile>) -> bool {
        let withdrawn: BTreeSet<_> = previous.iter().flat_map(|profile| profile.protocol_names()).collect();
        let others = members - usize::from(previous.is_some());
        profile.protocol_names().any(|name| self.of(name) - usize::from(withdrawn.contains(name)) == others)
    }
}
