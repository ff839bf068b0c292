//! Checks the form of a batch's records while they pass in pieces of any size, as a decoder puts them out.
//!
//! A record is a row of varints, some of which say how many bytes follow. The scanner reads the varints and skips the
//! bytes, so it holds nothing of a record, however large that is. [`batch`](super::batch) has the format.
//!
//! An ordinary record that lies within one piece takes a shortcut. All others, and so all faults, go byte by byte.

use super::compression::DecodeError;

/// What a scan tells of a record.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RecordOutline {
    /// Its place in the batch, from 0.
    pub index: u32,
    /// The place that it claims to have.
    pub offset_delta: i64,
    /// Its timestamp in milliseconds since 1970, or [`NO_TIME`](super::batch::NO_TIME).
    pub time_ms: i64,
    /// Whether its key is not null.
    pub has_key: bool,
}

/// The varints of a record, in their order.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum Field {
    #[default]
    Length,
    TimeDelta,
    OffsetDelta,
    KeyLength,
    ValueLength,
    HeaderCount,
    HeaderNameLength,
    HeaderValueLength,
}

impl Field {
    /// Consumers fail at a varint that is longer than its type needs.
    fn bits(self) -> u32 {
        if self == Self::TimeDelta { 64 } else { 32 }
    }
}

/// Where a scan is.
#[derive(Default)]
pub(super) struct Scanner {
    /// From the batch's header.
    count: u32,
    base_time_ms: i64,
    /// What is known of the current record.
    record: RecordOutline,
    headers_left: u64,
    /// The bytes of the record that no field has claimed yet.
    unclaimed_bytes: u64,
    /// The next varint, and the bytes to skip before it.
    field: Field,
    skip_bytes: u64,
    /// What has been read of that varint.
    varint: u64,
    varint_bits: u32,
}

impl Scanner {
    pub(super) fn new(count: u32, base_time_ms: i64) -> Self {
        Self { count, base_time_ms, ..Self::default() }
    }

    /// Reads the next piece. Calls `each` for every record whose last varint is in it.
    pub(super) fn push(&mut self, mut piece: &[u8], mut each: impl FnMut(RecordOutline)) -> Result<(), DecodeError> {
        loop {
            let skipped = self.skip_bytes.min(piece.len() as u64);
            self.skip_bytes -= skipped;
            piece = &piece[skipped as usize..];
            if self.field == Field::Length && self.varint_bits == 0 {
                while self.record.index < self.count
                    && let Some((record, rest)) = self.whole_record(piece)
                {
                    each(record);
                    self.record.index += 1;
                    piece = rest;
                }
            }
            let Some((&byte, rest)) = piece.split_first() else { return Ok(()) };
            piece = rest;
            if self.record.index == self.count {
                return Err(DecodeError::Count);
            }
            let Some((value, length)) = self.add_to_varint(byte)? else { continue };
            self.field = self.take_field(value, length).ok_or(DecodeError::Record(self.record.index))?;
            if self.field == Field::Length {
                each(self.record);
                self.record.index += 1;
            }
        }
    }

    /// The record at the start of `piece` and what follows it, if it is whole, well formed, and has short varints.
    #[inline]
    fn whole_record<'a>(&self, mut piece: &'a [u8]) -> Option<(RecordOutline, &'a [u8])> {
        let length = usize::try_from(short_varint(&mut piece)?).ok()?;
        let (record, rest) = piece.split_at_checked(length)?;
        let fields = &mut record.get(1..)?;
        let (time_ms, offset_delta) = (self.base_time_ms.wrapping_add(short_varint(fields)?), short_varint(fields)?);
        let has_key = skip_nullable(fields)?;
        skip_nullable(fields)?;
        for _ in 0..u64::try_from(short_varint(fields)?).ok()? {
            skip_nullable(fields).filter(|&has_name| has_name)?;
            skip_nullable(fields)?;
        }
        fields.is_empty().then_some((RecordOutline { index: self.record.index, offset_delta, time_ms, has_key }, rest))
    }

    /// Checks that the last piece has ended with the last record.
    pub(super) fn finish(&self) -> Result<(), DecodeError> {
        match (self.field, self.skip_bytes, self.varint_bits) {
            (Field::Length, 0, 0) if self.record.index == self.count => Ok(()),
            (Field::Length, 0, 0) => Err(DecodeError::Count),
            // The value of the last header is cut short.
            (Field::Length, 1.., _) => Err(DecodeError::Record(self.record.index - 1)),
            _ => Err(DecodeError::Record(self.record.index)),
        }
    }

    /// Returns the value and the length of the varint, if this byte is its last.
    #[inline]
    fn add_to_varint(&mut self, byte: u8) -> Result<Option<(i64, u64)>, DecodeError> {
        let bits_left = self.field.bits() - self.varint_bits;
        if bits_left < 7 && byte >> bits_left != 0 {
            return Err(DecodeError::Varint(self.record.index));
        }
        let (raw, bits) = (self.varint | u64::from(byte & 0x7f) << self.varint_bits, self.varint_bits + 7);
        if byte >= 0x80 {
            (self.varint, self.varint_bits) = (raw, bits);
            return Ok(None);
        }
        (self.varint, self.varint_bits) = (0, 0);
        Ok(Some(((raw >> 1) as i64 ^ -((raw & 1) as i64), u64::from(bits / 7))))
    }

    /// Takes the value of the current field, whose varint has this length. Returns the next field, or `None` if the
    /// record is malformed.
    #[inline]
    fn take_field(&mut self, value: i64, length: u64) -> Option<Field> {
        let size = u64::try_from(value).ok();
        let nullable_size = if value == -1 { Some(0) } else { size };
        let (next, skip_bytes) = match self.field {
            // One byte of attributes follows.
            Field::Length => {
                self.unclaimed_bytes = length + size?;
                (Field::TimeDelta, 1)
            }
            Field::TimeDelta => {
                self.record.time_ms = self.base_time_ms.wrapping_add(value);
                (Field::OffsetDelta, 0)
            }
            Field::OffsetDelta => {
                self.record.offset_delta = value;
                (Field::KeyLength, 0)
            }
            Field::KeyLength => {
                self.record.has_key = value >= 0;
                (Field::ValueLength, nullable_size?)
            }
            Field::ValueLength => (Field::HeaderCount, nullable_size?),
            Field::HeaderCount => (self.expect_headers(size?), 0),
            Field::HeaderNameLength => (Field::HeaderValueLength, size?),
            Field::HeaderValueLength => (self.expect_headers(self.headers_left - 1), nullable_size?),
        };
        self.skip_bytes = skip_bytes;
        self.unclaimed_bytes = self.unclaimed_bytes.checked_sub(length + skip_bytes)?;
        (next != Field::Length || self.unclaimed_bytes == 0).then_some(next)
    }

    #[inline]
    fn expect_headers(&mut self, count: u64) -> Field {
        self.headers_left = count;
        if count == 0 { Field::Length } else { Field::HeaderNameLength }
    }
}

