//! Headers that were pushed over HTTP, as they are stored in [`Record::headers`].
//!
//! That field has all headers that Kafka's consumers get, in Kafka's encoding. So if the payload is an
//! [envelope](super::envelope), a copy of its `h` comes before the pushed ones: the field is delivered in place of `h`.
//!
//! Two other kinds of record have the field, and no pushed headers: that of a Kafka producer if one of its names is not UTF-8,
//! and a Rembus publication, whose one header is not for other readers.

use queen_coop as coop;

use super::{
    batch::{Headers, put_nullable},
    envelope::EnvelopeReader,
};
use crate::record::{Content, Record};

/// How the field of a Rembus publication begins: with a count of 1, which other records lack, and the header's name.
const REMBUS: &[u8] = b"\x02\x0crembus";

/// A header is as much [work](coop) as this many bytes, beside its own.
const HEADER_WORK_BYTES: usize = 64;

/// A record with these pushed headers, which `buffer` is overwritten with. It must have its payload already.
pub fn attach<'a>(
    record: Record<'a>,
    pairs: impl IntoIterator<Item = (impl AsRef<str>, impl AsRef<str>)>,
    buffer: &'a mut Vec<u8>,
) -> Record<'a> {
    let mut pairs = pairs.into_iter().peekable();
    if pairs.peek().is_none() {
        return record;
    }
    let all = append(of_envelope(&record, &mut EnvelopeReader::default()), pairs, buffer);
    Record { headers: Some(all.0), ..record }
}

/// A Kafka record's own headers and then these, which `buffer` is overwritten with.
pub fn append<'a>(
    own: Headers<'_>,
    pairs: impl IntoIterator<Item = (impl AsRef<str>, impl AsRef<str>)>,
    buffer: &'a mut Vec<u8>,
) -> Headers<'a> {
    buffer.clear();
    buffer.extend_from_slice(own.0);
    for (name, value) in pairs {
        let (name, value) = (name.as_ref().as_bytes(), value.as_ref().as_bytes());
        coop::spend_bytes(HEADER_WORK_BYTES + name.len() + value.len());
        put_nullable(buffer, Some(name));
        put_nullable(buffer, Some(value));
    }
    Headers(buffer)
}

/// The names and values of the headers that were pushed with a record, in their order.
pub fn pushed<'a>(record: &Record<'a>) -> impl Iterator<Item = (&'a str, &'a str)> + Clone + use<'a> {
    let all = stored(record);
    let copied = all.map_or(0, |_| of_envelope(record, &mut EnvelopeReader::default()).count());
    all.unwrap_or_default().skip(copied).filter_map(as_text)
}

/// The headers that Kafka's consumers get, unless those are the envelope's or none.
pub(super) fn stored<'a>(record: &Record<'a>) -> Option<Headers<'a>> {
    // A pushed header may begin with the same bytes, but what follows them in a publication is never text.
    let is_of_rembus = |all: &Headers<'_>| all.0.starts_with(REMBUS) && { *all }.next().and_then(as_text).is_none();
    record.headers.map(Headers).filter(|all| !is_of_rembus(all))
}

fn as_text<'a>((name, value): (&'a [u8], Option<&'a [u8]>)) -> Option<(&'a str, &'a str)> {
    coop::spend_bytes(HEADER_WORK_BYTES + name.len() + value.map_or(0, <[u8]>::len));
    Some((str::from_utf8(name).ok()?, str::from_utf8(value?).ok()?))
}

fn of_envelope<'a>(record: &Record<'_>, envelopes: &'a mut EnvelopeReader) -> Headers<'a> {
    let envelope = if record.content == Content::Json { envelopes.read(record.payload) } else { None };
    envelope.inspect(|_| coop::spend_bytes(record.payload.len())).unwrap_or_default().headers
}

#[cfg(test)]
mod tests {
    use super::*;

    const ENVELOPE: &[u8] = br#"{"h":[{"k":"own","v":null}],"k":null,"v":"YQ=="}"#;

    #[test]
    fn pushed_headers_are_stored_behind_those_of_an_envelope_and_are_read_without_them() {
        let (pairs, mut buffer) = ([("Type", "payé"), ("", "")], vec![7]);
        for (payload, names) in [(&b"{}"[..], &["Type", ""][..]), (ENVELOPE, &["own", "Type", ""])] {
            let record = attach(Record { payload, ..Record::default() }, pairs, &mut buffer);
            let stored = Headers(record.headers.expect("it has some")).map(|(name, _)| name);
            assert!(stored.eq(names.iter().map(|name| name.as_bytes())));
            assert_eq!(Vec::from_iter(pushed(&record)), pairs);
        }
    }

    #[test]
    fn other_records_have_no_pushed_headers() {
        let record = Record { payload: ENVELOPE, ..Record::default() };
        assert_eq!(attach(record, [("", ""); 0], &mut Vec::new()), record);
        assert_eq!(pushed(&record).count(), 0);
        assert_eq!(pushed(&Record { headers: Some(b"\x02\xff\x02a"), ..record }).count(), 0);
    }

    #[test]
    fn the_header_of_a_rembus_publication_is_told_from_pushed_ones() {
        let (plain, mut buffer) = (Record { payload: b"1", ..Record::default() }, Vec::new());
        for publisher_bytes in 0..59_u8 {
            let value = [&[0x83, 0, 0xf4, 0x78, publisher_bytes][..], &vec![b'a'; publisher_bytes.into()]].concat();
            let header = [REMBUS, &[value.len() as u8 * 2], &value].concat();
            assert_eq!(stored(&Record { headers: Some(&header), ..plain }), None, "{publisher_bytes}");
        }
        let lookalike = attach(plain, [("\x0c", format!("{:<57}", "embus"))], &mut buffer);
        assert!(lookalike.headers.is_some_and(|all| all.starts_with(REMBUS)));
        assert_eq!(pushed(&lookalike).count(), 1);
    }
}
