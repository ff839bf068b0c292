//! A frame: one batch in a file of the journal.
//!
//! ```text
//! frame  := header rows body* zero*
//! header := salt number synced commit now_us rows_bytes bytes rows_sum sum      each u64le
//! rows   := batch list(option(bytes:number reference:bytes)) [list(delay) [list(spans:bytes) [list(cursor:number shelf)]]]
//! ```
//!
//! The lists of delays and spans have an entry for every cursor, or are empty if no cursor has any. Empty lists at the end are left out.
//!
//! A small body lies in its row. A large one lies behind the rows, where it stays, and the list has its size and its
//! [`Reference`], counted from the first body. Each checksum covers the next: `sum` the header, `rows_sum` the rows, and the
//! references their bodies. `sum` is keyed with the file's random salt and the frame's position, so neither a frame from the
//! file's last use nor a client's payload can pass for one.
//!
//! A frame's size is a multiple of 8. How much padding it has is up to the writer.

use std::mem;

use queen_coop as coop;
use queen_model::{record::Reader, store::Batch, stored::StoredBody};
use queen_storage::bodies::{Reference, checksum};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::{buffer::Buffer, fields::Field, unapplied::Load};
use crate::bodies::{appender::may_lie_apart, file::FileExtent};

const WORD_BYTES: usize = 8;

/// The size of a header.
pub const HEADER_BYTES: usize = 9 * WORD_BYTES;

/// No frame is larger, with its padding.
pub const FRAME_BYTES_MAX: u64 = 16 << 20;

/// What a frame says about itself.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Header {
    /// Frames are numbered without gaps, over all files.
    pub number: u64,
    /// The frames up to this one were synced before it was written.
    pub synced: u64,
    /// The last synced commit of the database before it.
    pub commit: u64,
    /// The batch's time.
    pub now_us: i64,
    /// The size of its rows.
    pub rows_bytes: u64,
    /// Its size in all.
    pub bytes: u64,
    /// The checksum of its rows.
    pub rows_sum: u64,
}

impl Header {
    /// Its stored form at this position of a file.
    #[must_use]
    pub fn encode(&self, salt: u64, at: u64) -> [u8; HEADER_BYTES] {
        let Self { number, synced, commit, now_us, rows_bytes, bytes, rows_sum } = *self;
        let words = [salt, number, synced, commit, now_us.cast_unsigned(), rows_bytes, bytes, rows_sum, at];
        let mut words = words.map(u64::to_le_bytes);
        words[8] = xxh3_64_with_seed(words.as_flattened(), salt).to_le_bytes();
        words.as_flattened().try_into().expect("nine words")
    }

    /// `None` unless these bytes were written as a header to this position, with this salt.
    #[must_use]
    pub fn decode(stored: &[u8; HEADER_BYTES], salt: u64, at: u64) -> Option<Self> {
        let words = stored.as_chunks().0;
        let [_, number, synced, commit, now_us, rows_bytes, bytes, rows_sum] =
            std::array::from_fn(|index| u64::from_le_bytes(words[index]));
        let header = Self { number, synced, commit, now_us: now_us.cast_signed(), rows_bytes, bytes, rows_sum };
        let fits = (rows_bytes.saturating_add(HEADER_BYTES as u64)..=FRAME_BYTES_MAX).contains(&bytes);
        (fits && header.encode(salt, at) == *stored).then_some(header)
    }

    /// The rows in the bytes behind it, if those have all of the frame but its padding.
    #[must_use]
    pub fn rows_in(&self, content: &[u8]) -> Option<Rows> {
        let (rows, bodies) = content.split_at_checked(self.rows_bytes as usize)?;
        let rows = Rows::decode(Some(rows).filter(|rows| checksum([*rows]) == self.rows_sum)?)?;
        let is_whole = |(bytes, reference): &(u64, Reference)| {
            let body = bodies.get(reference.at as usize..).and_then(|rest| rest.get(..*bytes as usize));
            body.is_some_and(|body| reference.matches(body))
        };
        rows.apart.iter().flatten().all(is_whole).then_some(rows)
    }
}

/// What a frame writes to the database.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Rows {
    /// The batch, without its large bodies.
    pub batch: Batch,
    /// For each append, the size and the reference of its body if that is large.
    pub apart: Vec<Option<(u64, Reference)>>,
}

