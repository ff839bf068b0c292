//! Identifiers: UUIDs of queues, partitions and leases, and message ids, which carry their offset.
//!
//! A message id is a version 7 UUID. Its 74 free bits hold the partition's number (34 bits) and the offset (40 bits).
//! It is computed from the segment's row, so messages do not store it, and an ack by message id needs no index.

use std::fmt;

/// A UUID as its 16 bytes.
#[derive(Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord, Default)]
pub struct Uuid(pub [u8; 16]);

/// A queue's id. A queue that is deleted and created again under the same name gets a new one.
pub type QueueId = Uuid;
/// A partition's id.
pub type PartitionId = Uuid;
/// A lease's id, shared by all partitions that one pop claimed.
pub type LeaseId = Uuid;

/// Length of a UUID's text form, in characters.
pub const UUID_TEXT_BYTES: usize = 36;

const OFFSET_BITS: u32 = 40;
const NUMBER_BITS: u32 = 34;

impl Uuid {
    /// Builds a version 7 UUID from a time in milliseconds since 1970 and the lowest 74 of `bits`.
    #[must_use]
    pub const fn v7(ms: u64, bits: u128) -> Self {
        let high = (bits >> 62) & 0xfff;
        let low = bits & ((1 << 62) - 1);
        let time = (ms as u128 & 0xffff_ffff_ffff) << 80;
        Self((time | 7 << 76 | high << 64 | 2 << 62 | low).to_be_bytes())
    }

    /// Parses the canonical form: 8-4-4-4-12 hexadecimal digits, in either case.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        // The library also takes forms without dashes, in braces and as a URN. They have other lengths.
        if text.len() != UUID_TEXT_BYTES {
            return None;
        }
        uuid::Uuid::try_parse(text).ok().map(|id| Self(id.into_bytes()))
    }

    /// The canonical text, in lower case.
    #[must_use]
    pub fn text(self) -> [u8; UUID_TEXT_BYTES] {
        let mut text = [0; UUID_TEXT_BYTES];
        uuid::Uuid::from_bytes(self.0).hyphenated().encode_lower(&mut text);
        text
    }

    /// The time of a version 7 UUID, in milliseconds since 1970. `None` for other versions.
    #[must_use]
    pub fn v7_ms(self) -> Option<u64> {
        let value = u128::from_be_bytes(self.0);
        (value >> 76 & 15 == 7 && value >> 62 & 3 == 2).then_some((value >> 80) as u64)
    }
}

impl fmt::Display for Uuid {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(uuid::Uuid::from_bytes(self.0).hyphenated().encode_lower(&mut [0; UUID_TEXT_BYTES]))
    }
}

impl fmt::Debug for Uuid {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// The id of the message at `offset` in partition `number`, whose timestamp is `stamp_us`.
#[must_use]
pub fn message_id(number: u64, offset: u64, stamp_us: i64) -> Uuid {
    let bits =
        u128::from(number & ((1 << NUMBER_BITS) - 1)) << OFFSET_BITS | u128::from(offset & ((1 << OFFSET_BITS) - 1));
    Uuid::v7(stamp_us.max(0) as u64 / 1000, bits)
}

/// The offset in a message id of partition `number`. `None` for any other text. Does not check the timestamp.
#[must_use]
pub fn offset_of_message_id(id: &str, number: u64) -> Option<u64> {
    let id = Uuid::parse(id)?;
    id.v7_ms()?;
    let value = u128::from_be_bytes(id.0);
    let bits = (value >> 64 & 0xfff) << 62 | value & ((1 << 62) - 1);
    ((bits >> OFFSET_BITS) as u64 == number & ((1 << NUMBER_BITS) - 1))
        .then_some((bits & ((1 << OFFSET_BITS) - 1)) as u64)
}

/// The hash of a transaction id, as a segment's index stores it. Never 0, which marks a message without one.
#[must_use]
pub fn hash_of_id(id: &[u8]) -> u64 {
    xxhash_rust::xxh3::xxh3_64(id).max(1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_message_id_carries_number_and_offset() {
        let id = message_id(12_345, 987_654_321, 1_700_000_000_123_456);
        assert_eq!(id.v7_ms(), Some(1_700_000_000_123));
        assert_eq!(offset_of_message_id(&id.to_string(), 12_345), Some(987_654_321));
        assert_eq!(offset_of_message_id(&id.to_string(), 12_346), None);
    }

    #[test]
    fn uuids_are_parsed_in_either_case_and_printed_in_lower_case() {
        let text = "018F3A5B-7c00-7abc-8def-0123456789AB";
        let id = Uuid::parse(text).expect("a UUID");
        assert_eq!(id.to_string(), text.to_lowercase());
        for bad in [
            "",
            "018F3A5B7c007abc8def0123456789AB",
            "018F3A5B-7c00-7abc-8def-0123456789AG",
            "{18F3A5B-7c00-7abc-8def-0123456789AB",
            "+18F3A5B-7c00-7abc-8def-0123456789AB",
            "018F3A5B7-c00-7abc-8def-0123456789AB",
            "{018F3A5B-7c00-7abc-8def-0123456789AB}",
            "urn:uuid:018F3A5B-7c00-7abc-8def-0123456789AB",
        ] {
            assert_eq!(Uuid::parse(bad), None, "{bad}");
        }
    }

    #[test]
    fn only_version_7_has_a_time() {
        assert_eq!(Uuid::parse("018f3a5b-7c00-4abc-8def-0123456789ab").expect("a UUID").v7_ms(), None);
        assert_eq!(Uuid::v7(5, u128::MAX).v7_ms(), Some(5));
    }
}
