//! Logins: identifies the peer of a link.
//!
//! A component that sends no identity stays anonymous. One that asks for a name gets it at once, unless the name has a
//! key or another link has it. On a link to an upstream broker the roles are reversed: this broker logs in.

use std::sync::Arc;

use super::{
    Grant, Host, Link, LinkId, NO_MEMORY, Output, PeerKey, Router, Source, Timer,
    access::RESERVED_NAME,
    close_code,
    rights::Verb,
    tables::{Role, append_topics},
    tenant_of,
};
use crate::{
    cbor::{Major, NULL, Reader, append_bytes, append_head, append_text},
    frame::{self, FIRST_CHALLENGE, Frame, FrameId, Status},
};

/// The state of a link's login.
#[derive(Debug, Default)]
pub(super) enum Login {
    /// The peer is known, or anonymous and served as such.
    #[default]
    Done,
    /// The peer has to prove its name before it is served.
    Required { challenge: Vec<u8> },
    /// The name that the peer wants has a key.
    Challenged { claim: Claim, challenge: Vec<u8> },
    /// Another link has the name that the peer wants, and was pinged.
    Contested { claim: Claim },
    /// We have a key, and wait briefly to see whether the upstream broker sends a challenge first.
    Waiting,
    /// We have sent our identity or its proof to the upstream broker.
    Sent { id: FrameId },
    /// We have sent `setup` with our topics to the upstream broker.
    SettingUp { id: FrameId },
}

/// The name that a peer wants.
#[derive(Clone, Debug)]
pub(super) struct Claim {
    id: FrameId,
    name: Arc<str>,
    is_broker: bool,
    /// What the owner of the name's key may do, if the peer has proved that it is the owner.
    proved: Option<Grant>,
}

const FOREIGN_NAME: &str = "the name belongs to another tenant";

/// How long a peer may take to prove its name where that is required.
const PROOF_TIMEOUT_MS: u64 = 3_000;

/// How long an old link may take to answer a ping before it loses its name.
const PING_TIMEOUT_MS: u64 = 1_000;

/// How long we wait for the upstream broker's first challenge, if we have a key.
const CHALLENGE_WAIT_MS: u64 = 500;

/// How long the upstream broker may take to answer a step of our login.
const LOGIN_TIMEOUT_MS: u64 = 10_000;

impl<H: Host> Router<H> {
    /// Reports a new link to this broker. With a grant, the peer is served without a proof of its name.
    pub fn accepted(&mut self, link: LinkId, grant: Option<Grant>, now_ms: u64) {
        self.now_ms = now_ms;
        let peer = self.add_peer();
        self.peers[peer].link = Some(link);
        let address = grant.as_ref().and_then(|grant| grant.address);
        let grant = grant.filter(|grant| grant.source != Source::Unproved);
        let needs_proof = self.config.needs_proof && grant.is_none();
        self.links.insert(link, Link { address, ..Link::new(peer, !needs_proof) });
        if needs_proof {
            let challenge = self.challenge(link, FIRST_CHALLENGE);
            self.await_login(link, Login::Required { challenge }, PROOF_TIMEOUT_MS);
        } else {
            self.set_grant(link, grant.unwrap_or_default());
        }
    }

    /// The tenant of a link, unless it is closed or has yet to prove its name.
    pub fn tenant_of_link(&self, link: LinkId) -> Option<&str> {
        let open = self.links.get(&link).filter(|open| !matches!(open.login, Login::Required { .. }))?;
        Some(&self.peers[open.peer].tenant)
    }

    /// Notes what a peer may do. While it has no name, it belongs to the tenant in the grant.
    fn set_grant(&mut self, link: LinkId, grant: Grant) {
        let open = self.links.get_mut(&link).expect("it is open");
        let peer = &mut self.peers[open.peer];
        if let (None, Some(tenant)) = (&peer.name, &grant.tenant) {
            peer.tenant = Arc::clone(tenant);
        }
        open.grant = grant;
        self.set_principal(link);
    }

