//! The one function that decides whether a principal may do something.

use std::{net::IpAddr, sync::Arc};

use super::{Operation, Pattern, Permission, Resource, ResourceType, Rule, rule_set::RuleSet};
use crate::{Access, Roles};

/// What decides a request, in the order of precedence.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Reason<R = Arc<Rule>> {
    /// An operator may do everything.
    Operator,
    /// This rule denies it.
    Denied(R),
    /// A role allows it.
    Role,
    /// This rule allows it.
    Allowed(R),
    /// Nothing allows it.
    Nothing,
}

impl<R> Reason<R> {
    /// Whether the request is allowed.
    #[must_use]
    pub fn is_allowed(&self) -> bool {
        matches!(self, Self::Operator | Self::Role | Self::Allowed(_))
    }
}

/// All that decides about one principal. `S` is how it holds its sets of rules.
#[derive(Clone, Debug, Default)]
pub(super) struct Standing<S> {
    pub(super) is_operator: bool,
    pub(super) roles: Roles,
    /// `None` for a client without an address, whom no rule with a host matches.
    pub(super) host: Option<IpAddr>,
    /// Its own rules, and those for everybody.
    pub(super) sets: [Option<S>; 2],
}

/// A standing that borrows from a table. Making one writes to no memory that shards share.
pub(super) type Borrowed<'t> = Standing<&'t Arc<RuleSet>>;

impl<'t> Borrowed<'t> {
    pub(super) const NOBODY: Self = Self { is_operator: false, roles: Roles::NONE, host: None, sets: [None; 2] };

    pub(super) fn decide(&self, access: Access, operation: Operation, resource: Resource<'_>) -> Reason<&'t Arc<Rule>> {
        if self.is_operator {
            return Reason::Operator;
        }
        let (name, mut denying, mut allowing) = (resource.name(), None, None);
        for set in self.sets.into_iter().flatten() {
            set.about(resource, &name, |rule| {
                if rule.applies(operation, self.host) {
                    (if rule.permission == Permission::Deny { &mut denying } else { &mut allowing })
                        .get_or_insert(rule);
                }
            });
        }
        match (denying, allowing) {
            (Some(rule), _) => Reason::Denied(rule),
            _ if self.has_role_for(access) => Reason::Role,
            (_, Some(rule)) => Reason::Allowed(rule),
            _ => Reason::Nothing,
        }
    }

    /// Whether it is allowed without any role.
    fn allows_by_rule(&self, operation: Operation, resource: Resource<'_>) -> bool {
        Self { roles: Roles::NONE, ..*self }.decide(Access::Admin, operation, resource).is_allowed()
    }

    pub(super) fn may_create(&self, access: Access, queue: &str) -> bool {
        self.decide(access, Operation::Create, Resource::Topic(queue)).is_allowed()
            || self.allows_by_rule(Operation::Create, Resource::Cluster)
    }

    /// What any valid token may do without users takes some role here, or everybody would learn all names.
    fn has_role_for(&self, access: Access) -> bool {
        self.roles != Roles::NONE && self.roles.allow(access)
    }

    /// The rules on this operation for resources of a type, without those for keys.
    fn rules_on(&self, operation: Operation, resource_type: ResourceType) -> impl Iterator<Item = &'t Arc<Rule>> {
        let all = self.sets.into_iter().flatten().flat_map(|set| set.all()).inspect(|_| queen_coop::spend(1));
        all.filter(move |rule| rule.resource_type == resource_type && !rule.is_for_keys())
            .filter(move |rule| rule.applies(operation, self.host))
    }

    fn allows_all(&self, access: Access, operation: Operation, resource_type: ResourceType) -> bool {
        let rules = || self.rules_on(operation, resource_type);
        self.is_operator
            || (rules().all(|rule| rule.permission == Permission::Allow)
                && (self.has_role_for(access) || rules().any(|rule| rule.is_for_all_names())))
    }

