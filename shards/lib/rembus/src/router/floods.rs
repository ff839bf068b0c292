//! Changes of the tables, which flood the mesh.
//!
//! Two lists travel in the command: `rmark` has the numbers of the brokers that have seen it, and `touch` names of brokers
//! that it was sent to. Beside them, a broker remembers which brokers it has told. So each of them gets a change once, also
//! when it comes by several ways, and all of these ways are entered as spares.
//!
//! A component passes nothing on, and needs no spares. It is told only if a topic becomes reachable for it or ceases to be,
//! and all components get the same small message.

use std::{collections::BTreeSet, sync::Arc};

use bytes::Bytes;

use super::{Host, LinkId, NO_MEMORY, Output, PeerKey, Router, close_code, tables::Role};
use crate::{
    cbor::{Major, Reader, append_head, append_text},
    frame::{self, FrameId, Members, Status},
};

/// The links of brokers to which a change was sent, in order.
pub(super) type FloodedLinks = Vec<LinkId>;

/// The most names of other brokers that one broker adds to `touch`. They only save messages where neighbours are linked
/// with each other.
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
    const ALL: [(&str, Self); 4] = [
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
    /// Enters a peer for a topic, and tells the neighbours.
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

    /// Floods a change that began here. `msg_from` is from when on publications are wanted, if they are.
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

    /// Passes a change on to all brokers that have not had it, except for the one that it came from.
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
            if !change.is_addition && self.is_reachable_for(change.role, topic, key) {
                continue;
            }
            if let Some(flooded_to) = self.flooded_to.insert(self.now_ms, id, vec![link]) {
                let Err(at) = flooded_to.binary_search(&link) else { continue };
                flooded_to.insert(at, link);
            }
            touched.truncate(TOUCHED_MAX);
            // Towards a broker above, the name is our own: by that it knows where the command came from.
            touched.push(Arc::clone(peer.name.as_ref().unwrap_or(&self.config.name)));
            let before = members.get("touch");
            match self.flood_command(id, topic, members, before, &touched) {
                Some(message) => self.send(link, message),
                // Its next link begins with the whole tables. This one is forgotten when its end is reported.
                None => self.output.push(Output::Close { link, code: close_code::NO_MEMORY, reason: NO_MEMORY }),
            }
        }
    }

    /// Tells the named components for which an entry was the first one of its topic, or a withdrawal the last.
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
        let tenant = &self.peers[from].tenant;
        let concerned = match self.others(change.role, topic, from).take(2).collect::<Vec<_>>()[..] {
            [] => 0..=PeerKey::MAX,
            [only] => only..=only,
            _ => return,
        };
        let present = (Arc::clone(tenant), *concerned.start())..=(Arc::clone(tenant), *concerned.end());
        let others = self.present.range(present).filter(|(_, peer)| *peer != from);
        let mut links = others.filter_map(|(_, peer)| self.peers[*peer].link).peekable();
        if links.peek().is_none() {
            return;
        }
        match (self.output.len() < OUTPUTS_MAX).then(|| self.flood_command(id, topic, members, None, &[])).flatten() {
            Some(message) => {
                let send = |link| Output::Send { link, message: message.clone(), is_droppable: false };
                self.output.extend(links.map(send));
            }
            None => self.output.push(Output::Dropped),
        }
    }

    /// The same command with one more number in `rmark`, and in `touch` the list `before` and these names. All other
    /// members stay as they came.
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

    /// Takes a broker's response that nobody waits for. If it refuses a change, whoever has made that change has been
    /// told yes already, so only the log is left.
    pub(super) fn change_answered(&mut self, link: LinkId, id: FrameId, status: Status, data: Option<&[u8]>) {
        if status != Status::OK && self.flooded_to.get(&id).is_some_and(|flooded_to| flooded_to.contains(&link)) {
            let why = data.and_then(|data| Reader::new(data).text().ok()).unwrap_or("it does not say why");
            let why: String = why.chars().take(REFUSAL_CHARS_MAX).collect();
            let name = self.label(self.links[&link].peer);
            self.output.push(Output::Warning(format!("the broker {name} has refused a topic: {why}").into()));
        }
    }

    /// Whether a command has been here.
    pub(super) fn has_own_mark(&self, members: Members<'_>) -> bool {
        let own = |item: &[u8]| Reader::new(item).unsigned() == Ok(self.number);
        items(members.get("rmark")).any(own)
    }
}

/// The time of subscriptions that begin now: 0 as a float, as the peers write it.
const FROM_NOW: &[u8] = &[0xfb, 0, 0, 0, 0, 0, 0, 0, 0];

/// The time of subscriptions that want all that was missed: infinity.
pub(super) const FROM_THE_START: &[u8] = &[0xfb, 0x7f, 0xf0, 0, 0, 0, 0, 0, 0];

/// The elements of a list, in one that has this many more. Those follow.
fn extended_list(list: Option<&[u8]>, more: usize) -> Vec<u8> {
    let mut extended_list = Vec::new();
    append_head(Major::Array, (items(list).count() + more) as u64, &mut extended_list);
    items(list).for_each(|item| extended_list.extend_from_slice(item));
    extended_list
}

/// The elements of a list, as they came. Without a list, there are none.
pub(super) fn items(list: Option<&[u8]>) -> impl Iterator<Item = &[u8]> {
    let mut reader = Reader::new(list.unwrap_or_default());
    let count = reader.array().unwrap_or(0);
    (0..count).map_while(move |_| reader.item().ok())
}

/// The texts in a list.
pub(super) fn texts(list: Option<&[u8]>) -> impl Iterator<Item = &str> {
    items(list).filter_map(|item| Reader::new(item).text().ok())
}