    /// Reports that the token with which a link was opened is no longer valid. It stays only if it has proved a key.
    pub fn token_ended(&mut self, link: LinkId, now_ms: u64) {
        self.now_ms = now_ms;
        let has_key = self.has_key(link);
        match self.links.get_mut(&link) {
            Some(open) if has_key => open.is_exempt = !self.config.needs_proof,
            Some(_) => self.close(link, close_code::TOKEN_ENDED, "its token has expired, or is no longer valid"),
            None => {}
        }
    }

    /// Reports a new link to the upstream broker with this index in the configuration.
    pub fn dialled(&mut self, link: LinkId, upstream: usize, now_ms: u64) {
        self.now_ms = now_ms;
        let peer = self.upstreams.get(&upstream).copied().unwrap_or_else(|| {
            let peer = self.add_peer();
            self.upstreams.insert(upstream, peer);
            peer
        });
        self.peers[peer].upstream = Some(upstream);
        self.peers[peer].is_broker = true;
        self.brokers.insert(peer);
        self.output.push(Output::Watch(link));
        self.peers[peer].tenant = tenant_of(&self.config.name);
        self.peers[peer].link = Some(link);
        self.links.insert(link, Link::new(peer, true));
        self.set_principal(link);
        if self.host.can_sign() {
            self.await_login(link, Login::Waiting, CHALLENGE_WAIT_MS);
        } else {
            self.send_identity(link);
        }
    }

    /// Reports that a link has answered a ping.
    pub fn answered(&mut self, link: LinkId, now_ms: u64) {
        self.now_ms = now_ms;
        let rival = self.links.get_mut(&link).and_then(|link| link.rival.take());
        let Some(rival) = rival.and_then(|rival| Some((rival, self.links.get_mut(&rival)?))) else { return };
        if let (rival, Link { login: login @ Login::Contested { .. }, .. }) = rival {
            let Login::Contested { claim } = std::mem::replace(login, Login::Done) else { unreachable!("just seen") };
            self.answer_with_text(rival, claim.id, Status::REFUSED, "the name is in use");
        }
    }

    /// Whether the login's state allows this frame. While a proof is required, only a registration or the proof is
    /// allowed.
    pub(super) fn is_allowed_now(&self, link: LinkId, frame: &Frame<'_>) -> bool {
        let is_proof = matches!(frame, Frame::Register { .. } | Frame::Attestation { id: FIRST_CHALLENGE, .. });
        is_proof || !matches!(self.links[&link].login, Login::Required { .. })
    }

    fn challenge(&mut self, link: LinkId, id: FrameId) -> Vec<u8> {
        let challenge = self.next_random().to_le_bytes().to_vec();
        let mut data = Vec::new();
        append_bytes(&challenge, &mut data);
        self.answer(link, id, Status::CHALLENGE, &data);
        challenge
    }

    pub(super) fn identify(&mut self, link: LinkId, id: FrameId, name: &str, is_broker: bool) {
        let name = name_of(name);
        // An upstream broker is identified by the configuration, and cannot take a name.
        let open = &self.links[&link];
        if name.is_empty() || *name == *self.config.name || self.peers[open.peer].upstream.is_some() {
            return self.answer_with_text(link, id, Status::REFUSED, "the name cannot be used");
        }
        // The answer must not tell which names of other tenants have keys.
        let is_foreign = !open.grant.is_for(name);
        let has_credential = open.grant.source == Source::Token || !open.is_exempt;
        if is_foreign && has_credential {
            return self.answer_with_text(link, id, Status::REFUSED, FOREIGN_NAME);
        }
        // Nor which of the names that its rules forbid. An open link may still prove that it is somebody else.
        let principal = self.principal_for(&open.grant, &tenant_of(name), open.address);
        let forbidden = principal.and_then(|principal| Verb::TakeName.check(&principal, name).err());
        if let Some(forbidden) = forbidden.as_ref().filter(|_| has_credential) {
            return self.answer_with_text(link, id, Status::REFUSED, &forbidden.0);
        }
        let claim = Claim { id, name: name.into(), is_broker, proved: None };
        if self.access.keys.contains_key(name)
            || forbidden.is_some()
            || is_foreign && open.grant.source == Source::Nobody
        {
            let challenge = self.challenge(link, id);
            self.set_login(link, Login::Challenged { claim, challenge });
        } else if open.is_exempt {
            self.claim(link, claim);
        } else {
            self.answer_with_text(link, id, Status::REFUSED, "the name has no key");
        }
    }

