//! The words of a rule, with the numbers that Kafka's protocol has for them.

use std::fmt;

use serde::{Deserialize, Serialize};

/// Makes an enum whose values have Kafka's numbers. JSON has their names in camel case.
macro_rules! terms {
    ($(#[doc = $doc:literal])+ $name:ident { $($(#[doc = $meaning:literal])+ $value:ident = $code:literal,)+ }) => {
        $(#[doc = $doc])+
        #[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
        #[serde(rename_all = "camelCase")]
        pub enum $name {
            $($(#[doc = $meaning])+ $value = $code,)+
        }

        impl $name {
            /// Every value.
            pub const ALL: &[Self] = &[$(Self::$value),+];

            /// Its number in Kafka's protocol.
            #[must_use]
            pub const fn code(self) -> i8 {
                self as i8
            }

            /// The value with this number.
            #[must_use]
            pub fn of_code(code: i8) -> Option<Self> {
                Self::ALL.iter().copied().find(|value| value.code() == code)
            }

            /// The value with this name. Case, hyphens and underscores do not matter.
            #[must_use]
            pub fn of_name(name: &str) -> Option<Self> {
                let name = name.replace(['-', '_'], "");
                Self::ALL.iter().copied().find(|value| value.to_string().eq_ignore_ascii_case(&name))
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                fmt::Debug::fmt(self, f)
            }
        }
    };
}

terms! {
    /// What a principal does with a resource.
    Operation {
        /// In a rule: every operation.
        All = 2,
        /// To consume.
        Read = 3,
        /// To produce.
        Write = 4,
        /// To create a queue.
        Create = 5,
        /// To delete it, or what it holds.
        Delete = 6,
        /// To change the number of partitions. For the cluster: to change users and rules.
        Alter = 7,
        /// To see that it exists, and its counts.
        Describe = 8,
        /// To act as a broker.
        ClusterAction = 9,
        /// To read options.
        DescribeConfigs = 10,
        /// To change options.
        AlterConfigs = 11,
        /// To get a producer id.
        IdempotentWrite = 12,
    }
}

terms! {
    /// The kind of resource that a rule is about.
    ResourceType {
        /// A queue of either kind, the Rembus topic of that name, or a key.
        Topic = 2,
        /// A consumer group, or the name of a Rembus component.
        Group = 3,
        /// The tenant.
        Cluster = 4,
        /// A Kafka producer's `transactional.id`.
        TransactionalId = 5,
    }
}

terms! {
    /// How a rule's name is compared.
    Pattern {
        /// As a whole. The name `*` matches all.
        Literal = 3,
        /// As the beginning of a name.
        Prefixed = 4,
    }
}

terms! {
    /// What a rule says.
    Permission {
        /// Refuses, whatever else allows.
        Deny = 2,
        /// Allows, unless another rule refuses.
        Allow = 3,
    }
}

impl Operation {
    /// Whether a rule that allows this operation also allows the other.
    pub(super) fn implies(self, other: Self) -> bool {
        match other {
            Self::Describe => matches!(self, Self::Read | Self::Write | Self::Delete | Self::Alter),
            Self::DescribeConfigs => self == Self::AlterConfigs,
            _ => false,
        }
    }
}
