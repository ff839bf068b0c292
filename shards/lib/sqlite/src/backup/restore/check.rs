//! Checks a backup, or the copy that is made of it: the database's structure, and every body.
//!
//! It reads the schemas of all releases as they are, and migrates none.

use std::{fs::File, io, path::Path};

use queen_model::{encryption::KeyRing, stored::Packer};
use queen_storage::migration::SchemaVersion;
use rusqlite::Connection;

use super::Backup;
use crate::{
    backup::{
        BackupError, Step, cannot, checksum,
        files::Bodies,
        open_if_exists,
        rows::{is_damaged, live_segments},
    },
    bodies::holders::{self, State},
    error::SqliteError,
    file::DATABASE_FILE,
    journal::{
        frame::Rows,
        replay::{self, Source},
        rows::Placed,
    },
    migrations::identity,
    queries::columns,
};

/// What a backup has.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Contents {
    /// The version of its schema.
    pub schema: SchemaVersion,
    /// Durable queues, of all tenants.
    pub queues: u64,
    /// Their messages, whether consumed or not.
    pub messages: u64,
    /// When the newest one was stored, in microseconds since 1970.
    pub newest_us: Option<i64>,
    /// The size of the database and the files.
    pub bytes: u64,
    /// The files of bodies that the database needs.
    pub files: u64,
    /// Segments whose body is missing, has a wrong checksum or cannot be decoded.
    pub damaged_segments: u64,
    /// Files that were made after the database was copied. Their messages are lost.
    pub unknown_files: u64,
    /// Whether commits are lost that were only in the journal.
    pub has_damaged_journal: bool,
    /// Whether the database has the checksum that was stored with it. `None` if none was.
    pub checksum_matches: Option<bool>,
}

impl Contents {
    /// What is wrong with the backup, to be read after its name.
    #[must_use]
    pub fn damage(&self) -> Option<String> {
        let Self { damaged_segments, unknown_files, .. } = *self;
        let segments = format!("has segments of messages that are damaged or missing ({damaged_segments})");
        let files =
            format!("has files that are newer than its queen.db ({unknown_files}), as a copy of a running broker does");
        let changed = "has a queen.db that has changed since it was written, as its checksum shows".to_owned();
        let is_changed = u64::from(self.checksum_matches == Some(false));
        let journal = (
            u64::from(self.has_damaged_journal),
            "has a journal that is damaged, missing or newer than its queen.db".to_owned(),
        );
        let found: Vec<_> = [(is_changed, changed), (damaged_segments, segments), (unknown_files, files), journal]
            .into_iter()
            .filter_map(|(count, text)| (count > 0).then_some(text))
            .collect();
        (!found.is_empty()).then(|| found.join(", and "))
    }
}

/// Checks the database of a backup through `connection`. `sum` gives the checksum of that database. `take_file` gets the number of each file, its bodies, and the
/// file itself if the backup has it. It returns how many of those are damaged.
pub(super) fn contents(
    backup: &Backup,
    connection: &Connection,
    sum: impl FnOnce() -> io::Result<String>,
    on_step: &mut dyn FnMut(Step),
    mut take_file: impl FnMut(u64, &Bodies, Option<File>) -> Result<u64, BackupError>,
) -> Result<Contents, BackupError> {
    let failed = |source| failed(backup.path(), source);
    on_step(Step::CheckingDatabase);
    let verdict: String = connection.query_row("PRAGMA integrity_check(1)", [], |row| row.get(0)).map_err(failed)?;
    if verdict != "ok" {
        return Err(BackupError::DamagedDatabase {
            path: backup.path().to_owned(),
            reason: verdict.replace('\n', " "),
        });
    }
    let mut contents = of_database(connection, &backup.keys).map_err(failed)?;
    let compare = || checksum::expected(backup.path())?.map(|expected| Ok(expected == sum()?.as_bytes())).transpose();
    contents.checksum_matches = compare().map_err(cannot("read", backup.path()))?;
    contents.bytes = super::source::size_of_store(backup.path());
    if !connection.table_exists(None, "holder").map_err(failed)? {
        return Ok(contents);
    }
    let count = |frame: Placed, rows: &Rows| {
        contents.messages +=
            rows.batch.appends.iter().map(|append| append.next.saturating_sub(append.base)).sum::<u64>();
        contents.newest_us = contents.newest_us.max((!rows.batch.appends.is_empty()).then_some(frame.header.now_us));
        Ok(())
    };
    contents.has_damaged_journal = replay::read(connection, &backup.files(), Source::Original, count)?.is_some();
    let (files, holders) = (backup.files(), holders::all(connection).map_err(failed)?);
    for (done, holder) in (0..).zip(&holders) {
        on_step(Step::Files { done, total: holders.len() as u64 });
        let bodies = Bodies::of(connection, holder.number).map_err(failed)?;
        let file = open_if_exists(&files.path_of(holder.number))?;
        let is_given_up = holder.state == State::Lost && file.is_none();
        if bodies.end() > 0 && !is_given_up {
            contents.damaged_segments += take_file(holder.number, &bodies, file)?;
            contents.files += 1;
        }
    }
    // In a backup of `queen backup`, they are from a later one that was interrupted.
    if !backup.is_marked() {
        let highest = holders::highest(connection).map_err(failed)?;
        let numbers = files.numbers().map_err(cannot("read", files.path()))?;
        contents.unknown_files = numbers.iter().filter(|&&number| number > highest).count() as u64;
    }
    Ok(contents)
}

/// Counts what the database has.
fn of_database(connection: &Connection, keys: &KeyRing) -> rusqlite::Result<Contents> {
    let mut contents = Contents { schema: identity(connection)?.1, ..Contents::default() };
    contents.queues = connection.query_row("SELECT count(*) FROM queue", [], |row| columns::count(row, 0))?;
    let mut segments = connection.prepare(&live_segments(connection)?)?;
    let (mut rows, mut packer) = (segments.query([])?, Packer::default());
    while let Some(row) = rows.next()? {
        let start = columns::count(row, 1)?.max(columns::count(row, 6)?);
        contents.messages += columns::count(row, 2)?.saturating_sub(start);
        contents.newest_us = contents.newest_us.max(Some(row.get(3)?));
        contents.damaged_segments += u64::from(is_damaged(row, keys, &mut packer)?);
    }
    Ok(contents)
}

/// Turns SQLite's error about the database of a backup into ours.
pub(super) fn failed(backup: &Path, source: rusqlite::Error) -> BackupError {
    match SqliteError::of(&backup.join(DATABASE_FILE), source) {
        SqliteError::Damaged { source, .. } => {
            BackupError::DamagedDatabase { path: backup.to_owned(), reason: source.to_string() }
        }
        error => error.into(),
    }
}