impl Rows {
    /// Their stored form.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let mut stored = Vec::with_capacity(256 * (self.batch.appends.len() + self.batch.cursors.len()));
        self.batch.put(&mut stored);
        self.apart.put(&mut stored);
        let delays = trailing_list(self.batch.cursors.iter().map(|cursor| &cursor.failures.delay));
        let spans = trailing_list(self.batch.cursors.iter().map(|cursor| &cursor.spans));
        if !self.batch.shelves.is_empty() {
            (delays, spans).put(&mut stored);
            self.batch.shelves.put(&mut stored);
        } else if !spans.is_empty() {
            (delays, spans).put(&mut stored);
        } else if !delays.is_empty() {
            delays.put(&mut stored);
        }
        stored
    }

    /// `None` unless these are whole rows, whose indexes are all in range.
    #[must_use]
    pub fn decode(stored: &[u8]) -> Option<Self> {
        let mut reader = Reader(stored);
        let (mut batch, apart): (Batch, Vec<_>) = Field::get(&mut reader)?;
        read_trailing_list(&mut reader, batch.cursors.iter_mut().map(|cursor| &mut cursor.failures.delay))?;
        read_trailing_list(&mut reader, batch.cursors.iter_mut().map(|cursor| &mut cursor.spans))?;
        if !reader.0.is_empty() {
            batch.shelves = Vec::get(&mut reader).filter(|shelves| !shelves.is_empty())?;
        }
        let is_sound = reader.0.is_empty()
            && apart.len() == batch.appends.len()
            && batch.cursors.iter().filter_map(|cursor| cursor.needs_append).all(|index| index < apart.len())
            && batch.dead.iter().all(|(index, _)| *index < batch.cursors.len())
            && batch.shelves.iter().all(|(index, _)| *index < batch.cursors.len());
        is_sound.then_some(Self { batch, apart })
    }

    /// Where their bodies lie, if the first is at this position of this file.
    pub(super) fn places(&self, holder: u64, bodies_at: u64) -> Vec<Option<FileExtent>> {
        let place = |(bytes, reference): (u64, Reference)| {
            let reference = Reference { at: bodies_at + reference.at, ..reference }.encode();
            FileExtent { holder, bytes, reference }
        };
        self.apart.iter().map(|apart| apart.map(place)).collect()
    }
}

/// One field of all cursors, or nothing if all have the default.
fn trailing_list<'a, T: Clone + Default + PartialEq + 'a>(fields: impl Iterator<Item = &'a T> + Clone) -> Vec<T> {
    if fields.clone().all(|field| *field == T::default()) { Vec::new() } else { fields.cloned().collect() }
}

/// Reads such a list into the fields, unless the rows end before it. `None` if no writer would have stored it that way.
fn read_trailing_list<'a, T: Field + Default + PartialEq + 'a>(
    reader: &mut Reader<'_>,
    fields: impl ExactSizeIterator<Item = &'a mut T>,
) -> Option<()> {
    if reader.0.is_empty() {
        return Some(());
    }
    let list = Vec::<T>::get(reader)?;
    let is_complete = list.len() == fields.len() && list.iter().any(|entry| *entry != T::default());
    let precedes_another = list.is_empty() && !reader.0.is_empty();
    (is_complete || precedes_another).then(|| fields.zip(list).for_each(|(field, entry)| *field = entry))
}

/// A frame in memory that does not have its place yet. Making it is all the work by the byte.
#[derive(Debug)]
pub(super) struct Packed {
    /// The frame, and a block of zeros.
    buffer: Buffer,
    load: Load,
    rows: Vec<u8>,
    rows_sum: u64,
}

