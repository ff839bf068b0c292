//! What the rules of users allow a link. Without [users](Router::set_users), every answer here is yes.
//!
//! Each link has a principal, which is asked whenever the link sends or is sent something. The routing tables give no
//! right: a name's topics may come from an earlier link, or from before a change of the rules.

use std::{cell::Cell, net::IpAddr, rc::Rc, sync::Arc};

use queen_auth::{
    Access, Flow, Forbidden, Identity, Operation, Principal, Protocol, Quota, Reason, Resource, ResourceType, Rights,
    Roles, RuleFilter, TenantClaim, Users,
};
use queen_ids::TenantId;

use super::{Grant, Host, Level, LinkId, Output, PeerKey, Router, StatePart, close_code, tables::Role};
use crate::{
    cbor::Reader,
    frame::{NAME_BYTES_MAX, Publication},
    pattern,
};

/// Something that needs a right. A login, an ack, a response, `unregister` and the broker's own methods need none.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Verb {
    Publish,
    Call,
    /// To expose or subscribe, to undo that, and to get a call or a publication.
    Receive,
    /// To take or register a name, and to get the calls that are directed at it.
    TakeName,
    /// To start, advance or end the consumer group of a name.
    Replay,
    /// To create the queue of a durable subscription.
    Create,
    SeeTopic,
    SeeName,
    ReadConfig,
    Configure,
    /// A command that affects all tenants. It needs its role, whatever a rule allows.
    Operate,
}

impl Verb {
    /// The role that allows it, and what a rule has to allow otherwise.
    const fn rule(self) -> (Access, Operation, ResourceType) {
        match self {
            Self::Publish => (Access::Push, Operation::Write, ResourceType::Topic),
            Self::Call => (Access::ReadWrite, Operation::Write, ResourceType::Topic),
            Self::Receive => (Access::ReadWrite, Operation::Read, ResourceType::Topic),
            Self::TakeName => (Access::Push, Operation::Read, ResourceType::Group),
            Self::Replay => (Access::ReadWrite, Operation::Read, ResourceType::Group),
            Self::Create => (Access::ReadWrite, Operation::Create, ResourceType::Topic),
            Self::SeeTopic => (Access::Push, Operation::Describe, ResourceType::Topic),
            Self::SeeName => (Access::Push, Operation::Describe, ResourceType::Group),
            Self::ReadConfig => (Access::Admin, Operation::Describe, ResourceType::Cluster),
            Self::Configure | Self::Operate => (Access::Admin, Operation::Alter, ResourceType::Cluster),
        }
    }

    /// The question for a principal. A topic is never a key, whatever its name.
    fn about(self, name: &str) -> (Access, Operation, Resource<'_>) {
        match self.rule() {
            (access, operation, ResourceType::Topic) => (access, operation, Resource::Topic(name)),
            (access, operation, other) => (access, operation, Resource::named(other, name)),
        }
    }

    pub(super) fn is_allowed(self, principal: &Principal, name: &str) -> bool {
        match self.about(name) {
            (access, Operation::Create, _) => principal.may_create(access, name),
            (access, operation, resource) => principal.allows(access, operation, resource),
        }
    }

    pub(super) fn check(self, principal: &Principal, name: &str) -> Result<(), Forbidden> {
        match self.about(name) {
            (access, Operation::Create, _) => principal.check_create(access, name),
            (access, operation, resource) => principal.check(access, operation, resource),
        }
    }
}

/// The users of a broker.
pub(super) struct Authority {
    users: Rc<Users>,
    has_tenants: bool,
}

/// The principal of a link.
pub(super) struct Actor {
    pub(super) principal: Principal,
    /// Its rights at the last [review](Router::review_link) without a gap.
    rights: Rights,
    /// Whether rules have left a gap between the peer's tables and ours.
    has_gap: Cell<bool>,
    /// Whether it may read some topic, with the generation of the users for which that was found.
    reads_some_topic: Cell<Option<(u64, bool)>>,
}

impl Actor {
    fn reads_some_topic(&self) -> bool {
        let (principal, generation) = (&self.principal, self.principal.users().generation());
        if let Some((_, known)) = self.reads_some_topic.get().filter(|(of, _)| *of == generation) {
            return known;
        }
        let table = principal.users().table();
        let has_rule = |user: &str| {
            let filter = RuleFilter { principal: Some(format!("User:{user}")), ..RuleFilter::default() };
            let mut rules = table.tenant(principal.tenant()).into_iter().flat_map(|table| table.rules(&filter));
            rules.any(|rule| Verb::Receive.is_allowed(principal, &rule.name))
        };
        let found = principal.identity().subject.as_deref().into_iter().chain(["*"]).any(has_rule);
        self.reads_some_topic.set(Some((generation, found)));
        found
    }
}

impl Level {
    /// The role that gives this level.
    pub(super) fn role(self) -> Roles {
        Roles::from_names([match self {
            Self::Publish => "write-only",
            Self::Use => "read-write",
            Self::Administer => "admin",
        }])
    }
}

