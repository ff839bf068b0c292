//! The stored form of spans. All numbers are varints.
//!
//! ```text
//! stored := count span*
//! span   := gap length failures expiries hold      gap: from the end of the span before, or from 0
//! hold   := 0                                      due
//!         | 1 id                                   released; an id has 16 bytes
//!         | 2 time                                 delayed; zigzag microseconds since the time before, or since 1970
//!         | 3 id time length_us                    leased; the length is 0 if it is unknown
//! ```

use std::mem;

use queen_coop as coop;

use super::{Hold, Span};
use crate::{
    id::Uuid,
    record::{Reader, put_varint, put_zigzag},
    row::Lease,
};

const DUE: u8 = 0;
const RELEASED: u8 = 1;
const DELAYED: u8 = 2;
const LEASED: u8 = 3;

pub(super) fn encode(spans: &[Span]) -> Vec<u8> {
    let (mut out, mut end, mut time_us) = (Vec::new(), 0, 0);
    put_varint(&mut out, spans.len() as u64);
    for &Span { from, to, failures, expiries, hold } in spans {
        coop::spend_bytes(size_of::<Span>());
        for number in [from - mem::replace(&mut end, to), to - from, failures.into(), expiries.into()] {
            put_varint(&mut out, number);
        }
        out.push(match hold {
            Hold::Due => DUE,
            Hold::Released(_) => RELEASED,
            Hold::Delayed(_) => DELAYED,
            Hold::Leased(_) => LEASED,
        });
        if let Some(id) = hold.lease_id() {
            out.extend_from_slice(&id.0);
        }
        if let Hold::Delayed(until_us) | Hold::Leased(Lease { until_us, .. }) = hold {
            put_zigzag(&mut out, until_us.wrapping_sub(mem::replace(&mut time_us, until_us)));
        }
        if let Hold::Leased(lease) = hold {
            put_varint(&mut out, lease.length_us.unwrap_or(0).cast_unsigned());
        }
    }
    out
}

/// Reads spans, up to the first that is invalid.
pub(super) struct Decoder<'a> {
    reader: Reader<'a>,
    left: u64,
    end: u64,
    time_us: i64,
}

impl<'a> Decoder<'a> {
    pub(super) fn new(bytes: &'a [u8]) -> Self {
        let mut reader = Reader(bytes);
        let left = if bytes.is_empty() { 0 } else { reader.varint().filter(|&count| count > 0).unwrap_or(u64::MAX) };
        Self { reader, left, end: 0, time_us: 0 }
    }

    /// Whether it has read all spans, and nothing follows them.
    pub(super) fn is_at_end(&self) -> bool {
        self.left == 0 && self.reader.0.is_empty()
    }

    fn id(&mut self) -> Option<Uuid> {
        self.reader.take(16)?.try_into().ok().map(Uuid)
    }

    fn time_us(&mut self) -> Option<i64> {
        self.time_us = self.time_us.wrapping_add(self.reader.zigzag()?);
        Some(self.time_us)
    }
}

impl Iterator for Decoder<'_> {
    type Item = Span;

    fn next(&mut self) -> Option<Span> {
        let left = self.left.checked_sub(1)?;
        coop::spend_bytes(size_of::<Span>());
        let from = self.end.checked_add(self.reader.varint()?)?;
        let to = from.checked_add(self.reader.varint()?).filter(|&to| to > from && i64::try_from(to).is_ok())?;
        let (failures, expiries) = (self.reader.varint()?.try_into().ok()?, self.reader.varint()?.try_into().ok()?);
        let hold = match self.reader.byte()? {
            DUE => Hold::Due,
            RELEASED => Hold::Released(self.id()?),
            DELAYED => Hold::Delayed(self.time_us()?),
            LEASED => Hold::Leased(Lease {
                id: self.id()?,
                until_us: self.time_us()?,
                length_us: Some(self.reader.varint()?.cast_signed()).filter(|&length_us| length_us > 0),
            }),
            _ => return None,
        };
        (self.left, self.end) = (left, to);
        Some(Span { from, to, failures, expiries, hold })
    }
}
