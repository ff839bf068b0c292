//! Publications.
//!
//! A publication goes to every subscriber of its topic, except the publisher. Quality of service applies per link: an
//! ack says that the next peer has the publication, not that the subscribers have.

use std::sync::Arc;

use bytes::Bytes;

use super::{
    Host, LinkId, Output, PeerKey, Router, Submission, Timer, memory::Reservation, rights::Verb, tables::Role,
};
use crate::{
    frame::{self, Flags, FrameId, Publication, Status},
    pattern,
    recent::Recent,
};

/// A publication that was sent and not acked.
#[derive(Debug)]
pub(super) struct Unacked {
    /// The frame, if there is memory to keep it. Otherwise it is not sent again, which is safe: an open link loses
    /// nothing.
    message: Option<Bytes>,
    _reservation: Option<Reservation>,
    /// Publications are numbered in the order in which they are sent.
    number: u64,
    is_once: bool,
    /// Whether it comes from a durable subscription.
    is_durable: bool,
    /// How often it was sent, and how often acked.
    sends: u32,
    acks: u32,
    /// How often it would have been sent again, if its frame had been kept.
    skipped_resends: u32,
    /// Whether the durable subscription's consumer group has committed it.
    is_committed: bool,
}

/// How long a peer may take to ack a publication before it is sent again.
const ACK_TIMEOUT_MS: u64 = 2_000;

/// How often a publication is sent at most.
const SENDS_MAX: u32 = 11;

/// How many exactly-once publications per peer are remembered to detect duplicates.
const EXACTLY_ONCE_IDS_MAX: usize = 10_000;

/// The ids of a peer's exactly-once publications. They do not expire: the peer's `ack2` removes each.
pub(super) type ExactlyOnceIds = Recent<FrameId, ()>;

impl Default for ExactlyOnceIds {
    fn default() -> Self {
        Self::new(u64::MAX / 2, EXACTLY_ONCE_IDS_MAX)
    }
}

/// Where a publication comes from.
#[derive(Clone, Copy, Debug)]
pub(super) struct Origin<'a> {
    /// The peer that has sent it. It does not get it back.
    pub(super) peer: Option<PeerKey>,
    /// The name of the publisher, if it comes from a queue.
    pub(super) publisher: Option<&'a str>,
    pub(super) tenant: &'a Arc<str>,
    /// Whether it comes from a queue.
    pub(super) is_stored: bool,
    /// The value of [`Router::received`] when it arrived. Peers that became reactive later do not get it.
    pub(super) received: u64,
}

impl<H: Host> Router<H> {
    pub(super) fn take_publication(&mut self, link: LinkId, publication: &Publication<'_>, message: &Bytes) {
        let publisher = self.links[&link].peer;
        if let Err(forbidden) = self.check(publisher, Verb::Publish, self.ruling_topic(publication)) {
            self.refund(publisher, message);
            // The protocol has no refusal of a publication, only the lack of an ack.
            self.traffic.answered(Status::REFUSED);
            return self.output.push(Output::Warning(format!("a publication was dropped: {forbidden}").into()));
        }
        if !self.is_allowed(publisher, publication.topic) {
            return self.refund(publisher, message);
        }
        let tenant = Arc::clone(&self.peers[publisher].tenant);
        if pattern::is_pattern(publication.topic) || !self.host.is_queue(&tenant, publication.topic) {
            let is_new = self.note_publication(publisher, publication);
            return self.publish_now(link, &tenant, publication, message, self.received, is_new);
        }
        let id = self.unique_id(publication);
        self.publishers.insert(self.now_ms, id, link);
        self.output.push(Output::Store(Submission {
            tenant,
            topic: publication.topic.into(),
            publisher: self.peers[publisher].name.clone(),
            may_write: self.may(publisher, Verb::Publish, publication.topic),
            may_create: self.may(publisher, Verb::Create, publication.topic),
            quota: self.quota(publisher),
            link,
            received: self.received,
            id,
            message: message.clone(),
        }));
    }

