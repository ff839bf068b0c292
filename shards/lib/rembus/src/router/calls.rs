//! Calls of methods.
//!
//! A call goes to one exposer of its topic, which may be another broker. The response returns over the same links. The
//! id stays the same on the whole way. If two callers use the same id, the second call waits until the component has
//! answered the first.

use std::{ops::Bound, sync::Arc};

use bytes::Bytes;

use super::{
    Host, LinkId, NO_MEMORY, Output, PeerKey, Policy, Router,
    memory::Reservation,
    rights::Verb,
    tables::{Role, Topic},
};
use crate::{
    cbor::Reader,
    frame::{self, FrameId, Status},
};

/// A call that is waiting for its response.
#[derive(Debug)]
pub(super) struct Call {
    pub(super) caller: LinkId,
    id: FrameId,
    topic: Arc<str>,
    /// The frame, until it is sent. After that it is kept only for a retry at another broker, and only if there is
    /// memory.
    message: Option<Bytes>,
    reservation: Option<Reservation>,
    /// Whether the caller has named a target.
    is_direct: bool,
    /// The brokers that have answered that they reach no exposer.
    tried: Vec<PeerKey>,
}

/// The minimum interval between two sweeps of a peer that has too many calls.
const SWEEP_INTERVAL_MS: u64 = 100;

/// Between Queen's brokers, the data of [`Status::UNAVAILABLE`] for a call that must not be retried. Others get the topic.
const MAY_HAVE_RUN: &str = "the call may have run";

impl<H: Host> Router<H> {
    pub(super) fn call(
        &mut self,
        link: LinkId,
        id: FrameId,
        topic: &str,
        target: Option<&str>,
        args: &[u8],
        message: &Bytes,
    ) {
        let caller = self.links[&link].peer;
        let target = target.filter(|target| **target != *self.config.name);
        let own_result = self.own_method(topic).filter(|_| target.is_none());
        if own_result.is_none()
            && let Err(forbidden) = self.check(caller, Verb::Call, topic)
        {
            self.refund(caller, message);
            return self.answer_with_text(link, id, Status::REFUSED, &forbidden.0);
        }
        if !self.may_use(link) || !self.is_allowed(caller, topic) {
            self.refund(caller, message);
            return self.answer_with_text(link, id, Status::REFUSED, "unauthorized");
        }
        let is_direct = target.is_some();
        let message = if is_direct {
            self.make_message(message.len(), || frame::call(id, topic, args))
        } else {
            Some(message.clone())
        };
        if message.is_none() {
            return self.answer_with_text(link, id, Status::REFUSED, NO_MEMORY);
        }
        let call =
            Call { caller: link, id, topic: topic.into(), message, reservation: None, is_direct, tried: Vec::new() };
        if self.is_draining && self.peers[caller].is_broker {
            return self.fail(&call, Status::UNAVAILABLE);
        }
        if let Some(target) = target {
            return self.call_directly(call, target);
        }
        if let Some(result) = own_result {
            return self.answer_with_text(link, id, Status::OK, &result);
        }
        // The call has looped through brokers whose routing tables are stale.
        if self.peers[caller].is_broker && self.is_forwarded_already(&call) {
            return self.fail(&call, Status::UNAVAILABLE);
        }
        self.route(call);
    }

    /// The result of a method that every broker has.
    fn own_method(&self, topic: &str) -> Option<String> {
        match topic {
            "rid" => Some(self.config.name.to_string()),
            "version" => Some(self.config.version.to_owned()),
            "uptime" => Some(format!("up for {} seconds", (self.now_ms - self.started_ms) as f64 / 1000.0)),
            _ => None,
        }
    }

    /// Whether the same call is on its way to another broker.
    fn is_forwarded_already(&self, call: &Call) -> bool {
        let at = |peer: &PeerKey| self.peers[*peer].calls.get(&call.id);
        self.brokers.iter().filter_map(at).flatten().any(|other| other.topic == call.topic)
    }

    fn fail(&mut self, call: &Call, status: Status) {
        if self.links.contains_key(&call.caller) {
            self.answer_with_text(call.caller, call.id, status, &call.topic);
        }
    }

    /// Fails a call that may have reached its exposer.
    fn fail_in_doubt(&mut self, call: &Call) {
        // Only Queen's brokers name their store.
        if self.links.get(&call.caller).is_some_and(|caller| self.peers[caller.peer].store.is_some()) {
            self.answer_with_text(call.caller, call.id, Status::UNAVAILABLE, MAY_HAVE_RUN);
        } else {
            self.fail(call, Status::UNAVAILABLE);
        }
    }

    /// Forwards a call to one of the exposers of its topic. A silent one is the last resort.
    fn route(&mut self, call: Call) {
        let Some(caller) = self.links.get(&call.caller).map(|link| link.peer) else { return };
        let picked = self.exposer_for(&call, caller, false).or_else(|| self.exposer_for(&call, caller, true));
        let Some((peer, turn)) = picked else { return self.fail(&call, self.why_unanswered(&call, caller)) };
        self.topics.get_mut(&call.topic).expect("it has an implementor").turn = turn;
        self.forward(peer, call);
    }

