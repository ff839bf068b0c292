//! Publications as messages of a queue.
//!
//! The payload is JSON, so that every consumer of the queue can read it. The publication's flags and publisher are in a
//! record header, which other readers do not get.

use std::{
    cell::{Cell, OnceCell, RefCell},
    collections::HashMap,
    rc::{Rc, Weak},
};

use bytes::Bytes;
use queen_coop as coop;
use queen_model::{
    id::{Uuid, message_id},
    record::{Content, Record, Records},
    request::Slice,
};
use queen_rembus::{
    cbor::{Invalid, Major, NULL, Reader, append_bytes, append_head, append_text},
    frame::{Flags, Frame, FrameId, Publication},
    json::{self, HasRoom},
    router::{StoredPublication, Submission},
};

use crate::rembus::QUICK_TRANSLATION_BYTES;

/// The key of the header.
const HEADER: &[u8] = b"rembus";

/// Transaction ids of publications begin like this, followed by the frame's id.
const ID_PREFIX: &str = "rembus-";

fn publication(submission: &Submission) -> Publication<'_> {
    match Frame::read_again(&submission.message) {
        Ok(Frame::Publication(publication)) => publication,
        _ => unreachable!("the router has read it as a publication"),
    }
}

/// Whether the publisher waits for an ack.
pub(super) fn is_acked(submission: &Submission) -> bool {
    publication(submission).flags.is_acked()
}

/// Its id, if its publisher waits for an ack.
pub(super) fn id_to_ack(submission: &Submission) -> Option<queen_rembus::frame::FrameId> {
    let publication = publication(submission);
    publication.id.filter(|_| publication.flags.is_acked())
}

/// The payload of a publication as JSON text.
pub(super) fn payload(submission: &Submission, has_room: HasRoom<'_>) -> Result<Vec<u8>, json::Error> {
    json::to_payload_within(publication(submission).args, has_room).map(|(payload, _)| payload)
}

/// Appends a publication to the messages for its queue. Returns the size of its payload.
pub(super) fn append(
    submission: &Submission,
    records: &mut Records,
    has_room: HasRoom<'_>,
) -> Result<usize, json::Error> {
    let publication = publication(submission);
    let (payload, is_list) = json::to_payload_within(publication.args, has_room)?;
    let mut value = Vec::new();
    append_head(Major::Array, 3, &mut value);
    append_head(Major::Unsigned, (publication.flags.0 & !Flags::WITH_ID).into(), &mut value);
    value.push(if is_list { 0xf5 } else { 0xf4 });
    match &submission.publisher {
        Some(name) => append_text(name, &mut value),
        None => value.push(NULL),
    }
    let id = format!("{ID_PREFIX}{:016x}", u64::from_le_bytes(submission.id.0));
    records.push(&Record {
        id: Some(id.as_bytes()),
        headers: Some(&header(&value)),
        payload: &payload,
        ..Record::default()
    });
    Ok(payload.len())
}

/// One header, as Kafka encodes a record's headers.
fn header(value: &[u8]) -> Vec<u8> {
    let mut out = Vec::with_capacity(value.len() + 12);
    for (length, bytes) in [(1, &[][..]), (HEADER.len(), HEADER), (value.len(), value)] {
        let mut length = length << 1;
        while length >= 0x80 {
            out.push(length as u8 | 0x80);
            length >>= 7;
        }
        out.push(length as u8);
        out.extend_from_slice(bytes);
    }
    out
}

/// The value of our header, if it is the only one. Headers that were pushed over HTTP have no count before them.
fn header_value(mut headers: &[u8]) -> Option<&[u8]> {
    take_length(&mut headers).filter(|&count| count == 1)?;
    let key = take_bytes(&mut headers)?;
    take_bytes(&mut headers).filter(|_| key == HEADER)
}

fn take_bytes<'a>(input: &mut &'a [u8]) -> Option<&'a [u8]> {
    let length = take_length(input)?;
    let (bytes, rest) = input.split_at_checked(length)?;
    *input = rest;
    Some(bytes)
}