/// Takes a zigzag varint of at most four bytes, which fits every field.
#[inline]
fn short_varint(bytes: &mut &[u8]) -> Option<i64> {
    let mut raw = 0;
    for shift in [0, 7, 14, 21] {
        let byte = *bytes.split_off_first()?;
        raw |= i64::from(byte & 0x7f) << shift;
        if byte < 0x80 {
            return Some(raw >> 1 ^ -(raw & 1));
        }
    }
    None
}

/// Skips bytes behind their length. Returns `false` for null.
#[inline]
fn skip_nullable(bytes: &mut &[u8]) -> Option<bool> {
    match short_varint(bytes)? {
        -1 => Some(false),
        length => bytes.split_off(..usize::try_from(length).ok()?).map(|_| true),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// With the key `k`, the value `v` and no headers; then 200 ms later with no key, no value and two headers.
    const TWO_RECORDS: &[u8] = b"\x10\0\0\0\x02k\x02v\0\x1c\0\x90\x03\x02\x01\x01\x04\x02a\x01\x02b\x02c";

    fn scan(bytes: &[u8], count: u32, piece_bytes: usize) -> Result<Vec<RecordOutline>, DecodeError> {
        let (mut scanner, mut records) = (Scanner::new(count, 1000), Vec::new());
        bytes.chunks(piece_bytes).try_for_each(|piece| scanner.push(piece, |record| records.push(record)))?;
        scanner.finish().map(|()| records)
    }

    #[test]
    fn records_are_found_however_the_bytes_are_split() {
        let expected = [
            RecordOutline { index: 0, offset_delta: 0, time_ms: 1000, has_key: true },
            RecordOutline { index: 1, offset_delta: 1, time_ms: 1200, has_key: false },
        ];
        for piece_bytes in 1..=TWO_RECORDS.len() {
            assert_eq!(scan(TWO_RECORDS, 2, piece_bytes).unwrap(), expected);
        }
    }

    #[test]
    fn the_shortcut_changes_no_verdict() {
        for (at, byte) in (0..TWO_RECORDS.len()).flat_map(|at| (0..=u8::MAX).map(move |byte| (at, byte))) {
            let mut bytes = TWO_RECORDS.to_vec();
            bytes[at] = byte;
            assert_eq!(scan(&bytes, 2, bytes.len()), scan(&bytes, 2, 1), "{bytes:?}");
        }
    }

    #[test]
    fn the_records_must_end_with_the_bytes_and_with_the_count() {
        for length in 0..TWO_RECORDS.len() {
            assert!(scan(&TWO_RECORDS[..length], 2, 3).is_err(), "cut at {length}");
        }
        for (bytes, count) in [(TWO_RECORDS, 1), (TWO_RECORDS, 3), (&[TWO_RECORDS, b"\0"].concat(), 2)] {
            assert_eq!(scan(bytes, count, 3), Err(DecodeError::Count));
        }
    }

    #[test]
    fn the_fields_of_a_record_must_fill_its_length() {
        let malformed: [&[u8]; 6] = [
            b"\x0a\0\0\0\x01\x01\0",
            b"\x0e\0\0\0\x01\x01\0\0",
            b"\x01\0\0\0\x01\x01\0",
            // A key of length -2, -1 headers, and a header without a name.
            b"\x0c\0\0\0\x03\x01\0",
            b"\x0c\0\0\0\x01\x01\x01",
            b"\x10\0\0\0\x01\x01\x02\x01\x01",
        ];
        for bytes in malformed {
            assert_eq!(scan(bytes, 1, 100), Err(DecodeError::Record(0)), "{bytes:?}");
        }
    }

    #[test]
    fn a_varint_may_be_padded_only_to_the_length_of_its_type() {
        assert!(scan(b"\x8c\x80\x80\x80\0\0\0\0\x01\x01\0", 1, 100).is_ok());
        assert_eq!(scan(b"\x8c\x80\x80\x80\x80\0\0\0\0\x01\x01\0", 1, 100), Err(DecodeError::Varint(0)));
        assert!(scan(b"\x1e\0\xff\xff\xff\xff\xff\xff\xff\xff\xff\x01\0\x01\x01\0", 1, 100).is_ok());
    }
}