impl Grant {
    /// Who has it. A grant without an identity comes from the pin, from an open link, or from a key that was registered
    /// without users.
    fn holder(&self) -> Identity {
        let roles = self.level.role();
        match (&self.identity, self.subject.as_deref()) {
            (Some(identity), _) => Identity::clone(identity),
            (None, None) if self.level == Level::Use => Users::anonymous(roles),
            (None, subject) => {
                Identity { tenant: claim_of(self.tenant.as_deref()), ..Identity::unlisted(subject, roles) }
            }
        }
    }
}

/// The claim of somebody who is bound to this tenant, if to any.
pub(super) fn claim_of(tenant: Option<&str>) -> TenantClaim {
    tenant.map_or(TenantClaim::Absent, |tenant| TenantClaim::Is(tenant_id(tenant)))
}

fn tenant_id(tenant: &str) -> TenantId {
    TenantId::parse(tenant.as_bytes()).unwrap_or(TenantId::DEFAULT)
}

impl<H: Host> Router<H> {
    /// Lets rules decide. Call it before anything else. Without tenants, those of the default tenant hold for all names.
    pub fn set_users(&mut self, users: Rc<Users>, has_tenants: bool) {
        self.authority = Some(Authority { users, has_tenants });
    }

    /// The holder of a grant as it acts in a tenant, if there are users.
    pub(super) fn principal_for(&self, grant: &Grant, tenant: &str, address: Option<IpAddr>) -> Option<Principal> {
        let Authority { users, has_tenants } = self.authority.as_ref()?;
        let tenant = if *has_tenants { tenant_id(tenant) } else { TenantId::DEFAULT };
        Some(users.principal(Rc::new(grant.holder()), tenant, address))
    }

    /// Gives a link the principal of its present grant and tenant.
    pub(super) fn set_principal(&mut self, link: LinkId) {
        let open = &self.links[&link];
        let Some(principal) = self.principal_for(&open.grant, &self.peers[open.peer].tenant, open.address) else {
            return;
        };
        let identity = Box::new(Identity::clone(principal.identity()));
        self.output.push(Output::Principal { link, identity, tenant: principal.tenant() });
        let rights = principal.rights();
        let actor = Actor { principal, rights, has_gap: Cell::new(false), reads_some_topic: Cell::new(None) };
        self.links.get_mut(&link).expect("it is open").actor = Some(Box::new(actor));
    }

    fn actor(&self, peer: PeerKey) -> Option<&Actor> {
        self.links.get(&self.peers[peer].link?)?.actor.as_deref()
    }

    /// The principal of a peer's present link.
    pub(super) fn principal(&self, peer: PeerKey) -> Option<&Principal> {
        self.actor(peer).map(|actor| &actor.principal)
    }

    /// The client quota that a peer's link pays for what it sends.
    pub(super) fn quota(&self, peer: PeerKey) -> Option<Quota> {
        Some(self.principal(peer)?.quota(Flow::Produce, "")?.with_share(Protocol::Rembus))
    }

    /// Takes back what it has paid for a frame that is refused.
    pub(super) fn refund(&self, peer: PeerKey, frame: &[u8]) {
        self.quota(peer).iter().for_each(|quota| quota.refund(frame.len() as u64));
    }

    /// Whether a peer's present link may do something with the topic or the name `name`.
    pub(super) fn may(&self, peer: PeerKey, verb: Verb, name: &str) -> bool {
        self.authority.is_none() || self.principal(peer).is_some_and(|principal| verb.is_allowed(principal, name))
    }

    /// The same with a refusal that names what is missing.
    pub(super) fn check(&self, peer: PeerKey, verb: Verb, name: &str) -> Result<(), Forbidden> {
        if self.authority.is_none() {
            return Ok(());
        }
        verb.check(self.principal(peer).ok_or_else(|| Forbidden("the link has not logged in".into()))?, name)
    }

    /// Checks that a peer may expose or subscribe to a topic. A pattern needs the right to read any topic at all, since
    /// each delivery is checked.
    pub(super) fn check_entry(&self, peer: PeerKey, role: Role, topic: &str) -> Result<(), Forbidden> {
        let is_pattern = || role == Role::Subscriber && pattern::is_pattern(topic);
        self.check(peer, Verb::Receive, topic).or_else(|refusal| {
            if is_pattern() && self.actor(peer).is_some_and(Actor::reads_some_topic) { Ok(()) } else { Err(refusal) }
        })
    }

    /// Checks that a peer may use the consumer group of its name, if it has one.
    pub(super) fn check_group(&self, peer: PeerKey) -> Result<(), Forbidden> {
        self.subscriber_name(peer).map_or(Ok(()), |name| self.check(peer, Verb::Replay, name))
    }

    /// Checks that a peer may withdraw a topic. For a durable subscription, that deletes its consumer group.
    pub(super) fn check_withdrawal(&self, peer: PeerKey, role: Role, topic: &str) -> Result<(), Forbidden> {
        self.check_entry(peer, role, topic)?;
        if role == Role::Subscriber && self.peers[peer].durable.contains(topic) {
            self.check_group(peer)
        } else {
            Ok(())
        }
    }

