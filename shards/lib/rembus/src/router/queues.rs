//! Topics that are queues.
//!
//! A publication to such a topic is stored first. Subscribers get it from the queue, like the messages that other
//! clients push there. A live subscription gets what arrives while its peer is connected ([`Router::deliver_stored`]).
//! A durable subscription is a consumer group with the subscriber's name, which advances with its acks
//! ([`Router::send_durable`]).

use std::{collections::BTreeSet, net::IpAddr, sync::Arc};

use bytes::Bytes;
use queen_auth::{Principal, Rights};

use super::{
    Grant, Host, LinkId, Output, PeerKey, Router,
    floods::{Change, FROM_THE_START},
    publications::Origin,
    rights::Verb,
    tables::{Role, append_topics},
};
use crate::{
    cbor::{Major, Reader},
    frame::{self, Flags, Frame, FrameId, Publication, Status},
    pattern,
};

/// A publication whose topic is a queue, or may be one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Submission {
    /// The publisher's tenant.
    pub tenant: Arc<str>,
    /// The topic.
    pub topic: Arc<str>,
    /// The publisher's name, if it has one.
    pub publisher: Option<Arc<str>>,
    /// Whether the publisher's rights let it write to the topic when this arrived. It may be gone by the time of the write.
    pub may_write: bool,
    /// Whether the publisher may create the queue, if that has just been deleted.
    pub may_create: bool,
    /// The client quota that its link has paid for it.
    pub quota: Option<queen_auth::Quota>,
    /// The link that it came by.
    pub link: LinkId,
    /// How many messages the router had received when it arrived.
    pub received: u64,
    /// An id that no other publication has.
    pub id: FrameId,
    /// The frame.
    pub message: Bytes,
}

impl Submission {
    /// Takes back what its link has paid, because it is neither stored nor delivered.
    pub fn refund(&self) {
        self.quota.iter().for_each(|quota| quota.refund(self.message.len() as u64));
    }
}

/// A publication that was stored, or any other message of a queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StoredPublication<'a> {
    /// Its id, which no other has.
    pub id: FrameId,
    /// How its publisher wanted it to be delivered.
    pub flags: Flags,
    /// The publisher's name, if it had one.
    pub publisher: Option<&'a str>,
    /// The topic.
    pub topic: &'a str,
    /// The arguments.
    pub args: &'a [u8],
}

/// A subscription to a topic that is a queue, or may be one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Subscription {
    /// The tenant.
    pub tenant: Arc<str>,
    /// The topic.
    pub topic: Arc<str>,
    /// The subscriber's name, if it has one.
    pub name: Option<Arc<str>>,
    /// With users, the name of its principal.
    pub user: Option<Box<str>>,
    /// Where the subscription starts.
    pub since: Since,
    /// Present if it is durable, and its subscriber may not create the queue.
    pub no_creation: Option<NoCreation>,
}

/// What [`Router::refuse_creation`] does if the queue of a subscription does not exist.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NoCreation {
    why: Box<str>,
    /// The `subscribe` command of a component, and whether it has added the topic. A broker's subscription stays, live.
    command: Option<(FrameId, bool)>,
}

/// Where a subscription starts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Since {
    /// Live: from now on, and only while the subscriber is connected.
    Now,
    /// Durable. A new subscription starts this many nanoseconds in the past, or at the oldest stored message.
    Missed(Option<u64>),
    /// Live or durable, like the subscriber's previous subscription.
    AsBefore,
}

/// The result of [`Router::send_durable`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Sent {
    /// It is on its way. [`Output::Delivered`] follows, unless the link ends.
    Yes,
    /// The subscriber is not allowed to get it, has published it, or reads the queue itself.
    Skipped,
    /// The subscriber is disconnected, does not accept publications now, or is forbidden them by rules for now.
    Away,
}

impl Since {
    /// Reads `msg_from`: nanoseconds as a number, of which infinity stands for everything.
    pub(super) fn read(item: &[u8]) -> Option<Self> {
        let head = Reader::new(item).head().ok()?;
        let bits = head.argument?;
        let ns = match (head.major, head.width) {
            (Major::Unsigned, _) => bits as f64,
            (Major::Negative, _) => 0.0,
            (Major::Simple, 2) => half(bits as u16),
            (Major::Simple, 4) => f32::from_bits(bits as u32).into(),
            (Major::Simple, 8) => f64::from_bits(bits),
            _ => return None,
        };
        Some(match ns {
            _ if ns <= 0.0 => Self::Now,
            _ if ns.is_finite() => Self::Missed(Some(ns as u64)),
            _ => Self::Missed(None),
        })
    }
}

