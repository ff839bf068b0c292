//! The sequence numbers of messages. An engine assigns each number only once, so an outdated id or claim never matches
//! another message.
//!
//! A push takes the next numbers up. Messages that are adopted from another engine may have to go in front of messages
//! whose ids clients already know, so they take the next numbers down. Numbering therefore starts in the middle of the
//! range, at [`FIRST`]. Ids show the distance from there: the engine's first push is 0, and the messages in front of it
//! count down from 18446744073709551615. Clients treat ids as opaque.

/// The sequence number of the engine's first push.
const FIRST: u64 = 1 << 63;

pub(crate) struct Sequences {
    next: u64,
    /// The lowest number assigned so far, or [`FIRST`].
    lowest: u64,
}

impl Sequences {
    pub(crate) const fn new() -> Self {
        Self { next: FIRST, lowest: FIRST }
    }

    /// Assigns `count` consecutive numbers above all others. Returns the first.
    pub(crate) const fn take_above(&mut self, count: u64) -> u64 {
        let first = self.next;
        self.next += count;
        first
    }

    /// Assigns `count` consecutive numbers below all others. Returns the first.
    pub(crate) const fn take_below(&mut self, count: u64) -> u64 {
        self.lowest -= count;
        self.lowest
    }
}

/// Converts a sequence number to the form in ids.
pub(crate) const fn to_id(sequence: u64) -> u64 {
    sequence.wrapping_sub(FIRST)
}

/// Converts the number in an id back to the sequence number.
pub(crate) const fn from_id(number: u64) -> u64 {
    number.wrapping_add(FIRST)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_are_consecutive_and_above_or_below_all_others() {
        let mut sequences = Sequences::new();
        assert_eq!([sequences.take_above(3), sequences.take_above(1)].map(to_id), [0, 3]);
        assert_eq!([sequences.take_below(2), sequences.take_below(1)].map(to_id), [u64::MAX - 1, u64::MAX - 2]);
        assert_eq!(to_id(sequences.take_above(1)), 4);
        for sequence in [0, 1, FIRST - 1, FIRST, u64::MAX] {
            assert_eq!(from_id(to_id(sequence)), sequence);
        }
    }
}
