//! The stored form of a segment's body: what the log hands to a store, and gets back from it.
//!
//! ```text
//! stored  := format:u8 (1 records, 2 Kafka's batches) form:u8 (0 plain, 1 zstd) raw_bytes:varint content
//! ```
//!
//! The log hands out form 0, in buffers that its cache shares. A store [compresses](Packer::compress) and
//! [decompresses](Packer::decompress) on threads of its own. Form 2 is a store's reference to a body that lies
//! elsewhere; the log sees one only if the store could not resolve it.
//!
//! A store also [seals and opens](crate::encryption) the bodies of encrypted queues. The upper bits of the form byte
//! tell that a body is sealed, or that it was when it was read.
//!
//! The offsets are in the segment's row. Batches get theirs whenever they are read into memory, so a body does not
//! depend on its place in the log. Only those of a [compacted](crate::segment::compacted) row keep their own.

use std::{
    borrow::Cow,
    fmt,
    io::{self, Read, Write},
};

use bytes::Bytes;
use queen_coop as coop;
use zstd::bulk::{Compressor, Decompressor};

use crate::{
    kafka::{batch::RecordBatch, compression::Codec},
    record::{Reader, ends_of},
    row::SegmentRow,
    segment::{Format, Segment, SegmentError, compacted::is_compacted},
};

const PLAIN: u8 = 0;
const ZSTD: u8 = 1;
const REFERENCE: u8 = 2;
/// In the form byte: the content is encrypted.
const SEALED: u8 = 0x80;
/// In the form byte, but never in a store: the content was encrypted there.
const OPENED: u8 = 0x40;

/// Two bytes and a varint.
const HEADER_BYTES_MAX: usize = 12;

/// Records smaller than this are stored uncompressed: a row of that size stays inline in its database page.
pub const COMPRESS_FROM_BYTES: usize = 1536;

/// This much of a large segment of batches is compressed first, to see whether it pays.
const SAMPLE_BYTES: usize = 8 * 1024;

/// Up to this size, a compressed body is copied into a buffer that fits. A larger one would be in memory once more for that.
const COPIED_BYTES_MAX: usize = 8 * 1024 * 1024;

/// A larger body is compressed and decompressed as a stream, which is a little slower but can pause.
const WHOLE_BYTES_MAX: usize = 512 * 1024;

/// A load ends with the row that brings it to this size, decompressed.
const LOAD_RAW_BYTES: usize = 8 * 1024 * 1024;

/// This level compresses repeated keys and filler and leaves the rest as it is. 100 messages of 256 bytes, half of
/// which are random, compress to 45 % in 27 µs and decompress in 7 µs. With level 1 they compress to 33 % in 72 µs and
/// decompress in 23 µs.
const ZSTD_LEVEL: i32 = -5;

/// What a stored body says about itself.
#[derive(Clone, Copy, Debug)]
struct Header {
    format: Format,
    form: u8,
    was_sealed: bool,
    raw_bytes: usize,
}

impl Header {
    /// Splits the stored body of the segment at `base` into its header and its content.
    fn read(stored: &[u8], base: u64) -> Result<(Self, &[u8]), SegmentError> {
        let damaged = |what| SegmentError::Damaged { base, what };
        let mut reader = Reader(stored);
        let format = match reader.byte().ok_or(damaged("it is empty"))? {
            1 => Format::Records,
            2 => Format::Batches,
            newer => return Err(SegmentError::Version(newer)),
        };
        let form = reader.byte().ok_or(damaged("it has no form byte"))?;
        let raw_bytes =
            reader.varint().and_then(|length| u32::try_from(length).ok()).ok_or(damaged("invalid length"))?;
        Ok((
            Self { format, form: form & !OPENED, was_sealed: form & OPENED != 0, raw_bytes: raw_bytes as usize },
            reader.0,
        ))
    }

