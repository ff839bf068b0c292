//! What an error of SQLite means for the job that got it.

use queen_contracts::store::StoreFault;
use queen_model::store::StoreFailure;
use queen_storage::outcomes::Outcomes;
use rusqlite::{ErrorCode, ffi};

use crate::bodies::cold;

/// Whether the database itself failed, rather than this job.
pub(crate) fn is_unavailable(error: &rusqlite::Error) -> bool {
    !matches!(
        error.sqlite_error_code(),
        None | Some(ErrorCode::ConstraintViolation | ErrorCode::TypeMismatch | ErrorCode::TooBig)
    )
}

/// Counts an error and turns it into the failure of the job.
pub(crate) fn failure(error: &rusqlite::Error, outcomes: &Outcomes) -> StoreFailure {
    if let Some(failure) = cold::failure(error) {
        return failure;
    }
    outcomes.count(match error.sqlite_error_code() {
        None | Some(ErrorCode::ConstraintViolation | ErrorCode::TypeMismatch | ErrorCode::TooBig) => StoreFault::Rows,
        Some(ErrorCode::PermissionDenied | ErrorCode::ReadOnly) => StoreFault::Rights,
        Some(ErrorCode::DiskFull | ErrorCode::OutOfMemory) => StoreFault::Resources,
        Some(ErrorCode::DatabaseBusy | ErrorCode::DatabaseLocked) => StoreFault::Timeout,
        Some(_) => StoreFault::Internal,
    });
    let reason = error.to_string().into();
    if is_unavailable(error) { unavailable(error, reason) } else { StoreFailure::Refused(reason) }
}

/// The failure of a query of maintenance, which is tried again and does not count as a fault.
pub(crate) fn maintenance_failure(error: &rusqlite::Error) -> StoreFailure {
    cold::failure(error).unwrap_or_else(|| StoreFailure::Unavailable(error.to_string().into()))
}

/// The failure of a job for which the database failed.
///
/// A commit is written to the WAL, synced, and then entered in the WAL's index. If one of the last two steps fails, SQLite
/// goes on without the commit. But until the next one overwrites it, a restart finds it in the WAL and accepts it.
pub(crate) fn unavailable(error: &rusqlite::Error, reason: Box<str>) -> StoreFailure {
    const AFTER_WRITING: [i32; 3] = [ffi::SQLITE_IOERR_FSYNC, ffi::SQLITE_IOERR_SHMSIZE, ffi::SQLITE_IOERR_SHMMAP];
    if error.sqlite_error().is_some_and(|error| AFTER_WRITING.contains(&error.extended_code.get())) {
        StoreFailure::InDoubt(format!("{reason}; the disk did not confirm the write, but it may be stored").into())
    } else {
        StoreFailure::Unavailable(reason)
    }
}
