//! Somebody who has logged in, on a broker with users.

use std::{net::IpAddr, rc::Rc, sync::Arc};

use queen_ids::TenantId;

use super::{
    Flow, Operation, Quota, QuotaName, Reason, Resource, Rights, Table, User, Users, quota,
    rights::{Borrowed, Standing},
    verdicts::Question,
};
use crate::{Access, Credential, Identity, Proof, Roles};

/// A refusal. Its text names what is missing, and no name that the request did not have.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct Forbidden(pub String);

/// Somebody who acts for a tenant. Every answer comes from the shard's latest table, so a connection can keep its
/// principal: once its credential is revoked, it may do nothing.
///
/// Each question has an [`Access`]: the role that allows the request without any rule.
#[derive(Clone, Debug)]
pub struct Principal {
    pub(super) users: Rc<Users>,
    pub(super) identity: Rc<Identity>,
    pub(super) tenant: TenantId,
    pub(super) host: Option<IpAddr>,
}

impl Principal {
    /// The users of its shard.
    #[must_use]
    pub fn users(&self) -> &Rc<Users> {
        &self.users
    }

    /// Its identity as of its login.
    #[must_use]
    pub fn identity(&self) -> &Rc<Identity> {
        &self.identity
    }

    /// The tenant that it acts for.
    #[must_use]
    pub fn tenant(&self) -> TenantId {
        self.tenant
    }

    /// Whether it may do this.
    #[must_use]
    pub fn allows(&self, access: Access, operation: Operation, resource: Resource<'_>) -> bool {
        let decide = || self.standing(&self.users.borrow_table()).decide(access, operation, resource).is_allowed();
        let (question, name) = match resource {
            Resource::Topic(name) => (Question::OnTopic(access, operation), name),
            Resource::Group(name) => (Question::OnGroup(access, operation), name),
            _ => return decide(),
        };
        self.users.verdicts.borrow_mut().get(self, question, name, decide)
    }

    /// The same with a refusal for the client.
    ///
    /// # Errors
    /// It may not.
    pub fn check(&self, access: Access, operation: Operation, resource: Resource<'_>) -> Result<(), Forbidden> {
        let table = self.users.borrow_table();
        let standing = self.standing(&table);
        let cause = match standing.decide(access, operation, resource) {
            Reason::Denied(_) => "a rule denies it",
            Reason::Nothing if self.is_revoked() => "its credential is revoked",
            // A role allows requests, not operations: `write-only` does not allow all that needs Write.
            Reason::Nothing if standing.roles != Roles::NONE => {
                &format!("no rule allows it, and without one this request needs {}", access.requirement())
            }
            Reason::Nothing => "no rule or role allows it",
            _ => return Ok(()),
        };
        let user = self.identity.subject.as_deref().unwrap_or("(no sub)").escape_debug();
        Err(Forbidden(format!("User:{user} needs {operation} on {resource}, but {cause}")))
    }

    /// Checks that it may create a queue. Create on the cluster suffices, even against a Deny on the topic.
    ///
    /// # Errors
    /// It may not.
    pub fn check_create(&self, access: Access, queue: &str) -> Result<(), Forbidden> {
        if self.may_create(access, queue) {
            Ok(())
        } else {
            self.check(access, Operation::Create, Resource::Topic(queue))
        }
    }

    /// The same without the cost of a refusal.
    #[must_use]
    pub fn may_create(&self, access: Access, queue: &str) -> bool {
        let decide = || self.standing(&self.users.borrow_table()).may_create(access, queue);
        self.users.verdicts.borrow_mut().get(self, Question::MayCreate(access), queue, decide)
    }

    /// What it may do now, for other threads and for many questions in a row.
    #[must_use]
    pub fn rights(&self) -> Rights {
        self.standing(&self.users.borrow_table()).to_rights()
    }

    /// Whether it is an operator now.
    #[must_use]
    pub fn is_operator(&self) -> bool {
        self.standing(&self.users.borrow_table()).is_operator
    }

    /// Whether it has a role with this access now.
    #[must_use]
    pub fn has_role(&self, access: Access) -> bool {
        self.standing(&self.users.borrow_table()).roles.allow(access)
    }

    /// Whether its user or its credential was removed. Its connections then have to be closed, as they do when its
    /// identity expires. A password that was replaced does not count.
    #[must_use]
    pub fn is_revoked(&self) -> bool {
        self.identity.proof.as_ref().is_some_and(|proof| self.user(&self.users.borrow_table(), proof).is_none())
    }

    /// The quota that applies to it, if any. Only Kafka's clients have a client id that is not empty.
    #[must_use]
    pub fn quota(&self, flow: Flow, client_id: &str) -> Option<Quota> {
        let table = self.users.has_quotas.get().then(|| self.users.borrow_table())?;
        let table = table.tenant(self.tenant).filter(|table| !table.quotas.is_empty())?;
        let user = self.identity.subject.as_deref().unwrap_or_default();
        let (entity, bytes_per_s) = quota::find(table, flow, user, client_id)?;
        let part = |part: &QuotaName, name| (*part != QuotaName::Absent).then_some(name);
        let meters = self.users.meters();
        // With the rate in its name, a debt from a rate that was set too low ends when that is corrected.
        let name = (self.tenant, flow, part(&entity.user, user), part(&entity.client_id, client_id), bytes_per_s);
        Some(Quota { meters: Arc::clone(meters), meter: meters.meter_of(name), share: None, bytes_per_s })
    }

    /// Its stored user, if that still has the credential.
    fn user<'t>(&self, table: &'t Table, proof: &Proof) -> Option<&'t User> {
        let user = table.user(proof.tenant, self.identity.subject.as_deref()?)?;
        let has_credential = match &proof.credential {
            Credential::ApiKey(id) => user.keys.iter().any(|key| key.id == *id),
            Credential::Password(mechanism) => user.scram(*mechanism).is_some(),
            Credential::Certificate(subject) => user.subjects.iter().any(|listed| **listed == **subject),
            Credential::Registration => true,
        };
        (user.id == proof.user_id && has_credential).then_some(user)
    }

    fn standing<'t>(&self, table: &'t Table) -> Borrowed<'t> {
        let (is_operator, roles) = match &self.identity.proof {
            None => (self.identity.is_operator(), self.identity.roles),
            Some(proof) => match self.user(table, proof) {
                Some(user) if user.is_operator(proof.tenant) => (true, user.roles),
                Some(user) if proof.tenant == self.tenant => (false, user.roles),
                _ => return Borrowed::NOBODY,
            },
        };
        // An unread table may have a Deny.
        if !is_operator && !self.users.are_known() {
            return Borrowed::NOBODY;
        }
        let name = self.identity.subject.as_deref();
        let sets = table.tenant(self.tenant).map_or([None; 2], |table| table.rule_sets(name));
        Standing { is_operator, roles, host: self.host, sets }
    }
}
