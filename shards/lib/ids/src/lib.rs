//! The names of tenants, queues, partitions and consumer groups, as every protocol and every layer uses them.
//!
//! These types do not check the names of queues, partitions and groups. Each protocol does that before it makes a key.

use std::fmt;

/// A tenant: the first part of every queue's key.
#[derive(Copy, Clone, Eq, PartialEq, Hash, Ord, PartialOrd, Debug)]
pub struct TenantId(
    /// The UUID's sixteen bytes, in the order of its text.
    pub [u8; 16],
);

impl TenantId {
    /// The tenant of requests that name none: `00000000-0000-0000-0000-000000000001`.
    pub const DEFAULT: Self = Self([0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 1]);

    /// Parses a hyphenated UUID. Case and surrounding white space do not matter.
    #[must_use]
    pub fn parse(text: &[u8]) -> Option<Self> {
        let text: &[u8; 36] = text.trim_ascii().try_into().ok()?;
        let mut bytes = [0_u8; 16];
        let mut digits = 0;
        for (index, &byte) in text.iter().enumerate() {
            if matches!(index, 8 | 13 | 18 | 23) {
                if byte != b'-' {
                    return None;
                }
                continue;
            }
            let digit = char::from(byte).to_digit(16)? as u8;
            bytes[digits / 2] = bytes[digits / 2] << 4 | digit;
            digits += 1;
        }
        Some(Self(bytes))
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
        let bits = u128::from_be_bytes(self.0);
        let [second, third, fourth] = [80, 64, 48].map(|shift| bits >> shift & 0xffff);
        write!(f, "{:08x}-{second:04x}-{third:04x}-{fourth:04x}-{:012x}", bits >> 96, bits & 0xffff_ffff_ffff)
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
        for bad in ["", "1", "0f8fad5bd9cb469fa16570867728950e", "0f8fad5b-d9cb-469f-a165-70867728950g"] {
            assert_eq!(TenantId::parse(bad.as_bytes()), None, "{bad}");
        }
    }
}
