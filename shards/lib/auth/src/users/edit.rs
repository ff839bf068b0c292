//! What administrators ask for, and the changes that this takes. Every protocol's edits are checked here.

use std::collections::{BTreeMap, BTreeSet};

use queen_ids::TenantId;

use super::{
    ANONYMOUS, ApiKey, Change, Flow, KeyId, QuotaEntity, QuotaName, Rates, Rule, RuleFilter, SCRAM_ITERATIONS,
    ScramCredential, ScramMechanism, Table, TenantTable, User, rule::WILDCARD, split_login,
};
use crate::{Roles, normalized_subject};

/// The most users of a tenant.
pub const USERS_MAX: usize = 20_000;
/// The most rules of a tenant.
pub const RULES_MAX: usize = 200_000;
/// The most client quotas of a tenant.
pub const QUOTAS_MAX: usize = 20_000;

/// The most API keys of a user, and the most subjects.
const CREDENTIALS_MAX: usize = 16;
const NAME_BYTES_MAX: usize = 255;
/// The longest subject, salt, or name in a quota.
const TEXT_BYTES_MAX: usize = 1024;

/// One thing that an administrator asks for. Where a variant begins with a text, that is the name of a user.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Edit {
    /// Adds a user without roles or credentials. Fails if there is one.
    AddUser(String),
    /// Removes a user with its credentials. Its rules stay.
    RemoveUser(String),
    /// Replaces a user's roles.
    SetRoles(String, Roles),
    /// Replaces the subjects of a user's certificates.
    SetSubjects(String, Vec<String>),
    /// Gives a user another API key.
    AddKey(String, ApiKey),
    /// Takes one away.
    RemoveKey(String, KeyId),
    /// Sets a password for one mechanism. As in Kafka, this adds the user if there is none.
    SetScram(String, ScramCredential),
    /// Removes it. The user stays.
    RemoveScram(String, ScramMechanism),
    /// Adds a rule, unless it is there.
    AddRule(Rule),
    /// Removes the rules that a filter selects.
    RemoveRules(RuleFilter),
    /// Sets a rate in bytes per second, or removes it.
    SetRate(QuotaEntity, Flow, Option<u64>),
}

/// What an edit has done.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Edited {
    /// The rules that [`Edit::RemoveRules`] has selected.
    pub removed: Vec<Rule>,
}

/// Why an edit is refused.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum EditError {
    /// Something in it is not valid.
    #[error("{0}")]
    Invalid(String),
    /// A user's name or credential is not valid.
    #[error("{0}")]
    Unacceptable(String),
    /// The user or credential does not exist.
    #[error("{0}")]
    NotFound(String),
    /// The name or the subject is taken.
    #[error("{0}")]
    Exists(String),
    /// A limit is reached.
    #[error("{0}")]
    Full(String),
    /// It takes an operator.
    #[error("only an operator may {0}")]
    NeedsOperator(&'static str),
    /// Another edit of the same request is refused.
    #[error("not done, because another part of the request is refused")]
    NotAttempted,
}

/// What some edits lead to.
#[derive(Debug)]
pub struct Plan {
    /// What to store as the tenant's next version. Each entry has one change at most.
    pub changes: Vec<Change>,
    /// The outcome of each edit.
    pub outcomes: Vec<Result<Edited, EditError>>,
}

impl Plan {
    /// The same plan if every edit succeeds, and otherwise one that changes nothing.
    #[must_use]
    pub fn all_or_nothing(self) -> Self {
        if self.outcomes.iter().all(Result::is_ok) {
            return self;
        }
        let outcomes = self.outcomes.into_iter().map(|outcome| outcome.and(Err(EditError::NotAttempted)));
        Self { changes: Vec::new(), outcomes: outcomes.collect() }
    }
}

impl Table {
    /// Finds what edits of a tenant lead to, one after the other. The caller has checked that their author may alter the
    /// cluster.
    #[must_use]
    pub fn plan(&self, tenant: TenantId, by_operator: bool, edits: &[Edit]) -> Plan {
        let empty = TenantTable::default();
        let before = self.tenant(tenant).unwrap_or(&empty);
        let mut draft = Draft {
            table: self,
            tenant,
            before,
            by_operator,
            users: BTreeMap::new(),
            user_count: before.users.len(),
            added_rules: BTreeSet::new(),
            removed_rules: BTreeSet::new(),
            quotas: BTreeMap::new(),
        };
        let outcomes = edits.iter().inspect(|_| queen_coop::spend(1)).map(|edit| draft.edit(edit)).collect();
        Plan { changes: draft.into_changes(), outcomes }
    }
}

/// A tenant's table with the edits so far laid over it.
struct Draft<'t> {
    table: &'t Table,
    tenant: TenantId,
    before: &'t TenantTable,
    by_operator: bool,
    users: BTreeMap<String, Option<User>>,
    user_count: usize,
    added_rules: BTreeSet<Rule>,
    removed_rules: BTreeSet<Rule>,
    quotas: BTreeMap<QuotaEntity, Rates>,
}