    /// Remembers a publication. Returns false if it is an exactly-once resend, or has come by another route before.
    pub(super) fn note_publication(&mut self, publisher: PeerKey, publication: &Publication<'_>) -> bool {
        let Some(id) = publication.id else { return true };
        let is_repeated =
            publication.flags.is_once() && self.peers[publisher].exactly_once_ids.insert(self.now_ms, id, ()).is_some();
        let was_here = is_unique(publication) && self.mark_seen(id, publication.topic);
        !(is_repeated || was_here && self.peers[publisher].is_broker)
    }

    /// Acks a publication without storing it, and delivers it if it is new. Its link may have ended.
    pub(super) fn publish_now(
        &mut self,
        link: LinkId,
        tenant: &Arc<str>,
        publication: &Publication<'_>,
        message: &Bytes,
        received: u64,
        is_new: bool,
    ) {
        let publisher = self.links.get(&link).map(|link| link.peer);
        if let Some(id) = publication.id.filter(|_| publication.flags.is_acked() && publisher.is_some()) {
            self.send(link, frame::ack(id));
        }
        if is_new {
            let origin = Origin { peer: publisher, publisher: None, tenant, is_stored: false, received };
            self.deliver(&origin, publication, message, None);
        }
    }

    /// Delivers a publication to all subscribers. `message` is its frame. Other brokers get it with a unique id:
    /// `unique`, or a new one.
    pub(super) fn deliver(
        &mut self,
        origin: &Origin<'_>,
        publication: &Publication<'_>,
        message: &Bytes,
        unique: Option<(FrameId, Flags)>,
    ) {
        let (topic, ruling_topic) = (publication.topic, self.ruling_topic(publication));
        let mut brokers = Vec::new();
        let mut receivers = std::mem::take(&mut self.receivers);
        self.add_subscribers(origin, topic, ruling_topic, &mut receivers);
        for peer in receivers.drain(..) {
            if self.peers[peer].is_broker {
                brokers.push(peer);
            } else {
                self.deliver_to(peer, publication.id, publication.flags, message.clone());
            }
        }
        if !pattern::is_pattern(topic) {
            for pattern in self.topics.patterns.matching(topic) {
                let mut matched = None;
                self.add_subscribers(origin, &pattern, topic, &mut receivers);
                for peer in receivers.drain(..) {
                    if !self.is_allowed(peer, topic) {
                        continue;
                    }
                    if self.peers[peer].is_broker {
                        // A broker gets the publication unchanged, and matches the patterns itself.
                        brokers.push(peer);
                        continue;
                    }
                    let message = matched.get_or_insert_with(|| {
                        self.make_message(pattern.len() + message.len(), || {
                            frame::matched_publication(&pattern, topic, publication.args)
                        })
                    });
                    match message.clone() {
                        Some(message) => self.deliver_to(peer, None, Flags::default(), message),
                        None => self.output.push(Output::Dropped),
                    }
                }
            }
        }
        self.receivers = receivers;
        brokers.sort_unstable();
        brokers.dedup();
        if brokers.is_empty() {
            return;
        }
        let (id, flags) = unique.unwrap_or_else(|| self.with_unique_id(publication));
        let message = if publication.id == Some(id) && publication.flags == flags {
            message.clone()
        } else {
            let Some(message) = self.make_publication(&Publication { id: Some(id), flags, ..*publication }) else {
                return;
            };
            message
        };
        for peer in brokers {
            self.deliver_to(peer, Some(id), flags, message.clone());
        }
    }

    /// Writes a publication. If there is no memory for it, it is dropped.
    fn make_publication(&mut self, publication: &Publication<'_>) -> Option<Bytes> {
        let message =
            self.make_message(publication.topic.len() + publication.args.len(), || frame::publication(publication));
        if message.is_none() {
            self.output.push(Output::Dropped);
        }
        message
    }

