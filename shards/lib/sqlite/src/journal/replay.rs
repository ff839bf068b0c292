//! Applies the frames that a database lacks: at the start, and to the copy in a backup or a restore.
//!
//! Frames count in the order of their numbers, up to the first that is not whole. A crash leaves such a one, and maybe later
//! ones behind it. But if one of those says that it was synced, it has been damaged since.

use std::{
    collections::BTreeMap,
    fs::File,
    io,
    os::unix::fs::FileExt as _,
    path::{Path, PathBuf},
};

use memchr::memmem;
use queen_coop as coop;
use rusqlite::Connection;
use rustix::fs::{Advice, fadvise};

use super::{
    frame::{HEADER_BYTES, Header, Rows},
    length::{is_truncated, trimmed_bytes},
    rows::{self, FileRow, Placed},
    unapplied::UNAPPLIED_MAX,
};
use crate::{
    bodies::{
        directory::Directory,
        file,
        holders::{self, Holder, State},
    },
    disk::steps::COPY_BYTES,
    error::SqliteError,
    failure::is_unavailable,
    file::DATABASE_FILE,
};

const LOG_TARGET: &str = "queen_store::sqlite::journal";

/// Whose files they are.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Source {
    /// The database's own, and no broker is writing.
    Own,
    /// Those of the store that the database is a copy of. They are only read, and may be written meanwhile.
    Original,
}

/// What a replay has done. All files of the journal are sealed.
#[derive(Debug, Default)]
pub(crate) struct Replayed {
    /// Their rows.
    pub(crate) sealed: Vec<Holder>,
    /// Why commits that were answered may be missing.
    pub(crate) loss: Option<SqliteError>,
}

/// Applies the frames in `directory` that the database lacks, within a transaction.
///
/// # Errors
/// If the database cannot be written, or a file cannot be read.
pub(crate) fn replay(connection: &Connection, directory: &Directory, source: Source) -> Result<Replayed, SqliteError> {
    let loss = read(connection, directory, source, |frame, rows| {
        match frame.apply(connection, rows) {
            Ok(true) => {}
            Err(error) if is_unavailable(&error) => return Err(error),
            _ => tracing::error!(
                target: LOG_TARGET,
                file = ?directory.path_of(frame.holder),
                at = frame.at,
                "some writes of a commit in the journal do not fit the database, and are left out; has another program \
                 changed {DATABASE_FILE}?"
            ),
        }
        frame.note_applied(connection)
    })?;
    let seal = |FileRow { holder: number, applied_bytes, .. }| {
        let sealed = Holder { number, state: State::Sealed, bytes: applied_bytes };
        holders::update(connection, sealed).and_then(|()| rows::end_file(connection, number)).map(|()| sealed)
    };
    let sealed = rows::files(connection).and_then(|files| files.into_iter().map(seal).collect());
    Ok(Replayed { sealed: sealed.map_err(|source| failed(directory, source))?, loss })
}

/// Gives back the space behind the last frame of each file, unless there may be commits in it.
pub(crate) fn trim_files(connection: &Connection, directory: &Directory) -> Result<(), SqliteError> {
    let files = rows::files(connection).map_err(|source| failed(directory, source))?;
    let mut ends: BTreeMap<_, _> = files.iter().map(|file| (file.holder, file.applied_bytes)).collect();
    let loss = read(connection, directory, Source::Own, |frame, _| {
        ends.insert(frame.holder, frame.end());
        Ok(())
    })?;
    for (number, end) in ends.into_iter().filter(|_| loss.is_none()) {
        if let Ok(file) = directory.open_to_write(number) {
            file::trim(&file, trimmed_bytes(end));
        }
    }
    Ok(())
}

/// Gives `take` the frames that the database lacks, up to one that depends on a commit which it lacks too. Returns why commits
/// that were answered may be missing.
pub(crate) fn read(
    connection: &Connection,
    directory: &Directory,
    source: Source,
    mut take: impl FnMut(Placed, &Rows) -> rusqlite::Result<()>,
) -> Result<Option<SqliteError>, SqliteError> {
    let failed = |source| failed(directory, source);
    let (mut files, mut missing) = (Vec::new(), None);
    for row in rows::files(connection).map_err(failed)? {
        let path = directory.path_of(row.holder);
        match open(&path, source).and_then(|file| Ok((file.metadata()?.len(), file))) {
            Ok((bytes, file)) => {
                if is_truncated(&row, bytes) {
                    missing = missing.or(Some(SqliteError::TruncatedJournal { path: path.clone(), bytes }));
                }
                files.push(Reading { file, path, row });
            }
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                missing = missing.or(Some(SqliteError::MissingBodies { path, files: 1 }));
            }
            Err(source) => return Err(SqliteError::UnusableJournal { path, source }),
        }
    }
    if files.is_empty() {
        return Ok(missing);
    }
    let (mut number, last_commit) = rows::numbers(connection).map_err(failed)?;
    let loss = loop {
        number += 1;
        match next(&mut files, number)? {
            Next::Frame(frame, rows) if frame.header.commit <= last_commit => take(frame, &rows).map_err(failed)?,
            Next::Frame(..) => {
                break Some(SqliteError::OlderThanJournal { path: directory.data_dir().join(DATABASE_FILE) });
            }
            Next::Damaged { path, at } => break Some(SqliteError::DamagedJournal { path, at }),
            Next::End => break None,
        }
    };
    Ok(missing.or(loss))
}