    pub(super) fn prove(&mut self, link: LinkId, id: FrameId, name: &str, signature: &[u8], is_broker: bool) {
        let name = name_of(name);
        let (challenge, is_required) = match &self.links[&link].login {
            Login::Required { challenge } => (challenge.clone(), true),
            Login::Challenged { claim, challenge } if *claim.name == *name => (challenge.clone(), false),
            _ => return self.answer(link, id, Status::REFUSED, &[]),
        };
        let registration = self.access.keys.get(name);
        let has_signed = |key: &[u8]| self.host.has_signed(key, &signed(&challenge, name), signature);
        if let Some(owner) = registration.filter(|owner| has_signed(&owner.key)) {
            let proved = Some(owner.grant.clone());
            return self.claim(link, Claim { id, name: name.into(), is_broker, proved });
        }
        self.answer(link, id, Status::REFUSED, &[]);
        if is_required {
            self.close(link, close_code::NORMAL, "the name has no key, or the signature is wrong");
        } else {
            self.set_login(link, Login::Done);
        }
    }

    /// Gives a link its name, unless another open link has it.
    fn claim(&mut self, link: LinkId, claim: Claim) {
        let grant = claim.proved.as_ref().unwrap_or(&self.links[&link].grant);
        if !grant.is_for(&claim.name) {
            return self.answer_with_text(link, claim.id, Status::REFUSED, FOREIGN_NAME);
        }
        let principal = self.principal_for(grant, &tenant_of(&claim.name), self.links[&link].address);
        if let Some(Err(forbidden)) = principal.as_ref().map(|principal| Verb::TakeName.check(principal, &claim.name)) {
            self.output.push(Output::Warning(format!("a login was refused: {forbidden}").into()));
            return self.answer_with_text(link, claim.id, Status::REFUSED, &forbidden.0);
        }
        let may_use = !grant.only_publishes(&claim.name, principal.as_ref());
        // The durable subscriptions of upstream brokers have these names.
        if self.config.upstreams.contains(&claim.name) {
            return self.answer_with_text(link, claim.id, Status::REFUSED, "the name cannot be used");
        }
        if claim.proved.is_none() && !self.may_take(grant, principal.as_ref(), &claim.name) {
            return self.answer_with_text(link, claim.id, Status::REFUSED, RESERVED_NAME);
        }
        // Any other link keeps its grant until it has the name. It would otherwise use the key's in its present tenant.
        if let (Some(grant), Login::Required { .. }) = (&claim.proved, &self.links[&link].login) {
            self.set_grant(link, grant.clone());
            self.output.push(Output::Proved(link));
        }
        let holder =
            self.names.get(&claim.name).and_then(|peer| self.peers[*peer].link).filter(|holder| *holder != link);
        let Some(holder) = holder else { return self.admit(link, claim) };
        let held = &self.links[&holder];
        if !self.may_keep_name(held.peer) {
            self.close(holder, close_code::NORMAL, "it may no longer have its name, and a newer link wants that");
            return self.admit(link, claim);
        }
        let may_holder_use = !held.grant.only_publishes(&claim.name, self.principal(held.peer));
        // A peer that may only publish does not keep a name from one that needs it to receive, nor take it from one.
        if !may_use && claim.proved.is_none() && may_holder_use {
            return self.answer_with_text(link, claim.id, Status::REFUSED, "the name is in use");
        }
        if may_use && !may_holder_use && !self.peers[held.peer].has_no_topics() {
            self.close(holder, close_code::NORMAL, "it may only publish, and its name has topics");
            return self.admit(link, claim);
        }
        if self.config.overwrites {
            self.close(holder, close_code::REPLACED, "a newer link has its name");
            return self.admit(link, claim);
        }
        if self.links[&holder].rival.is_some_and(|rival| self.links.contains_key(&rival)) {
            return self.answer_with_text(link, claim.id, Status::REFUSED, "the name is in use");
        }
        // A machine that lost its network reconnects while its old link still looks open. A component that is refused
        // does not recover, so the old link is pinged first.
        self.links.get_mut(&holder).expect("it is open").rival = Some(link);
        self.output.push(Output::Ping(holder));
        self.await_login(link, Login::Contested { claim }, PING_TIMEOUT_MS);
    }

