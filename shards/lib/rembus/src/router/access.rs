//! Private topics, administrators, and the keys of names.

use std::{collections::BTreeSet, net::IpAddr, sync::Arc};

use bytes::Bytes;
use hashbrown::HashMap;
use queen_auth::{Credential, Identity, Principal};

use super::{Host, LinkId, Output, PeerKey, Router, persistent::StatePart, rights::Verb, tenant_of};
use crate::frame::{self, FrameId, Status};

/// A topic's tenant and name.
pub(super) type TopicKey = (Arc<str>, Arc<str>);

/// The largest pin, which may be a token, and the largest key, in bytes.
const PIN_BYTES_MAX: usize = 32 << 10;
const KEY_BYTES_MAX: usize = 8 << 10;

/// What a peer may do. Each level includes those before it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Level {
    /// Publish, and nothing else.
    Publish,
    /// Call, expose and subscribe, too.
    #[default]
    Use,
    /// Use the administrator's commands, too.
    Administer,
}

/// What a peer may do, and for whom. A token says so, or the key that was registered with one.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Grant {
    /// What it may do. With users, its principal decides instead.
    pub level: Level,
    /// The only tenant that its name may have. `None` allows any, and commands that concern the whole broker.
    pub tenant: Option<Arc<str>>,
    /// The subject of the token. A private topic's list may have it in place of a name.
    pub subject: Option<Arc<str>>,
    /// Who has given it. This is not stored with a key.
    pub source: Source,
    /// With users, who has shown a credential for it.
    pub identity: Option<Arc<Identity>>,
    /// With users, the address of the link that is opened with it. This is not stored with a key.
    pub address: Option<IpAddr>,
}

/// Who has given a grant.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Source {
    /// The operator: by the pin, or by settings that ask for no credential.
    #[default]
    Operator,
    /// The issuer of a token, an API key or a certificate.
    Token,
    /// Nobody. The broker has tokens, and lets this peer in without one.
    Nobody,
    /// Nobody yet. The grant only tells the address of a peer that has to prove its name.
    Unproved,
}

/// The reason of a refusal by [`Router::may_take`].
pub(super) const RESERVED_NAME: &str =
    "the name has been given rights: only an admin, or a token with the name as its subject, may take it";

/// The key of a name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Registration {
    pub(super) key: Vec<u8>,
    /// What its owner may do.
    pub(super) grant: Grant,
}

impl Registration {
    /// A key outlasts the credential with which it was registered.
    fn new(key: &[u8], mut grant: Grant) -> Self {
        if let Some(identity) = grant.identity.as_mut().map(Arc::make_mut) {
            identity.expires_s = None;
            if let Some(proof) = &mut identity.proof {
                proof.credential = Credential::Registration;
            }
        }
        Self { key: key.to_vec(), grant }
    }

    pub(super) fn is_of_stored_user(&self) -> bool {
        self.grant.identity.as_ref().is_some_and(|identity| identity.proof.is_some())
    }
}

/// Who may do what.
#[derive(Debug, Default)]
pub(super) struct Access {
    /// The private topics, each with the names that may use it.
    pub(super) private: HashMap<TopicKey, BTreeSet<Arc<str>>>,
    pub(super) keys: HashMap<Arc<str>, Registration>,
}

