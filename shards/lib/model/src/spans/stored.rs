//! The stored form of spans. All numbers are varints.
//!
//! ```text
//! stored  := [changes] list                         each has a column, and a write may have the changes alone
//! changes := 0 unfinished count skip* list          skip: how many spans of the last list stay before the next that is dropped
//! list    := count [shelf] span*                    the count includes the shelf; with changes, only theirs holds
//! shelf   := first 0 id revision messages removed_end time     the id and the revision have 8 bytes, big endian
//! span    := gap length failures expiries hold      gap: from the end of the span before, or from 0
//! hold    := 0                                      due
//!          | 1 id                                   released; an id has 16 bytes
//!          | 2 time                                 delayed; zigzag microseconds since the time before, or since 1970
//!          | 3 id time length_us                    leased; the length is 0 if it is unknown
//! ```
//!
//! Changes and shelves need the store feature `job-control`.

use std::{iter, mem};

use queen_coop as coop;

use super::{Hold, Span, shelf::Shelf};
use crate::{
    id::Uuid,
    record::{Reader, put_varint, put_zigzag},
    row::Lease,
};

const CHANGES: u8 = 0;

const DUE: u8 = 0;
const RELEASED: u8 = 1;
const DELAYED: u8 = 2;
const LEASED: u8 = 3;

pub(super) fn put_list(out: &mut Vec<u8>, spans: &[Span], shelf: Option<Shelf>) {
    put_varint(out, spans.len() as u64 + u64::from(shelf.is_some()));
    if let Some(Shelf { id, revision, messages, first, removed_end, due_us }) = shelf {
        put_varint(out, first);
        out.push(0);
        out.extend([id, revision].map(i64::to_be_bytes).as_flattened());
        put_varint(out, messages);
        put_varint(out, removed_end);
        put_zigzag(out, due_us);
    }
    let (mut end, mut time_us) = (0, 0);
    for &Span { from, to, failures, expiries, hold } in spans {
        coop::spend_bytes(size_of::<Span>());
        for number in [from - mem::replace(&mut end, to), to - from, failures.into(), expiries.into()] {
            put_varint(out, number);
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
            put_zigzag(out, until_us.wrapping_sub(mem::replace(&mut time_us, until_us)));
        }
        if let Hold::Leased(lease) = hold {
            put_varint(out, lease.length_us.unwrap_or(0).cast_unsigned());
        }
    }
}

/// The changes that turn a list into these spans and this shelf, which have `unfinished` messages together.
pub(super) fn changes(list: &[u8], spans: &[Span], shelf: Option<Shelf>, unfinished: u64) -> Vec<u8> {
    let (mut skips, mut kept, mut added, mut new) = (Vec::new(), 0, Vec::new(), spans.iter().copied().peekable());
    for old in List::new(list) {
        added.extend(iter::from_fn(|| new.next_if(|span| span.from < old.from)));
        match new.next_if_eq(&old) {
            Some(_) => kept += 1,
            None => skips.push(mem::take(&mut kept)),
        }
    }
    added.extend(new);
    let mut out = vec![CHANGES];
    [unfinished, skips.len() as u64].into_iter().chain(skips).for_each(|number| put_varint(&mut out, number));
    put_list(&mut out, &added, shelf);
    out
}

/// Stored changes.
pub(super) struct Changes<'a> {
    pub(super) unfinished: u64,
    skips: Vec<u64>,
    pub(super) added: List<'a>,
}

impl<'a> Changes<'a> {
    /// Reads the changes that a value begins with. Returns them and their size, unless it has none or they are damaged.
    pub(super) fn of(stored: &'a [u8]) -> Option<(Self, usize)> {
        let mut reader = Reader(stored.strip_prefix(&[CHANGES])?);
        let unfinished = reader.varint()?;
        let skips = (0..reader.varint()?).map(|_| reader.varint()).collect::<Option<_>>()?;
        let added = List::new(reader.0);
        let bytes = stored.len() - added.clone().rest()?.len();
        Some((Self { unfinished, skips, added }, bytes))
    }
}

