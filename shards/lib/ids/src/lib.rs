//! The names of tenants, queues, partitions and consumer groups, as every protocol and every layer uses them.
//!
//! These types do not check the names of queues, partitions and groups. Each protocol does that before it makes a key.

mod ack;
mod call;

use std::fmt;

use uuid::{Uuid, fmt::Hyphenated};

pub use self::ack::{AckOutcome, AckStatus};
pub use self::call::{CallTerms, NoReplyReason};

/// A tenant: the first part of every queue's key.
#[derive(Copy, Clone, Eq, PartialEq, Hash, Ord, PartialOrd, Debug)]
pub struct TenantId(
    /// The UUID's sixteen bytes, in the order of its text.
    pub [u8; 16],
);

impl TenantId {
    /// The tenant of requests that name none: `00000000-0000-0000-0000-000000000001`.
    pub const DEFAULT: Self = Self([0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 1]);

    /// The number by which its bulk work takes turns with that of others. Never 0, which stands for the broker.
    #[must_use]
    pub fn turn_key(self) -> u64 {
        let id = u128::from_be_bytes(self.0);
        (((id >> 64) as u64).wrapping_mul(0x9e37_79b9_7f4a_7c15) ^ id as u64).max(1)
    }

    /// Parses a hyphenated UUID. Case and surrounding white space do not matter.
    #[must_use]
    pub fn parse(text: &[u8]) -> Option<Self> {
        // At other lengths, `uuid` also accepts forms without hyphens, in braces and as a URN.
        let text: &[u8; Hyphenated::LENGTH] = text.trim_ascii().try_into().ok()?;
        Uuid::try_parse_ascii(text).ok().map(|uuid| Self(uuid.into_bytes()))
    }
}

impl Default for TenantId {
    /// [`TenantId::DEFAULT`].
    fn default() -> Self {
        Self::DEFAULT
    }
}

/// The hyphenated UUID in lower case.
impl fmt::Display for TenantId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        Uuid::from_bytes(self.0).hyphenated().fmt(f)
    }
}

/// A queue of a tenant.
#[derive(Clone, Eq, PartialEq, Hash, Ord, PartialOrd, Debug)]
pub struct QueueKey {
    /// The tenant.
    pub tenant: TenantId,
    /// The queue's name.
    pub queue: String,
}

/// A partition of a queue.
#[derive(Clone, Eq, PartialEq, Hash, Ord, PartialOrd, Debug)]
pub struct PartitionKey {
    /// The queue's tenant.
    pub tenant: TenantId,
    /// The queue's name.
    pub queue: String,
    /// The partition's name.
    pub partition: String,
}

/// A consumer group of a queue.
#[derive(Clone, Eq, PartialEq, Hash, Ord, PartialOrd, Debug)]
pub struct GroupKey {
    /// The queue's tenant.
    pub tenant: TenantId,
    /// The queue's name.
    pub queue: String,
    /// The group's name.
    pub group: String,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_tenant_id_round_trips() {
        let text = "0F8fad5b-d9cb-469f-a165-70867728950e";
        let tenant = TenantId::parse(format!(" {text}\t").as_bytes()).expect("a UUID");
        assert_eq!(tenant.to_string(), text.to_lowercase());
        assert_eq!(TenantId::parse(TenantId::DEFAULT.to_string().as_bytes()), Some(TenantId::DEFAULT));
    }

    #[test]
    fn only_the_hyphenated_form_is_a_tenant_id() {
        for bad in [
            "",
            "1",
            "0f8fad5bd9cb469fa16570867728950e",
            "0f8fad5b-d9cb-469f-a165-70867728950g",
            "0f8fad5bd-9cb-469f-a165-70867728950e",
            "+f8fad5b-d9cb-469f-a165-70867728950e",
            "{0f8fad5b-d9cb-469f-a165-70867728950e}",
            "urn:uuid:0f8fad5b-d9cb-469f-a165-70867728950e",
        ] {
            assert_eq!(TenantId::parse(bad.as_bytes()), None, "{bad}");
        }
    }
}