/// A command that changes who may use a topic.
#[derive(Clone, Copy, Debug)]
pub(super) enum AccessCommand<'a> {
    /// Only those that are on the list may use the topic.
    MakePrivate,
    /// Every peer may use the topic.
    MakePublic,
    /// This name may use the topic.
    Authorize(&'a str),
    /// This name may not use it any more.
    Unauthorize(&'a str),
}

impl<H: Host> Router<H> {
    /// Whether a topic is public, or a peer is on its list.
    pub(super) fn is_allowed(&self, key: PeerKey, topic: &str) -> bool {
        if self.access.private.is_empty() {
            return true;
        }
        let peer = &self.peers[key];
        // An upstream broker has the rights of this broker's own name.
        let name = if peer.upstream.is_some() { Some(&self.config.name) } else { peer.name.as_ref() };
        let grant = peer.link.and_then(|link| self.links.get(&link)).map(|link| &link.grant);
        let subject = grant.and_then(|grant| grant.subject.as_ref());
        // A name without a key may have been taken before it got a right.
        let is_vouched_for = |name| grant.is_none_or(|grant| grant.vouches_for(name, self.principal(key)));
        let name = name.filter(|name| peer.is_proved || is_vouched_for(name));
        let names = self.access.private.get(&(Arc::clone(&peer.tenant), topic.into()));
        names.is_none_or(|names| [name, subject].into_iter().flatten().any(|name| names.contains(name)))
    }

    /// Whether a peer may do more than publish. With users, rules decide that for each topic.
    pub(super) fn may_use(&self, link: LinkId) -> bool {
        self.authority.is_some() || self.links[&link].grant.level >= Level::Use
    }

    /// Whether a peer has a link on which it may get calls and publications. Its name's topics do not decide that, since
    /// another link may have chosen them.
    pub(super) fn may_receive(&self, peer: PeerKey) -> bool {
        self.peers[peer].link.is_some_and(|link| self.may_use(link))
    }

    /// Whether a grant allows using a name that has no key, or giving it one.
    pub(super) fn may_take(&self, grant: &Grant, principal: Option<&Principal>, name: &str) -> bool {
        let tenant = tenant_of(name);
        let is_on_a_list = || self.access.private.iter().any(|((of, _), names)| *of == tenant && names.contains(name));
        grant.vouches_for(name, principal) || !self.config.admins.contains(name) && !is_on_a_list()
    }

    /// Whether a peer has the name of an administrator. If that has a key, it has to have proved the name.
    pub(super) fn is_listed_admin(&self, link: LinkId) -> bool {
        let Some(open) = self.links.get(&link) else { return false };
        let peer = &self.peers[open.peer];
        let needs_proof = |name| self.config.needs_proof || self.access.keys.contains_key(name);
        let is_listed = |name: &&Arc<str>| self.config.admins.contains(*name);
        peer.name.as_ref().filter(is_listed).is_some_and(|name| peer.is_proved || !needs_proof(name))
    }

    /// Changes who may use a topic, and responds once the change is stored.
    pub(super) fn change_access(&mut self, link: LinkId, id: FrameId, topic: &str, command: AccessCommand<'_>) {
        let private = &mut self.access.private;
        let topic_key = (Arc::clone(&self.peers[self.links[&link].peer].tenant), Arc::from(topic));
        if !private.contains_key(&topic_key) && private.len() >= self.config.names_max {
            return self.answer_with_text(link, id, Status::REFUSED, "too many private topics");
        }
        match command {
            AccessCommand::MakePrivate => drop(private.entry(topic_key.clone()).or_default()),
            AccessCommand::MakePublic => drop(private.remove(&topic_key)),
            AccessCommand::Authorize(name) => drop(private.entry(topic_key.clone()).or_default().insert(name.into())),
            AccessCommand::Unauthorize(name) => {
                if let Some(names) = private.get_mut(&topic_key) {
                    names.remove(name);
                }
            }
        }
        let part = StatePart::topic(&topic_key, private.get(&topic_key));
        self.persist(vec![part], link, frame::response(id, Status::OK, &[]));
    }

    /// The private topics of a tenant with their names, in order.
    pub(super) fn private_topics(&self, tenant: &str) -> Vec<(Arc<str>, Vec<Arc<str>>)> {
        let own = self.access.private.iter().filter(|((of, _), _)| **of == *tenant);
        let mut topics: Vec<_> =
            own.map(|((_, topic), names)| (Arc::clone(topic), names.iter().cloned().collect())).collect();
        topics.sort_unstable();
        topics
    }

    /// With users, the name of the principal of a peer's present link.
    pub(super) fn user(&self, peer: PeerKey) -> Option<Box<str>> {
        self.principal(peer)?.identity().subject.clone()
    }

    /// Reports an administrator's command for the audit log.
    pub(super) fn audit(&mut self, link: LinkId, command: &str, topic: &str, is_allowed: bool) {
        let peer = self.links[&link].peer;
        let name = self.peers[peer].name.clone();
        let user = self.user(peer);
        self.output.push(Output::Audit { name, user, command: command.into(), topic: topic.into(), is_allowed });
    }

    /// Gives a name a key, if the pin allows it.
    pub(super) fn register(&mut self, link: LinkId, id: FrameId, name: &str, pin: &str, key: &[u8]) {
        if pin.len() > PIN_BYTES_MAX || key.len() > KEY_BYTES_MAX {
            let why = format!("a pin may have {PIN_BYTES_MAX} bytes, and a key {KEY_BYTES_MAX}");
            return self.answer_with_text(link, id, Status::REFUSED, &why);
        }
        let grant = self.host.grant(pin);
        let address = self.links[&link].address;
        let principal = grant.as_ref().ok().and_then(|grant| self.principal_for(grant, &tenant_of(name), address));
        let principal = principal.as_ref();
        let forbidden = principal.and_then(|principal| Verb::TakeName.check(principal, name).err());
        let refusal = match (grant, forbidden) {
            (Err(refusal), _) => refusal,
            _ if name.is_empty() => "the name is empty".into(),
            (Ok(grant), _) if !grant.is_for(name) => "the pin belongs to another tenant".into(),
            (_, Some(forbidden)) => forbidden.0.into(),
            // Only those who could register the name learn that it has a key.
            _ if self.access.keys.contains_key(name) => return self.answer(link, id, Status::NAME_TAKEN, &[]),
            (Ok(grant), _) if !self.may_take(&grant, principal, name) => RESERVED_NAME.into(),
            (Ok(grant), _)
                if grant.only_publishes(name, principal)
                    && !grant.vouches_for(name, principal)
                    && self.has_topics(name) =>
            {
                "the name is that of a subscriber or a server, and the pin may only publish".into()
            }
            _ if !self.host.is_key(key) => "the key is not an RSA key or one on the curve P-256".into(),
            _ if self.access.keys.len() >= self.config.names_max => "too many keys".into(),
            (Ok(grant), _) => {
                let registration = Registration::new(key, grant);
                let part = StatePart::key(name, Some(&registration));
                self.access.keys.insert(name.into(), registration);
                return self.persist(vec![part], link, frame::response(id, Status::OK, &[]));
            }
        };
        self.answer_with_text(link, id, Status::REFUSED, &refusal);
    }

    fn has_topics(&self, name: &str) -> bool {
        self.names.get(name).is_some_and(|&peer| !self.peers[peer].has_no_topics())
    }

    /// Whether a peer has proved a key that still exists.
    pub(super) fn has_key(&self, link: LinkId) -> bool {
        let peer = self.links.get(&link).map(|open| &self.peers[open.peer]).filter(|peer| peer.is_proved);
        peer.and_then(|peer| peer.name.as_ref()).is_some_and(|name| self.access.keys.contains_key(name))
    }

    /// Forgets the key of a peer that has proved its name.
    pub(super) fn unregister(&mut self, link: LinkId, id: FrameId) {
        let peer = &self.peers[self.links[&link].peer];
        let name = peer.name.clone().filter(|_| peer.is_proved);
        match name.filter(|name| self.access.keys.remove(name).is_some()) {
            Some(name) => self.persist(vec![StatePart::key(&name, None)], link, frame::response(id, Status::OK, &[])),
            None => self.answer_with_text(link, id, Status::REFUSED, "only the owner of a key can remove it"),
        }
    }

    /// Asks the caller to store these parts, and then to send the response.
    pub(super) fn persist(&mut self, parts: Vec<StatePart>, link: LinkId, response: Vec<u8>) {
        self.output.push(Output::Persist { parts, link, response: Bytes::from(response) });
    }
}

impl Grant {
    /// Whether it covers the tenant of this name.
    pub(super) fn is_for(&self, name: &str) -> bool {
        self.tenant.as_ref().is_none_or(|tenant| *tenant == tenant_of(name))
    }

    /// Whether its holder has a name only as a publisher. With users, `principal` is that holder.
    pub(super) fn only_publishes(&self, name: &str, principal: Option<&Principal>) -> bool {
        principal.map_or(self.level < Level::Use, |principal| !Verb::Replay.is_allowed(principal, name))
    }

    /// Whether its holder may have the rights of a name without proving it. The subject `ann` stands for `ann`, and
    /// for that name in its tenant.
    fn vouches_for(&self, name: &str, principal: Option<&Principal>) -> bool {
        let in_tenant = self.tenant.as_deref().and_then(|tenant| name.strip_suffix(tenant)?.strip_suffix('.'));
        self.source == Source::Operator
            || principal.map_or(self.level == Level::Administer, |it| it.has_role(queen_auth::Access::Admin))
            || self.subject.as_deref().is_some_and(|subject| subject == name || Some(subject) == in_tenant)
    }
}
