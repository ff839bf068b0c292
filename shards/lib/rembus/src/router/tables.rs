//! The routing tables: the exposers and the subscribers of each topic.

use std::{collections::BTreeSet, sync::Arc};

use hashbrown::HashMap;

use super::{Host, Output, PeerKey, Router, tenant_of};
use crate::{
    cbor::{Major, append_head, append_text},
    frame::NAME_BYTES_MAX,
    pattern::{self, Patterns},
};

/// A peer's role for a topic.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Role {
    /// It answers calls.
    Exposer,
    /// It gets publications.
    Subscriber,
}

/// The peers of one topic, in the order in which they came.
#[derive(Debug, Default)]
pub(super) struct Topic {
    pub(super) exposers: Vec<PeerKey>,
    pub(super) subscribers: Vec<PeerKey>,
    /// Whose turn it is to get a call.
    pub(super) turn: usize,
}

impl Topic {
    fn peers(&self, role: Role) -> &Vec<PeerKey> {
        match role {
            Role::Exposer => &self.exposers,
            Role::Subscriber => &self.subscribers,
        }
    }

    fn peers_mut(&mut self, role: Role) -> &mut Vec<PeerKey> {
        match role {
            Role::Exposer => &mut self.exposers,
            Role::Subscriber => &mut self.subscribers,
        }
    }
}

/// All topics that have an exposer or a subscriber.
#[derive(Debug, Default)]
pub(super) struct Topics {
    rows: HashMap<Arc<str>, Topic>,
    /// The patterns that have a subscriber.
    pub(super) patterns: Patterns,
    /// About how much memory all of this takes, here and at the host.
    bytes: usize,
}

/// About how much memory a peer's entry for a topic takes.
const ENTRY_BYTES: usize = 64;

/// The same for the topic itself, of which the host keeps copies.
fn row_bytes(topic: &str) -> usize {
    let per_byte = if pattern::is_pattern(topic) { 1 + pattern::NODE_BYTES } else { 4 };
    384 + per_byte * topic.len()
}

impl Topics {
    pub(super) fn get(&self, topic: &str) -> Option<&Topic> {
        self.rows.get(topic)
    }

    pub(super) fn len(&self) -> usize {
        self.rows.len()
    }

    pub(super) fn get_mut(&mut self, topic: &str) -> Option<&mut Topic> {
        self.rows.get_mut(topic)
    }

    pub(super) fn peers(&self, role: Role, topic: &str) -> &[PeerKey] {
        self.rows.get(topic).map_or(&[], |row| row.peers(role))
    }

    /// Returns the name of the topic as the table has it, so that all its peers share one.
    fn add(&mut self, role: Role, topic: &str, peer: PeerKey) -> Arc<str> {
        let known = self.rows.get_key_value(topic).map(|(topic, _)| Arc::clone(topic));
        self.bytes += ENTRY_BYTES + if known.is_none() { row_bytes(topic) } else { 0 };
        let topic = known.unwrap_or_else(|| topic.into());
        let peers = self.rows.entry(Arc::clone(&topic)).or_default().peers_mut(role);
        peers.push(peer);
        if role == Role::Subscriber && peers.len() == 1 && pattern::is_pattern(&topic) {
            self.patterns.insert(&topic);
        }
        topic
    }

    fn remove(&mut self, role: Role, topic: &str, peer: PeerKey) {
        let Some(row) = self.rows.get_mut(topic) else { return };
        row.peers_mut(role).retain(|other| *other != peer);
        self.bytes -= ENTRY_BYTES;
        if role == Role::Subscriber && row.subscribers.is_empty() && pattern::is_pattern(topic) {
            self.patterns.remove(topic);
        }
        if row.exposers.is_empty() && row.subscribers.is_empty() {
            self.rows.remove(topic);
            self.bytes -= row_bytes(topic);
        }
    }

    fn rows(&self, role: Role) -> impl Iterator<Item = (&Arc<str>, &Vec<PeerKey>)> {
        self.rows.iter().map(move |(topic, row)| (topic, row.peers(role)))
    }
}

impl<H: Host> Router<H> {
    /// Whether there is room for another name. At the limit, this makes room by [`forget_oldest`](Self::forget_oldest).
    pub(super) fn has_room_for_name(&mut self) -> bool {
        if self.names.len() < self.config.names_max {
            return true;
        }
        self.forget_oldest()
    }

    /// Forgets the peer that has been disconnected the longest and has no durable subscription. Returns whether there
    /// was one.
    fn forget_oldest(&mut self) -> bool {
        let oldest = self.away.iter().map(|(_, peer)| *peer).find(|peer| self.peers[*peer].durable.is_empty());
        oldest.map(|oldest| self.forget(oldest)).is_some()
    }

    /// Gives a peer its name, and the tenant in it.
    pub(super) fn set_name(&mut self, peer: PeerKey, name: &Arc<str>) {
        self.peers[peer].name = Some(Arc::clone(name));
        self.peers[peer].tenant = tenant_of(name);
        self.names.insert(Arc::clone(name), peer);
        if name.contains('@') {
            self.group_members.insert(Arc::clone(name));
        }
    }