    fn encode(self) -> EncodedHeader {
        let (mut bytes, mut len, mut rest) = ([0; HEADER_BYTES_MAX], 2, self.raw_bytes);
        (bytes[0], bytes[1]) = (self.format as u8, self.form | if self.was_sealed { OPENED } else { 0 });
        while rest >= 0x80 {
            bytes[len] = rest as u8 | 0x80;
            (len, rest) = (len + 1, rest >> 7);
        }
        bytes[len] = rest as u8;
        EncodedHeader { bytes, len: len as u8 + 1 }
    }

    /// A buffer that has this header, and room for exactly this much content.
    fn buffer(self, content_bytes: usize) -> Vec<u8> {
        let header = self.encode();
        let mut buffer = Vec::with_capacity(header.bytes().len() + content_bytes);
        buffer.extend_from_slice(header.bytes());
        buffer
    }
}

#[derive(Clone, Copy, Default)]
struct EncodedHeader {
    bytes: [u8; HEADER_BYTES_MAX],
    len: u8,
}

impl EncodedHeader {
    fn bytes(&self) -> &[u8] {
        &self.bytes[..usize::from(self.len)]
    }
}

/// A body in its stored form. It shares its buffers, so a clone copies no content. Two are equal if their bytes are.
#[derive(Clone, Default)]
pub struct StoredBody {
    /// Empty if the first part begins with the header.
    header: EncodedHeader,
    parts: Vec<Bytes>,
    wants_encryption: bool,
}

impl StoredBody {
    /// A body of form 0. Each part has whole records or batches.
    #[must_use]
    pub fn plain(format: Format, parts: Vec<Bytes>) -> Self {
        let raw_bytes = parts.iter().map(Bytes::len).sum();
        let header = Header { format, form: PLAIN, was_sealed: false, raw_bytes }.encode();
        Self { header, parts, wants_encryption: false }
    }

    /// The same body, which the store is to encrypt or not.
    #[must_use]
    pub fn encrypted_if(self, wants_encryption: bool) -> Self {
        Self { wants_encryption, ..self }
    }

    /// Whether the store has yet to encrypt it.
    #[must_use]
    pub fn wants_encryption(&self) -> bool {
        self.wants_encryption
    }

    /// Its bytes with the header of a sealed body and room for `spare_bytes` more, and the size of that header. `None` if
    /// it is sealed already, or has no content here.
    pub(crate) fn copy_to_seal(&self, spare_bytes: usize) -> Option<(Vec<u8>, usize)> {
        let (header, content) = self.read().filter(|(header, _)| header.form < SEALED && header.form != REFERENCE)?;
        let content_bytes: usize = content.clone().map(<[u8]>::len).sum();
        let header = Header { form: header.form | SEALED, was_sealed: false, ..header };
        let mut copy = header.buffer(content_bytes + spare_bytes);
        let header_bytes = copy.len();
        content.for_each(|part| coop::append(&mut copy, part));
        Some((copy, header_bytes))
    }

    /// Its size in bytes, with the header.
    #[must_use]
    pub fn len(&self) -> usize {
        self.parts().map(<[u8]>::len).sum()
    }

    /// Whether it has no bytes, not even a header.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.parts().next().is_none()
    }

    /// Its format. `None` if it has no valid header.
    #[must_use]
    pub fn format(&self) -> Option<Format> {
        self.read().map(|(header, _)| header.format)
    }

    /// The size of its records or batches, decompressed. 0 if it has no valid header.
    #[must_use]
    pub fn raw_bytes(&self) -> usize {
        self.read().map_or(0, |(header, _)| header.raw_bytes)
    }

    /// Its bytes in order, beginning with the header. No part is empty.
    pub fn parts(&self) -> impl Iterator<Item = &[u8]> + Clone {
        let parts = self.parts.iter().map(|part| &**part);
        std::iter::once(self.header.bytes()).chain(parts).filter(|part| !part.is_empty())
    }

    /// The same in buffers that may outlive it. Some may be empty.
    pub fn shared_parts(&self) -> impl Iterator<Item = Bytes> {
        std::iter::once(Bytes::copy_from_slice(self.header.bytes())).chain(self.parts.iter().cloned())
    }

    /// Its bytes in one piece. That takes a copy, unless it was compressed or made from one buffer.
    #[must_use]
    pub fn contiguous(&self) -> Cow<'_, [u8]> {
        joined(self.parts())
    }

    /// Whether [`Packer::compress`] would try. It looks at headers only.
    #[must_use]
    pub fn may_compress(&self) -> bool {
        self.read().is_some_and(|(header, content)| {
            let mut batches = content.flat_map(RecordBatch::all);
            header.form == PLAIN
                && header.raw_bytes >= COMPRESS_FROM_BYTES
                && (header.format == Format::Records || batches.all(|batch| batch.codec() == Some(Codec::None)))
        })
    }

    /// Its header, and the parts of its content.
    fn read(&self) -> Option<(Header, impl Iterator<Item = &[u8]> + Clone)> {
        let mut parts = self.parts();
        let (header, rest) = Header::read(parts.next()?, 0).ok()?;
        Some((header, std::iter::once(rest).filter(|rest| !rest.is_empty()).chain(parts)))
    }
}