/// Decodes a half-precision float, roughly: negative numbers become zero, and NaN becomes infinity.
fn half(bits: u16) -> f64 {
    match (bits >> 15, bits >> 10 & 31, bits & 1023) {
        (1, ..) | (_, 0, 0) => 0.0,
        (_, 31, _) => f64::INFINITY,
        (_, exponent, fraction) => f64::from(1024 + fraction) * f64::from(i32::from(exponent) - 25).exp2(),
    }
}

impl StoredPublication<'_> {
    /// Its frame for a subscriber that has to ack it.
    #[must_use]
    pub fn acked_frame(&self) -> Vec<u8> {
        let flags = Flags(self.flags.0 | Flags::ACKED);
        frame::publication(&Publication { id: Some(self.id), flags, topic: self.topic, args: self.args })
    }

    /// The publication as its publisher sent it.
    #[must_use]
    pub fn original(&self) -> Publication<'_> {
        let Flags(flags) = self.flags;
        let id = match flags {
            0 => None,
            Flags::SLOT => {
                let [a, b, c, d, ..] = self.id.0;
                Some(FrameId([a, b, c, d, 0, 0, 0, 0]))
            }
            _ => Some(self.id),
        };
        Publication { id, flags: self.flags, topic: self.topic, args: self.args }
    }
}

impl<H: Host> Router<H> {
    /// Sets the id of this broker's database. Brokers with the same id read its queues themselves.
    pub fn set_store(&mut self, store: &str) {
        self.store = Some(store.into());
    }

    /// Sets the boot epoch by which this broker's cluster knows it. Linked brokers learn it at the login.
    pub fn set_epoch(&mut self, epoch: u64) {
        self.epoch = Some(epoch);
    }

    /// The boot epoch of the broker at the other end of a link, if it has sent one.
    #[must_use]
    pub fn epoch_of(&self, link: LinkId) -> Option<u64> {
        self.links.get(&link)?.epoch
    }

    /// Reports that a publication was stored. Its publisher gets the ack.
    pub fn stored(&mut self, submission: &Submission) {
        if let Ok(Frame::Publication(Publication { id: Some(id), flags, .. })) = Frame::read_again(&submission.message)
            && flags.is_acked()
            && self.links.contains_key(&submission.link)
        {
            self.send(submission.link, frame::ack(id));
        }
    }

    /// Remembers a publication whose topic is no durable queue. Returns false if it is a duplicate.
    pub fn note_submission(&mut self, submission: &Submission, now_ms: u64) -> bool {
        self.now_ms = now_ms;
        let Ok(Frame::Publication(publication)) = Frame::read_again(&submission.message) else { return false };
        let publisher = self.links.get(&submission.link).map(|link| link.peer);
        publisher.is_none_or(|publisher| self.note_publication(publisher, &publication))
    }

    /// Acks such a publication, and delivers it if [`note_submission`](Self::note_submission) has found it new.
    pub fn publish(&mut self, submission: &Submission, is_new: bool, now_ms: u64) {
        self.now_ms = now_ms;
        let Submission { tenant, link, message, received, .. } = submission;
        if let Ok(Frame::Publication(publication)) = Frame::read_again(message) {
            self.publish_now(*link, tenant, &publication, message, *received, is_new);
        }
    }

    /// Delivers a new one without an ack, so that its publisher sends it again.
    pub fn publish_unacked(&mut self, submission: &Submission, now_ms: u64) {
        self.now_ms = now_ms;
        let Submission { tenant, link, message, received, .. } = submission;
        if let Ok(Frame::Publication(publication)) = Frame::read_again(message) {
            let peer = self.links.get(link).map(|link| link.peer);
            let origin = Origin { peer, publisher: None, tenant, is_stored: false, received: *received };
            self.deliver(&origin, &publication, message, None);
        }
    }

    /// Delivers a message that was pushed to an ephemeral queue. The caller has written its `frame`, which may take long.
    pub fn pushed(&mut self, tenant: &Arc<str>, publication: &Publication<'_>, frame: &Bytes, now_ms: u64) {
        self.now_ms = now_ms;
        let origin = Origin { peer: None, publisher: None, tenant, is_stored: false, received: u64::MAX };
        self.deliver(&origin, publication, frame, None);
    }