/// Takes a number of at least 0, as Kafka encodes them.
fn take_length(input: &mut &[u8]) -> Option<usize> {
    let mut encoded = 0;
    for shift in (0..35).step_by(7) {
        let (byte, rest) = input.split_first()?;
        *input = rest;
        encoded |= usize::from(byte & 0x7f) << shift;
        if byte & 0x80 == 0 {
            return (encoded & 1 == 0).then_some(encoded >> 1);
        }
    }
    None
}

/// A message of a queue as a publication.
pub(super) struct Message {
    /// Its transaction id. That of a message without one is its message id.
    pub(super) transaction_id: Box<str>,
    id: FrameId,
    flags: Flags,
    publisher: Option<String>,
    args: Result<Vec<u8>, json::Error>,
    /// The frame for durable subscribers.
    pub(super) acked_frame: OnceCell<Bytes>,
}

/// The records of a run in a partition with this number, each with its message id.
pub(super) fn records(number: u64, slices: &[Slice]) -> impl Iterator<Item = (Record<'_>, Uuid)> {
    let all = slices.iter().flat_map(move |slice| {
        let with_id = move |offset| {
            let record = slice.segment.record(offset);
            (record, record.message_id.unwrap_or_else(|| message_id(number, offset, slice.segment.stamp_at(offset))))
        };
        (slice.from..slice.to).map(with_id)
    });
    all.filter(|(record, _)| !record.control)
}

/// What [`append`] has put into the header: the flags, whether the payload is a list of arguments, and the publisher.
fn read_header(value: &[u8]) -> Result<(Flags, bool, Option<String>), Invalid> {
    let mut value = Reader::new(value);
    value.array()?;
    // Kafka's clients can write any header, and other bits would make another kind of frame.
    let flags = Flags(value.unsigned()? as u8 & (Flags::ONCE | Flags::SLOT));
    let is_list = value.item()? == [0xf5];
    Ok((flags, is_list, value.text().ok().map(str::to_owned)))
}

impl Message {
    pub(super) fn read(record: &Record<'_>, message_id: Uuid) -> Self {
        coop::spend(1);
        let header = record.headers.and_then(header_value).and_then(|value| read_header(value).ok());
        let (flags, is_list, publisher) = header.unwrap_or_default();
        let args = match record.content {
            Content::Json => json::from_payload(record.payload, is_list),
            Content::Bytes => {
                let mut args = vec![0x81];
                append_bytes(record.payload, &mut args);
                Ok(args)
            }
            Content::Null => Ok(vec![0x81, NULL]),
        };
        let transaction_id: Box<str> = match record.id {
            Some(id) => String::from_utf8_lossy(id).into(),
            None => message_id.to_string().into(),
        };
        let own = transaction_id.strip_prefix(ID_PREFIX).and_then(|id| u64::from_str_radix(id, 16).ok());
        // All brokers that read the queue find the same id for a message that somebody else has pushed.
        let (high, low) = message_id.0.split_at(8);
        let other = || std::array::from_fn(|at| high[at] ^ low[at]);
        let id = FrameId(own.map_or_else(other, u64::to_le_bytes));
        Self { transaction_id, id, flags, publisher, args, acked_frame: OnceCell::new() }
    }

    pub(super) fn id(&self) -> FrameId {
        self.id
    }

    /// The publication, or why the payload cannot be one.
    pub(super) fn publication<'m>(&'m self, topic: &'m str) -> Result<StoredPublication<'m>, json::Error> {
        let Self { id, flags, publisher, args, .. } = self;
        let args = args.as_deref().map_err(|error| *error)?;
        Ok(StoredPublication { id: *id, flags: *flags, publisher: publisher.as_deref(), topic, args })
    }
}

/// The messages in flight to durable subscribers. Each subscription pops on its own, but those that have the same
/// message at the same time share one conversion and one frame.
#[derive(Default)]
pub(super) struct SharedMessages {
    by_id: RefCell<HashMap<[u8; 16], Weak<Message>>>,
    /// With this many entries, those that nobody holds are removed.
    sweep_at: Cell<usize>,
}

/// The fewest entries that are worth a sweep.
const SWEEP_AT_MIN: usize = 256;

