//! The users, rules and client quotas of all tenants, and the changes that lead from one version to the next.
//!
//! Versions share what has not changed. Still, making or dropping one takes milliseconds for a tenant with many users, so
//! neither belongs on a shard.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
    sync::Arc,
};

use hashbrown::HashMap;
use queen_ids::TenantId;
use serde::{Deserialize, Serialize};

use super::{
    KeyId, QuotaEntity, QuotaName, Rates, Rights, Rule, RuleFilter, User,
    rights::{Borrowed, Standing},
    rule::WILDCARD,
    rule_set::RuleSet,
};
use crate::{Roles, hash::sha256, subject_text::respelled};

/// A step from one version of a tenant's table to the next. The store keeps the latest change of each
/// [entry](Self::entry), as [JSON](Self::to_json).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Change {
    /// Adds or replaces a user.
    User(User),
    /// Removes the user of this name.
    NoUser(String),
    /// Adds a rule.
    Rule(Rule),
    /// Removes it.
    NoRule(Rule),
    /// Sets the rates of an entity. Without any, it has no quota.
    Quota(QuotaEntity, Rates),
}

impl Change {
    /// Names the user, rule or quota that it is about.
    #[must_use]
    pub fn entry(&self) -> [u8; 32] {
        let removal = match self {
            Self::User(User { name, .. }) | Self::NoUser(name) => Self::NoUser(name.clone()),
            Self::Rule(rule) | Self::NoRule(rule) => Self::NoRule(rule.clone()),
            Self::Quota(entity, _) => Self::Quota(entity.clone(), Rates::default()),
        };
        sha256(removal.to_json().as_bytes())
    }

    /// Whether its entry is gone afterwards. Only brokers that knew the entry need it.
    #[must_use]
    pub fn is_removal(&self) -> bool {
        matches!(self, Self::NoUser(_) | Self::NoRule(_) | Self::Quota(_, Rates { produce: None, consume: None }))
    }

    /// Its form in the store.
    #[must_use]
    pub fn to_json(&self) -> String {
        serde_json::to_string(self).expect("a change is JSON")
    }

    /// Reads that form.
    ///
    /// # Errors
    /// It is damaged.
    pub fn from_json(json: &str) -> serde_json::Result<Self> {
        serde_json::from_str(json)
    }
}

/// The users, rules and client quotas of all tenants.
#[derive(Clone, Debug, Default)]
pub struct Table {
    tenants: HashMap<TenantId, Arc<TenantTable>>,
}

impl Table {
    /// A tenant's part, if it ever had one.
    #[must_use]
    pub fn tenant(&self, tenant: TenantId) -> Option<&TenantTable> {
        self.tenants.get(&tenant).map(|table| &**table)
    }

    /// All parts.
    pub fn tenants(&self) -> impl Iterator<Item = (TenantId, &TenantTable)> {
        self.tenants.iter().map(|(tenant, table)| (*tenant, &**table))
    }

    /// The version of a tenant's part, which is 0 before its first change.
    #[must_use]
    pub fn version(&self, tenant: TenantId) -> u64 {
        self.tenant(tenant).map_or(0, |table| table.version)
    }

