//! The checks at the start: whether the database and the files belong together, and what the last run has left.
//!
//! They compare the names of the files with the table `holder`, and have the journal replayed. They read segments only for a
//! missing file.

use std::{fs, io};

use super::{
    directory::Directory,
    holders::{self, Holder, State},
};
use crate::{
    backup::restore::begin_epochs,
    disk::disk_space,
    error::SqliteError,
    file::{DATABASE_FILE, Sqlite},
    journal::replay::{self, Replayed, Source, replay},
};

const LOG_TARGET: &str = "queen_store::sqlite::bodies::start";

/// What is left to do once the threads run. So the store also opens on a disk that is too full for a write.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Leftovers {
    /// A spare that has its row and an empty file.
    pub(super) spare: Option<u64>,
    /// Rows to write. Writing never goes on in a file of the last run, which may have failed.
    pub(super) changes: Vec<Holder>,
    /// Files of the journal to trim.
    pub(super) replayed: Vec<Holder>,
}

/// Refuses files without a database, before an empty one is made.
pub(crate) fn check_database_exists(directory: &Directory) -> Result<(), SqliteError> {
    if directory.data_dir().join(DATABASE_FILE).exists() {
        return Ok(());
    }
    refuse_unknown(directory, &directory.numbers().map_err(|source| unusable(directory, source))?, 0)
}

/// Refuses a database and files that do not belong together, and changes nothing then. Otherwise replays the journal,
/// and removes the files whose freeing a crash has cut short. On a full disk, the replay gets the reserve and the journal's
/// unused space.
pub(crate) fn check(database: &Sqlite, directory: &Directory, accepts_loss: bool) -> Result<Leftovers, SqliteError> {
    match try_check(database, directory, accepts_loss) {
        Err(SqliteError::DiskFull { .. }) => {
            disk_space::release_reserve(directory.data_dir());
            replay::trim_files(&database.connection, directory)?;
            try_check(database, directory, accepts_loss)
        }
        checked => checked,
    }
}

fn try_check(database: &Sqlite, directory: &Directory, accepts_loss: bool) -> Result<Leftovers, SqliteError> {
    let (connection, failed) = (&database.connection, |source| SqliteError::of(&database.path, source));
    let files = directory.numbers().map_err(|source| unusable(directory, source))?;
    refuse_unknown(directory, &files, holders::highest(connection).map_err(failed)?)?;
    // Rolled back when dropped.
    let transaction = connection.unchecked_transaction().map_err(failed)?;
    let Replayed { sealed, loss } = replay(connection, directory, Source::Own)?;
    let (rows, are_wanted) =
        (holders::all(connection).map_err(failed)?, holders::are_wanted(connection).map_err(failed)?);
    let (mut leftovers, mut missing) = (Leftovers { replayed: sealed, ..Leftovers::default() }, Vec::new());
    for &Holder { number, state, .. } in &rows {
        let is_named = || holders::is_named(connection, number).map_err(failed);
        let (state, bytes) = match (state, files.binary_search(&number).is_ok()) {
            (State::Sealed, true) | (State::Lost, false) => continue,
            (_, true) => {
                let file = fs::metadata(directory.path_of(number)).map_err(|source| unusable(directory, source))?;
                if state == State::Spare && file.len() == 0 && are_wanted && leftovers.spare.is_none() && !is_named()? {
                    leftovers.spare = Some(number);
                    continue;
                }
                (State::Sealed, file.len())
            }
            (_, false) if is_named()? => {
                missing.push(number);
                (State::Lost, 0)
            }
            (_, false) => (State::Sealed, 0),
        };
        leftovers.changes.push(Holder { number, state, bytes });
    }
    if let [first, ..] = missing[..]
        && !accepts_loss
    {
        return Err(SqliteError::MissingBodies { path: directory.path_of(first), files: missing.len() });
    }
    match loss {
        Some(loss) if !accepts_loss => return Err(loss),
        Some(_) => {
            tracing::error!(target: LOG_TARGET, "not all of the journal can be replayed, and the loss of its commits is accepted");
            begin_epochs(connection).map_err(failed)?;
        }
        None => {}
    }
    transaction.commit().map_err(failed)?;
    for number in missing {
        let file = directory.path_of(number);
        tracing::error!(
            target: LOG_TARGET,
            ?file,
            "a file of messages is missing, and the loss is accepted: its segments count as damaged"
        );
    }
    for &number in files.iter().filter(|number| rows.binary_search_by_key(*number, |row| row.number).is_err()) {
        if let Err(error) = directory.remove(number) {
            tracing::warn!(
                target: LOG_TARGET,
                "cannot remove {:?}, which is no longer in use: {error}", directory.path_of(number)
            );
        }
    }
    Ok(leftovers)
}

/// Refuses files that the database has never had a row for. It is older than they are, or another store's.
fn refuse_unknown(directory: &Directory, files: &[u64], highest: u64) -> Result<(), SqliteError> {
    match &files[files.partition_point(|number| *number <= highest)..] {
        [] => Ok(()),
        unknown => Err(SqliteError::UnknownBodies { path: directory.path_of(unknown[0]), files: unknown.len() }),
    }
}

fn unusable(directory: &Directory, source: io::Error) -> SqliteError {
    SqliteError::UnusableBodies { path: directory.path().to_owned(), source }
}
