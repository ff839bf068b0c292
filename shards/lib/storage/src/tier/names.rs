//! The names of objects, and how a segment's row names a place in one.
//!
//! The row's `holder` is the negative of the object's number. The upper half of its [reference](Reference)'s `at` is the
//! object's tag, and the lower half the position. So a reader needs no second row to find the object.

use std::{fmt, ops::Range};

use crate::bodies::Reference;

/// The folder of all objects with bodies.
pub const FOLDER: &str = "bodies";

/// An object. It is displayed as its name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct ObjectId {
    /// From 1 on. Numbers are reused after a restore, and when they wrap round at 2³¹.
    pub number: i32,
    /// Random, so that names are not. It comes first in the name, because S3 divides its load by prefix.
    pub tag: i32,
}

impl ObjectId {
    /// What its segments have as their holder.
    pub fn holder(self) -> i32 {
        -self.number
    }

    /// The `at` of a reference to this position.
    pub fn at(self, position: u32) -> u64 {
        u64::from(self.tag.cast_unsigned()) << 32 | u64::from(position)
    }

    /// The object with this name, or of which a killed upload has left this in a directory. `None` if no broker gives the name.
    pub fn named(name: &str) -> Option<Self> {
        let name = name.strip_suffix(".partial").unwrap_or(name);
        let (tag, number) = name.strip_prefix(FOLDER)?.strip_prefix('/')?.split_once('-')?;
        let id = Self { number: number.parse().ok()?, tag: u32::from_str_radix(tag, 16).ok()?.cast_signed() };
        (id.number > 0 && id.to_string() == name).then_some(id)
    }
}

impl fmt::Display for ObjectId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{FOLDER}/{:08x}-{}", self.tag, self.number)
    }
}

/// Where a body lies in the bucket.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ObjectExtent {
    /// The object that has it.
    pub object: ObjectId,
    bytes: u32,
    /// Its position there, and its checksum.
    pub reference: Reference,
}

impl ObjectExtent {
    /// From the columns of a row. `None` unless they name a body in an object.
    pub fn of(holder: i64, bytes: i64, data: &[u8]) -> Option<Self> {
        let number = i32::try_from(holder.checked_neg()?).ok().filter(|number| *number > 0)?;
        let (reference, bytes) = (Reference::decode(data)?, u32::try_from(bytes).ok().filter(|bytes| *bytes > 0)?);
        Some(Self { object: ObjectId { number, tag: ((reference.at >> 32) as u32).cast_signed() }, bytes, reference })
    }

    /// Its bytes in the object.
    pub fn range(&self) -> Range<u64> {
        let start = self.reference.at & u64::from(u32::MAX);
        start..start + u64::from(self.bytes)
    }

    /// The body in what was read from `start` on, if it is there whole and unchanged.
    pub fn body_in<'a>(&self, start: u64, read: &'a [u8]) -> Option<&'a [u8]> {
        let from = self.range().start.checked_sub(start)? as usize;
        read.get(from..from + self.bytes as usize).filter(|body| self.reference.matches(body))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const BODY: &[u8] = b"\x01\x00\x05hello";

    /// Stores and buckets have these, so they must never change.
    #[test]
    fn a_row_gives_the_name_of_its_object_and_the_range_in_it() {
        let object = ObjectId { number: 12, tag: 0xf00d_0001_u32.cast_signed() };
        let reference = Reference::to(BODY, object.at(300)).unwrap();
        assert_eq!((reference.at, object.holder()), (0xf00d_0001_0000_012c, -12));
        let place = ObjectExtent::of(-12, 8, &reference.encode()).unwrap();
        assert_eq!((place.object.to_string(), place.range()), ("bodies/f00d0001-12".into(), 300..308));
        assert_eq!(place.body_in(299, &[b"x", BODY].concat()), Some(BODY));
        assert_eq!(place.body_in(300, &[b"x", BODY].concat()), None);
    }

    #[test]
    fn only_the_names_that_brokers_give_are_those_of_objects() {
        let is_of_object = |name: &str| ObjectId::named(name).is_some();
        assert!(is_of_object("bodies/f00d0001-12") && is_of_object("bodies/0000000a-1.partial"));
        for name in ["000000000002", "f00d-12", "f00d0001-", "f00d0001--1", "f00d0001-12.bak", "a/f00d0001-12"] {
            assert!(!is_of_object(&format!("bodies/{name}")), "{name}");
        }
    }

    #[test]
    fn a_local_or_nonsensical_row_names_no_place() {
        let data = Reference::to(BODY, 0).unwrap().encode();
        for (holder, bytes) in [(1, 8), (0, 8), (i64::MIN, 8), (-1 << 40, 8), (-1, 0), (-1, -8), (-1, 1 << 40)] {
            assert_eq!(ObjectExtent::of(holder, bytes, &data), None, "{holder} {bytes}");
        }
        assert_eq!(ObjectExtent::of(-1, 8, BODY), None);
    }
}
