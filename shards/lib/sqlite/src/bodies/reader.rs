//! Reads bodies from their files, and resolves the references in rows.
//!
//! A reader takes no lock against the freeing of files. Its row may be outdated by the time it reads: retention has
//! removed the segment, or `Rewrite` has moved the body, and the file is gone. So a body counts as damaged only if its
//! row is still the same after a failed read, and a second read past the page cache fails too.

use std::{fs::File, io, num::NonZeroU64, sync::Arc};

use queen_coop as coop;
use queen_model::row::SegmentRow;
use queen_runtime::LogLimit;
use queen_storage::{
    bodies::Reference,
    tier::{names::ObjectExtent, reader::Damage},
};
use rusqlite::{Connection, Error, Result, Row, ffi, params};
use rustix::{
    buffer::spare_capacity,
    fs::{Advice, fadvise},
    io::{Errno, pread},
};

use super::{cold::ColdReader, open_files::OpenFiles, row_sum};
use crate::{disk::steps::COPY_BYTES, queries::columns, sql::Sql};

const LOG_TARGET: &str = "queen_store::sqlite::bodies::reader";

/// The columns of [`StoredRow::of`].
pub(crate) const SEGMENT: &str =
    "partition_id, base, next, stamp_us, hashes, data, holder, bytes, body_sum, body_revision";

/// A buffer of more than this is allocated only after a look at the file's size, since a row may be damaged too.
const TRUSTED_BYTES_MAX: u64 = 4 << 20;

/// The page cache may hold a file in pieces of this size, and drops only whole ones.
const FOLIO_BYTES_MAX: u64 = 2 << 20;

/// Bodies of up to this size are asked for together. A larger one is worth a read of its own, and saves the copy.
const SMALL_BYTES_MAX: u64 = 64 << 10;

/// Other data of up to this size between two bodies is read along. A read takes the bodies that begin within one window.
const GAP_BYTES_MAX: u64 = 16 << 10;
const WINDOW_BYTES: u64 = 128 << 10;

/// A segment's row as the table has it, perhaps with a reference as its `data`.
#[derive(Debug)]
pub(crate) struct StoredRow {
    row: SegmentRow,
    location: Option<Location>,
    /// Its place in the bucket, until it is read from there.
    place: Option<ObjectExtent>,
    /// Why that has failed.
    damage: Option<Damage>,
}

impl StoredRow {
    /// From a row that begins with [`SEGMENT`].
    pub(crate) fn of(row: &Row<'_>) -> Result<Self> {
        let mut segment = columns::segment(row)?;
        let (location, place) = match (row.get::<_, Option<i64>>(6)?, row.get::<_, Option<i64>>(7)?) {
            (Some(holder @ ..0), Some(bytes)) => (None, ObjectExtent::of(holder, bytes, &segment.data)),
            (Some(holder), Some(bytes)) => {
                (Location::of(holder.cast_unsigned(), bytes.cast_unsigned(), &segment.data), None)
            }
            _ => {
                if row_sum::is_wrong(&segment, row.get(8)?, row.get(9)?) {
                    row_sum::withhold(&mut segment);
                }
                (None, None)
            }
        };
        Ok(Self { row: segment, location, place, damage: None })
    }
}

/// Where a body lies.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Location {
    holder: u64,
    bytes: u64,
    reference: Reference,
}

impl Location {
    /// From the columns of a row. `None` unless `data` is a reference.
    pub(super) fn of(holder: u64, bytes: u64, data: &[u8]) -> Option<Self> {
        Some(Self { holder, bytes, reference: Reference::decode(data)? })
    }

    fn end(self) -> u64 {
        self.reference.at + self.bytes
    }

    /// Whether one read takes this body and a later one.
    fn is_read_with(self, next: Self) -> bool {
        (self.holder, self.reference.at / WINDOW_BYTES) == (next.holder, next.reference.at / WINDOW_BYTES)
            && next.reference.at.checked_sub(self.end()).is_some_and(|gap_bytes| gap_bytes <= GAP_BYTES_MAX)
    }
}