    /// Whether a topic has a subscriber that depends on [`deliver_stored`](Self::deliver_stored).
    #[must_use]
    pub fn has_live_subscribers(&self, tenant: &str, topic: &str) -> bool {
        let wants = |topic: &str| {
            let peers = self.topics.get(topic).map_or(&[][..], |row| &row.subscribers);
            peers.iter().any(|peer| *self.peers[*peer].tenant == *tenant && !self.reads_queue_itself(*peer, topic))
        };
        wants(topic) || self.topics.patterns.matching(topic).iter().any(|pattern| wants(pattern))
    }

    /// Whether a peer does not need [`deliver_stored`](Self::deliver_stored) for a topic: its subscription is durable,
    /// or it is a broker that shares our database.
    pub(super) fn reads_queue_itself(&self, peer: PeerKey, topic: &str) -> bool {
        let peer = &self.peers[peer];
        peer.durable.contains(topic) || peer.store.is_some() && peer.store == self.store
    }

    /// Delivers a message of a queue to its live subscribers. `frame` is that of its [original](StoredPublication::original).
    pub fn deliver_stored(&mut self, tenant: &Arc<str>, stored: &StoredPublication<'_>, frame: &Bytes, now_ms: u64) {
        self.now_ms = now_ms;
        // An anonymous publisher is known by its link only.
        let publisher = self.publishers.get(&stored.id).and_then(|link| self.links.get(link));
        let peer = publisher.map(|link| link.peer);
        let origin = Origin { peer, publisher: stored.publisher, tenant, is_stored: true, received: u64::MAX };
        let flags = Flags(stored.flags.0 | Flags::WITH_ID);
        self.deliver(&origin, &stored.original(), frame, Some((stored.id, flags)));
    }

    /// The name of a peer's durable subscriptions. An upstream broker never sends its name, so the configuration gives
    /// it one.
    pub(super) fn subscriber_name(&self, peer: PeerKey) -> Option<&Arc<str>> {
        let peer = &self.peers[peer];
        peer.name.as_ref().or_else(|| self.config.upstreams.get(peer.upstream?))
    }

    /// The peer whose durable subscriptions have this name.
    fn peer_of_subscriber(&self, name: &str) -> Option<PeerKey> {
        let upstream = || self.upstreams.get(&self.config.upstreams.iter().position(|upstream| **upstream == *name)?);
        self.names.get(name).or_else(upstream).copied()
    }

    /// Reports that a subscription is prepared. From now on, the subscriber gets what is pushed.
    pub fn prepared(&mut self, subscription: &Subscription) {
        if let Some(peer) = subscription.name.as_ref().and_then(|name| self.peer_of_subscriber(name)) {
            self.peers[peer].unprepared.remove(&subscription.topic);
        }
    }

    /// Reports that the queue of a subscription does not exist, and must not be created. Returns the response to send in
    /// place of that of [`Output::Prepare`], if any.
    pub fn refuse_creation(&mut self, subscription: &Subscription) -> Option<Bytes> {
        let NoCreation { why, command } = subscription.no_creation.as_ref()?;
        let peer = self.peer_of_subscriber(subscription.name.as_ref()?)?;
        let Some((id, is_new)) = *command else {
            self.note_gap(peer);
            let warning = format!("{} gets no replay of a topic without a queue: {why}", self.label(peer));
            self.output.push(Output::Warning(warning.into()));
            return None;
        };
        if is_new {
            self.withdraw(peer, Role::Subscriber, &subscription.topic);
        }
        self.traffic.answered(Status::REFUSED);
        Some(frame::text_response(id, Status::REFUSED, why).into())
    }

    /// The grant of a durable subscriber's present link, and with users its address.
    #[must_use]
    pub fn link_of_subscriber(&self, name: &str) -> Option<(&Grant, Option<IpAddr>)> {
        let link = self.links.get(&self.peers[self.peer_of_subscriber(name)?].link?)?;
        Some((&link.grant, link.address))
    }

    /// With users, the rights of a durable subscriber's present link. Without a link it has none.
    #[must_use]
    pub fn rights_of_subscriber(&self, name: &str) -> Option<Rights> {
        let principal = || self.principal(self.peer_of_subscriber(name)?);
        self.authority.as_ref().map(|_| principal().map(Principal::rights).unwrap_or_default())
    }