fn failed(directory: &Directory, source: rusqlite::Error) -> SqliteError {
    SqliteError::of(&directory.data_dir().join(DATABASE_FILE), source)
}

fn open(path: &Path, source: Source) -> io::Result<File> {
    let file = File::options().read(true).write(source == Source::Own).open(path)?;
    if source == Source::Own {
        // A write in the ring of a broker that was killed keeps the lock until it has ended.
        if file.try_lock().is_err() {
            tracing::info!(target: LOG_TARGET, "waiting for the last write to {path:?}");
            file.lock()?;
        }
        file.sync_data()?;
        // After a failed sync, the cache may have bytes that the disk has not.
        forget_cached(&file);
    }
    Ok(file)
}

fn forget_cached(file: &File) {
    let _only_advice = fadvise(file, 0, None, Advice::DontNeed);
}

enum Next {
    Frame(Placed, Box<Rows>),
    End,
    Damaged { path: PathBuf, at: u64 },
}

/// Finds the frame with this number. It follows the last one in its file, or begins a later file.
fn next(files: &mut [Reading], number: u64) -> Result<Next, SqliteError> {
    let take = |files: &mut [Reading]| {
        let mut found = files.iter_mut().map(|file| file.take(number).map_err(|source| file.unusable(source)));
        found.find_map(Result::transpose).transpose()
    };
    if let Some(frame) = take(files)? {
        return Ok(frame);
    }
    for index in 0..files.len() {
        if files[index].has_synced(number).map_err(|source| files[index].unusable(source))? {
            // A broker that is running may have written both since the first look.
            files.iter().for_each(|reading| forget_cached(&reading.file));
            let Reading { path, row, .. } = files.iter().rfind(|it| it.row.applied_bytes > 0).unwrap_or(&files[0]);
            let damaged = Next::Damaged { path: path.clone(), at: row.applied_bytes };
            return Ok(take(files)?.unwrap_or(damaged));
        }
    }
    Ok(Next::End)
}

/// A file, and how far it has been read.
struct Reading {
    file: File,
    path: PathBuf,
    row: FileRow,
}

impl Reading {
    /// The next frame, if it has this number and is whole.
    fn take(&mut self, number: u64) -> io::Result<Option<Next>> {
        let at = self.row.applied_bytes;
        let Some(header) = self.header_at(at)?.filter(|header| header.number == number) else { return Ok(None) };
        let content = self.read(at + HEADER_BYTES as u64, header.bytes - HEADER_BYTES as u64)?;
        Ok(header.rows_in(&content).map(|rows| {
            self.row.applied_bytes += header.bytes;
            Next::Frame(Placed { header, holder: self.row.holder, at }, Box::new(rows))
        }))
    }

    /// Whether any header further on says that this frame was synced. None lies further than the backlog of the journal reaches.
    fn has_synced(&self, number: u64) -> io::Result<bool> {
        let (from, salt) = (self.row.applied_bytes, self.row.salt.to_le_bytes());
        for start in (from..from + UNAPPLIED_MAX.bytes).step_by(COPY_BYTES) {
            // Frames begin at multiples of the salt's size, so none is cut.
            for offset in memmem::find_iter(&self.read(start, COPY_BYTES as u64)?, &salt) {
                if self.header_at(start + offset as u64)?.is_some_and(|header| header.synced >= number) {
                    return Ok(true);
                }
            }
        }
        Ok(false)
    }

    fn header_at(&self, at: u64) -> io::Result<Option<Header>> {
        let stored = self.read(at, HEADER_BYTES as u64)?;
        Ok(stored.first_chunk().and_then(|stored| Header::decode(stored, self.row.salt, at)))
    }

    /// These bytes, as far as the file has them.
    fn read(&self, at: u64, bytes: u64) -> io::Result<Vec<u8>> {
        let mut buffer = vec![0; bytes.min(self.file.metadata()?.len().saturating_sub(at)) as usize];
        coop::spend_bytes(buffer.len());
        match self.file.read_exact_at(&mut buffer, at) {
            // A broker that is running has trimmed it.
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => self.read(at, bytes),
            read => read.map(|()| buffer),
        }
    }

    fn unusable(&self, source: io::Error) -> SqliteError {
        SqliteError::UnusableJournal { path: self.path.clone(), source }
    }
}