impl SharedMessages {
    /// It may pause.
    pub(super) fn read(&self, record: &Record<'_>, message_id: Uuid) -> Rc<Message> {
        if let Some(message) = self.by_id.borrow().get(&message_id.0).and_then(Weak::upgrade) {
            return message;
        }
        let message = Rc::new(coop::pausable(|| Message::read(record, message_id)));
        let mut by_id = self.by_id.borrow_mut();
        if by_id.len() >= self.sweep_at.get() {
            by_id.retain(|_, message| message.strong_count() > 0);
            self.sweep_at.set(SWEEP_AT_MIN.max(2 * by_id.len()));
        }
        by_id.insert(message_id.0, Rc::downgrade(&message));
        message
    }
}

/// What it takes of the budget to translate a message of this size.
pub(super) fn translation_units(bytes: usize) -> usize {
    bytes * coop::BUDGET_UNITS / QUICK_TRANSLATION_BYTES
}

#[cfg(test)]
mod tests {
    use queen_rembus::{frame, router::LinkId};

    use super::*;

    #[test]
    fn a_publication_is_the_same_after_it_was_stored() {
        for (flags, publisher, args) in [
            (0, None, &b"\x81\x01"[..]),
            (Flags::ONCE, Some("a"), b"\x82\x01\x61x"),
            (Flags::SLOT, Some("a name that is rather long"), b"\x80"),
        ] {
            let id = FrameId([1, 2, 3, 4, 5, 6, 7, 8]);
            let message = frame::publication(&Publication {
                id: Some(id),
                flags: Flags(flags | Flags::WITH_ID),
                topic: "t",
                args,
            });
            let submission = Submission {
                tenant: ".".into(),
                topic: "t".into(),
                publisher: publisher.map(Into::into),
                may_write: true,
                may_create: true,
                quota: None,
                link: LinkId(1),
                received: 0,
                id,
                message: Bytes::from(message),
            };
            let mut records = Records::default();
            append(&submission, &mut records, &mut |_| true).expect("a payload");
            let read = Message::read(&records.get(0), Uuid::default());
            let expected = StoredPublication { id, flags: Flags(flags), publisher, topic: "t", args };
            assert_eq!(read.publication("t"), Ok(expected));
            assert_eq!(&*read.transaction_id, "rembus-0807060504030201");
        }
    }

    #[test]
    fn what_others_have_pushed_is_one_argument() {
        let id = Uuid([3; 16]);
        for (content, payload, args) in [
            (Content::Json, &b"[1,2]"[..], &b"\x81\x82\x01\x02"[..]),
            (Content::Bytes, b"xy", b"\x81\x42xy"),
            (Content::Null, b"", b"\x81\xf6"),
        ] {
            for headers in [None, Some(&b"\x02\x02k\x02v"[..]), Some(b"\x02\xff")] {
                let record = Record { content, payload, headers, ..Record::default() };
                let read = Message::read(&record, id);
                assert_eq!((read.args.as_deref(), &*read.transaction_id), (Ok(args), &*id.to_string()));
            }
        }
    }

    #[test]
    fn a_foreign_header_with_our_key_neither_loses_a_message_nor_changes_its_kind() {
        for value in [&b"text"[..], b"", b"\x83\x02\xf4\xf6"] {
            let headers = header(value);
            let record = Record { payload: b"1", headers: Some(&headers), ..Record::default() };
            let read = Message::read(&record, Uuid::default());
            let read = read.publication("t").expect("a publication");
            assert_eq!((read.flags, read.args), (Flags::default(), &b"\x81\x01"[..]));
        }
    }

    #[test]
    fn names_share_a_message_while_one_of_them_has_it() {
        let (shared, record) = (SharedMessages::default(), Record { payload: b"1", ..Record::default() });
        let id = |number: u128| Uuid(number.to_be_bytes());
        let held = shared.read(&record, id(0));
        for number in 1..10_000 {
            assert!(!Rc::ptr_eq(&held, &shared.read(&record, id(number))));
        }
        assert!(Rc::ptr_eq(&held, &shared.read(&record, id(0))));
        assert!(shared.by_id.borrow().len() <= SWEEP_AT_MIN);
    }
}
