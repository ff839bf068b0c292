//! Commands: changes of the routing tables, and administration.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use queen_auth::Forbidden;

use super::{
    Host, LinkId, NO_MEMORY, Output, PeerKey, Router, Since,
    access::AccessCommand,
    floods::{Change, FROM_NOW, texts},
    rights::Verb,
    tables::{Role, append_topics},
};
use crate::{
    cbor::{Major, Reader, append_head, append_text},
    frame::{self, FrameId, Members, NAME_BYTES_MAX, Status},
    pattern,
};

/// The commands of administrators.
const ADMINISTRATION: [(&str, Verb); 11] = [
    ("private_topic", Verb::Configure),
    ("public_topic", Verb::Configure),
    ("authorize", Verb::Configure),
    ("unauthorize", Verb::Configure),
    ("broker_config", Verb::ReadConfig),
    ("private_topics_config", Verb::ReadConfig),
    ("save_config", Verb::Configure),
    ("load_config", Verb::Configure),
    ("enable_debug", Verb::Operate),
    ("disable_debug", Verb::Operate),
    ("shutdown", Verb::Operate),
];

/// The largest change of the tables, in bytes. Each neighbour gets a copy of it.
const CHANGE_BYTES_MAX: usize = 256 << 10;

/// How many subscriptions of a link may wait to be prepared, in addition to two per subscribed topic.
const PREPARING_MAX: usize = 1000;

/// The name of every command. No other is served, so a test that takes all of these leaves none out.
pub fn command_names() -> impl Iterator<Item = &'static str> {
    ["setup", "reactive"]
        .into_iter()
        .chain(Change::ALL.map(|(name, _)| name))
        .chain(ADMINISTRATION.map(|(name, _)| name))
}

impl<H: Host> Router<H> {
    pub(super) fn command(&mut self, link: LinkId, id: FrameId, topic: &str, members: Members<'_>) {
        let Some(command) = members.text("cmd") else {
            return self.answer_with_text(link, id, Status::REFUSED, "`cmd` must be the name of a command");
        };
        if command_names().all(|name| name != command) {
            let shown = &command[..command.floor_char_boundary(NAME_BYTES_MAX)];
            return self.answer_with_text(link, id, Status::UNKNOWN_COMMAND, shown);
        }
        let open = &self.links[&link];
        if open.preparing > PREPARING_MAX + 2 * self.peers[open.peer].subscribed.len()
            && ["setup", "reactive", "subscribe"].contains(&command)
        {
            return self.answer_with_text(link, id, Status::REFUSED, "too many subscriptions wait for their answers");
        }
        match command {
            // Publishers send these too. They must not change the topics that their name has from other links.
            "setup" | "reactive" if !self.may_use(link) => self.answer(link, id, Status::OK, &[]),
            "setup" => self.set_up(link, id, members),
            "reactive" => self.set_reactive(link, id, members),
            _ => match Change::from_word(command) {
                Some(change) => self.change_tables(link, id, change, topic, members),
                None => self.administrate(link, id, command, topic, members),
            },
        }
    }

