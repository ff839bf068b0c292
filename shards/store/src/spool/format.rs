//! The format of a spool's files. A file is nothing but records, one for each push.
//!
//! ```text
//! name   := number "-" store "-" id ".spool"        10 digits, 16 and 32 hex digits
//! record := "QSPL" form:u32 messages:u32 length:u32 body_sum:u64 head_sum:u64 body
//! body   := tenant:16 count:varint part*            sealed as a whole in form 2
//! part   := queue partition has_time:u8 [time:i64] count:varint message*
//! ```
//!
//! Numbers are little-endian, names have a varint for their length, and messages are the log's records. The head has a
//! checksum of its own, so a damaged length is never believed. That sum also depends on the file's id and the record's
//! offset. So a reader finds the next record behind damage, and never takes bytes of a payload for one.
//!
//! A file's name has the store that it is for, so that a broker that has lost its `DATABASE_URL` does not drain into a
//! new SQLite file.

use std::{fmt, ops::Range, sync::Arc};

pub use queen_contracts::spool::BufferedIds;
use queen_coop as coop;
use queen_ids::TenantId;
use queen_model::{
    record::{self, Reader, Record, Records, put_varint},
    request::{PushPart, PushRequest},
};
use xxhash_rust::xxh3::{Xxh3Default, xxh3_64_with_seed, xxh3_128_with_seed};

const MAGIC: &[u8; 4] = b"QSPL";
const EXTENSION: &str = ".spool";

/// The size of a record's head.
pub const HEAD_BYTES: usize = 32;

/// The part of the head that its checksum covers.
const SUMMED_BYTES: usize = HEAD_BYTES - 8;

/// The form of a body as it is.
pub const PLAIN: u32 = 1;
/// The form of an encrypted body.
pub const SEALED: u32 = 2;

/// The name of a file. Files are drained in the order of their names.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct FileName {
    /// Rises with each file of a spool.
    pub number: u64,
    /// Identifies the database that it is meant for; 0 if the broker had not reached one yet.
    pub store: u64,
    /// Random. The database keeps the file's positions under it.
    pub id: u128,
}

/// A record, or what is in its place.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Item<'a> {
    /// A record whose checksums hold.
    Intact(Frame<'a>),
    /// A record of which only the start is there, or nothing but zeros: what an interrupted write leaves.
    Torn,
    /// Bytes that are no record. They end where the next one starts, or with the input.
    Damaged {
        /// How many messages they had; 0 if that is unknown.
        messages: u32,
    },
}

/// The content of a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Frame<'a> {
    /// [`PLAIN`], [`SEALED`], or a form of a newer broker.
    pub form: u32,
    /// How many messages it has.
    pub messages: u32,
    /// The push.
    pub body: &'a [u8],
}

struct Head {
    form: u32,
    messages: u32,
    body_bytes: usize,
    body_sum: u64,
}