    /// Gives a contested name to the link that waits for it.
    pub(super) fn admit_rival(&mut self, link: LinkId) {
        if let Some(Link { login: Login::Contested { claim }, .. }) = self.links.get(&link) {
            let claim = claim.clone();
            self.set_login(link, Login::Done);
            // A third link may have been faster.
            self.claim(link, claim);
        }
    }

    fn admit(&mut self, link: LinkId, claim: Claim) {
        let before = self.links[&link].peer;
        let known = self.names.get(&claim.name).copied();
        if known.is_none() && !self.has_room_for_name() {
            return self.answer_with_text(link, claim.id, Status::REFUSED, "too many names");
        }
        let peer = match known {
            Some(peer) => peer,
            None if self.peers[before].name.is_none() => before,
            None => self.add_peer(),
        };
        self.set_name(peer, &claim.name);
        let open = self.links.get_mut(&link).expect("it is open");
        open.peer = peer;
        open.login = Login::Done;
        if let Some(grant) = &claim.proved {
            // A key proves its own name. For others, the link is trusted no more than before.
            open.grant = Grant { source: open.grant.source, ..grant.clone() };
        }
        self.set_principal(link);
        let may_use = self.may_use(link);
        let row = &mut self.peers[peer];
        self.away.remove(&(row.left_ms, peer));
        row.link = Some(link);
        row.is_broker = claim.is_broker;
        row.is_proved = claim.proved.is_some();
        // A broker never sends `reactive`, and always accepts publications.
        row.is_reactive = claim.is_broker && may_use;
        if claim.is_broker {
            self.brokers.insert(peer);
            self.output.push(Output::Watch(link));
            self.present.remove(&(Arc::clone(&row.tenant), peer));
        } else {
            self.brokers.remove(&peer);
            self.present.insert((Arc::clone(&row.tenant), peer));
        }
        if before != peer {
            self.unlink(before);
            if self.peers[before].name.is_none() {
                self.move_topics(before, peer);
            }
            if self.peers[before].name.is_none() || self.peers[before].has_no_topics() {
                self.forget(before);
            }
        }
        let tables = self.tables_for(peer);
        if !self.try_answer(link, claim.id, &tables) {
            return self.close(link, close_code::NO_MEMORY, NO_MEMORY);
        }
        self.report_presence(peer);
        if claim.is_broker {
            // Otherwise a Python broker keeps the publications of its components to itself.
            let (id, store, durable) = (self.new_id(), self.own_store(), self.reachable_durable_topics(peer));
            let members = [("cmd", &b"\x68reactive"[..]), ("status", &[0xf5]), ("store", &store), ("missed", &durable)];
            self.send_command(link, id, &members);
        }
    }