/// Why a body was not read.
#[derive(Debug, thiserror::Error)]
enum ReadError {
    #[error("its checksum is wrong")]
    WrongSum,
    #[error("the file ends before the body does")]
    TooShort,
    #[error(transparent)]
    Io(#[from] io::Error),
}

impl ReadError {
    /// Whether it says something about the stored bytes. Anything else passes, such as a lack of descriptors.
    fn is_damage(&self) -> bool {
        let Self::Io(error) = self else { return true };
        // File systems report their own checksums and structures with the last two.
        matches!(Errno::from_io_error(error), Some(Errno::NOENT | Errno::IO | Errno::BADMSG | Errno::UCLEAN))
    }
}

/// One thread's means to read bodies.
#[derive(Debug)]
pub(crate) struct BodyReader {
    files: Arc<OpenFiles>,
    cold: ColdReader,
    /// Consumers ask for a damaged body again and again.
    damage_log: LogLimit,
}

impl BodyReader {
    pub(crate) fn new(files: Arc<OpenFiles>) -> Self {
        Self::with_bucket(files, ColdReader::default())
    }

    pub(crate) fn with_bucket(files: Arc<OpenFiles>, cold: ColdReader) -> Self {
        Self { files, cold, damage_log: LogLimit::default() }
    }

    /// Reads the bodies of these rows that are small or in the bucket, all at once.
    pub(crate) fn fetch<'a>(&self, rows: impl IntoIterator<Item = &'a mut StoredRow>) -> Result<()> {
        let mut rows = Vec::from_iter(rows);
        self.read_small(&mut rows);
        let unread =
            |stored: &'a mut StoredRow| stored.place.filter(|_| stored.damage.is_none()).map(|place| (stored, place));
        let (cold, places): (Vec<_>, Vec<_>) = rows.into_iter().filter_map(unread).unzip();
        if places.is_empty() {
            return Ok(());
        }
        for (stored, body) in cold.into_iter().zip(self.cold.read(&places)?) {
            match body {
                Ok(body) => (stored.row.data, stored.place) = (body, None),
                Err(damage) => stored.damage = Some(damage),
            }
        }
        Ok(())
    }

    /// Tells the kernel of all small bodies before it waits for the first, and reads neighbours in one piece. Any that fails is
    /// left to [`resolve`](Self::resolve).
    fn read_small(&self, rows: &mut [&mut StoredRow]) {
        let is_small = |it: &Location| it.bytes <= SMALL_BYTES_MAX && i64::try_from(it.reference.at).is_ok();
        let mut small: Vec<_> = rows
            .iter()
            .enumerate()
            .filter_map(|(row, stored)| Some((stored.location.filter(is_small)?, row)))
            .collect();
        if small.len() < 2 {
            return;
        }
        small.sort_unstable_by_key(|(it, _)| (it.holder, it.reference.at));
        let runs: Vec<_> = small.chunk_by(|(one, _), (next, _)| one.is_read_with(*next)).collect();
        let extent = |run: &[(Location, usize)]| {
            let (first, last) = (run[0].0, run[run.len() - 1].0);
            Some((
                self.files.get(first.holder).ok()?,
                first.reference.at,
                NonZeroU64::new(last.end() - first.reference.at)?,
            ))
        };
        for (file, at, bytes) in runs.iter().copied().filter_map(extent) {
            let _only_advice = fadvise(&file, at, Some(bytes), Advice::WillNeed);
            coop::spend(1);
        }
        for run in runs.into_iter().filter(|run| run.len() > 1) {
            let Some((file, at, bytes)) = extent(run) else { continue };
            let Ok(read) = read_exact_at(&file, bytes.get() as usize, at) else { continue };
            for &(location, row) in run {
                let body = &read[(location.reference.at - at) as usize..][..location.bytes as usize];
                if location.reference.matches(body) {
                    (rows[row].row.data, rows[row].location) = (body.to_vec(), None);
                }
            }
        }
    }

    /// The row with its body as its `data`. If the body is damaged, the row keeps its reference, which the log reports.
    /// `None` if retention, compaction or a deletion has taken the segment since the row was read.
    ///
    /// No statement may be running on the connection, or it would not see what has changed.
    pub(crate) fn resolve(&mut self, connection: &Connection, mut stored: StoredRow) -> Result<Option<SegmentRow>> {
        // A further turn takes a further move of this body, within the time of one read.
        while let Some(location) = stored.location {
            if let Ok(data) = self.read(location) {
                return Ok(Some(SegmentRow { data, ..stored.row }));
            }
            let Some(now) = reload(connection, &stored.row)? else { return Ok(None) };
            if now.location != stored.location {
                stored = now;
                continue;
            }
            let error = match self.read_from_disk(location) {
                Ok(data) => return Ok(Some(SegmentRow { data, ..stored.row })),
                Err(error) => error,
            };
            // The file may have been freed just now.
            let Some(now) = reload(connection, &stored.row)? else { return Ok(None) };
            if now.location == stored.location {
                return self.report(location, &error).map(|()| Some(now.row));
            }
            stored = now;
        }
        self.fetch([&mut stored])?;
        let Some((place, damage)) = stored.place.zip(stored.damage) else { return Ok(Some(stored.row)) };
        match reload(connection, &stored.row)? {
            Some(now) if now.place == stored.place => {
                self.cold.note_damage(place, damage);
                Ok(Some(now.row))
            }
            Some(now) => self.resolve(connection, now),
            None => Ok(None),
        }
    }