    /// Applies a change of the routing tables, from a component or flooded by a broker.
    fn change_tables(&mut self, link: LinkId, id: FrameId, change: Change, topic: &str, members: Members<'_>) {
        let peer = self.links[&link].peer;
        let since = members.get("msg_from").map_or(Some(Since::Now), Since::read);
        let is_subscription = change == Change { role: Role::Subscriber, is_addition: true };
        let is_durable = is_subscription && matches!(since, Some(Since::Missed(_))) && !pattern::is_pattern(topic);
        if let Err(forbidden) = self.check_change(peer, change, topic, is_durable) {
            if self.peers[peer].is_broker {
                self.note_gap(peer);
            }
            return self.answer_with_text(link, id, Status::REFUSED, &forbidden.0);
        }
        if !self.may_use(link) || !self.is_allowed(peer, topic) {
            return self.answer_with_text(link, id, Status::REFUSED, "unauthorized");
        }
        if members.0.len() > CHANGE_BYTES_MAX {
            let why = format!("this command may have {CHANGE_BYTES_MAX} bytes");
            return self.answer_with_text(link, id, Status::REFUSED, &why);
        }
        let wrong = [("rmark", Major::Array), ("touch", Major::Array)].into_iter().find(|(name, major)| {
            members.get(name).is_some_and(|value| Reader::new(value).head().map(|head| head.major) != Ok(*major))
        });
        if let Some((name, _)) = wrong {
            return self.answer_with_text(link, id, Status::REFUSED, &format!("`{name}` must be a list"));
        }
        let Some(since) = since else {
            return self.answer_with_text(link, id, Status::REFUSED, "`msg_from` must be a number of nanoseconds");
        };
        if self.has_own_mark(members) {
            return self.answer(link, id, Status::OK, &[]);
        }
        let topic: Arc<str> = topic.into();
        let has_changed = if change.is_addition {
            if let Err(why) = self.make_room_for(peer, change.role, &topic) {
                self.warn_of_refusal(peer, &why);
                return self.answer_with_text(link, id, Status::REFUSED, &why);
            }
            self.add_to_table(peer, change.role, &topic)
        } else {
            self.remove_from_table(peer, change.role, &topic)
        };
        let response = frame::response(id, Status::OK, &[]);
        if is_subscription {
            self.prepare(link, &[(Arc::clone(&topic), since)], response, Some((id, has_changed)));
        } else {
            self.send(link, response);
        }
        if is_durable && self.subscriber_name(peer).is_some() && !self.may(peer, Verb::Create, &topic) {
            // Other brokers would create the queue. They hear of the replay once it is known to exist here.
            return self.flood_own(peer, change, &topic, FROM_NOW);
        }
        // Flood it even if nothing has changed here: another broker may not have it yet.
        self.tell_brokers(peer, change, id, &topic, members);
        if has_changed {
            self.tell_components(peer, change, id, &topic, members);
        }
    }

    fn check_change(&self, peer: PeerKey, change: Change, topic: &str, is_durable: bool) -> Result<(), Forbidden> {
        if !change.is_addition {
            return self.check_withdrawal(peer, change.role, topic);
        }
        self.check_entry(peer, change.role, topic)?;
        if is_durable { self.check_group(peer) } else { Ok(()) }
    }

    /// Handles `setup`, which lists a peer's topics after a reconnect. A component's lists replace its entries in the
    /// tables. A broker's lists do so only with `complete`; otherwise they are added.
    fn set_up(&mut self, link: LinkId, id: FrameId, members: Members<'_>) {
        let peer = self.links[&link].peer;
        self.note_broker(link, members);
        let is_complete = !self.peers[peer].is_broker || members.get("complete") == Some(&[0xf5]);
        let is_allowed = |router: &Self, topic: &str| router.is_allowed(peer, topic);
        let mut outcome = Ok(());
        for (role, name) in [(Role::Exposer, "exposers"), (Role::Subscriber, "subscribers")] {
            if is_complete {
                self.withdraw_unlisted(peer, role, members.get(name), is_allowed);
            }
            outcome = outcome.and(self.add_listed(peer, role, members.get(name), is_allowed));
        }
        self.set_reactive_to(peer, true);
        let response = match outcome {
            // After a refusal, a broker would close the link and lose the topics that were accepted, too.
            Err(why) if !self.peers[peer].is_broker => frame::text_response(id, Status::REFUSED, &why),
            _ => frame::response(id, Status::OK, &[]),
        };
        self.prepare_all(link, response, members);
        self.report_presence(peer);
        // Only now is it known whether a broker dials again, and its rules may have changed since its login.
        self.review_link(link, self.now_ms);
    }

    /// Withdraws the topics of a peer that are not in a list, or not allowed. Those for which its link lacks the right
    /// stay, so that nothing is lost when the right returns.
    pub(super) fn withdraw_unlisted(
        &mut self,
        peer: PeerKey,
        role: Role,
        list: Option<&[u8]>,
        is_allowed: impl Fn(&Self, &str) -> bool,
    ) {
        let mut gone = self.peers[peer].topics(role).clone();
        for topic in texts(list) {
            if gone.contains(topic) && is_allowed(self, topic) {
                gone.remove(topic);
            }
        }
        gone.retain(|topic| self.check_withdrawal(peer, role, topic).inspect_err(|_| self.note_gap(peer)).is_ok());
        gone.iter().for_each(|topic| self.withdraw(peer, role, topic));
    }

