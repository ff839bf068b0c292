//! Where a push goes in a queue whose Kafka partitions are the ones with numbers for names.

use super::request::index_of;
use crate::options::{Indexing, TopicOptions};

/// What Kafka's clients get if a push names a partition that they do not see.
pub const HIDDEN_WARNING: &str = "Kafka's consumers do not get this: name a numbered partition, such as \"0\", or give \
                                  the queue the option kafkaPartitioner=hash";

/// Where the messages for a partition's name go.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Routing {
    /// To that partition.
    #[default]
    AsNamed,
    /// To that partition, which Kafka's consumers do not see.
    Hidden,
    /// To the numbered partition with this index.
    Hashed(u32),
}

impl Routing {
    /// That of a name. It is hashed as Java's producer hashes a key, so both go to the same partition.
    #[must_use]
    pub fn of(topic: &TopicOptions, partition: &str) -> Self {
        match (topic.indexing, topic.hashes_names) {
            (Some(Indexing::Ranked), _) | (None, false) => Self::AsNamed,
            _ if index_of(partition).is_some() => Self::AsNamed,
            (_, false) => Self::Hidden,
            (_, true) => {
                Self::Hashed((murmur2(partition.as_bytes()) & 0x7fff_ffff) % topic.partitions.unwrap_or(1).max(1))
            }
        }
    }
}

/// `MurmurHash2` with Kafka's seed.
fn murmur2(bytes: &[u8]) -> u32 {
    const FACTOR: u32 = 0x5bd1_e995;
    let (words, rest) = bytes.as_chunks();
    let mut hash = 0x9747_b28c ^ bytes.len() as u32;
    for &word in words {
        let word = u32::from_le_bytes(word).wrapping_mul(FACTOR);
        hash = hash.wrapping_mul(FACTOR) ^ (word ^ word >> 24).wrapping_mul(FACTOR);
    }
    if !rest.is_empty() {
        hash = (hash ^ rest.iter().rev().fold(0, |word, &byte| word << 8 | u32::from(byte))).wrapping_mul(FACTOR);
    }
    hash = (hash ^ hash >> 13).wrapping_mul(FACTOR);
    hash ^ hash >> 15
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_hashed_as_kafka_hashes_keys() {
        let hashes = ["21", "foobar", "abc"].map(|name| murmur2(name.as_bytes()).cast_signed());
        assert_eq!(hashes, [-973_932_308, -790_332_482, 479_470_107]);
    }
}