    /// Reports that an [`Output::Prepare`] with this many subscriptions is done.
    pub fn all_prepared(&mut self, link: LinkId, subscriptions: usize) {
        if let Some(open) = self.links.get_mut(&link) {
            open.preparing -= subscriptions;
        }
    }

    /// Notes that a subscription is durable. `is_known` is whether the neighbours have learned that from the
    /// `subscribe` command. If not, they are told.
    pub fn add_durable_subscription(&mut self, name: &str, topic: &Arc<str>, is_known: bool) {
        let Some(peer) = self.peer_of_subscriber(name) else { return };
        let is_new = self.peers[peer].subscribed.contains(topic) && self.peers[peer].durable.insert(Arc::clone(topic));
        if is_new && !is_known {
            self.flood_own(peer, Change { role: Role::Subscriber, is_addition: true }, topic, FROM_THE_START);
        }
    }

    /// Whether the subscriber with this name has subscribed to a topic, durably or not.
    #[must_use]
    pub fn has_subscribed(&self, name: &str, topic: &str) -> bool {
        self.peer_of_subscriber(name).is_some_and(|peer| self.peers[peer].subscribed.contains(topic))
    }

    /// Whether a durable subscriber accepts publications now.
    #[must_use]
    pub fn is_present(&self, name: &str) -> bool {
        self.peer_of_subscriber(name)
            .is_some_and(|peer| self.peers[peer].link.is_some() && self.peers[peer].is_reactive)
    }

    /// Whether it does, and rules let it have those of this queue.
    #[must_use]
    pub fn is_served(&self, name: &str, topic: &str) -> bool {
        self.is_present(name) && self.peer_of_subscriber(name).is_some_and(|peer| self.may_replay(peer, topic))
    }

    /// Reports that a durable subscription has committed a publication that the subscriber has acked.
    pub fn committed(&mut self, name: &str, stored: &StoredPublication<'_>) {
        let link = self.peer_of_subscriber(name).and_then(|peer| self.peers[peer].link);
        if let Some(link) = link.filter(|_| stored.flags.is_once()) {
            self.mark_committed(link, stored.id);
        }
    }

    /// Sends a message to a durable subscriber, which has to ack it whatever the publisher's flags are. `frame` is its
    /// [`acked_frame`](StoredPublication::acked_frame), which subscribers may share.
    pub fn send_durable(&mut self, name: &str, stored: &StoredPublication<'_>, frame: &Bytes, now_ms: u64) -> Sent {
        self.now_ms = now_ms;
        let Some(peer) = self.peer_of_subscriber(name).filter(|_| self.is_served(name, stored.topic)) else {
            return Sent::Away;
        };
        let shares_store = self.peers[peer].store.is_some() && self.peers[peer].store == self.store;
        if stored.publisher == Some(name) || shares_store || !self.is_allowed(peer, stored.topic) {
            return Sent::Skipped;
        }
        self.send_tracked(peer, stored.id, Flags(stored.flags.0 | Flags::ACKED), frame.clone(), None, true);
        Sent::Yes
    }

    /// The topics to which other peers of a neighbour's tenant subscribe durably, as a CBOR list.
    pub(super) fn reachable_durable_topics(&self, neighbour: PeerKey) -> Vec<u8> {
        let peers =
            self.peers.iter().filter(|(key, peer)| *key != neighbour && peer.tenant == self.peers[neighbour].tenant);
        let topics: BTreeSet<_> = peers
            .flat_map(|(_, peer)| &peer.durable)
            .filter(|topic| self.may_tell(neighbour, topic))
            .cloned()
            .collect();
        let mut list = Vec::new();
        append_topics(&topics.into_iter().collect::<Vec<_>>(), &mut list);
        list
    }