    /// A body whose file cannot be freed meanwhile. `None` if it is damaged.
    pub(super) fn body_at(&mut self, location: Location) -> Result<Option<Vec<u8>>> {
        match self.read(location).or_else(|_| self.read_from_disk(location)) {
            Ok(body) => Ok(Some(body)),
            Err(error) => self.report(location, &error).map(|()| None),
        }
    }

    /// Reads a body into a buffer of exactly its size, and checks its sum.
    fn read(&self, Location { holder, bytes, reference }: Location) -> Result<Vec<u8>, ReadError> {
        let file = self.files.get(holder)?;
        let end = reference.at.checked_add(bytes).filter(|end| i64::try_from(*end).is_ok());
        let end = end.ok_or(ReadError::TooShort)?;
        if bytes > TRUSTED_BYTES_MAX && file.metadata()?.len() < end {
            return Err(ReadError::TooShort);
        }
        let body = read_exact_at(&file, bytes as usize, reference.at)?;
        if reference.matches(&body) { Ok(body) } else { Err(ReadError::WrongSum) }
    }

    /// The same without what is cached: neither pages, nor the descriptor of a file that an operator has replaced.
    fn read_from_disk(&self, location: Location) -> Result<Vec<u8>, ReadError> {
        self.files.close(location.holder);
        let file = self.files.get(location.holder)?;
        let from = location.reference.at / FOLIO_BYTES_MAX * FOLIO_BYTES_MAX;
        let length = NonZeroU64::new(location.bytes.saturating_add(2 * FOLIO_BYTES_MAX));
        let _only_advice = fadvise(&file, from, length, Advice::DontNeed);
        self.read(location)
    }

    /// Logs damage, or returns an error that makes the store unavailable for this job.
    fn report(&mut self, location: Location, error: &ReadError) -> Result<()> {
        let Location { holder, bytes, reference: Reference { at, .. } } = location;
        let path = self.files.directory().path_of(holder);
        let failure = format!("cannot read the body of {bytes} bytes at {at} in {path:?}: {error}");
        if !error.is_damage() {
            return Err(Error::SqliteFailure(ffi::Error::new(ffi::SQLITE_IOERR_READ), Some(failure)));
        }
        if self.damage_log.admits() {
            tracing::error!(target: LOG_TARGET, "{failure}; restore it from a backup");
        }
        Ok(())
    }
}

/// The same segment's row as it is now. `None` if it was removed, emptied or merged.
fn reload(connection: &Connection, row: &SegmentRow) -> Result<Option<StoredRow>> {
    let sql = format!(
        "SELECT {SEGMENT} FROM segment WHERE partition_id = ?1 AND base = ?2 AND next = ?3 AND length(data) > 0"
    );
    connection.first(&sql, params![row.partition.0, row.base.cast_signed(), row.next.cast_signed()], StoredRow::of)
}

/// Reads a large body in steps. The last one needs no zeros in the buffer, since it takes all the rest.
fn read_exact_at(file: &File, bytes: usize, at: u64) -> Result<Vec<u8>, ReadError> {
    let mut buffer = Vec::new();
    buffer.try_reserve_exact(bytes).map_err(io::Error::from)?;
    while buffer.len() < bytes {
        let (start, position) = (buffer.len(), at + buffer.len() as u64);
        let read = if bytes - start > 2 * COPY_BYTES {
            buffer.resize(start + COPY_BYTES, 0);
            let read = pread(file, &mut buffer[start..], position);
            buffer.truncate(start + read.unwrap_or(0));
            read
        } else {
            pread(file, spare_capacity(&mut buffer), position)
        };
        coop::spend_bytes((buffer.len() - start) / 2);
        match read {
            Ok(0) => return Err(ReadError::TooShort),
            Ok(_) | Err(Errno::INTR) => {}
            Err(error) => return Err(ReadError::Io(error.into())),
        }
    }
    buffer.truncate(bytes);
    Ok(buffer)
}

#[cfg(test)]
mod tests {
    use std::{fs, os::unix::fs::symlink};

    use queen_contracts::Features;

    use super::{super::directory::Directory, *};
    use crate::{failure::is_unavailable, file::Sqlite};