impl FileName {
    /// Reads a name. `None` for other files.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        let (number, rest) = text.strip_suffix(EXTENSION)?.split_once('-')?;
        let (store, id) = rest.split_once('-')?;
        let name = Self {
            number: number.parse().ok()?,
            store: u64::from_str_radix(store, 16).ok()?,
            id: u128::from_str_radix(id, 16).ok()?,
        };
        (name.to_string() == text).then_some(name)
    }

    /// The name of the file that gets the record at `offset` if it is set aside. It is the same at every attempt.
    pub(super) fn of_record(self, offset: u64) -> Self {
        Self { id: xxh3_128_with_seed(&self.id.to_le_bytes(), offset), ..self }
    }

    /// Appends a record that will be at `offset` in this file.
    ///
    /// # Panics
    /// If the body has 4 GiB or more.
    pub fn append(self, out: &mut Vec<u8>, offset: u64, frame: Frame<'_>) {
        let start = out.len();
        out.extend_from_slice(MAGIC);
        let length = u32::try_from(frame.body.len()).expect("the size of a push is limited");
        for number in [frame.form, frame.messages, length] {
            out.extend_from_slice(&number.to_le_bytes());
        }
        out.extend_from_slice(&sum_of(frame.body).to_le_bytes());
        let head_sum = self.head_sum(&out[start..], offset);
        out.extend_from_slice(&head_sum.to_le_bytes());
        coop::append(out, frame.body);
    }

    /// Splits `bytes`, which are at `offset` in this file, into items. Each comes with its place in the file.
    pub fn items(self, mut bytes: &[u8], mut offset: u64) -> impl Iterator<Item = (Range<u64>, Item<'_>)> {
        std::iter::from_fn(move || {
            let (length, item) = (!bytes.is_empty()).then(|| self.item(bytes, offset))?;
            let start = offset;
            (bytes, offset) = (&bytes[length..], offset + length as u64);
            Some((start..offset, item))
        })
    }

    /// The form and the size of the body of the record at `offset`, from its head.
    pub(super) fn outline(self, head: &[u8; HEAD_BYTES], offset: u64) -> Option<(u32, usize)> {
        self.head(head, offset).map(|head| (head.form, head.body_bytes))
    }

    /// The first item and its length.
    fn item(self, bytes: &[u8], offset: u64) -> (usize, Item<'_>) {
        let Some(Head { form, messages, body_bytes, body_sum }) = self.head(bytes, offset) else {
            return match (1..bytes.len()).find(|&at| self.head(&bytes[at..], offset + at as u64).is_some()) {
                Some(next) => (next, Item::Damaged { messages: 0 }),
                None if bytes.len() < HEAD_BYTES || bytes.iter().all(|&byte| byte == 0) => (bytes.len(), Item::Torn),
                None => (bytes.len(), Item::Damaged { messages: 0 }),
            };
        };
        let Some(body) = bytes[HEAD_BYTES..].get(..body_bytes) else { return (bytes.len(), Item::Torn) };
        let is_intact = sum_of(body) == body_sum;
        let item = if is_intact { Item::Intact(Frame { form, messages, body }) } else { Item::Damaged { messages } };
        (HEAD_BYTES + body_bytes, item)
    }

    fn head(self, bytes: &[u8], offset: u64) -> Option<Head> {
        let mut rest = bytes.strip_prefix(MAGIC)?;
        let head = Head {
            form: u32::from_le_bytes(take(&mut rest)?),
            messages: u32::from_le_bytes(take(&mut rest)?),
            body_bytes: u32::from_le_bytes(take(&mut rest)?) as usize,
            body_sum: u64::from_le_bytes(take(&mut rest)?),
        };
        (u64::from_le_bytes(take(&mut rest)?) == self.head_sum(&bytes[..SUMMED_BYTES], offset)).then_some(head)
    }

    fn head_sum(self, summed: &[u8], offset: u64) -> u64 {
        xxh3_64_with_seed(summed, (self.id as u64).wrapping_add(offset))
    }
}

impl fmt::Display for FileName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:010}-{:016x}-{:032x}{EXTENSION}", self.number, self.store, self.id)
    }
}

/// Encodes a push as a body. Messages without a transaction id get theirs from `ids`. The others get the time of the
/// push, from which their deduplication window counts.
#[must_use]
pub fn encode_push(push: &PushRequest, ids: BufferedIds) -> Vec<u8> {
    let mut body = Vec::with_capacity(push.parts.iter().map(|part| part.records.bytes.len() + 128).sum());
    body.extend_from_slice(&push.tenant.0);
    put_varint(&mut body, push.parts.len() as u64);
    for (index, part) in push.parts.iter().enumerate() {
        for name in [&part.queue, &part.partition] {
            put_varint(&mut body, name.len() as u64);
            body.extend_from_slice(name.as_bytes());
        }
        body.push(u8::from(part.time_max_ms.is_some()));
        body.extend(part.time_max_ms.iter().flat_map(|time_ms| time_ms.to_le_bytes()));
        put_varint(&mut body, part.records.len() as u64);
        for at in 0..part.records.len() {
            let (message, id) = (part.records.get(at), ids.of(index, at).text());
            let time_ms = message.id.map(|_| ids.time_ms.cast_signed());
            record::encode(&mut body, &Record { id: message.id.or(Some(&id)), time_ms, ..message });
            coop::spend_bytes(coop::UNIT_BYTES + message.payload.len());
        }
    }
    body
}

/// Decodes a body. `None` if it is not one.
#[must_use]
pub fn decode_push(mut body: &[u8]) -> Option<PushRequest> {
    let tenant = TenantId(take(&mut body)?);
    let mut reader = Reader(body);
    let parts = (0..reader.varint()?).map(|_| part(&mut reader)).collect::<Option<_>>()?;
    reader.0.is_empty().then_some(PushRequest { tenant, parts })
}

/// Calls `each` with the queues of a body, as far as these first bytes of it tell. `None` if they end early.
pub fn for_each_queue(mut start: &[u8], mut each: impl FnMut(TenantId, Arc<str>)) -> Option<()> {
    let tenant = TenantId(take(&mut start)?);
    let mut reader = Reader(start);
    for _ in 0..reader.varint()? {
        each(tenant, name(&mut Reader(reader.0))?);
        part(&mut reader)?;
    }
    Some(())
}