fn joined<'a>(parts: impl Iterator<Item = &'a [u8]> + Clone) -> Cow<'a, [u8]> {
    let mut probe = parts.clone();
    if let (only, None) = (probe.next(), probe.next()) {
        return Cow::Borrowed(only.unwrap_or_default());
    }
    let mut bytes = Vec::with_capacity(parts.clone().map(<[u8]>::len).sum());
    parts.for_each(|part| coop::append(&mut bytes, part));
    Cow::Owned(bytes)
}

/// Takes bytes that are in a stored form already.
impl From<Vec<u8>> for StoredBody {
    fn from(stored: Vec<u8>) -> Self {
        Self { header: EncodedHeader::default(), parts: vec![stored.into()], wants_encryption: false }
    }
}

impl PartialEq for StoredBody {
    fn eq(&self, other: &Self) -> bool {
        self.parts().flatten().eq(other.parts().flatten())
    }
}

impl Eq for StoredBody {}

impl fmt::Debug for StoredBody {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let header = self.read().map(|(header, _)| header);
        f.debug_struct("StoredBody").field("header", &header).field("len", &self.len()).finish()
    }
}

/// The size of a stored body's header, if the body is sealed.
pub(crate) fn sealed_header_bytes(stored: &[u8]) -> Option<usize> {
    stored.get(1).filter(|form| **form >= SEALED)?;
    Some(stored.len() - Header::read(stored, 0).ok()?.1.len())
}

/// Corrects the header of a sealed body whose content was decrypted.
pub(crate) fn mark_opened(stored: &mut [u8]) {
    stored[1] = (stored[1] & !SEALED) | OPENED;
}

/// Whether the body of a row is encrypted in the store, be it opened or not.
#[must_use]
pub fn is_encrypted(row: &SegmentRow) -> bool {
    row.data.get(1).is_some_and(|form| form & (SEALED | OPENED) != 0)
}

/// Whether it is still encrypted.
#[must_use]
pub fn is_sealed(row: &SegmentRow) -> bool {
    sealed_header_bytes(&row.data).is_some()
}

/// How many bytes [`Packer::decompress`] would produce for a row. `None` if it is not compressed.
#[must_use]
pub fn decompressed_bytes(row: &SegmentRow) -> Option<usize> {
    let (header, _) = Header::read(&row.data, row.base).ok()?;
    (header.form == ZSTD).then_some(header.raw_bytes)
}

/// Compresses, decompresses and decodes stored bodies. It makes zstd's contexts on first use and keeps them, because
/// making one costs more than compressing a small body.
#[derive(Default)]
pub struct Packer {
    compressor: Option<Compressor<'static>>,
    decompressor: Option<Decompressor<'static>>,
}

impl fmt::Debug for Packer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Packer").finish_non_exhaustive()
    }
}

impl Packer {
    /// Turns a body into form 1 if that saves an eighth, and leaves it as it is otherwise.
    pub fn compress(&mut self, body: &mut StoredBody) {
        if let Some(compressed) = body.may_compress().then(|| self.compressed(body)).flatten() {
            *body = StoredBody::from(compressed).encrypted_if(body.wants_encryption);
        }
    }