    /// [Picks](Self::pick) among the exposers that are silent, or among the others.
    fn exposer_for(&self, call: &Call, caller: PeerKey, is_silent: bool) -> Option<(PeerKey, usize)> {
        let may_answer = |peer: PeerKey| {
            peer != caller
                && !call.tried.contains(&peer)
                && self.peers[peer].tenant == self.peers[caller].tenant
                && self.may_receive(peer)
                && self.is_silent(peer) == is_silent
                && self.config.relays
                && self.is_allowed(peer, &call.topic)
                && self.may(peer, Verb::Receive, &call.topic)
        };
        self.pick(self.topics.get(&call.topic)?, may_answer)
    }

    fn is_silent(&self, peer: PeerKey) -> bool {
        let peer = &self.peers[peer];
        peer.is_broker && peer.link.and_then(|link| self.links.get(&link)).is_some_and(|link| link.is_silent)
    }

    /// Reports whether a [watched](Output::Watch) link is silent. If so, its unanswered calls fail where a retry would take
    /// another route. The others keep waiting.
    pub fn set_silent(&mut self, link: LinkId, is_silent: bool, now_ms: u64) {
        self.now_ms = now_ms;
        let Some(link) = self.links.get_mut(&link) else { return };
        link.is_silent = is_silent;
        let peer = link.peer;
        if !self.is_silent(peer) {
            return;
        }
        let warning = format!("the broker {} is silent, so calls prefer other routes", self.label(peer));
        self.output.push(Output::Warning(warning.into()));
        let has_other_route = |call: &Call| {
            let caller = self.links.get(&call.caller).filter(|_| !call.is_direct);
            caller.is_some_and(|caller| self.exposer_for(call, caller.peer, false).is_some())
        };
        // A late response must not be taken for that of a call that has waited with the same id.
        let lost = self.peers[peer].calls.iter().filter(|(_, calls)| calls.iter().all(has_other_route));
        for id in Vec::from_iter(lost.map(|(id, _)| *id)) {
            let calls = self.peers[peer].calls.remove(&id).expect("just seen");
            self.abandon(calls);
        }
    }

    /// The status of a call that no exposer can get. Those of other tenants make no difference to it.
    fn why_unanswered(&self, call: &Call, caller: PeerKey) -> Status {
        if self.is_reachable_for(Role::Exposer, &call.topic, caller) {
            Status::UNAVAILABLE
        } else if self.peers[caller].exposed.contains(&call.topic) {
            Status::ONLY_CALLER
        } else if call.tried.is_empty() {
            Status::UNKNOWN_METHOD
        } else {
            Status::UNAVAILABLE
        }
    }

    /// Picks an exposer by the policy. Also returns where the next round-robin turn starts.
    fn pick(&self, row: &Topic, may_answer: impl Fn(PeerKey) -> bool) -> Option<(PeerKey, usize)> {
        let peers = &row.exposers;
        let first = if self.config.policy == Policy::RoundRobin { row.turn } else { 0 };
        let mut candidates =
            (first..first + peers.len()).map(|at| at % peers.len()).filter(|at| may_answer(peers[*at]));
        let at = match self.config.policy {
            Policy::FirstUp | Policy::RoundRobin => candidates.next(),
            Policy::LessBusy => candidates.min_by_key(|at| self.peers[peers[*at]].calls.len()),
        }?;
        Some((peers[at], at + 1))
    }

    /// Forwards a call to the target that the caller has named. If no peer has the name `target`, any `target@…` will
    /// do.
    fn call_directly(&mut self, call: Call, target: &str) {
        let caller = self.links[&call.caller].peer;
        let tenant = &self.peers[caller].tenant;
        let targets: Vec<PeerKey> = match self.names.get(target) {
            Some(peer) => vec![*peer],
            None => {
                let prefix = format!("{target}@");
                let from_prefix = self.group_members.range::<str, _>((Bound::Included(&*prefix), Bound::Unbounded));
                from_prefix.take_while(|name| name.starts_with(&prefix)).map(|name| self.names[name]).collect()
            }
        };
        let targets: Vec<_> = targets.into_iter().filter(|peer| self.peers[*peer].tenant == *tenant).collect();
        let may_answer = |peer: &PeerKey| {
            self.config.relays
                && self.may_receive(*peer)
                && self.may_keep_name(*peer)
                && self.may(*peer, Verb::Receive, &call.topic)
        };
        let reachable = targets.iter().copied().filter(may_answer);
        match reachable.min_by_key(|peer| (self.peers[*peer].calls.len(), *peer)) {
            Some(peer) => self.forward(peer, call),
            None => {
                let mut names = targets.iter().filter_map(|peer| self.peers[*peer].name.as_ref());
                let is_known = names.any(|name| self.may(caller, Verb::SeeName, name));
                self.fail(&call, if is_known { Status::TARGET_AWAY } else { Status::UNKNOWN_TARGET });
            }
        }
    }