impl Packed {
    /// Leaves the batch as it was. `allocate` gets a size and an alignment.
    pub(super) fn of(batch: &mut Batch, block_bytes: usize, allocate: impl FnOnce(usize, usize) -> Buffer) -> Self {
        let (mut large, mut bodies_bytes) = (Vec::new(), 0);
        let mut set_aside = |index, body: &mut StoredBody| {
            let (format, bytes) = (body.format().filter(|_| may_lie_apart(body))?, body.len() as u64);
            let reference =
                Reference { format, raw_bytes: body.raw_bytes() as u64, at: bodies_bytes, sum: checksum(body.parts()) };
            bodies_bytes += bytes;
            large.push((index, mem::take(body)));
            Some((bytes, reference))
        };
        let apart = batch.appends.iter_mut().enumerate().map(|(at, append)| set_aside(at, &mut append.data)).collect();
        let unencoded = Rows { batch: mem::take(batch), apart };
        let rows = unencoded.encode();
        *batch = unencoded.batch;

        let bytes = (HEADER_BYTES + rows.len() + bodies_bytes as usize).next_multiple_of(WORD_BYTES);
        let mut buffer = allocate(bytes + block_bytes, block_bytes);
        let mut rest = &mut buffer.as_mut()[HEADER_BYTES..];
        let parts = [&rows[..]].into_iter().chain(large.iter().flat_map(|(_, body)| body.parts()));
        for step in parts.flat_map(|part| part.chunks(coop::STEP_BYTES)) {
            rest.split_off_mut(..step.len()).expect("the size is counted").copy_from_slice(step);
            coop::spend_bytes(step.len());
        }
        // What the memory had before may be plain text of an encrypted queue.
        rest.fill(0);
        large.into_iter().for_each(|(index, body)| batch.appends[index].data = body);
        let load =
            Load::of(bytes as u64, batch.appends.len() + batch.cursors.len() + batch.shelf_rows() / 8, rows.len());
        Self { buffer, load, rows_sum: checksum([&rows[..]]), rows }
    }

    /// What it takes, without padding.
    pub(super) fn load(&self) -> Load {
        self.load
    }

    /// Completes the header, and returns the frame and a copy of its rows.
    pub(super) fn finish(mut self, header: &mut Header, salt: u64, at: u64) -> (Buffer, Vec<u8>) {
        (header.rows_bytes, header.rows_sum) = (self.rows.len() as u64, self.rows_sum);
        self.buffer.as_mut()[..HEADER_BYTES].copy_from_slice(&header.encode(salt, at));
        (self.buffer, self.rows)
    }
}

#[cfg(test)]
mod tests {
    use queen_model::{
        delay::Delay,
        expiries::Expiries,
        id::Uuid,
        kafka::transactions::{AbortedRange, Visibility},
        row::{DeadLetter, Failures},
        segment::Format,
        spans::{
            Span, Spans,
            shelf::{ShelfWrite, Shelved},
        },
        store::{Append, CursorWrite, KEEP_LEASE, LeaseWrite},
    };

    use super::*;

    const SALT: u64 = 0x5a17;

    fn append(base: u64, body_bytes: usize) -> Append {
        Append {
            partition: Uuid([1; 16]),
            queue: Uuid([2; 16]),
            base,
            next: base + 1,
            floor_us: 3,
            ahead_us: -4,
            mark: 5,
            follows: None,
            hashes: vec![6; 8],
            data: StoredBody::plain(Format::Records, vec![vec![7; body_bytes].into()]),
            tail: vec![8],
            time_max_ms: Some(9),
            visibility: Some(Visibility { stable: 10, data_end: 11, aborted_end: 12 }),
            aborted: vec![AbortedRange { producer_id: 13, first: 14, last: 15, stable: 16 }],
            has_only_markers: false,
        }
    }

    fn batch() -> Batch {
        let cursor = CursorWrite {
            partition: Uuid([1; 16]),
            group: "g".into(),
            expect: Some(17),
            version: 18,
            needs_append: Some(1),
            next: 19,
            run_end: 20,
            lease: Some(LeaseWrite { id: Uuid([3; 16]), floor_us: 21, for_us: KEEP_LEASE, length_us: Some(22) }),
            failures: Failures {
                offset: 23,
                count: 24,
                since_move: 25,
                expiries: Expiries::NONE.plus_run(26),
                delay: Delay::NONE,
            },
            consumed: 27,
            spans: Spans::NONE,
        };
        let letter = DeadLetter {
            id: Uuid([4; 16]),
            partition: Uuid([1; 16]),
            offset: 28,
            group: "g".into(),
            transaction_id: "t".into(),
            error: "é".into(),
            retries: 29,
            record: vec![30],
            encrypted_in: None,
        };
        let appends = vec![append(0, 2000), Append { follows: Some(5), ..append(1, 3) }, append(2, 1601)];
        Batch { appends, cursors: vec![cursor], dead: vec![(0, letter)], ..Batch::default() }
    }