    fn compressed(&mut self, body: &StoredBody) -> Option<Vec<u8>> {
        let (header, content) = body.read()?;
        // Kafka's producers often send values that do not compress.
        if header.format == Format::Batches && header.raw_bytes >= 4 * SAMPLE_BYTES {
            let sample = content.clone().scan(SAMPLE_BYTES, |left, part| {
                let taken = &part[..part.len().min(*left)];
                *left -= taken.len();
                (!taken.is_empty()).then_some(taken)
            });
            self.shrink(&joined(sample))?;
        }
        let mut stored = if header.raw_bytes > WHOLE_BYTES_MAX {
            compress_in_steps(content, header.raw_bytes).ok().filter(|stored| saves_enough(stored, header.raw_bytes))
        } else {
            self.shrink(&joined(content))
        }?;
        let header = Header { form: ZSTD, ..header };
        if stored.len() > COPIED_BYTES_MAX {
            stored.splice(..0, header.encode().bytes().iter().copied());
            return Some(stored);
        }
        let mut copy = header.buffer(stored.len());
        coop::append(&mut copy, &stored);
        Some(copy)
    }

    /// `None` unless it saves an eighth.
    fn shrink(&mut self, bytes: &[u8]) -> Option<Vec<u8>> {
        if self.compressor.is_none() {
            self.compressor = Compressor::new(ZSTD_LEVEL).ok();
        }
        coop::spend_bytes(bytes.len());
        self.compressor.as_mut()?.compress(bytes).ok().filter(|compressed| saves_enough(compressed, bytes.len()))
    }

    /// Turns a row of form 1 into form 0. What it cannot read stays as it is, for [`unpack`](Self::unpack) to report.
    pub fn decompress(&mut self, row: &mut SegmentRow) {
        let Ok((header @ Header { form: ZSTD, raw_bytes, .. }, content)) = Header::read(&row.data, row.base) else {
            return;
        };
        // A damaged length must not become the size of a buffer.
        if !matches!(zstd::zstd_safe::get_frame_content_size(content), Ok(Some(size)) if size == raw_bytes as u64) {
            return;
        }
        let mut plain = io::Cursor::new(Header { form: PLAIN, ..header }.buffer(raw_bytes));
        plain.set_position(plain.get_ref().len() as u64);
        let written = if raw_bytes > WHOLE_BYTES_MAX {
            decompress_in_steps(content, raw_bytes, plain.get_mut())
        } else {
            coop::spend_bytes(raw_bytes / 2);
            self.decompressor.get_or_insert_default().decompress_to_buffer(content, &mut plain)
        };
        if written.is_ok_and(|written| written == raw_bytes) {
            row.data = plain.into_inner();
        }
    }

    /// Decompresses the rows of a [`Load::Segments`](crate::store::Load::Segments). A few stored bytes may stand for more
    /// than fits into memory, so the load ends with the row that brings it to 8 MiB.
    pub fn decompress_load(&mut self, rows: &mut Vec<SegmentRow>) {
        let mut bytes = 0;
        rows.retain_mut(|row| {
            let has_room = bytes < LOAD_RAW_BYTES;
            if has_room && decompressed_bytes(row).is_some() {
                self.decompress(row);
                bytes += row.data.len();
            }
            has_room
        });
    }

    /// Decodes a stored segment. Everything that reads the body of a row does so here. A plain row's buffer becomes the
    /// segment's, unless it has much spare capacity.
    ///
    /// # Errors
    /// [`SegmentError`]
    pub fn unpack(&mut self, row: SegmentRow) -> Result<Segment, SegmentError> {
        self.unpack_in(0, row)
    }