fn part(reader: &mut Reader<'_>) -> Option<PushPart> {
    let (queue, partition) = (name(reader)?, name(reader)?);
    let time_max_ms = if reader.byte()? == 0 { None } else { Some(i64::from_le_bytes(take(&mut reader.0)?)) };
    let mut records = Records::default();
    let count = reader.varint()?;
    // A buffer that grows would need up to three times its size.
    let rest = (0..count).try_fold(reader.0, |rest, _| Some(&rest[record::decode(rest)?.1..]))?;
    records.bytes.reserve_exact(reader.0.len() - rest.len());
    for _ in 0..count {
        let (message, length) = record::decode(reader.0)?;
        records.push(&message);
        reader.0 = &reader.0[length..];
    }
    (!records.is_empty()).then(|| PushPart { time_max_ms, ..PushPart::new(queue, partition, records) })
}

/// The checksum of a body.
fn sum_of(body: &[u8]) -> u64 {
    let mut hasher = Xxh3Default::new();
    for step in body.chunks(coop::STEP_BYTES) {
        hasher.update(step);
        coop::spend_bytes(step.len());
    }
    hasher.digest()
}

fn name(reader: &mut Reader<'_>) -> Option<Arc<str>> {
    let length = usize::try_from(reader.varint()?).ok()?;
    let (text, rest) = reader.0.split_at_checked(length)?;
    reader.0 = rest;
    Some(str::from_utf8(text).ok()?.into())
}

fn take<const N: usize>(bytes: &mut &[u8]) -> Option<[u8; N]> {
    let (taken, rest) = bytes.split_first_chunk()?;
    *bytes = rest;
    Some(*taken)
}

#[cfg(test)]
mod tests {
    use super::*;

    const NAME: FileName = FileName { number: 3, store: 0, id: 77 };

    fn frame(body: &[u8]) -> Frame<'_> {
        Frame { form: PLAIN, messages: 1, body }
    }

    fn file(bodies: &[&[u8]]) -> Vec<u8> {
        let mut bytes = Vec::new();
        for body in bodies {
            let offset = bytes.len() as u64;
            NAME.append(&mut bytes, offset, frame(body));
        }
        bytes
    }

    fn items(bytes: &[u8]) -> Vec<Item<'_>> {
        NAME.items(bytes, 0).map(|(_, item)| item).collect()
    }

    #[test]
    fn any_flipped_bit_damages_its_record_and_no_other() {
        // The second has a whole record as its body.
        let bodies: [&[u8]; 3] = [b"first", &file(&[b"inner"]), b"last"];
        let whole = file(&bodies);
        for (index, (place, _)) in NAME.items(&whole, 0).enumerate() {
            for bit in place.start as usize * 8..place.end as usize * 8 {
                let mut bytes = whole.clone();
                bytes[bit / 8] ^= 1 << (bit % 8);
                let found = items(&bytes);
                let mut expected = bodies.map(|body| Item::Intact(frame(body)));
                expected[index] = Item::Damaged { messages: u32::from(bit / 8 >= place.start as usize + HEAD_BYTES) };
                assert_eq!(found, expected, "bit {bit}");
            }
        }
    }

    #[test]
    fn a_record_that_is_cut_anywhere_or_was_never_written_is_torn() {
        let (first, whole) = (file(&[b"first"]), file(&[b"first", b"second"]));
        let expected = [Item::Intact(frame(b"first")), Item::Torn];
        for length in first.len() + 1..whole.len() {
            assert_eq!(items(&whole[..length]), expected, "{length}");
        }
        assert_eq!(items(&[&first[..], &[0; 100]].concat()), expected);
    }

    #[test]
    fn a_large_body_is_summed_in_steps_as_it_would_be_at_once() {
        let body = Vec::from_iter((0..3 * coop::STEP_BYTES + 7).map(|at| (at % 251) as u8));
        coop::refill(100);
        for length in [0, 5, 300, body.len()] {
            assert_eq!(sum_of(&body[..length]), xxhash_rust::xxh3::xxh3_64(&body[..length]));
        }
        assert!(coop::is_spent());
    }

    #[test]
    fn a_name_has_one_spelling() {
        assert_eq!(FileName::parse(&NAME.to_string()), Some(NAME));
        assert_eq!(FileName::parse("3-0-4d.spool"), None);
    }
}