    /// The frame of [`batch`] at position 0, with what follows it in its buffer.
    fn written() -> (Vec<u8>, usize) {
        let used_before = |bytes, alignment| {
            let mut buffer = Buffer::new(bytes, alignment);
            buffer.as_mut().fill(0xff);
            buffer
        };
        let packed = Packed::of(&mut batch(), 4096, used_before);
        let mut header =
            Header { number: 1, synced: 2, commit: 3, now_us: 4, bytes: packed.load().bytes, ..Header::default() };
        let (buffer, _) = packed.finish(&mut header, SALT, 0);
        assert!(buffer.as_ref().as_ptr().addr().is_multiple_of(4096));
        (buffer.as_ref().to_vec(), header.bytes as usize)
    }

    fn read(frame: &[u8], salt: u64, at: u64) -> Option<Rows> {
        let (header, content) = frame.split_first_chunk()?;
        Header::decode(header, salt, at)?.rows_in(content)
    }

    #[test]
    fn a_frame_has_every_field_of_its_batch_and_zeros_behind_it() {
        let ((frame, bytes), mut packed_batch) = (written(), batch());
        let mut rows = read(&frame, SALT, 0).unwrap();
        let places = rows.places(1, (HEADER_BYTES + rows.encode().len()) as u64);
        assert_eq!(Vec::from_iter(places.iter().map(Option::is_some)), [true, false, true]);
        for (append, place) in rows.batch.appends.iter_mut().zip(places) {
            let Some(FileExtent { bytes, reference, .. }) = place else { continue };
            append.data = frame[Reference::decode(&reference).unwrap().at as usize..][..bytes as usize].to_vec().into();
        }
        Packed::of(&mut packed_batch, 4096, Buffer::new);
        assert!(rows.batch == batch() && packed_batch == batch());
        assert_eq!(frame[bytes..], [0; 4096]);
    }

    #[test]
    fn rows_keep_the_delays_of_their_cursors() {
        let mut rows = Rows { batch: batch(), apart: vec![None; 3] };
        rows.batch.cursors.push(rows.batch.cursors[0].clone());
        rows.batch.cursors[1].failures.delay = Delay { offset: 31, until_us: 32 };
        assert_eq!(Rows::decode(&rows.encode()), Some(rows));
    }

    #[test]
    fn rows_keep_the_spans_of_their_cursors_behind_what_older_releases_wrote() {
        for (delay, delays) in [(Delay::NONE, &[0][..]), (Delay { offset: 31, until_us: 32 }, &[2, 31, 32, 0, 0])] {
            let mut rows = Rows { batch: batch(), apart: vec![None; 3] };
            rows.batch.cursors.push(rows.batch.cursors[0].clone());
            let before = rows.encode();
            rows.batch.cursors[0].failures.delay = delay;
            rows.batch.cursors[1].spans = Spans::new(&[Span::new(19..20)]);
            assert_eq!(rows.encode(), [&before, delays, &[2, 0, 6, 1, 19, 1, 0, 0, 0]].concat());
            assert_eq!(Rows::decode(&rows.encode()), Some(rows));
        }
    }

    #[test]
    fn rows_keep_the_changes_of_shelves() {
        let mut rows = Rows { batch: batch(), apart: vec![None; 3] };
        let put = vec![Shelved { offset: 1, due_us: 2, failures: 3, expiries: 4 }];
        rows.batch.shelves.push((0, ShelfWrite { shelf: -5, put, taken: vec![6] }));
        assert_eq!(Rows::decode(&rows.encode()), Some(rows));
    }

    /// A broker replays what the release before has written.
    #[test]
    fn the_stored_form_stays_as_it_is() {
        let (frame, bytes) = written();
        assert_eq!((bytes, checksum([&frame[..bytes]])), (4048, 0xc4263040c8a0fb17));
    }

    #[test]
    fn a_frame_counts_only_whole_at_its_own_position_and_with_its_own_salt() {
        let (mut frame, bytes) = written();
        assert!(read(&frame, SALT + 1, 0).is_none() && read(&frame, SALT, 4096).is_none());
        for at in 0..bytes - WORD_BYTES {
            frame[at] ^= 1;
            assert!(read(&frame, SALT, 0).is_none(), "byte {at} is changed");
            frame[at] ^= 1;
            assert!(read(&frame[..at], SALT, 0).is_none(), "it ends at {at}");
        }
    }
}