/// The spans of a list, after some changes.
pub(super) fn spans<'a>(changes: Option<Changes<'a>>, list: &'a [u8]) -> impl Iterator<Item = Span> {
    let (skips, added) = changes.map_or((Vec::new(), List::new(&[])), |changes| (changes.skips, changes.added));
    let mut skips = skips.into_iter().peekable();
    let is_kept = move |_: &Span| match skips.peek_mut() {
        Some(0) => skips.next().is_none(),
        Some(skip) => mem::replace(skip, *skip - 1) > 0,
        None => true,
    };
    let (mut kept, mut added) = (List::new(list).filter(is_kept).peekable(), added.peekable());
    iter::from_fn(move || {
        let next_kept = kept.peek().map_or(u64::MAX, |span| span.from);
        added.next_if(|span| span.from < next_kept).or_else(|| kept.next())
    })
}

/// Reads the spans of a list, up to the first that is invalid.
#[derive(Clone)]
pub(super) struct List<'a> {
    pub(super) shelf: Option<Shelf>,
    bytes: &'a [u8],
    left: u64,
    end: u64,
    time_us: i64,
}

impl<'a> List<'a> {
    pub(super) fn new(bytes: &'a [u8]) -> Self {
        let mut reader = Reader(bytes);
        let left = reader.varint().unwrap_or(u64::MAX);
        let mut list = Self { shelf: None, bytes: reader.0, left, end: 0, time_us: 0 };
        if let Some(shelf) = read_shelf(&mut reader).filter(|_| left > 0) {
            (list.shelf, list.bytes, list.left) = (Some(shelf), reader.0, left - 1);
        }
        list
    }

    /// What follows the list, if that is valid.
    pub(super) fn rest(mut self) -> Option<&'a [u8]> {
        self.by_ref().for_each(drop);
        (self.left == 0).then_some(self.bytes)
    }
}

fn read_shelf(reader: &mut Reader<'_>) -> Option<Shelf> {
    let first = reader.varint().filter(|&first| i64::try_from(first).is_ok())?;
    reader.byte().filter(|&length| length == 0)?;
    let mut word = || reader.take(8)?.try_into().ok().map(i64::from_be_bytes);
    let (id, revision) = (word()?, word()?);
    let messages = reader.varint().filter(|&messages| messages > 0 && i64::try_from(messages).is_ok())?;
    Some(Shelf { id, revision, messages, first, removed_end: reader.varint()?, due_us: reader.zigzag()? })
}

impl Iterator for List<'_> {
    type Item = Span;

    fn next(&mut self) -> Option<Span> {
        let (left, reader) = (self.left.checked_sub(1)?, &mut Reader(self.bytes));
        coop::spend_bytes(size_of::<Span>());
        let from = self.end.checked_add(reader.varint()?)?;
        let to = from.checked_add(reader.varint()?).filter(|&to| to > from && i64::try_from(to).is_ok())?;
        let (failures, expiries) = (reader.varint()?.try_into().ok()?, reader.varint()?.try_into().ok()?);
        let id = |reader: &mut Reader<'_>| reader.take(16)?.try_into().ok().map(Uuid);
        let mut time_us = |reader: &mut Reader<'_>| {
            self.time_us = self.time_us.wrapping_add(reader.zigzag()?);
            Some(self.time_us)
        };
        let hold = match reader.byte()? {
            DUE => Hold::Due,
            RELEASED => Hold::Released(id(reader)?),
            DELAYED => Hold::Delayed(time_us(reader)?),
            LEASED => Hold::Leased(Lease {
                id: id(reader)?,
                until_us: time_us(reader)?,
                length_us: Some(reader.varint()?.cast_signed()).filter(|&length_us| length_us > 0),
            }),
            _ => return None,
        };
        (self.bytes, self.left, self.end) = (reader.0, left, to);
        Some(Span { from, to, failures, expiries, hold })
    }
}