    fn may_write_some_topic(&self) -> bool {
        let rules = |permission| {
            self.rules_on(Operation::Write, ResourceType::Topic).filter(move |rule| rule.permission == permission)
        };
        // A Deny covers a prefix only if it is a prefix itself.
        let is_covered = |allow: &Rule| {
            let mut is_covered = false;
            for set in self.sets.into_iter().flatten() {
                set.about(Resource::Topic(&allow.name), &allow.name, |deny| {
                    is_covered |= deny.permission == Permission::Deny
                        && deny.applies(Operation::Write, self.host)
                        && (deny.pattern == Pattern::Prefixed || allow.pattern == Pattern::Literal);
                });
            }
            is_covered
        };
        self.is_operator
            || (!rules(Permission::Deny).any(|rule| rule.is_for_all_names())
                && (self.has_role_for(Access::Push)
                    || rules(Permission::Allow).any(|rule| rule.is_for_all_names() || !is_covered(rule))))
    }

    pub(super) fn to_rights(&self) -> Rights {
        let Self { is_operator, roles, host, sets } = *self;
        Rights(Standing { is_operator, roles, host, sets: sets.map(Option::<&_>::cloned) })
    }
}

/// What a principal may do as of one moment. It can be sent to other threads, to filter lists there. The default may do
/// nothing.
///
/// Each question has an [`Access`]: the role that allows the request without any rule.
#[derive(Clone, Debug, Default)]
pub struct Rights(Standing<Arc<RuleSet>>);

impl Rights {
    fn borrowed(&self) -> Borrowed<'_> {
        let Standing { is_operator, roles, host, ref sets } = self.0;
        Standing { is_operator, roles, host, sets: sets.each_ref().map(Option::as_ref) }
    }

    /// Whether it may do this.
    #[must_use]
    pub fn allows(&self, access: Access, operation: Operation, resource: Resource<'_>) -> bool {
        self.borrowed().decide(access, operation, resource).is_allowed()
    }

    /// The same, whatever its roles are. This is for a right that stands in for another, even against a Deny: otherwise every
    /// role would get around that.
    #[must_use]
    pub fn allows_by_rule(&self, operation: Operation, resource: Resource<'_>) -> bool {
        self.borrowed().allows_by_rule(operation, resource)
    }

    /// Whether it may create a queue. A rule for Create on the cluster suffices, even against a Deny on the topic.
    #[must_use]
    pub fn may_create(&self, access: Access, queue: &str) -> bool {
        self.borrowed().may_create(access, queue)
    }

    /// What decides whether it may do this.
    #[must_use]
    pub fn why(&self, access: Access, operation: Operation, resource: Resource<'_>) -> Reason {
        match self.borrowed().decide(access, operation, resource) {
            Reason::Operator => Reason::Operator,
            Reason::Denied(rule) => Reason::Denied(Arc::clone(rule)),
            Reason::Role => Reason::Role,
            Reason::Allowed(rule) => Reason::Allowed(Arc::clone(rule)),
            Reason::Nothing => Reason::Nothing,
        }
    }

    /// Whether it may do this with every resource of a type, so that a list needs no filter. Keys do not count. This
    /// reads all of its rules, and may pause.
    #[must_use]
    pub fn allows_all(&self, access: Access, operation: Operation, resource_type: ResourceType) -> bool {
        self.borrowed().allows_all(access, operation, resource_type)
    }

    /// Whether there can be a topic that it may write. This reads all of its rules, and may pause.
    #[must_use]
    pub fn may_write_some_topic(&self) -> bool {
        self.borrowed().may_write_some_topic()
    }

    /// Whether one of its rules is for a host, so that a verdict needs the client's address.
    #[must_use]
    pub fn depends_on_host(&self) -> bool {
        !self.0.is_operator && self.0.sets.iter().flatten().any(|set| set.has_hosts())
    }
}

/// Equal rights give the same verdicts. Those from different versions of a principal's rules are never equal.
impl PartialEq for Rights {
    fn eq(&self, other: &Self) -> bool {
        let key = |Self(it): &Self| {
            (it.is_operator, it.roles, it.host, it.sets.each_ref().map(|set| set.as_ref().map(Arc::as_ptr)))
        };
        key(self) == key(other)
    }
}

impl Eq for Rights {}
