//! A rule, the resources that rules are about, and filters that select rules.

use std::{borrow::Cow, fmt, net::IpAddr};

use serde::{Deserialize, Serialize};

use super::{Operation, Pattern, Permission, ResourceType};

/// The only name of a cluster.
pub const CLUSTER_NAME: &str = "kafka-cluster";

/// How the names of keys begin. Only rules that begin so match keys, and they match no queue.
pub const KEY_PREFIX: &str = "$kv/";

/// The name, host or user that stands for all.
pub(super) const WILDCARD: &str = "*";

/// The longest principal, host or name in a rule.
const TEXT_BYTES_MAX: usize = 1024;

/// Something that a request uses.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Resource<'a> {
    /// A queue of either kind, or a Rembus topic.
    Topic(&'a str),
    /// A key: its namespace and its name. Rules know it as the topic `$kv/NAMESPACE/KEY`.
    Key(&'a str, &'a str),
    /// A consumer group.
    Group(&'a str),
    /// A transactional id.
    TransactionalId(&'a str),
    /// The tenant.
    Cluster,
}

impl<'a> Resource<'a> {
    /// The resource that people mean by a type and a name. A topic that is named like a key is that key.
    #[must_use]
    pub fn named(resource_type: ResourceType, name: &'a str) -> Self {
        match resource_type {
            ResourceType::Topic => match name.strip_prefix(KEY_PREFIX).and_then(|rest| rest.split_once('/')) {
                Some((namespace, key)) => Self::Key(namespace, key),
                None => Self::Topic(name),
            },
            ResourceType::Group => Self::Group(name),
            ResourceType::TransactionalId => Self::TransactionalId(name),
            ResourceType::Cluster => Self::Cluster,
        }
    }

    /// Its type in rules.
    #[must_use]
    pub fn resource_type(self) -> ResourceType {
        match self {
            Self::Topic(_) | Self::Key(..) => ResourceType::Topic,
            Self::Group(_) => ResourceType::Group,
            Self::TransactionalId(_) => ResourceType::TransactionalId,
            Self::Cluster => ResourceType::Cluster,
        }
    }

    /// Its name in rules.
    #[must_use]
    pub fn name(self) -> Cow<'a, str> {
        match self {
            Self::Topic(name) | Self::Group(name) | Self::TransactionalId(name) => name.into(),
            Self::Key(namespace, key) => format!("{KEY_PREFIX}{namespace}/{key}").into(),
            Self::Cluster => CLUSTER_NAME.into(),
        }
    }
}

/// As in `Topic "orders"`.
impl fmt::Display for Resource<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Cluster => f.write_str("Cluster"),
            _ => write!(f, "{} {:?}", self.resource_type(), self.name()),
        }
    }
}

/// Allows or denies an operation on some resources to a principal. Rules are sorted by their resources first.
#[derive(Clone, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Rule {
    /// The type of the resources.
    pub resource_type: ResourceType,
    /// How their names are compared.
    pub pattern: Pattern,
    /// What they are compared with.
    pub name: String,
    /// `User:NAME`, or `User:*` for everybody. Other types match nobody.
    pub principal: String,
    /// The client's IP address, or `*`. Anything else matches nobody.
    pub host: String,
    /// The operation.
    pub operation: Operation,
    /// Whether it is allowed or denied.
    pub permission: Permission,
}

impl Rule {
    /// The name in its principal, if that is a user.
    pub(super) fn user(&self) -> Option<&str> {
        self.principal.strip_prefix("User:")
    }

    pub(super) fn is_for_keys(&self) -> bool {
        self.resource_type == ResourceType::Topic && self.name.starts_with(KEY_PREFIX)
    }

    pub(super) fn is_for_all_names(&self) -> bool {
        self.pattern == Pattern::Literal && self.name == WILDCARD
    }

    /// Whether it has a say on this operation from this address.
    pub(super) fn applies(&self, operation: Operation, host: Option<IpAddr>) -> bool {
        let is_implied = self.permission == Permission::Allow && self.operation.implies(operation);
        let is_from_host = |host: IpAddr| self.address() == Some(host.to_canonical());
        (self.operation == operation || self.operation == Operation::All || is_implied)
            && (self.host == WILDCARD || host.is_some_and(is_from_host))
    }