    /// Responds to a command that subscribes to these topics, once the queues among them are prepared. For a single
    /// `subscribe`, `command` is its id and whether it has added the topic.
    pub(super) fn prepare(
        &mut self,
        link: LinkId,
        topics: &[(Arc<str>, Since)],
        response: Vec<u8>,
        command: Option<(FrameId, bool)>,
    ) {
        let key = self.links[&link].peer;
        if !self.peers[key].is_broker && self.check_group(key).is_ok() {
            for (topic, _) in topics.iter().filter(|(_, since)| *since == Since::Now) {
                self.peers[key].durable.remove(topic);
            }
        }
        let peer = &self.peers[key];
        if !peer.is_broker
            && topics.iter().any(|(topic, since)| matches!(since, Since::Missed(_)) && pattern::is_pattern(topic))
        {
            let warning = format!("{} gets no replay of a pattern: subscribe to each topic instead", self.label(key));
            self.output.push(Output::Warning(warning.into()));
        }
        if self.subscriber_name(key).is_none() && topics.iter().any(|(_, since)| matches!(since, Since::Missed(_))) {
            self.output.push(Output::Warning("an anonymous component gets no replay: give it a name".into()));
        }
        let (tenant, name) = (&peer.tenant, self.subscriber_name(key));
        let shares_store = peer.store.is_some() && peer.store == self.store;
        // A broker stands for all its components, and others among them may still subscribe durably. A link without
        // the right to a consumer group neither starts nor ends one.
        let since_of = |topic: &str, since: Since| {
            if peer.is_broker && since == Since::Now || !self.may_replay(key, topic) { Since::AsBefore } else { since }
        };
        let no_creation = |topic: &str, since: Since| {
            let forbidden = matches!(since, Since::Missed(_)).then(|| self.check(key, Verb::Create, topic).err())??;
            Some(NoCreation { why: forbidden.0.into(), command: command.filter(|_| !peer.is_broker) })
        };
        let needs_queue = |topic: &str, since: &Since| {
            !shares_store
                && !pattern::is_pattern(topic)
                && (matches!(since, Since::Missed(_)) && name.is_some() || self.host.is_queue(tenant, topic))
        };
        let subscriptions: Vec<_> = topics
            .iter()
            .map(|(topic, since)| (topic, since_of(topic, *since)))
            .filter(|(topic, since)| needs_queue(topic, since))
            .map(|(topic, since)| Subscription {
                tenant: Arc::clone(tenant),
                topic: Arc::clone(topic),
                name: name.cloned(),
                user: self.user(key),
                since,
                no_creation: no_creation(topic, since),
            })
            .collect();
        if subscriptions.is_empty() {
            return self.send(link, response);
        }
        if name.is_some() {
            // Otherwise it could get a message twice: live, and from its durable subscription.
            let topics = subscriptions.iter().map(|subscription| Arc::clone(&subscription.topic));
            self.peers[key].unprepared.extend(topics);
        }
        self.links.get_mut(&link).expect("it is open").preparing += subscriptions.len();
        self.output.push(Output::Prepare { subscriptions, link, response: response.into() });
    }

    /// Ends a peer's durable subscription to a topic, if it has one.
    pub(super) fn end_durable_subscription(&mut self, peer: PeerKey, topic: &Arc<str>) {
        let name = self.subscriber_name(peer).cloned();
        if let Some(name) = name
            && self.peers[peer].durable.remove(topic)
        {
            let (tenant, topic) = (Arc::clone(&self.peers[peer].tenant), Arc::clone(topic));
            self.output.push(Output::Unsubscribed { tenant, topic, name, user: self.user(peer) });
        }
    }

    /// Reports that a durable subscriber has started or stopped accepting publications.
    pub(super) fn report_presence(&mut self, peer: PeerKey) {
        if let Some(name) = self.subscriber_name(peer).filter(|_| !self.peers[peer].durable.is_empty()).cloned() {
            self.output.push(Output::Presence(name));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_time_of_a_subscription_may_be_any_number() {
        for (item, since) in [
            (&b"\xfb\0\0\0\0\0\0\0\0"[..], Some(Since::Now)),
            (b"\x00", Some(Since::Now)),
            (b"\x20", Some(Since::Now)),
            (b"\x19\x03\xe8", Some(Since::Missed(Some(1000)))),
            (b"\xf9\x3c\x00", Some(Since::Missed(Some(1)))),
            (b"\xf9\x7c\x00", Some(Since::Missed(None))),
            (b"\xfa\x7f\x80\0\0", Some(Since::Missed(None))),
            (b"\xfb\x42\x6d\x1a\x94\xa2\0\0\0", Some(Since::Missed(Some(1_000_000_000_000)))),
            (b"\x61x", None),
            (b"\xf6", None),
        ] {
            assert_eq!(Since::read(item), since, "{item:x?}");
        }
    }
}