    /// The same for a segment of this leader epoch.
    pub fn unpack_in(&mut self, leader_epoch: i32, mut row: SegmentRow) -> Result<Segment, SegmentError> {
        self.decompress(&mut row);
        let SegmentRow { base, next, stamp_us, hashes, data, .. } = row;
        let damaged = |what| SegmentError::Damaged { base, what };
        let (header, content) = Header::read(&data, base)?;
        match header.form {
            PLAIN if content.len() == header.raw_bytes => {}
            PLAIN => return Err(damaged("its size differs from the stored length")),
            ZSTD => return Err(damaged("zstd cannot read it")),
            REFERENCE => return Err(damaged("its body is missing or has a wrong checksum")),
            SEALED.. => return Err(damaged("its encrypted body was changed, or belongs to another row")),
            _ => return Err(damaged("its form byte is unknown")),
        }
        let start = data.len() - content.len();
        if is_compacted(&hashes) {
            return Segment::of_compacted(header.format, (base..next, stamp_us), &hashes, (data, start), leader_epoch);
        }
        let segment = match header.format {
            Format::Batches => Segment::of_batches_at(start, base, stamp_us, data, leader_epoch),
            Format::Records => {
                let ends = ends_of(content, next.saturating_sub(base)).ok_or(damaged("a record is truncated"))?;
                Segment::of_records_at(start, base, stamp_us, data, ends.into())
            }
        };
        if segment.next() == next { Ok(segment) } else { Err(damaged("its record count differs from its row")) }
    }
}

fn saves_enough(compressed: &[u8], raw_bytes: usize) -> bool {
    compressed.len() < raw_bytes / 8 * 7
}

fn compress_in_steps<'a>(parts: impl Iterator<Item = &'a [u8]>, raw_bytes: usize) -> io::Result<Vec<u8>> {
    let mut encoder = zstd::Encoder::new(Vec::with_capacity(zstd::zstd_safe::compress_bound(raw_bytes)), ZSTD_LEVEL)?;
    // Readers want the size in the frame.
    encoder.set_pledged_src_size(Some(raw_bytes as u64))?;
    for step in parts.flat_map(|part| part.chunks(coop::STEP_BYTES)) {
        encoder.write_all(step)?;
        coop::spend_bytes(step.len());
    }
    encoder.finish()
}

/// Appends what comes out, and returns its size. It stops at more than `raw_bytes`.
fn decompress_in_steps(content: &[u8], raw_bytes: usize, plain: &mut Vec<u8>) -> io::Result<usize> {
    let (mut decoder, mut step, mut total_bytes) = (zstd::Decoder::with_buffer(content)?, vec![0; coop::STEP_BYTES], 0);
    while total_bytes <= raw_bytes
        && let bytes @ 1.. = decoder.read(&mut step)?
    {
        coop::append(plain, &step[..bytes]);
        total_bytes += bytes;
    }
    Ok(total_bytes)
}

#[cfg(test)]
mod tests {
    use queen_testing::Random;

    use super::*;
    use crate::{
        id::Uuid,
        kafka::batch::{BatchRecord, BatchWriter},
        record::{Record, Records},
    };

    fn row(stored: &[u8], base: u64, next: u64) -> SegmentRow {
        SegmentRow { partition: Uuid::default(), base, next, stamp_us: 5, hashes: Vec::new(), data: stored.to_vec() }
    }

    fn records(count: usize, payload: &[u8]) -> StoredBody {
        let mut records = Records::default();
        (0..count).for_each(|_| records.push(&Record { payload, ..Record::default() }));
        StoredBody::plain(Format::Records, vec![records.bytes.into()])
    }

    fn batch(value: &[u8]) -> Bytes {
        let mut bytes = Vec::new();
        let mut writer = BatchWriter::new(&mut bytes);
        writer.push(&BatchRecord { value: Some(value), ..BatchRecord::default() });
        writer.finish(None);
        bytes.into()
    }

    fn compressed(mut body: StoredBody) -> Vec<u8> {
        Packer::default().compress(&mut body);
        body.contiguous().into_owned()
    }

    #[test]
    fn small_and_large_segments_round_trip() {
        for (count, payload) in [(1, &b"1"[..]), (500, &b"{\"some\":\"json text that repeats\"}"[..])] {
            let body = records(count, payload);
            let mut row = row(&compressed(body.clone()), 7, 7 + count as u64);
            assert_eq!(decompressed_bytes(&row), (count > 1).then_some(body.raw_bytes()));
            let segment = Packer::default().unpack(row.clone()).expect("a segment");
            assert_eq!((segment.record(row.next - 1).payload, segment.stored()), (payload, body.clone()));
            Packer::default().decompress(&mut row);
            assert_eq!((row.data.capacity(), StoredBody::from(row.data)), (body.len(), body));
        }
    }

