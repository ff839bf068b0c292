//! References: what a segment's row has as its `data` when the body lies in a holder.
//!
//! ```text
//! reference := format:u8 0x02 raw_bytes:varint at:varint sum:u64le
//! ```
//!
//! It begins like a [stored body](queen_model::segment), with form 2. So whatever reads only the format or the size of the
//! messages needs no holder.

use queen_coop as coop;
use queen_model::{
    record::{Reader, put_varint},
    segment::Format,
};
use xxhash_rust::xxh3::{Xxh3Default, xxh3_64};

/// A smaller body always stays in its row, where it fits into the database's page.
pub const BODY_APART_FROM_BYTES: usize = 1536;

const FORM: u8 = 2;

/// Summing this much takes half a budget.
const SUM_STEP_BYTES: usize = 1 << 20;

/// Where a body lies in its holder, and how to recognize it. The row has the holder's number and the body's size.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Reference {
    /// The format of the body's messages.
    pub format: Format,
    /// The size of the messages when they are not compressed.
    pub raw_bytes: u64,
    /// The body's position in a file. 0 in a table, where the segment's key finds it.
    pub at: u64,
    /// The XXH3 of the body in its stored form.
    pub sum: u64,
}

impl Reference {
    /// No reference is longer.
    pub const BYTES_MAX: usize = 2 + 10 + 10 + 8;

    /// The reference to `body`, which is in its stored form and lies at `at`. `None` if it does not begin like a body.
    #[must_use]
    pub fn to(body: &[u8], at: u64) -> Option<Self> {
        let mut reader = Reader(body);
        let (format, form) = (format_of(reader.byte()?)?, reader.byte()?);
        let raw_bytes = reader.varint()?;
        (form != FORM).then(|| Self { format, raw_bytes, at, sum: sum_of(body) })
    }

    /// The `data` of the row.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let mut data = Vec::with_capacity(Self::BYTES_MAX);
        data.extend([self.format as u8, FORM]);
        put_varint(&mut data, self.raw_bytes);
        put_varint(&mut data, self.at);
        data.extend(self.sum.to_le_bytes());
        data
    }

    /// Decodes the `data` of a row. `None` if it is anything but one whole reference, such as an inline body.
    #[must_use]
    pub fn decode(data: &[u8]) -> Option<Self> {
        let [format, FORM, rest @ ..] = data else { return None };
        let mut reader = Reader(rest);
        let (raw_bytes, at) = (reader.varint()?, reader.varint()?);
        let sum = u64::from_le_bytes(reader.0.try_into().ok()?);
        Some(Self { format: format_of(*format)?, raw_bytes, at, sum })
    }

    /// Whether `body` is the one that was written.
    #[must_use]
    pub fn matches(&self, body: &[u8]) -> bool {
        sum_of(body) == self.sum
    }
}

fn format_of(byte: u8) -> Option<Format> {
    [Format::Records, Format::Batches].into_iter().find(|format| *format as u8 == byte)
}

/// The [`sum`](Reference::sum) of a body that consists of these parts.
pub fn checksum<'a>(parts: impl IntoIterator<Item = &'a [u8]>) -> u64 {
    let mut hasher = Xxh3Default::new();
    for step in parts.into_iter().flat_map(|part| part.chunks(SUM_STEP_BYTES)) {
        hasher.update(step);
        spend_on_sum(step);
    }
    hasher.digest()
}

fn sum_of(body: &[u8]) -> u64 {
    if body.len() > SUM_STEP_BYTES {
        return checksum([body]);
    }
    spend_on_sum(body);
    xxh3_64(body)
}

fn spend_on_sum(bytes: &[u8]) {
    coop::spend_bytes(bytes.len() / 10);
}

#[cfg(test)]
mod tests {
    use super::*;

    const REFERENCE: Reference =
        Reference { format: Format::Batches, raw_bytes: 300, at: 4096, sum: 0x0102_0304_0506_0708 };

    /// Stores have these bytes, so they must never change.
    #[test]
    fn the_encoding_is_stable() {
        let data = [2, 2, 0xac, 2, 0x80, 0x20, 8, 7, 6, 5, 4, 3, 2, 1];
        assert_eq!(REFERENCE.encode(), data);
        assert_eq!(Reference::decode(&data), Some(REFERENCE));
        assert_eq!(checksum([]), 0x2d06_8005_38d3_94c2, "the XXH3 of nothing");
    }

    #[test]
    fn the_largest_reference_has_the_maximum_size() {
        let largest = Reference { raw_bytes: u64::MAX, at: u64::MAX, ..REFERENCE };
        assert_eq!(largest.encode().len(), Reference::BYTES_MAX);
        assert_eq!(Reference::decode(&largest.encode()), Some(largest));
    }

    #[test]
    fn anything_but_one_whole_reference_is_rejected() {
        let data = REFERENCE.encode();
        for end in 0..data.len() {
            assert_eq!(Reference::decode(&data[..end]), None, "cut at {end}");
        }
        assert_eq!(Reference::decode(&[&data[..], &[0]].concat()), None);
        for start in [[2, 0], [2, 1], [2, 3], [0, 2], [3, 2]] {
            assert_eq!(Reference::decode(&[&start, &data[2..]].concat()), None, "{start:?}");
        }
    }

    #[test]
    fn the_sum_does_not_depend_on_how_a_body_is_cut() {
        let body: Vec<u8> = [1, 0, 0x88, 0x27].into_iter().chain((0..=255).cycle().take(5000)).collect();
        let reference = Reference::to(&body, 7).unwrap();
        assert_eq!((reference.format, reference.raw_bytes, reference.at), (Format::Records, 5000, 7));
        for part_bytes in [1, 63, 256, 1025, 6000] {
            assert_eq!(checksum(body.chunks(part_bytes)), reference.sum, "parts of {part_bytes}");
        }
        assert!(reference.matches(&body) && !reference.matches(&body[1..]));
        assert_eq!(Reference::to(&reference.encode(), 0), None, "a reference is no body");
    }
}
