//! Floods changes of the routing tables through the mesh.
//!
//! The command carries two lists: `rmark` has the numbers of the brokers that have seen it, and `touch` the names of
//! brokers that it was sent to. A broker also remembers to which neighbours it has sent a change. So it sends each of
//! them a change once, even if the change arrives by several routes, and it enters all these routes as fallbacks.
//!
//! A component forwards nothing and needs no fallback routes. It is notified only when a topic becomes reachable or
//! unreachable for it, and all components get the same small message.

use std::{collections::BTreeSet, sync::Arc};

use bytes::Bytes;

use super::{Host, LinkId, NO_MEMORY, Output, PeerKey, Router, close_code, rights::Verb, tables::Role};
use crate::{
    cbor::{Major, Reader, append_head, append_text},
    frame::{self, FrameId, Members, Status},
};

/// The links of brokers to which a change was sent, in order.
pub(super) type FloodedLinks = Vec<LinkId>;

/// The maximum number of other brokers' names that one broker adds to `touch`. They only save messages where neighbours
/// are linked with each other.
const TOUCHED_MAX: usize = 16;

/// While this many outputs wait to be taken, components are not told of changes. One `setup` may make thousands.
const OUTPUTS_MAX: usize = 200_000;

/// The longest part of a broker's refusal that is logged, in characters.
const REFUSAL_CHARS_MAX: usize = 200;

/// A change of a table.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Change {
    pub(super) role: Role,
    pub(super) is_addition: bool,
}

impl Change {
    pub(super) const ALL: [(&str, Self); 4] = [
        ("expose", Self { role: Role::Exposer, is_addition: true }),
        ("unexpose", Self { role: Role::Exposer, is_addition: false }),
        ("subscribe", Self { role: Role::Subscriber, is_addition: true }),
        ("unsubscribe", Self { role: Role::Subscriber, is_addition: false }),
    ];

    /// The change that a command makes, if it makes one.
    pub(super) fn from_word(word: &str) -> Option<Self> {
        Self::ALL.iter().find(|(name, _)| *name == word).map(|(_, change)| *change)
    }

    fn word(self) -> &'static str {
        Self::ALL.iter().find(|(_, change)| *change == self).expect("each change has a word").0
    }
}

impl<H: Host> Router<H> {
    /// Adds a peer to a topic, and tells the neighbours.
    pub(super) fn add_and_flood(&mut self, peer: PeerKey, role: Role, topic: &str) {
        if self.add_to_table(peer, role, topic) {
            self.flood_own(peer, Change { role, is_addition: true }, topic, FROM_NOW);
        }
    }

    /// Removes a peer from a topic, and tells the neighbours.
    pub(super) fn withdraw(&mut self, peer: PeerKey, role: Role, topic: &Arc<str>) {
        if self.remove_from_table(peer, role, topic) {
            self.flood_own(peer, Change { role, is_addition: false }, topic, FROM_NOW);
        }
    }

    /// Floods a change that originates at this broker. `msg_from` is the start of a subscription; other changes ignore
    /// it.
    pub(super) fn flood_own(&mut self, peer: PeerKey, change: Change, topic: &str, msg_from: &[u8]) {
        let (mut members, is_subscription) =
            (Vec::new(), change == Change { role: Role::Subscriber, is_addition: true });
        append_head(Major::Map, 1 + u64::from(is_subscription), &mut members);
        append_text("cmd", &mut members);
        append_text(change.word(), &mut members);
        if is_subscription {
            append_text("msg_from", &mut members);
            members.extend_from_slice(msg_from);
        }
        let id = self.new_id();
        self.tell_brokers(peer, change, id, topic, Members(&members));
        self.tell_components(peer, change, id, topic, Members(&members));
    }

    /// Forwards a change to all brokers that have not received it, except its sender.
    pub(super) fn tell_brokers(
        &mut self,
        from: PeerKey,
        change: Change,
        id: FrameId,
        topic: &str,
        members: Members<'_>,
    ) {
        if !self.config.relays || self.brokers.is_empty() {
            return;
        }
        let known = texts(members.get("touch")).filter_map(|name| self.names.get(name).copied());
        let had_it: BTreeSet<PeerKey> = known.chain([from]).collect();
        let mut touched: Vec<Arc<str>> = Vec::new();
        for key in self.brokers.difference(&had_it).copied().collect::<Vec<_>>() {
            let peer = &self.peers[key];
            let Some(link) = peer.link.filter(|_| peer.tenant == self.peers[from].tenant) else { continue };
            if !change.is_addition && self.is_reachable_for(change.role, topic, key) || !self.may_tell(key, topic) {
                continue;
            }
            if let Some(flooded_to) = self.flooded_to.insert(self.now_ms, id, vec![link]) {
                let Err(at) = flooded_to.binary_search(&link) else { continue };
                flooded_to.insert(at, link);
            }
            touched.truncate(TOUCHED_MAX);
            // An upstream broker has no name here, so ours is listed: it tells that broker where the command came from.
            touched.push(Arc::clone(peer.name.as_ref().unwrap_or(&self.config.name)));
            let (before, (others, last)) = (members.get("touch"), touched.split_at(touched.len() - 1));
            let may_see = |name| self.may(key, Verb::SeeName, name);
            let is_shown =
                self.authority.is_none() || texts(before).chain(others.iter().map(|name| &**name)).all(may_see);
            let (before, shown) = if is_shown { (before, &touched[..]) } else { (None, last) };
            match self.flood_command(id, topic, members, before, shown) {
                Some(message) => self.send(link, message),
                // The broker gets the whole tables when it reconnects. This link is removed when its end is reported.
                None => self.output.push(Output::Close { link, code: close_code::NO_MEMORY, reason: NO_MEMORY }),
            }
        }
    }