    /// Adds a peer to the allowed topics in a list. Stops at the first one that exceeds a limit.
    pub(super) fn add_listed(
        &mut self,
        peer: PeerKey,
        role: Role,
        list: Option<&[u8]>,
        is_allowed: impl Fn(&Self, &str) -> bool,
    ) -> Result<(), String> {
        let mut is_reported = false;
        for topic in texts(list) {
            if topic.len() <= NAME_BYTES_MAX
                && !self.peers[peer].topics(role).contains(topic)
                && let Err(forbidden) = self.check_entry(peer, role, topic)
            {
                self.note_gap(peer);
                if !std::mem::replace(&mut is_reported, true) {
                    self.warn_of_refusal(peer, &forbidden.0);
                }
            } else if is_allowed(self, topic) {
                self.make_room_for(peer, role, topic).inspect_err(|why| self.warn_of_refusal(peer, why))?;
                self.add_and_flood(peer, role, topic);
            }
        }
        Ok(())
    }

    fn set_reactive(&mut self, link: LinkId, id: FrameId, members: Members<'_>) {
        let is_reactive = match members.get("status") {
            Some([0xf4]) => false,
            Some([0xf5]) => true,
            _ => return self.answer_with_text(link, id, Status::REFUSED, "`status` must be true or false"),
        };
        let peer = self.links[&link].peer;
        self.set_reactive_to(peer, is_reactive);
        self.note_broker(link, members);
        if self.peers[peer].is_broker {
            self.prepare_all(link, frame::response(id, Status::OK, &[]), members);
        } else {
            self.answer(link, id, Status::OK, &[]);
        }
        self.report_presence(peer);
    }

    /// Responds to a command once all of a peer's subscriptions to queues are prepared. A broker lists in `missed` the
    /// topics that have a durable subscriber behind it.
    fn prepare_all(&mut self, link: LinkId, response: Vec<u8>, members: Members<'_>) {
        let subscribed = &self.peers[self.links[&link].peer].subscribed;
        // The list may be long. `collect` would buffer all of it before it removes duplicates.
        let mut durable = BTreeSet::new();
        durable.extend(texts(members.get("missed")).filter(|topic| subscribed.contains(*topic)));
        let since = |topic: &str| if durable.contains(topic) { Since::Missed(None) } else { Since::AsBefore };
        let topics: Vec<_> = subscribed.iter().map(|topic| (Arc::clone(topic), since(topic))).collect();
        self.prepare(link, &topics, response, None);
    }

    /// Notes which database a broker uses, and its epoch, if it says so.
    fn note_broker(&mut self, link: LinkId, members: Members<'_>) {
        let Some(open) = self.links.get_mut(&link) else { return };
        let peer = open.peer;
        if let Some(epoch) = members.text("epoch").filter(|_| self.peers[peer].is_broker) {
            open.epoch = epoch.parse().ok();
        }
        if let Some(store) =
            members.text("store").filter(|store| self.peers[peer].is_broker && store.len() <= NAME_BYTES_MAX)
        {
            self.peers[peer].store = Some(store.into());
        }
    }