    const BODY: &[u8] = b"\x01\x00\x05hello";

    /// A store with one segment, whose body is in file 1.
    struct Store {
        connection: Connection,
        directory: Directory,
        reader: BodyReader,
        _dir: tempfile::TempDir,
    }

    impl Store {
        fn new() -> Self {
            let dir = tempfile::tempdir().unwrap();
            let (file, _) = Sqlite::open_with(dir.path(), Features::ALL).unwrap();
            let insert = "INSERT INTO segment (partition_id, base, next, stamp_us, ahead_us, hashes, data)
                VALUES (zeroblob(16), 0, 1, 0, 0, x'', x'')";
            file.connection.execute(insert, []).unwrap();
            let directory = Directory::of(dir.path());
            let reader = BodyReader::new(Arc::new(OpenFiles::new(directory.clone())));
            let store = Self { connection: file.connection, directory, reader, _dir: dir };
            store.move_body_to(1);
            store
        }

        fn move_body_to(&self, number: u64) {
            self.directory.create(number).unwrap();
            fs::write(self.directory.path_of(number), [&vec![0; number as usize], BODY].concat()).unwrap();
            let row = params![Reference::to(BODY, number).unwrap().encode(), number.cast_signed(), BODY.len() as u32];
            self.connection.execute("UPDATE segment SET data = ?1, holder = ?2, bytes = ?3", row).unwrap();
        }

        /// What a reader gets if `meanwhile` happens between reading the row and reading the body.
        fn data_after(&mut self, meanwhile: impl FnOnce(&Self)) -> Result<Option<Vec<u8>>> {
            let row = self.connection.query_row(&format!("SELECT {SEGMENT} FROM segment"), [], StoredRow::of).unwrap();
            meanwhile(self);
            Ok(self.reader.resolve(&self.connection, row)?.map(|row| row.data))
        }
    }

    #[test]
    fn a_body_is_read_into_a_buffer_of_its_size() {
        let data = Store::new().data_after(|_| {}).unwrap().unwrap();
        assert_eq!((&data[..], data.capacity()), (BODY, BODY.len()));
    }

    #[test]
    fn a_reader_that_finds_its_file_freed_follows_the_row() {
        let data_after_freeing = |change: &dyn Fn(&Store)| {
            let free = |store: &Store| {
                change(store);
                store.directory.remove(1).unwrap();
            };
            Store::new().data_after(free).unwrap()
        };
        let after_sql = |sql: &str| data_after_freeing(&|store| store.connection.execute_batch(sql).unwrap());
        assert_eq!(data_after_freeing(&|store| store.move_body_to(2)).unwrap(), BODY);
        assert_eq!(after_sql("UPDATE segment SET data = x'07', holder = NULL, bytes = NULL").unwrap(), [7]);
        assert_eq!(after_sql("UPDATE segment SET data = x'', holder = NULL, bytes = 0"), None);
        assert_eq!(after_sql("DELETE FROM segment"), None);
    }

    #[test]
    fn a_damaged_body_leaves_its_reference_in_the_row_until_the_file_is_replaced() {
        let reference = Reference::to(BODY, 1).unwrap().encode();
        for content in [Some(&b"\0\x01\x00\x05jello"[..]), Some(b"\0\x01"), None] {
            let mut store = Store::new();
            let path = store.directory.path_of(1);
            content.map_or_else(|| fs::remove_file(&path), |content| fs::write(&path, content)).unwrap();
            assert_eq!(store.data_after(|_| {}).unwrap().unwrap(), reference, "{content:?}");
            store.directory.remove(1).unwrap();
            store.move_body_to(1);
            assert_eq!(store.data_after(|_| {}).unwrap().unwrap(), BODY);
        }
    }

    #[test]
    fn an_absurd_size_in_a_row_is_damage_and_no_allocation() {
        for bytes in [1 << 60, -1, 0_i64] {
            let mut store = Store::new();
            store.connection.execute("UPDATE segment SET bytes = ?1", [bytes]).unwrap();
            assert!(Reference::decode(&store.data_after(|_| {}).unwrap().unwrap()).is_some(), "{bytes}");
        }
    }

    #[test]
    fn an_error_that_says_nothing_about_the_bytes_makes_the_store_unavailable() {
        let mut store = Store::new();
        let path = store.directory.path_of(1);
        fs::remove_file(&path).unwrap();
        symlink(&path, &path).unwrap();
        let error = store.data_after(|_| {}).unwrap_err();
        assert!(is_unavailable(&error) && error.to_string().contains("000000000001"), "{error}");
    }
}