    /// Whether a peer may get the messages of a queue through the consumer group of its name.
    pub(super) fn may_replay(&self, peer: PeerKey, topic: &str) -> bool {
        self.may(peer, Verb::Receive, topic)
            && self.subscriber_name(peer).is_none_or(|name| self.may(peer, Verb::Replay, name))
    }

    /// Whether a peer may still have its name.
    pub(super) fn may_keep_name(&self, peer: PeerKey) -> bool {
        self.peers[peer].name.as_ref().is_none_or(|name| self.may(peer, Verb::TakeName, name))
    }

    /// Whether a neighbour may be told of a topic.
    pub(super) fn may_tell(&self, peer: PeerKey, topic: &str) -> bool {
        let may_see = self.may(peer, Verb::SeeTopic, topic);
        if !may_see && self.peers[peer].is_broker {
            self.note_gap(peer);
        }
        may_see
    }

    /// Notes that rules have kept a topic from a peer's tables, or one of its topics from ours.
    pub(super) fn note_gap(&self, peer: PeerKey) {
        if let Some(actor) = self.actor(peer) {
            actor.has_gap.set(true);
        }
    }

    /// The topic whose rules decide about a publication. One on a pattern has its real topic as its first argument.
    pub(super) fn ruling_topic<'p>(&self, publication: &Publication<'p>) -> &'p str {
        if self.authority.is_none() || !pattern::is_pattern(publication.topic) {
            return publication.topic;
        }
        let mut args = Reader::new(publication.args);
        let first = args.array().and_then(|_| args.text()).ok().filter(|first| first.len() <= NAME_BYTES_MAX);
        first.filter(|first| pattern::matches(publication.topic, first)).unwrap_or(publication.topic)
    }

    /// Checks that a link may use a command of administrators.
    pub(super) fn check_administration(&self, link: LinkId, verb: Verb) -> Result<(), Forbidden> {
        let open = &self.links[&link];
        let is_in_reach = verb != Verb::Operate || open.grant.tenant.is_none();
        let Some(Authority { has_tenants, .. }) = &self.authority else {
            let is_admin = open.grant.level == Level::Administer || self.is_listed_admin(link);
            return if is_admin && is_in_reach { Ok(()) } else { Err(Forbidden("unauthorized".into())) };
        };
        if let Some(principal) = self.principal(open.peer) {
            // A name in the list counts like the role, so a Deny wins over it.
            let (access, operation, resource) = verb.about("");
            let is_denied = || matches!(principal.rights().why(access, operation, resource), Reason::Denied(_));
            if is_in_reach && self.is_listed_admin(link) && !principal.is_revoked() && !is_denied() {
                return Ok(());
            }
            if verb == Verb::Operate && !principal.is_operator() && (*has_tenants || !principal.has_role(access)) {
                return Err(Forbidden(
                    "this command affects all tenants: it needs an operator, and no rule gives that".into(),
                ));
            }
        }
        self.check(open.peer, verb, "")
    }

    /// The open links, for [`review_link`](Self::review_link).
    #[must_use]
    pub fn open_links(&self) -> Vec<LinkId> {
        self.links.keys().copied().collect()
    }

    /// Brings a link up to date after a change of the users. Nothing forbidden gets through before that.
    pub fn review_link(&mut self, link: LinkId, now_ms: u64) {
        self.now_ms = now_ms;
        let Some(open) = self.links.get_mut(&link) else { return };
        let (key, Some(actor)) = (open.peer, &mut open.actor) else { return };
        if actor.principal.is_revoked() {
            return self.close(link, close_code::TOKEN_ENDED, "its user or its credential was removed");
        }
        if !actor.has_gap.get() {
            actor.rights = actor.principal.rights();
        }
        // Tables are exchanged at the login only. Of the brokers below, only ours dial again, and only they name a store.
        let peer = &self.peers[key];
        let comes_back = !peer.is_broker || peer.upstream.is_some() || peer.store.is_some();
        if comes_back && actor.rights != actor.principal.rights() {
            return self.close(link, close_code::NORMAL, "its rules have changed: log in again to exchange all topics");
        }
        self.report_presence(key);
    }

    /// The names whose keys stored users have registered, for [`review_key`](Self::review_key).
    #[must_use]
    pub fn keys_of_users(&self) -> Vec<Arc<str>> {
        let of_users = self.access.keys.iter().filter(|(_, registration)| registration.is_of_stored_user());
        of_users.map(|(name, _)| Arc::clone(name)).collect()
    }

    /// Removes the key of a name if its user is gone. Returns what has to be stored then.
    pub fn review_key(&mut self, name: &str) -> Option<StatePart> {
        let (users, identity) = (&self.authority.as_ref()?.users, self.access.keys.get(name)?.grant.identity.as_ref()?);
        let proof = identity.proof.as_ref()?;
        // A table from before the user was added does not say that it is gone.
        let is_gone = users.table().version(proof.tenant) >= proof.user_id
            && users.of_registration(proof.tenant, identity.subject.as_deref()?, proof.user_id).is_none();
        is_gone.then(|| {
            self.access.keys.remove(name);
            StatePart::key(name, None)
        })
    }
}
