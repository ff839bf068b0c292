//! Requests for a queue that several brokers use. The *first broker*, which has the client, forwards them to the queue's *home*.
//!
//! Only the store decides what is right, so any broker may serve them instead. If a home does not answer, its requests are in
//! doubt. Their [`Terms`] make it safe to repeat them, and limit what the home can still do when it wakes up.

mod codec;

pub use self::codec::{FORMAT, HomeAnswer, HomeAsk};
use crate::id::{LeaseId, Uuid, hash_of_id};

/// A home takes a request for this long after it was sent, plus the wait of a pop.
pub const VALID_US: i64 = 2_000_000;
/// The most brokers that can be homes.
pub const HOMES_MAX: usize = 63;

/// What a request for such a queue has besides its own fields.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Terms {
    /// A random number. It gives a pop its [tag](LeaseTag), and the messages of a push their [tokens](Self::token).
    pub seed: u64,
    /// The store's time before the first attempt was sent.
    pub sent_us: i64,
    /// The store's time after which no push is planned, and no claim is stored. `None` at the first broker.
    pub until_us: Option<i64>,
    /// Whether a home may have served it already.
    pub is_repeat: bool,
    /// The place among the members of the broker that serves it.
    pub home: u8,
    /// The partitions that a pop is limited to.
    pub share: Option<Share>,
    /// Whether a pop counts towards splitting its group.
    pub may_split: bool,
    /// Whether the client of a pop may not create the queue.
    pub must_exist: bool,
}

impl Terms {
    /// The tag of a pop's lease.
    #[must_use]
    pub fn tag(&self) -> LeaseTag {
        let [a, b, c, d, e, ..] = self.seed.to_le_bytes();
        LeaseTag([0x70 | a & 15, b, 0x80 | self.home.wrapping_add(1) & HOME_BITS, c, d, e])
    }

    /// What a message without a transaction id stores in place of the id's hash, so that a repeat finds it. It is never 0.
    #[must_use]
    pub fn token(&self, index: usize) -> u64 {
        self.seed.wrapping_add(index as u64).wrapping_mul(0x9e37_79b9_7f4a_7c15).max(1)
    }
}

/// The middle of a lease's id: the version and variant of a UUID, the home's place plus one, and 36 random bits. It leads acks to
/// the home, and lets the first broker find a lease that it was never told of.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LeaseTag(pub [u8; 6]);

const TAG_AT: usize = 6;
const HOME_AT: usize = 8;
const HOME_BITS: u8 = 0x3f;

impl LeaseTag {
    /// The tag in an id.
    #[must_use]
    pub fn of(lease: LeaseId) -> Self {
        Self(std::array::from_fn(|at| lease.0[TAG_AT + at]))
    }

    /// Gives a new id a tag, or makes it name no home.
    #[must_use]
    pub fn put(tag: Option<Self>, Uuid(mut id): LeaseId) -> LeaseId {
        match tag {
            Some(Self(tag)) => id[TAG_AT..][..tag.len()].copy_from_slice(&tag),
            None => id[HOME_AT] &= !HOME_BITS,
        }
        Uuid(id)
    }

    /// The place of the member that has granted the lease. It is only a hint: members change, and older brokers' ids are random.
    #[must_use]
    pub fn home(self) -> Option<u8> {
        (self.0[HOME_AT - TAG_AT] & HOME_BITS).checked_sub(1)
    }
}

/// One of several equal parts of a queue's partitions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Share {
    /// Which one, from 0.
    pub index: u8,
    /// How many there are.
    pub count: u8,
}

impl Share {
    /// The one that has a partition.
    #[must_use]
    pub fn of(partition: &str, count: u8) -> Self {
        Self { index: (hash_of_id(partition.as_bytes()) % u64::from(count.max(1))) as u8, count }
    }

    /// Whether it has a partition.
    #[must_use]
    pub fn has(self, partition: &str) -> bool {
        Self::of(partition, self.count) == self
    }
}

/// A broker's sign that it can serve as a home.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Pulse {
    /// A hash of its database, its [`FORMAT`], and those of its settings that clients would notice. Only brokers with the same
    /// one serve each other.
    pub fingerprint: u64,
    /// The store's time, at the earliest.
    pub store_us: i64,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_tagged_lease_keeps_its_time_and_names_its_home() {
        let plain = Uuid::v7(1234, u128::MAX);
        assert_eq!(LeaseTag::of(LeaseTag::put(None, plain)).home(), None);
        for home in 0..HOMES_MAX as u8 {
            let tag = Terms { seed: u64::MAX, home, ..Terms::default() }.tag();
            let lease = LeaseTag::put(Some(tag), plain);
            assert_eq!((lease.v7_ms(), LeaseTag::of(lease), tag.home()), (Some(1234), tag, Some(home)));
        }
    }
}