impl Draft<'_> {
    fn edit(&mut self, edit: &Edit) -> Result<Edited, EditError> {
        match edit {
            Edit::AddUser(name) if self.user(name).is_some() => {
                Err(EditError::Exists(format!("the user {name:?} exists already")))
            }
            Edit::AddUser(name) => self.put_user(name, Some(self.new_user(name)?)),
            Edit::RemoveUser(name) => self.existing_user(name).and_then(|_| self.put_user(name, None)),
            Edit::SetRoles(name, roles) => {
                self.put_user(name, Some(User { roles: *roles, ..self.existing_user(name)? }))
            }
            Edit::SetSubjects(name, subjects) => self.set_subjects(self.existing_user(name)?, subjects),
            Edit::AddKey(name, key) => self.add_key(self.existing_user(name)?, key),
            Edit::RemoveKey(name, id) => {
                let mut user = self.existing_user(name)?;
                let missing = || EditError::NotFound(format!("the user {name:?} has no API key {id}"));
                user.keys.remove(user.keys.iter().position(|key| key.id == *id).ok_or_else(missing)?);
                self.put_user(name, Some(user))
            }
            Edit::SetScram(name, credential) => self.set_scram(name, credential),
            Edit::RemoveScram(name, mechanism) => {
                let mut user = self.existing_user(name)?;
                let missing = || EditError::NotFound(format!("the user {name:?} has no {}", mechanism.name()));
                user.scram.remove(user.scram.iter().position(|it| it.mechanism == *mechanism).ok_or_else(missing)?);
                self.put_user(name, Some(user))
            }
            Edit::AddRule(rule) => self.add_rule(rule),
            Edit::RemoveRules(filter) => return Ok(Edited { removed: self.remove_rules(filter) }),
            Edit::SetRate(entity, flow, rate) => self.set_rate(entity, *flow, *rate),
        }
        .map(|()| Edited::default())
    }

    fn user(&self, name: &str) -> Option<&User> {
        self.users.get(name).map_or_else(|| self.table.user(self.tenant, name), Option::as_ref)
    }

    fn existing_user(&self, name: &str) -> Result<User, EditError> {
        self.user(name).cloned().ok_or_else(|| EditError::NotFound(format!("there is no user {name:?}")))
    }

    fn new_user(&self, name: &str) -> Result<User, EditError> {
        let flaw = if name.is_empty() || name.len() > NAME_BYTES_MAX {
            format!("a user's name has 1 to {NAME_BYTES_MAX} bytes")
        } else if name.trim() != name || name.contains(char::is_control) {
            format!("the name {name:?} has a control character, or a space at an end")
        } else if [WILDCARD, ANONYMOUS, super::user::OPERATOR].contains(&name) {
            format!("the name {name} has a meaning of its own, so no user can have it")
        } else if split_login(name).1 != name {
            format!("the name {name:?} ends in a tenant's id: that is how a user of that tenant logs in")
        } else if self.user_count >= USERS_MAX {
            return Err(EditError::Full(format!("a tenant may have {USERS_MAX} users")));
        } else {
            return Ok(User { name: name.to_owned(), id: self.table.version(self.tenant) + 1, ..User::default() });
        };
        Err(EditError::Unacceptable(flaw))
    }

    fn put_user(&mut self, name: &str, user: Option<User>) -> Result<(), EditError> {
        let before = self.user(name);
        if !self.by_operator && before.into_iter().chain(&user).any(|user| user.is_operator(self.tenant)) {
            return Err(EditError::NeedsOperator("create or change an operator"));
        }
        self.user_count = self.user_count + usize::from(user.is_some()) - usize::from(before.is_some());
        self.users.insert(name.to_owned(), user);
        Ok(())
    }

    fn set_subjects(&mut self, user: User, subjects: &[String]) -> Result<(), EditError> {
        if subjects.len() > CREDENTIALS_MAX {
            return Err(EditError::Full(format!("a user may have {CREDENTIALS_MAX} subjects")));
        }
        for subject in subjects.iter().filter(|subject| !user.subjects.contains(subject)) {
            // All tenants share the certificate authority, so one could claim the certificates of another.
            if !self.by_operator && self.tenant != TenantId::DEFAULT {
                return Err(EditError::NeedsOperator("give a certificate to a user outside the default tenant"));
            }
            if subject.len() > TEXT_BYTES_MAX || subject.starts_with('/') || !subject.contains('=') {
                let message = format!("write a subject as in CN=ann,O=shop, with at most {TEXT_BYTES_MAX} bytes");
                return Err(EditError::Unacceptable(message));
            }
            let is_edited = |(tenant, user): &(_, &User)| *tenant == self.tenant && self.users.contains_key(&user.name);
            let is_own = |(tenant, holder): &(_, &User)| *tenant == self.tenant && holder.name == user.name;
            let normal = normalized_subject(subject).unwrap_or_else(|| subject.clone());
            // The exact spelling wins over another. That may take a certificate from any user, so it is left to operators.
            let is_rival = |listed: &&str| !self.by_operator || (*listed == normal) == (*subject == normal);
            let rivals = self.table.spellings(&normal).into_iter().filter(is_rival);
            let mut holders = rivals.filter_map(|listed| self.table.user_of_subject(listed));
            if holders.any(|holder| !is_edited(&holder) && !is_own(&holder))
                || self.users.values().flatten().any(|other| other.subjects.contains(subject))
            {
                return Err(EditError::Exists(format!("another user has the subject {subject:?}")));
            }
        }
        self.put_user(&user.name.clone(), Some(User { subjects: subjects.to_vec(), ..user }))
    }

    fn add_key(&mut self, mut user: User, key: &ApiKey) -> Result<(), EditError> {
        if user.keys.len() >= CREDENTIALS_MAX {
            // An expired key stays until its place is needed, so that its holder is told why it fails.
            let expired = user.keys.iter().position(|old| old.expires_s.is_some_and(|at_s| at_s <= key.created_s));
            let full = || EditError::Full(format!("a user may have {CREDENTIALS_MAX} API keys: remove one first"));
            user.keys.remove(expired.ok_or_else(full)?);
        }
        user.keys.push(key.clone());
        self.put_user(&user.name.clone(), Some(user))
    }

    fn set_scram(&mut self, name: &str, credential: &ScramCredential) -> Result<(), EditError> {
        if !SCRAM_ITERATIONS.contains(&credential.iterations) {
            let (least, most) = SCRAM_ITERATIONS.into_inner();
            return Err(EditError::Unacceptable(format!("the iterations must be from {least} to {most}")));
        }
        if !(1..=TEXT_BYTES_MAX).contains(&credential.salt.len()) {
            return Err(EditError::Unacceptable(format!("a salt has 1 to {TEXT_BYTES_MAX} bytes")));
        }
        let mut user = self.existing_user(name).or_else(|_| self.new_user(name))?;
        user.scram.retain(|other| other.mechanism != credential.mechanism);
        user.scram.push(credential.clone());
        user.scram.sort_by_key(|credential| credential.mechanism);
        self.put_user(name, Some(user))
    }

    fn add_rule(&mut self, rule: &Rule) -> Result<(), EditError> {
        if let Some(flaw) = rule.flaw() {
            return Err(EditError::Invalid(flaw));
        }
        if self.removed_rules.remove(rule) || self.before.has_rule(rule) || self.added_rules.contains(rule) {
            return Ok(());
        }
        if self.before.rule_count + self.added_rules.len() - self.removed_rules.len() >= RULES_MAX {
            return Err(EditError::Full(format!("a tenant may have {RULES_MAX} rules")));
        }
        self.added_rules.insert(rule.clone());
        Ok(())
    }

    /// As in Kafka, each of several filters reports all stored rules that it selects.
    fn remove_rules(&mut self, filter: &RuleFilter) -> Vec<Rule> {
        let mut removed: Vec<_> = self.before.rules(filter).map(|rule| Rule::clone(rule)).collect();
        self.removed_rules.extend(removed.iter().cloned());
        removed.extend(self.added_rules.extract_if(.., |rule| filter.matches(rule)));
        removed.sort();
        removed
    }

    fn set_rate(&mut self, entity: &QuotaEntity, flow: Flow, rate: Option<u64>) -> Result<(), EditError> {
        let is_too_long = |name: &QuotaName| matches!(name, QuotaName::Named(name) if name.len() > TEXT_BYTES_MAX);
        if *entity == QuotaEntity::default() {
            return Err(EditError::Invalid("a quota needs a user or a client id".to_owned()));
        } else if is_too_long(&entity.user) || is_too_long(&entity.client_id) {
            return Err(EditError::Invalid(format!("a name in a quota may have {TEXT_BYTES_MAX} bytes")));
        } else if rate == Some(0) {
            return Err(EditError::Invalid("a rate must be at least 1 byte per second".to_owned()));
        }
        let known = self.quotas.get(entity).or_else(|| self.before.quotas.get(entity)).copied();
        if known.is_none() && rate.is_some() && self.before.quotas.len() + self.quotas.len() >= QUOTAS_MAX {
            return Err(EditError::Full(format!("a tenant may have {QUOTAS_MAX} client quotas")));
        }
        let mut rates = known.unwrap_or_default();
        *rates.of(flow) = rate;
        self.quotas.insert(entity.clone(), rates);
        Ok(())
    }

    fn into_changes(self) -> Vec<Change> {
        let Self { table, tenant, before, users, added_rules, removed_rules, quotas, .. } = self;
        let users = users.into_iter().filter(|(name, user)| user.as_ref() != table.user(tenant, name));
        let quotas = quotas
            .into_iter()
            .filter(|(entity, rates)| *rates != before.quotas.get(entity).copied().unwrap_or_default());
        users
            .map(|(name, user)| user.map_or(Change::NoUser(name), Change::User))
            .chain(added_rules.into_iter().map(Change::Rule))
            .chain(removed_rules.into_iter().map(Change::NoRule))
            .chain(quotas.map(|(entity, rates)| Change::Quota(entity, rates)))
            .collect()
    }
}