    /// Notifies the named components for which the change makes the topic reachable or unreachable.
    ///
    /// Other Rembus brokers do so, and a component with several links routes by it. So n components with a topic each
    /// cause n² notices. Further subscribers to a known topic cause none.
    pub(super) fn tell_components(
        &mut self,
        from: PeerKey,
        change: Change,
        id: FrameId,
        topic: &str,
        members: Members<'_>,
    ) {
        if !self.config.relays {
            return;
        }
        let (tenant, has_room) = (&self.peers[from].tenant, self.output.len() < OUTPUTS_MAX);
        let concerned = match self.others(change.role, topic, from).take(2).collect::<Vec<_>>()[..] {
            [] => 0..=PeerKey::MAX,
            [only] => only..=only,
            _ => return,
        };
        let present = (Arc::clone(tenant), *concerned.start())..=(Arc::clone(tenant), *concerned.end());
        let others = self.present.range(present).filter(|(_, peer)| *peer != from);
        let others = others.filter(|(_, peer)| self.may(*peer, Verb::SeeTopic, topic));
        let links: Vec<_> =
            others.filter_map(|(_, peer)| self.peers[*peer].link).take(if has_room { usize::MAX } else { 1 }).collect();
        if links.is_empty() {
            return;
        }
        match has_room.then(|| self.flood_command(id, topic, members, None, &[])).flatten() {
            Some(message) => {
                let send = |link| Output::Send { link, message: message.clone(), is_droppable: false };
                self.output.extend(links.into_iter().map(send));
            }
            None => self.output.push(Output::Dropped),
        }
    }

    /// The command to forward: this broker's number is added to `rmark`, and `touch` is `before` plus `touched`. All
    /// other members are unchanged.
    fn flood_command(
        &self,
        id: FrameId,
        topic: &str,
        members: Members<'_>,
        before: Option<&[u8]>,
        touched: &[Arc<str>],
    ) -> Option<Bytes> {
        let mut marks = extended_list(members.get("rmark"), 1);
        append_head(Major::Unsigned, self.number, &mut marks);
        let mut names = extended_list(before, touched.len());
        touched.iter().for_each(|name| append_text(name, &mut names));
        let unchanged = members.iter().into_iter().flatten().filter(|(name, _)| !["rmark", "touch"].contains(name));
        let all: Vec<_> = unchanged.chain([("rmark", &marks[..]), ("touch", &names[..])]).collect();
        let command = frame::command(id, topic, &all);
        self.make_message(command.len(), || command)
    }

    /// Handles a broker's response to a flooded change. A refusal can only be logged, because the peer that made the
    /// change already has its response.
    pub(super) fn change_answered(&mut self, link: LinkId, id: FrameId, status: Status, data: Option<&[u8]>) {
        if status != Status::OK && self.flooded_to.get(&id).is_some_and(|flooded_to| flooded_to.contains(&link)) {
            let why = data.and_then(|data| Reader::new(data).text().ok()).unwrap_or("it does not say why");
            let why: String = why.chars().take(REFUSAL_CHARS_MAX).collect();
            let name = self.label(self.links[&link].peer);
            self.output.push(Output::Warning(format!("the broker {name} has refused a topic: {why}").into()));
        }
    }

    /// Whether `rmark` shows that a command has passed this broker before.
    pub(super) fn has_own_mark(&self, members: Members<'_>) -> bool {
        let own = |item: &[u8]| Reader::new(item).unsigned() == Ok(self.number);
        items(members.get("rmark")).any(own)
    }
}

/// The `msg_from` of a live subscription: 0 as a float, as other implementations write it.
pub(super) const FROM_NOW: &[u8] = &[0xfb, 0, 0, 0, 0, 0, 0, 0, 0];

/// The `msg_from` of a durable subscription to everything that is stored: infinity.
pub(super) const FROM_THE_START: &[u8] = &[0xfb, 0x7f, 0xf0, 0, 0, 0, 0, 0, 0];

/// Copies a list under a head that counts `more` additional elements. The caller appends them.
fn extended_list(list: Option<&[u8]>, more: usize) -> Vec<u8> {
    let mut extended_list = Vec::new();
    append_head(Major::Array, (items(list).count() + more) as u64, &mut extended_list);
    items(list).for_each(|item| extended_list.extend_from_slice(item));
    extended_list
}

/// The encoded elements of a list. A missing list counts as an empty one.
pub(super) fn items(list: Option<&[u8]>) -> impl Iterator<Item = &[u8]> {
    let mut reader = Reader::new(list.unwrap_or_default());
    let count = reader.array().unwrap_or(0);
    (0..count).map_while(move |_| reader.item().ok())
}

/// The texts in a list.
pub(super) fn texts(list: Option<&[u8]>) -> impl Iterator<Item = &str> {
    items(list).filter_map(|item| Reader::new(item).text().ok())
}