    fn administrate(&mut self, link: LinkId, id: FrameId, command: &str, topic: &str, members: Members<'_>) {
        let (_, verb) = ADMINISTRATION.into_iter().find(|(name, _)| *name == command).expect("no other is left");
        let verdict = self.check_administration(link, verb);
        self.audit(link, command, topic, verdict.is_ok());
        if let Err(forbidden) = verdict {
            return self.answer_with_text(link, id, Status::REFUSED, &forbidden.0);
        }
        let reader = self.links[&link].peer;
        let tenant = Arc::clone(&self.peers[reader].tenant);
        let name = members.text("cid").filter(|name| (1..=NAME_BYTES_MAX).contains(&name.len()));
        let data = match (command, name) {
            ("private_topic", _) => return self.change_access(link, id, topic, AccessCommand::MakePrivate),
            ("public_topic", _) => return self.change_access(link, id, topic, AccessCommand::MakePublic),
            ("authorize", Some(name)) => return self.change_access(link, id, topic, AccessCommand::Authorize(name)),
            ("unauthorize", Some(name)) => {
                return self.change_access(link, id, topic, AccessCommand::Unauthorize(name));
            }
            ("authorize" | "unauthorize", None) => {
                let is_long = members.text("cid").is_some_and(|name| !name.is_empty());
                let why = if is_long { "`cid` may have 1024 bytes" } else { "`cid` must be the name of a component" };
                return self.answer_with_text(link, id, Status::REFUSED, why);
            }
            ("save_config", _) => return self.save_config(link, id, &tenant),
            ("load_config", _) => return self.load_config(link, id, &tenant),
            ("broker_config", _) => self.broker_config(&tenant, reader),
            ("private_topics_config", _) => {
                let mut topics = self.private_topics(&tenant);
                topics.retain_mut(|(topic, names)| {
                    names.retain(|name| self.may(reader, Verb::SeeName, name));
                    self.may(reader, Verb::SeeTopic, topic)
                });
                let mut data = Vec::new();
                append_lists(topics.iter().map(|(topic, names)| (topic, &names[..])), &mut data);
                data
            }
            _ => Vec::new(),
        };
        if !self.try_answer(link, id, &data) {
            self.answer_with_text(link, id, Status::REFUSED, NO_MEMORY);
        }
        match command {
            "enable_debug" | "disable_debug" => self.output.push(Output::Debug(command == "enable_debug")),
            "shutdown" => self.output.push(Output::Shutdown),
            _ => {}
        }
    }

    fn save_config(&mut self, link: LinkId, id: FrameId, tenant: &Arc<str>) {
        match self.save_tables(tenant) {
            Some(part) => self.persist(vec![part], link, frame::response(id, Status::OK, &[])),
            None => self.answer_with_text(link, id, Status::REFUSED, "the tables are too large to be saved"),
        }
    }

    fn load_config(&mut self, link: LinkId, id: FrameId, tenant: &Arc<str>) {
        match self.load_tables(tenant) {
            Some(parts) => self.persist(parts, link, frame::response(id, Status::OK, &[])),
            None => self.answer_with_text(link, id, Status::REFUSED, "nothing was saved"),
        }
    }

    /// A tenant's topics with the names of their exposers and subscribers, as far as a peer may see them.
    fn broker_config(&self, tenant: &str, reader: PeerKey) -> Vec<u8> {
        let mut data = Vec::new();
        append_head(Major::Map, 2, &mut data);
        for (role, name) in [(Role::Exposer, "exposers"), (Role::Subscriber, "subscribers")] {
            let mut topics: BTreeMap<Arc<str>, Vec<Arc<str>>> = BTreeMap::new();
            for (_, peer) in &self.peers {
                let is_shown = |name: &&Arc<str>| *peer.tenant == *tenant && self.may(reader, Verb::SeeName, name);
                let Some(name) = peer.name.as_ref().filter(is_shown) else { continue };
                for topic in peer.topics(role).iter().filter(|topic| self.may(reader, Verb::SeeTopic, topic)) {
                    topics.entry(Arc::clone(topic)).or_default().push(Arc::clone(name));
                }
            }
            append_text(name, &mut data);
            append_lists(topics.iter().map(|(topic, names)| (topic, &names[..])), &mut data);
        }
        data
    }
}

/// Appends a map of topics to names.
fn append_lists<'a>(lists: impl ExactSizeIterator<Item = (&'a Arc<str>, &'a [Arc<str>])>, out: &mut Vec<u8>) {
    append_head(Major::Map, lists.len() as u64, out);
    for (topic, names) in lists {
        append_text(topic, out);
        append_topics(names, out);
    }
}