    /// Sends a command with lists of topics and our epoch, or closes the link if there is no memory for it.
    fn send_command(&mut self, link: LinkId, id: FrameId, members: &[(&str, &[u8])]) {
        let (mut item, mut members) = (Vec::new(), members.to_vec());
        if let Some(epoch) = self.epoch {
            // As text, since brokers that write JSON know numbers up to 2^53 only.
            append_text(&epoch.to_string(), &mut item);
            members.push(("epoch", item.as_slice()));
        }
        let bytes = members.iter().map(|(_, item)| item.len()).sum();
        match self.make_message(bytes, || frame::command(id, "__config__", &members)) {
            Some(command) => self.send(link, command),
            None => self.close(link, close_code::NO_MEMORY, NO_MEMORY),
        }
    }

    /// Adds a peer to all topics that another one exposes or subscribes to.
    fn move_topics(&mut self, from: PeerKey, to: PeerKey) {
        for role in [Role::Exposer, Role::Subscriber] {
            for topic in self.peers[from].topics(role).clone() {
                self.add_and_flood(to, role, &topic);
            }
        }
    }

    fn set_login(&mut self, link: LinkId, login: Login) {
        self.links.get_mut(&link).expect("it is open").login = login;
    }

    /// Sets the state of a login, and the timeout of its next step.
    fn await_login(&mut self, link: LinkId, login: Login, within_ms: u64) {
        let open = self.links.get_mut(&link).expect("it is open");
        open.login = login;
        open.login_due_ms = self.now_ms + within_ms;
        self.timers.insert((open.login_due_ms, Timer::Login(link)));
    }

    pub(super) fn login_timed_out(&mut self, link: LinkId) {
        // Each step has its own deadline, and the timers of earlier steps are not cancelled.
        let Some(open) = self.links.get(&link).filter(|open| open.login_due_ms <= self.now_ms) else { return };
        match open.login {
            Login::Done | Login::Challenged { .. } => {}
            Login::Waiting => self.send_identity(link),
            Login::Required { .. } => self.close(link, close_code::NORMAL, "no name was proved within 3 seconds"),
            Login::Sent { .. } | Login::SettingUp { .. } => self.give_up(link, "it has not answered"),
            // The old link has not answered. Closing it gives its name to the new one.
            Login::Contested { ref claim } => {
                let holder = self.names.get(&claim.name).and_then(|peer| self.peers[*peer].link);
                match holder.filter(|holder| self.links[holder].rival == Some(link)) {
                    Some(holder) => {
                        self.close(holder, close_code::NORMAL, "it does not answer, and a newer link wants its name")
                    }
                    // The old link has taken another name meanwhile.
                    None => self.admit_rival(link),
                }
            }
        }
    }

    fn send_identity(&mut self, link: LinkId) {
        let id = self.new_id();
        self.send(link, frame::identity(id, &self.config.name, Some(self.config.port)));
        self.await_login(link, Login::Sent { id }, LOGIN_TIMEOUT_MS);
    }

    /// Handles the upstream broker's response to our login. Returns false if the frame is not such a response.
    pub(super) fn login_answered(&mut self, link: LinkId, id: FrameId, status: Status, data: Option<&[u8]>) -> bool {
        match self.links[&link].login {
            Login::Waiting if id == FIRST_CHALLENGE => {}
            Login::Sent { id: own } | Login::SettingUp { id: own } if own == id => {}
            // Its first challenge has crossed our identity.
            Login::Sent { .. } if id == FIRST_CHALLENGE => {}
            _ => return false,
        }
        let is_set_up = matches!(self.links[&link].login, Login::SettingUp { .. });
        match status {
            Status::OK if is_set_up => {
                self.set_login(link, Login::Done);
                self.report_join(link, Ok(()));
            }
            Status::OK => self.joined(link, data.unwrap_or_default()),
            Status::CHALLENGE => self.attest(link, id, data.unwrap_or_default()),
            _ => self.give_up(link, "it has refused our name or our key"),
        }
        true
    }