    /// Sends a call to a connected peer.
    fn forward(&mut self, key: PeerKey, mut call: Call) {
        call.reservation = None;
        let peer = &mut self.peers[key];
        let link = peer.link.expect("it can be reached");
        let waiting = peer.calls.get(&call.id).map_or(0, Vec::len);
        if peer.calls.len() + waiting >= self.config.calls_max {
            self.sweep(key);
            if self.peers[key].calls.len() + waiting >= self.config.calls_max {
                return self.fail(&call, Status::UNAVAILABLE);
            }
        }
        let message = call.message.take().expect("a call that is routed has its frame");
        let is_first = waiting == 0 || !self.peers[key].calls.contains_key(&call.id);
        if !is_first || self.peers[key].is_broker && !call.is_direct {
            call.reservation = self.reserve(key, message.len());
            call.message = call.reservation.is_some().then(|| message.clone());
        }
        if is_first && call.reservation.is_none() {
            call.reservation = self.reserve(key, call.topic.len());
        }
        if call.reservation.is_none() {
            self.sweep(key);
            if self.links.contains_key(&call.caller) {
                self.answer_with_text(call.caller, call.id, Status::REFUSED, NO_MEMORY);
            }
            return;
        }
        // Nearly every id has one call.
        self.peers[key].calls.entry(call.id).or_insert_with(|| Vec::with_capacity(1)).push(call);
        if is_first {
            self.send(link, message);
        }
    }

    /// Drops a peer's calls whose callers have disconnected. The peer may never answer them.
    fn sweep(&mut self, peer: PeerKey) {
        let (peer, links) = (&mut self.peers[peer], &self.links);
        if self.now_ms >= peer.sweep_due_ms {
            peer.sweep_due_ms = self.now_ms + SWEEP_INTERVAL_MS;
            peer.calls.retain(|_, calls| calls.iter().any(|call| links.contains_key(&call.caller)));
        }
    }

    /// Forwards a response to the caller.
    pub(super) fn respond(&mut self, link: LinkId, id: FrameId, status: Status, data: Option<&[u8]>, message: &Bytes) {
        if self.login_answered(link, id, status, data) {
            return;
        }
        let (peer, may_use) = (self.links[&link].peer, self.may_use(link));
        // Neighbours also respond to flooded commands, which have no caller.
        let Some(calls) = self.peers[peer].calls.get_mut(&id).filter(|_| may_use) else {
            return self.change_answered(link, id, status, data);
        };
        let mut call = calls.remove(0);
        self.send_next_call(link, id);
        let is_unreachable = [Status::UNKNOWN_METHOD, Status::UNAVAILABLE, Status::ONLY_CALLER].contains(&status);
        let is_unreachable = is_unreachable && self.peers[peer].is_broker;
        if is_unreachable && data.is_some_and(|data| Reader::new(data).text() == Ok(MAY_HAVE_RUN)) {
            self.fail_in_doubt(&call);
        } else if is_unreachable && !call.is_direct {
            call.tried.push(peer);
            self.retry(call);
        } else if let Some(caller) = self.links.get(&call.caller) {
            match self.check(caller.peer, Verb::Call, &call.topic) {
                Ok(()) => self.send(call.caller, message.clone()),
                Err(forbidden) => self.answer_with_text(call.caller, id, Status::REFUSED, &forbidden.0),
            }
        }
    }

    /// Sends the next of the calls that wait for each other because they have one id.
    fn send_next_call(&mut self, link: LinkId, id: FrameId) {
        let peer = self.links[&link].peer;
        while let Some(next) = self.peers[peer].calls[&id].first() {
            if self.may(peer, Verb::Receive, &next.topic) {
                return self.send(link, next.message.clone().expect("a call that waits has its frame"));
            }
            let withheld = self.peers[peer].calls.get_mut(&id).expect("just seen").remove(0);
            self.fail(&withheld, Status::UNAVAILABLE);
        }
        self.peers[peer].calls.remove(&id);
    }

    /// Fails or reroutes the calls with one id that a peer had not answered when its link ended or fell silent.
    pub(super) fn abandon(&mut self, calls: Vec<Call>) {
        let mut calls = calls.into_iter();
        if let Some(call) = calls.next() {
            // The first one was sent and may have run, so it is not retried.
            self.fail_in_doubt(&call);
        }
        calls.for_each(|call| self.retry(call));
    }

    /// Tries another exposer for a call whose method has not run.
    pub(super) fn retry(&mut self, call: Call) {
        if call.is_direct {
            self.fail(&call, Status::TARGET_AWAY);
        } else if call.message.is_some() {
            self.route(call);
        } else {
            self.fail(&call, Status::UNAVAILABLE);
        }
    }
}