    fn address(&self) -> Option<IpAddr> {
        self.host.parse().ok().map(|address: IpAddr| address.to_canonical())
    }

    /// A sentence for whoever stores or lists it, if it matches less than it seems to.
    #[must_use]
    pub fn warning(&self) -> Option<String> {
        let is_padded = |text: &str| text.trim() != text;
        let cause = match self.user() {
            None => "matches nobody: a principal is User:NAME or User:*",
            _ if self.host != WILDCARD && self.address().is_none_or(|address| address.is_unspecified()) => {
                "matches nobody: a host is * or the IP address of one client, not a range or a name"
            }
            Some(user) if user != WILDCARD && user.contains(WILDCARD) => {
                "takes the * in its principal literally: only User:* is a wildcard"
            }
            _ if self.name.contains(WILDCARD) && !self.is_for_all_names() => {
                "takes the * in its name literally: use a prefixed rule without it, or the literal name * for all"
            }
            _ if self.is_for_keys() && self.pattern == Pattern::Literal && self.name.ends_with('/') => {
                "does not match the keys below its name: use a prefixed rule"
            }
            Some(user) if is_padded(user) || is_padded(&self.name) => "takes the spaces around a name literally",
            Some(_) => return None,
        };
        Some(format!("the rule `{self}` {cause}"))
    }

    /// What is wrong with it, if it cannot be stored.
    pub(super) fn flaw(&self) -> Option<String> {
        if [&self.name, &self.principal, &self.host].iter().any(|text| text.len() > TEXT_BYTES_MAX) {
            Some(format!("a rule's name, principal and host may have {TEXT_BYTES_MAX} bytes each"))
        } else if self.name.is_empty() {
            Some("a rule needs the name of a resource, or * for all".to_owned())
        } else if self.resource_type == ResourceType::Cluster && self.name != CLUSTER_NAME {
            Some(format!("the only name of a cluster is {CLUSTER_NAME}"))
        } else if !self.principal.contains(':') {
            Some(format!("the principal {:?} has no type: write User:NAME", self.principal))
        } else {
            None
        }
    }
}

/// As in `Allow User:ann Read on Topic "orders"`.
impl fmt::Display for Rule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { resource_type, name, principal, operation, permission, .. } = self;
        let prefixed = if self.pattern == Pattern::Prefixed { "prefix " } else { "" };
        write!(f, "{permission} {} {operation} on {resource_type} {prefixed}{name:?}", principal.escape_debug())?;
        if self.host != WILDCARD {
            write!(f, " from {}", self.host.escape_debug())?;
        }
        Ok(())
    }
}

/// How a filter compares its name with those of rules.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum NameMatch {
    /// The rule has exactly that name, with either pattern.
    #[default]
    Any,
    /// It has exactly that name, and this pattern.
    Only(Pattern),
    /// It applies to a resource of that name.
    Applies,
}

/// Selects rules. `None` matches anything.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[expect(missing_docs, reason = "the fields of a rule")]
pub struct RuleFilter {
    pub resource_type: Option<ResourceType>,
    pub pattern: NameMatch,
    pub name: Option<String>,
    pub principal: Option<String>,
    pub host: Option<String>,
    pub operation: Option<Operation>,
    pub permission: Option<Permission>,
}

impl RuleFilter {
    /// Whether it selects this rule.
    #[must_use]
    pub fn matches(&self, rule: &Rule) -> bool {
        fn is<T: PartialEq>(wanted: &Option<T>, value: &T) -> bool {
            wanted.as_ref().is_none_or(|wanted| wanted == value)
        }
        let has_name = match (self.pattern, &self.name) {
            (NameMatch::Only(pattern), name) => rule.pattern == pattern && is(name, &rule.name),
            (NameMatch::Applies, Some(name)) if rule.pattern == Pattern::Prefixed => name.starts_with(&rule.name),
            (NameMatch::Applies, Some(_)) if rule.is_for_all_names() => true,
            (_, name) => is(name, &rule.name),
        };
        has_name
            && is(&self.resource_type, &rule.resource_type)
            && is(&self.principal, &rule.principal)
            && is(&self.host, &rule.host)
            && is(&self.operation, &rule.operation)
            && is(&self.permission, &rule.permission)
    }
}