    /// Closes the link to an upstream broker after our login has failed.
    fn give_up(&mut self, link: LinkId, why: &'static str) {
        self.report_join(link, Err(why));
        self.close(link, close_code::NORMAL, "");
    }

    fn report_join(&mut self, link: LinkId, outcome: Result<(), &'static str>) {
        if let Some(upstream) = self.peers[self.links[&link].peer].upstream {
            self.output.push(Output::Joined { upstream, outcome });
        }
    }

    /// Signs the upstream broker's challenge. Without a key, the link is closed.
    fn attest(&mut self, link: LinkId, id: FrameId, data: &[u8]) {
        let name = Arc::clone(&self.config.name);
        let signature = Reader::new(data).bytes().ok().and_then(|challenge| self.host.sign(&signed(challenge, &name)));
        let Some(signature) = signature else {
            return self.give_up(link, "it wants a proof of our name, and QUEEN_REMBUS_KEY is not set");
        };
        self.send(link, frame::attestation(id, &name, &signature, Some(self.config.port)));
        self.await_login(link, Login::Sent { id }, LOGIN_TIMEOUT_MS);
    }

    /// Replaces the upstream broker's entries in our tables with the topics that it has sent, and sends it ours.
    fn joined(&mut self, link: LinkId, tables: &[u8]) {
        let peer = self.links[&link].peer;
        let mut lists = super::floods::items(Some(tables));
        for role in [Role::Exposer, Role::Subscriber] {
            let list = lists.next();
            self.withdraw_unlisted(peer, role, list, |_, _| true);
            let _logged = self.add_listed(peer, role, list, |_, _| true);
        }
        let mut lists = [Vec::new(), Vec::new()];
        for (role, list) in [Role::Exposer, Role::Subscriber].into_iter().zip(&mut lists) {
            append_topics(&self.reachable_topics(role, peer), list);
        }
        let (id, store, durable) = (self.new_id(), self.own_store(), self.reachable_durable_topics(peer));
        let members: [(&str, &[u8]); 6] = [
            ("cmd", b"\x65setup"),
            ("exposers", &lists[0]),
            ("subscribers", &lists[1]),
            // Makes a Queen broker withdraw the topics that are not in the lists.
            ("complete", &[0xf5]),
            ("store", &store),
            ("missed", &durable),
        ];
        self.set_reactive_to(peer, true);
        self.await_login(link, Login::SettingUp { id }, LOGIN_TIMEOUT_MS);
        self.send_command(link, id, &members);
    }

    /// The id of this broker's database as a CBOR item, or null.
    fn own_store(&self) -> Vec<u8> {
        let mut item = Vec::new();
        match &self.store {
            Some(store) => append_text(store, &mut item),
            None => item.push(NULL),
        }
        item
    }
}

/// What is signed: the challenge and the name.
fn signed(challenge: &[u8], name: &str) -> Vec<u8> {
    let mut message = Vec::with_capacity(16 + name.len());
    append_head(Major::Array, 2, &mut message);
    append_bytes(challenge, &mut message);
    append_text(name, &mut message);
    message
}

/// The name in an identity. Some components send their whole URL, of which the path is their name.
fn name_of(text: &str) -> &str {
    match text.split_once("://") {
        Some((_, rest)) => rest.split_once('/').map_or("", |(_, path)| path),
        None => text,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_may_come_as_a_url() {
        for (text, name) in
            [("a", "a"), ("ws://127.0.0.1:8338/a/b", "a/b"), ("ws://127.0.0.1:8338", ""), ("a/b", "a/b")]
        {
            assert_eq!(name_of(text), name);
        }
    }

    /// A message that the published Python package has signed.
    #[test]
    fn the_challenge_is_signed_together_with_the_name() {
        assert_eq!(signed(&[0x0e, 0x24, 0xc9, 0x10], "rsa1"), b"\x82\x44\x0e\x24\xc9\x10\x64rsa1");
    }
}