    #[test]
    fn batches_are_compressed_only_if_that_pays() {
        let mut random = Random::new(1);
        let noise: Vec<_> = (0..40_000).map(|_| random.next_u64() as u8).collect();
        let mut zipped = batch(&vec![0; 40_000]).to_vec();
        zipped[22] = 1;
        let small = batch(&[0; 100]);
        for (parts, may_compress, form) in [
            (vec![small.clone(), batch(&vec![0; 40_000])], true, ZSTD),
            (vec![small.clone(), batch(&noise)], true, PLAIN),
            (vec![small.clone(), zipped.into()], false, PLAIN),
            (vec![small.clone(), small], false, PLAIN),
        ] {
            let body = StoredBody::plain(Format::Batches, parts);
            let mut row = row(&compressed(body.clone()), 0, 2);
            assert_eq!((body.may_compress(), row.data[1]), (may_compress, form));
            Packer::default().decompress(&mut row);
            assert_eq!(row.data, *body.contiguous());
        }
    }

    #[test]
    fn a_plain_row_becomes_the_segment_without_a_copy() {
        for body in [records(1, b"abc"), StoredBody::plain(Format::Batches, vec![batch(b"abc")])] {
            let row = row(&body.contiguous(), 7, 8);
            let end = row.data.as_ptr_range().end;
            let stored = Packer::default().unpack(row).expect("a segment").stored();
            assert_eq!(stored.parts().last().map(|part| part.as_ptr_range().end), Some(end));
        }
    }

    #[test]
    fn a_load_ends_when_much_has_come_out_of_it() {
        let mut rows = vec![row(&compressed(records(1, &vec![0; 3 << 20])), 0, 1); 100];
        Packer::default().decompress_load(&mut rows);
        assert!(rows.len() == 3 && rows.iter().all(|row| decompressed_bytes(row).is_none()));
    }

    #[test]
    fn corrupt_segments_are_rejected() {
        let fault =
            |stored: &[u8], next| Packer::default().unpack(row(stored, 0, next)).expect_err("a fault").to_string();
        for stored in [compressed(records(3, b"abc")), compressed(records(3, &[0; 1000]))] {
            assert!(fault(&stored, 4).contains("record count"));
            assert!(fault(&stored[..stored.len() - 1], 3).contains("corrupt"));
            assert!(fault(&[&stored[..2], &[stored[2] ^ 1], &stored[3..]].concat(), 3).contains("corrupt"));
        }
        assert!(fault(&[], 3).contains("empty") && fault(&[9, 0, 0], 3).contains("format 9"));
        assert!(fault(&[1, REFERENCE, 9, 0, 1, 2, 3, 4, 5, 6, 7, 8], 3).contains("body is missing"));
    }

    #[test]
    fn a_large_body_is_compressed_and_decompressed_in_steps_as_a_frame_that_is_also_read_whole() {
        let raw = Vec::from_iter((0..4 * WHOLE_BYTES_MAX).map(|at| (at / 100) as u8));
        let (mut packer, mut body) = (Packer::default(), StoredBody::plain(Format::Records, vec![raw.clone().into()]));
        let plain = body.contiguous().into_owned();
        assert!(queen_testing::pauses_in(|| packer.compress(&mut body)) >= 8);
        let data = body.contiguous().into_owned();
        assert!(zstd::bulk::decompress(Header::read(&data, 0).unwrap().1, raw.len()).unwrap() == raw);
        let mut row =
            SegmentRow { partition: Default::default(), base: 0, next: 1, stamp_us: 0, hashes: Vec::new(), data };
        let mut cut = row.clone();
        cut.data.pop();
        packer.decompress(&mut cut);
        assert!(decompressed_bytes(&cut).is_some(), "a damaged body stays as it is");
        assert!(queen_testing::pauses_in(|| packer.decompress(&mut row)) >= 8);
        assert!(row.data == plain);
    }
}