    /// Whether no tenant has a user, a rule or a quota.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.tenants.values().all(|table| table.users.is_empty() && table.rule_count == 0 && table.quotas.is_empty())
    }

    /// Whether there is a stored operator with a credential.
    #[must_use]
    pub fn has_operator(&self) -> bool {
        let can_log_in = |user: &User| !(user.keys.is_empty() && user.scram.is_empty() && user.subjects.is_empty());
        let mut users = self.tenant(TenantId::DEFAULT).into_iter().flat_map(TenantTable::users);
        users.any(|user| user.is_operator(TenantId::DEFAULT) && can_log_in(user))
    }

    /// A user.
    #[must_use]
    pub fn user(&self, tenant: TenantId, name: &str) -> Option<&User> {
        self.tenant(tenant)?.users.get(name).map(|user| &**user)
    }

    pub(super) fn user_of_key(&self, tenant: TenantId, id: KeyId) -> Option<&User> {
        self.tenant(tenant)?.by_key.get(&id).map(|user| &**user)
    }

    /// The user that lists the subject of a certificate. Two brokers may have given it to two tenants at once: then all
    /// choose the same.
    pub(super) fn user_of_subject(&self, subject: &str) -> Option<(TenantId, &User)> {
        let users = self.tenants().filter_map(|(tenant, table)| Some((tenant, &**table.by_subject.get(subject)?)));
        users.min_by_key(|(tenant, _)| *tenant)
    }

    /// How users list the subject of a certificate: exactly so first, and then in other spellings.
    pub(super) fn spellings<'t>(&'t self, subject: &'t str) -> Vec<&'t str> {
        let from = (Arc::<str>::from(subject), Arc::<str>::default());
        let of_tenant = |table: &'t Arc<TenantTable>| table.spellings.range(&from..).take_while(|it| *it.0 == *subject);
        let others = BTreeSet::from_iter(self.tenants.values().flat_map(of_tenant).map(|(_, listed)| &**listed));
        self.user_of_subject(subject).map(|_| subject).into_iter().chain(others).collect()
    }

    /// What the principal `User:NAME` may do from an address, with the roles of the stored user if there is one.
    #[must_use]
    pub fn rights_of(&self, tenant: TenantId, name: &str, host: Option<IpAddr>) -> Rights {
        let user = self.user(tenant, name);
        let is_operator = user.is_some_and(|user| user.is_operator(tenant));
        let roles = user.map_or(Roles::NONE, |user| user.roles);
        let sets = self.tenant(tenant).map_or([None; 2], |table| table.rule_sets(Some(name)));
        Borrowed::to_rights(&Standing { is_operator, roles, host, sets })
    }

    /// Applies changes to a tenant's part, which then has this version.
    pub fn apply(&mut self, tenant: TenantId, version: u64, changes: &[Change]) {
        Arc::make_mut(self.tenants.entry(tenant).or_default()).apply(version, changes);
    }

    /// Forgets a tenant's part, so that it can be read anew.
    pub fn clear(&mut self, tenant: TenantId) {
        self.tenants.remove(&tenant);
    }
}

/// The users, rules and client quotas of one tenant.
#[derive(Clone, Debug, Default)]
pub struct TenantTable {
    version: u64,
    pub(super) users: HashMap<Arc<str>, Arc<User>>,
    by_key: HashMap<KeyId, Arc<User>>,
    by_subject: HashMap<Arc<str>, Arc<User>>,
    /// The listed subjects that a certificate spells otherwise, each after that spelling.
    spellings: BTreeSet<(Arc<str>, Arc<str>)>,
    /// By the name of the user. Principals of other types share the set of [`NOBODY`]. A rule for a subject is also in the set
    /// of a certificate's spelling.
    rules: HashMap<Arc<str>, Arc<RuleSet>>,
    /// The set of `User:*` once more, which saves every request a lookup.
    for_everybody: Option<Arc<RuleSet>>,
    pub(super) rule_count: usize,
    pub(super) quotas: BTreeMap<QuotaEntity, Rates>,
    /// The quotas for subjects once more, if a certificate spells those otherwise.
    pub(super) respelled_quotas: BTreeMap<QuotaEntity, Rates>,
}

/// A name that no principal is looked up by.
const NOBODY: &str = "";

impl TenantTable {
    /// Its users, in no order.
    pub fn users(&self) -> impl ExactSizeIterator<Item = &User> {
        self.users.values().map(|user| &**user)
    }

    /// The number of its rules.
    #[must_use]
    pub fn rule_count(&self) -> usize {
        self.rule_count
    }