    /// Adds the subscribers of a topic that can receive this publication now, and may read the topic that it is about.
    fn add_subscribers(&self, origin: &Origin<'_>, topic: &str, ruling_topic: &str, found: &mut Vec<PeerKey>) {
        let wants = |peer: &PeerKey| {
            let to = &self.peers[*peer];
            Some(*peer) != origin.peer
                && to.link.is_some()
                && to.is_reactive
                && to.reactive_since <= origin.received
                && to.tenant == *origin.tenant
                && self.config.relays
                && !(origin.is_stored && (to.unprepared.contains(topic) || self.reads_queue_itself(*peer, topic)))
                && (origin.publisher.is_none() || to.name.as_deref() != origin.publisher)
                && self.is_allowed(*peer, topic)
                && self.may(*peer, Verb::Receive, ruling_topic)
        };
        found.extend(self.topics.peers(Role::Subscriber, topic).iter().copied().filter(wants));
    }

    /// The id and flags with which a publication goes to other brokers. They detect loops by the id, so it has to be
    /// unique.
    fn with_unique_id(&mut self, publication: &Publication<'_>) -> (FrameId, Flags) {
        let (id, flags) = (self.unique_id(publication), publication.flags);
        if publication.id == Some(id) {
            return (id, flags);
        }
        self.mark_seen(id, publication.topic);
        (id, Flags(flags.0 | Flags::WITH_ID))
    }

    /// The id of a publication, or a new one if others may have the same.
    fn unique_id(&mut self, publication: &Publication<'_>) -> FrameId {
        match publication.id {
            Some(id) if is_unique(publication) => id,
            Some(FrameId([a, b, c, d, ..])) => {
                let random = self.new_id().0;
                FrameId([a, b, c, d, random[4] | 1, random[5], random[6], random[7]])
            }
            None => self.new_id(),
        }
    }

    fn deliver_to(&mut self, peer: PeerKey, id: Option<FrameId>, flags: Flags, message: Bytes) {
        let tracked = id.filter(|_| flags.is_acked() && self.peers[peer].unacked.len() < self.config.unacked_max);
        if let Some(id) = tracked {
            let reservation = self.reserve(peer, message.len());
            // Without its frame, the publication is only worth tracking in order to send `ack2`.
            if reservation.is_some() || flags.is_once() && self.reserve(peer, 0).is_some() {
                return self.send_tracked(peer, id, flags, message, reservation, false);
            }
        }
        let link = self.peers[peer].link.expect("it can be reached");
        self.output.push(Output::Send { link, message, is_droppable: !flags.is_acked() });
    }

    /// Sends a publication and tracks its ack. With a reservation, it is resent until the ack arrives.
    pub(super) fn send_tracked(
        &mut self,
        peer: PeerKey,
        id: FrameId,
        flags: Flags,
        message: Bytes,
        reservation: Option<Reservation>,
        is_durable: bool,
    ) {
        self.tracked_count += 1;
        let retained = reservation.is_some().then(|| message.clone());
        let reservation = reservation.or_else(|| self.reserve(peer, 0));
        let row = &mut self.peers[peer];
        let link = row.link.expect("it can be reached");
        let before = row.unacked.remove(&id);
        if let Some(before) = &before {
            row.waiting.remove(&before.number);
        }
        let (sends, acks) = before.map_or((1, 0), |before| (before.sends + 1, before.acks));
        let is_once = flags.is_once();
        let unacked = Unacked {
            message: retained,
            _reservation: reservation,
            number: self.tracked_count,
            is_once,
            is_durable,
            sends,
            acks,
            skipped_resends: 0,
            is_committed: false,
        };
        row.unacked.insert(id, unacked);
        row.waiting.insert(self.tracked_count, id);
        self.timers.insert((self.now_ms + ACK_TIMEOUT_MS, Timer::Resend(link, id)));
        self.send(link, message);
    }