    /// Finds the peer with a name, or adds it as disconnected. `None` if there are too many names.
    pub(super) fn peer_named(&mut self, name: &Arc<str>) -> Option<PeerKey> {
        if let Some(peer) = self.names.get(name) {
            return Some(*peer);
        }
        if !self.has_room_for_name() {
            return None;
        }
        let peer = self.add_peer();
        self.set_name(peer, name);
        self.unlink(peer);
        Some(peer)
    }

    /// Checks that the limits allow adding a peer to a topic. If the tables are full, disconnected peers are forgotten
    /// to make room.
    pub(super) fn make_room_for(&mut self, peer: PeerKey, role: Role, topic: &str) -> Result<(), String> {
        let (topics, topics_max) = (self.peers[peer].topics(role), self.config.topics_max);
        if topics.contains(topic) {
            return Ok(());
        }
        if topic.len() > NAME_BYTES_MAX {
            return Err(format!("the name of a topic may have {NAME_BYTES_MAX} bytes"));
        }
        if topics.len() >= topics_max && !self.peers[peer].is_broker {
            return Err(format!("too many topics: a component may have {topics_max}"));
        }
        while self.topics.bytes >= self.config.tables_bytes_max {
            if !self.forget_oldest() {
                return Err("too many topics: the tables take as much as QUEEN_HTTP_MAX_BUFFERED_BYTES".into());
            }
        }
        Ok(())
    }

    /// Tells the operator that a topic of a peer was refused.
    pub(super) fn warn_of_refusal(&mut self, peer: PeerKey, why: &str) {
        self.output.push(Output::Warning(format!("a topic of {} was refused: {why}", self.label(peer)).into()));
    }

    /// Adds a peer to a topic. Returns whether that is new.
    pub(super) fn add_to_table(&mut self, peer: PeerKey, role: Role, topic: &str) -> bool {
        let is_new = !self.peers[peer].topics(role).contains(topic);
        if is_new {
            let shared = self.topics.add(role, topic, peer);
            self.peers[peer].topics_mut(role).insert(shared);
            if role == Role::Subscriber && !pattern::is_pattern(topic) {
                self.host.note_subscribed(&self.peers[peer].tenant, topic);
            }
        }
        is_new
    }

    /// Removes a peer from a topic. Returns whether it was there.
    pub(super) fn remove_from_table(&mut self, peer: PeerKey, role: Role, topic: &Arc<str>) -> bool {
        let was_there = self.peers[peer].topics_mut(role).remove(topic);
        if was_there {
            self.topics.remove(role, topic, peer);
            if role == Role::Subscriber {
                self.end_durable_subscription(peer, topic);
            }
        }
        was_there
    }

    /// Whether a neighbour can reach a topic through this broker: another peer of its tenant has this role for the
    /// topic.
    pub(super) fn is_reachable_for(&self, role: Role, topic: &str, neighbour: PeerKey) -> bool {
        self.others(role, topic, neighbour).next().is_some()
    }

    /// The other peers of a topic in the same tenant as this one.
    pub(super) fn others(&self, role: Role, topic: &str, one: PeerKey) -> impl Iterator<Item = PeerKey> {
        let tenant = &self.peers[one].tenant;
        let peers = self.topics.peers(role, topic).iter().copied();
        peers.filter(move |peer| *peer != one && self.peers[*peer].tenant == *tenant)
    }

    /// All topics that a neighbour can reach through this broker, and may be told of.
    pub(super) fn reachable_topics(&self, role: Role, neighbour: PeerKey) -> Vec<Arc<str>> {
        let rows = self.topics.rows(role).map(|(topic, _)| topic);
        let reachable = rows.filter(|topic| self.is_reachable_for(role, topic, neighbour));
        let mut topics: Vec<_> = reachable.filter(|topic| self.may_tell(neighbour, topic)).cloned().collect();
        topics.sort_unstable();
        topics
    }

    /// The data of a login's response: the topics that other peers expose, and those that they subscribe to.
    pub(super) fn tables_for(&self, peer: PeerKey) -> Vec<u8> {
        let mut data = Vec::new();
        append_head(Major::Array, 2, &mut data);
        for role in [Role::Exposer, Role::Subscriber] {
            append_topics(&self.reachable_topics(role, peer), &mut data);
        }
        data
    }
}

/// Appends a list of topics.
pub(super) fn append_topics(topics: &[Arc<str>], out: &mut Vec<u8>) {
    append_head(Major::Array, topics.len() as u64, out);
    topics.iter().for_each(|topic| append_text(topic, out));
}

impl super::Peer {
    pub(super) fn topics(&self, role: Role) -> &BTreeSet<Arc<str>> {
        match role {
            Role::Exposer => &self.exposed,
            Role::Subscriber => &self.subscribed,
        }
    }

    /// Whether it is in no table.
    pub(super) fn has_no_topics(&self) -> bool {
        self.exposed.is_empty() && self.subscribed.is_empty()
    }

    fn topics_mut(&mut self, role: Role) -> &mut BTreeSet<Arc<str>> {
        match role {
            Role::Exposer => &mut self.exposed,
            Role::Subscriber => &mut self.subscribed,
        }
    }
}