    /// The rules that a filter selects, in no order. Iterating may pause.
    pub fn rules<'t>(&'t self, filter: &RuleFilter) -> impl Iterator<Item = &'t Arc<Rule>> {
        let only = filter.principal.as_ref().map(|principal| principal.strip_prefix("User:").unwrap_or(NOBODY));
        let all = only.is_none().then(|| self.rules.iter()).into_iter().flatten();
        let sets = all.chain(only.and_then(|name| self.rules.get_key_value(name)));
        let own =
            sets.flat_map(|(name, set)| set.all().iter().filter(move |rule| rule.user().unwrap_or(NOBODY) == &**name));
        own.inspect(|_| queen_coop::spend(1)).filter(|rule| filter.matches(rule))
    }

    /// Its client quotas, sorted.
    pub fn quotas(&self) -> impl Iterator<Item = (&QuotaEntity, &Rates)> {
        self.quotas.iter()
    }

    pub(super) fn has_rule(&self, rule: &Rule) -> bool {
        self.rules.get(rule.user().unwrap_or(NOBODY)).is_some_and(|set| set.contains(rule))
    }

    /// The rules of a user, and those for everybody.
    pub(super) fn rule_sets(&self, name: Option<&str>) -> [Option<&Arc<RuleSet>>; 2] {
        [name.filter(|name| *name != NOBODY).and_then(|name| self.rules.get(name)), self.for_everybody.as_ref()]
    }

    fn apply(&mut self, version: u64, changes: &[Change]) {
        self.version = version;
        let mut rules = HashMap::<&str, BTreeMap<&Rule, bool>>::new();
        for change in changes {
            queen_coop::spend(1);
            match change {
                Change::User(user) => self.put_user(user.clone()),
                Change::NoUser(name) => self.remove_user(name),
                Change::Rule(rule) | Change::NoRule(rule) => {
                    rules.entry(rule.user().unwrap_or(NOBODY)).or_default().insert(rule, !change.is_removal());
                }
                Change::Quota(entity, _) if change.is_removal() => drop(self.quotas.remove(entity)),
                Change::Quota(entity, rates) => drop(self.quotas.insert(entity.clone(), *rates)),
            }
        }
        for (name, changes) in rules {
            if let Some(subject) = respelled(name) {
                self.change_rules(&subject, changes.clone());
            }
            self.rule_count = self.rule_count.saturating_add_signed(self.change_rules(name, changes));
        }
        self.for_everybody = self.rules.get(WILDCARD).cloned();
        if changes.iter().any(|change| matches!(change, Change::Quota(..))) {
            let respell = |(entity, rates): (&QuotaEntity, &Rates)| {
                let QuotaName::Named(user) = &entity.user else { return None };
                Some((
                    QuotaEntity { user: QuotaName::Named(respelled(user)?), client_id: entity.client_id.clone() },
                    *rates,
                ))
            };
            self.respelled_quotas = self.quotas.iter().filter_map(respell).collect();
        }
    }

    /// Returns by how many rules the set has grown.
    fn change_rules(&mut self, name: &str, changes: BTreeMap<&Rule, bool>) -> isize {
        let before = self.rules.remove(name).unwrap_or_default();
        let after = before.with(changes);
        let count = after.all().len();
        queen_coop::spend(1 + count);
        if count > 0 {
            self.rules.insert(name.into(), Arc::new(after));
        }
        count.cast_signed() - before.all().len().cast_signed()
    }

    fn put_user(&mut self, user: User) {
        self.remove_user(&user.name);
        let user = Arc::new(user);
        self.by_key.extend(user.keys.iter().map(|key| (key.id, Arc::clone(&user))));
        self.by_subject.extend(user.subjects.iter().map(|subject| (subject.as_str().into(), Arc::clone(&user))));
        self.spellings.extend(user.subjects.iter().filter_map(|subject| spelling(subject)));
        self.users.insert(user.name.as_str().into(), user);
    }

    fn remove_user(&mut self, name: &str) {
        let Some(user) = self.users.remove(name) else { return };
        for key in &user.keys {
            self.by_key.remove(&key.id);
        }
        // Changes come in any order, so another user may have the subject already.
        for subject in &user.subjects {
            if self.by_subject.get(subject.as_str()).is_some_and(|holder| Arc::ptr_eq(holder, &user)) {
                self.by_subject.remove(subject.as_str());
                if let Some(spelling) = spelling(subject) {
                    self.spellings.remove(&spelling);
                }
            }
        }
    }
}

fn spelling(listed: &str) -> Option<(Arc<str>, Arc<str>)> {
    Some((respelled(listed)?.into(), listed.into()))
}