    pub(super) fn acked(&mut self, link: LinkId, id: FrameId) {
        let key = self.links[&link].peer;
        let peer = &mut self.peers[key];
        peer.last_ack_ms = self.now_ms;
        let Some(unacked) = peer.unacked.get_mut(&id) else { return };
        unacked.acks += 1;
        let (is_first, is_durable) = (unacked.acks == 1, unacked.is_durable);
        // The peer detects duplicates only until it gets `ack2`, which may overtake a duplicate in its queue. So every
        // copy has to be acked first. A durable subscription also has to commit first, or the publication could be
        // redelivered.
        let is_over = !unacked.is_once || unacked.acks >= unacked.sends && (!is_durable || unacked.is_committed);
        let needs_ack2 = unacked.is_once && is_over;
        peer.waiting.remove(&unacked.number);
        if is_over {
            peer.unacked.remove(&id);
        }
        if let Some(name) = self.subscriber_name(key).filter(|_| is_first && is_durable).cloned() {
            self.output.push(Output::Delivered { name, id });
        }
        if needs_ack2 {
            self.send(link, frame::ack2(id));
        }
    }

    /// Notes that a durable subscription has committed a publication that the peer has acked.
    pub(super) fn mark_committed(&mut self, link: LinkId, id: FrameId) {
        let peer = self.links[&link].peer;
        let unacked = &mut self.peers[peer].unacked;
        match unacked.get_mut(&id) {
            Some(waiting) if waiting.acks < waiting.sends => waiting.is_committed = true,
            _ => {
                unacked.remove(&id);
                self.send(link, frame::ack2(id));
            }
        }
    }

    /// Resends an unacked publication, or gives up on it. A component acks in order, so only the oldest one is resent,
    /// and only if the component has acked nothing for a while.
    pub(super) fn resend(&mut self, link: LinkId, id: FrameId) {
        let Some(key) = self.links.get(&link).map(|link| link.peer) else { return };
        let peer = &mut self.peers[key];
        let Some(unacked) = peer.unacked.get_mut(&id) else { return };
        let is_first = peer.waiting.first_key_value().is_some_and(|(number, _)| *number == unacked.number);
        let due_ms = peer.last_ack_ms + ACK_TIMEOUT_MS;
        if unacked.acks > 0 && due_ms <= self.now_ms {
            // No more acks of copies will come.
            unacked.acks = unacked.sends;
            if !unacked.is_durable || unacked.is_committed {
                peer.unacked.remove(&id);
                self.send(link, frame::ack2(id));
            }
            return;
        }
        if unacked.acks > 0 || !is_first || due_ms > self.now_ms {
            let next_ms = due_ms.max(self.now_ms + if is_first { 1 } else { ACK_TIMEOUT_MS });
            self.timers.insert((next_ms, Timer::Resend(link, id)));
            return;
        }
        let Some(message) = unacked.message.clone() else {
            unacked.skipped_resends += 1;
            if unacked.skipped_resends < SENDS_MAX {
                self.timers.insert((self.now_ms + ACK_TIMEOUT_MS, Timer::Resend(link, id)));
            } else {
                peer.waiting.remove(&unacked.number);
                peer.unacked.remove(&id);
            }
            return;
        };
        if unacked.sends == SENDS_MAX {
            peer.waiting.remove(&unacked.number);
            peer.unacked.remove(&id);
            return;
        }
        unacked.sends += 1;
        self.timers.insert((self.now_ms + ACK_TIMEOUT_MS, Timer::Resend(link, id)));
        self.send(link, message);
    }
}

/// Whether the id is unique. With a slot and without acks it is not: its second half is zero.
fn is_unique(publication: &Publication<'_>) -> bool {
    publication.id.is_some_and(|id| publication.flags.is_acked() || id.0[4..] != [0; 4])
}
