//! Manages the space on the disk. A deletion needs some before it frees any, because all changes go to the write-ahead
//! log (WAL) first. So a preallocated file beside the database, which holds no data, keeps a reserve.
//!
//! When the disk is full, the reserve file is removed, and the database stops growing. Before another program can take
//! the space, it is preallocated in the files that need it: for the WAL, which is written again and again, and for a
//! few more pages of the database. From then on, pushes get only the pages that deletions free. Once there is enough
//! space on the disk, the reserve is created again and the database may grow.

use std::{
    fs,
    fs::File,
    io,
    path::{Path, PathBuf},
    time::{Duration, Instant},
};

use queen_contracts::{
    queries::AnyWrite,
    store::{BodyFiles, DiskUsage},
};
use queen_model::{
    bundle::{Bundle, KeyChange, KeyWrite},
    health::Health,
    kafka::{
        facade_keys,
        transactions::{RowWrite, TransactionJob, TransactionState},
    },
    store::{Admin, Create, Work},
};
use queen_storage::{disk::free_bytes, job::Job};
use rusqlite::{Connection, ErrorCode, Result};
use rustix::{
    fs::{FallocateFlags, fallocate},
    io::Errno,
};

use super::wal_size::wal_path;
use crate::{file::DATABASE_FILE, threads::checkpoint};

const LOG_TARGET: &str = "queen_store::sqlite::disk_space";

/// The reserve's name in the data directory.
pub(crate) const RESERVE_FILE: &str = "queen.reserve";

/// Enough for the WAL, and for the changes in it that are not checkpointed yet when the disk is full.
const RESERVE_BYTES: u64 = 16 << 20;

/// The part of the reserve that the WAL gets.
const WAL_BYTES: u64 = RESERVE_BYTES / 2;

/// On a full disk the WAL starts over at half of that, in pages of 4 KiB. The other half is for the commit that fills it.
const FULL_DISK_WAL_PAGES: u64 = 1000;

/// Commits that append at least this many bytes are written only after a check of the free space.
const LARGE_COMMIT_BYTES: u64 = 1 << 20;

/// Pages by which the database may grow on a full disk for jobs other than pushes, which write positions of groups and
/// dead letters. They must leave the rest to the jobs below.
const SPARE_PAGES: u64 = 256;

/// The same for jobs that free space.
const FREEING_PAGES: u64 = 2 * SPARE_PAGES;

/// The same for the end of a Kafka transaction. Until then its messages can be neither consumed nor removed, so it gets
/// more than positions do.
const ENDING_PAGES: u64 = SPARE_PAGES + SPARE_PAGES / 2;

/// How much of their space is preallocated at a time.
const STEP_BYTES: u64 = 256 << 10;

/// With fewer free pages than this, pushes fail or will soon fail.
const FREE_PAGES_MIN: u64 = 256;

/// For how long pops count as failing after one has. A balancer sends no more of them then, so none would show that they
/// work again.
const POPS_FAIL_FOR: Duration = Duration::from_secs(5);

/// SQLite's own limit for `max_page_count`.
const PAGES_MAX: u64 = u32::MAX as u64 - 1;

/// The error for pushes, which is also logged.
pub(crate) const DISK_FULL: &str =
    "the disk of the data directory (QUEEN_DATA_DIR) is full: delete queues, or free space on it";

/// What a transaction of housekeeping does to the size of the store. On a full disk that decides how much room it gets.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Growth {
    /// It frees space, or prepares for that.
    Freeing,
    /// It adds data, as a push does.
    Adding,
}

/// The space on the disk, as the writing thread knows it.
#[derive(Debug)]
pub(crate) struct DiskSpace {
    dir: PathBuf,
    /// The maximum size of the database in pages. `None` while there is a reserve.
    pages_max: Option<u64>,
    database: &'static File,
    /// When there was last no room for the positions of consumers.
    pops_failed_at: Option<Instant>,
}

impl DiskSpace {
    /// Creates the reserve if the disk has enough space.
    pub(crate) fn of(path: &Path, database: &'static File, connection: &Connection) -> Result<Self> {
        let dir = path.parent().unwrap_or(Path::new(".")).to_owned();
        let mut space = Self { dir, pages_max: None, database, pops_failed_at: None };
        let is_reserved = fs::metadata(space.reserve_path()).is_ok_and(|reserve| reserve.len() == RESERVE_BYTES);
        if !is_reserved && !space.create_reserve() {
            space.stop_growing(connection)?;
            tracing::warn!(target: LOG_TARGET, "disk nearly full: durable pushes may fail; the database is {path:?}");
        }
        Ok(space)
    }

    /// Whether the disk is full or nearly full, so that there is no reserve.
    pub(crate) fn is_low(&self) -> bool {
        self.pages_max.is_some()
    }

    /// Whether jobs that add this much to the database may be tried. Large ones need enough free space for both the WAL
    /// and the database.
    pub(crate) fn has_room_for(&self, bytes: u64) -> bool {
        bytes < LARGE_COMMIT_BYTES || free_bytes(&self.dir).is_none_or(|free| free >= 2 * bytes)
    }

    /// Copies the WAL if the disk is nearly full, to see whether it is. No commit notices that while the WAL's file has room,
    /// and the changes there must not outgrow the reserve.
    pub(crate) fn try_checkpoint(&mut self, connection: &Connection) {
        if free_bytes(&self.dir).is_some_and(|free| free < RESERVE_BYTES)
            && checkpoint::copy_wal(connection).is_err_and(|error| is_disk_full(&error))
            && let Err(error) = self.on_disk_full(connection)
        {
            tracing::warn!(target: LOG_TARGET, "the database may still grow on a full disk: {error}");
        }
    }

    /// Removes the reserve after a write failed because the disk is full.
    pub(crate) fn on_disk_full(&mut self, connection: &Connection) -> Result<()> {
        tracing::error!(target: LOG_TARGET, "{DISK_FULL}");
        if let Err(error) = fs::remove_file(self.reserve_path())
            && error.kind() != io::ErrorKind::NotFound
        {
            tracing::error!(target: LOG_TARGET, "cannot remove the disk reserve: {error}");
        }
        self.stop_growing(connection)
    }

    /// Checks whether the disk has enough space again.
    pub(crate) fn recheck(&mut self, connection: &Connection) -> Result<()> {
        let Some(before) = self.pages_max else { return Ok(()) };
        if self.create_reserve() {
            self.pages_max = None;
            set_pragma(connection, "max_page_count", PAGES_MAX)?;
            set_pragma(connection, "temp_store", 0)?;
            set_pragma(connection, "wal_autocheckpoint", checkpoint::WAL_PAGES)?;
            tracing::info!(target: LOG_TARGET, "the disk has enough free space again");
        } else {
            // The limit rises only if the disk has more space. Otherwise spare pages that are in use would be granted a
            // second time.
            let more = self.pages_to_grow(connection)?;
            let possible = if more > 0 { get_pragma(connection, "page_count")? + more } else { 0 };
            self.pages_max = Some(before.max(possible));
            self.preallocate(connection);
        }
        Ok(())
    }

    /// Limits the growth of the database to what a job of this kind may use.
    pub(crate) fn allow_growth_for(&self, job: &Job, connection: &Connection) -> Result<()> {
        self.allow_spare_pages(spare_pages(job), connection)
    }

    /// The same for housekeeping.
    pub(crate) fn allow_growth(&self, growth: Growth, connection: &Connection) -> Result<()> {
        self.allow_spare_pages(if growth == Growth::Freeing { FREEING_PAGES } else { 0 }, connection)
    }

    /// Lets the database grow as much as `write` needs, and keeps the spare pages of other jobs behind that. It is for the
    /// journal's commits, which are acknowledged already, and which the reserve has room for.
    pub(crate) fn exempt(
        &mut self,
        connection: &mut Connection,
        write: impl FnOnce(&mut Connection) -> Result<()>,
    ) -> Result<()> {
        let before = get_pragma(connection, "page_count")?;
        set_pragma(connection, "max_page_count", PAGES_MAX)?;
        let written = write(connection);
        let after = get_pragma(connection, "page_count")?;
        self.pages_max = self.pages_max.map(|pages| pages + after.saturating_sub(before.max(pages)));
        self.preallocate(connection);
        written
    }

    fn allow_spare_pages(&self, spare: u64, connection: &Connection) -> Result<()> {
        let allowed = self.pages_max.map_or(PAGES_MAX, |pages| pages + spare);
        // A page without space would make every checkpoint fail. Then the WAL fills up, and nothing can be deleted.
        set_pragma(connection, "max_page_count", allowed.min(self.preallocate(connection).unwrap_or(PAGES_MAX)))
    }

    /// Notes that there was no room for a job.
    pub(crate) fn note_refusal(&mut self, job: &Job) {
        if matches!(job, Job::Log(Work::Commit(batch)) if batch.appends.is_empty()) {
            self.pops_failed_at = Some(Instant::now());
        }
    }

    /// The free space on the disk, and the size of the database with its WAL and with files of this size. `None` if the
    /// database does not tell.
    pub(crate) fn usage(&self, files_bytes: u64) -> Option<DiskUsage> {
        let wal_bytes = fs::metadata(self.wal_path()).map_or(0, |wal| wal.len());
        let store_bytes = self.database.metadata().ok()?.len() + wal_bytes + files_bytes;
        let free_bytes = free_bytes(&self.dir).unwrap_or(DiskUsage::UNKNOWN_BYTES);
        Some(DiskUsage { free_bytes, store_bytes, body_files: BodyFiles::default() })
    }

    /// The health to report: `Full` if pushes fail or will soon fail.
    pub(crate) fn health(&self, connection: &Connection) -> Result<Health> {
        let Some(pages_max) = self.pages_max else { return Ok(Health::Connected) };
        let to_grow = pages_max.saturating_sub(get_pragma(connection, "page_count")?);
        let free = to_grow + get_pragma(connection, "freelist_count")?;
        let pops_work = self.pops_failed_at.is_none_or(|at| at.elapsed() > POPS_FAIL_FOR);
        Ok(if free < FREE_PAGES_MIN { Health::Full { pops_work } } else { Health::Connected })
    }

    fn wal_path(&self) -> PathBuf {
        wal_path(&self.dir.join(DATABASE_FILE))
    }

    fn reserve_path(&self) -> PathBuf {
        self.dir.join(RESERVE_FILE)
    }

    /// Creates the reserve if there is twice as much free space. True also on file systems that cannot preallocate,
    /// which go without a reserve.
    fn create_reserve(&self) -> bool {
        if free_bytes(&self.dir).is_some_and(|free| free < 2 * RESERVE_BYTES) {
            return false;
        }
        let path = self.reserve_path();
        let take =
            || -> io::Result<()> { Ok(fallocate(File::create(&path)?, FallocateFlags::empty(), 0, RESERVE_BYTES)?) };
        match take() {
            Err(error) if error.kind() != io::ErrorKind::Unsupported => {
                let _nothing_taken = fs::remove_file(&path);
                false
            }
            _ => true,
        }
    }

    /// Limits the size of the database so that it leaves as much space free as a reserve takes.
    fn stop_growing(&mut self, connection: &Connection) -> Result<()> {
        // Statements would otherwise write temporary data to the disk.
        set_pragma(connection, "temp_store", 2)?;
        set_pragma(connection, "wal_autocheckpoint", FULL_DISK_WAL_PAGES)?;
        // Moves the changes in the WAL to the database. If this fails, the next commit tries again.
        let _tried_again = checkpoint::copy_wal(connection);
        self.pages_max = Some(get_pragma(connection, "page_count")? + self.pages_to_grow(connection)?);
        self.preallocate(connection);
        Ok(())
    }

    /// The number of pages by which the database can grow and still leave space for a reserve and the WAL.
    fn pages_to_grow(&self, connection: &Connection) -> Result<u64> {
        let spare = free_bytes(&self.dir).unwrap_or_default().saturating_sub(RESERVE_BYTES + RESERVE_BYTES / 4);
        Ok(spare / get_pragma(connection, "page_size")?.max(1))
    }

    /// Without a reserve, preallocates space after the ends of the WAL and the database, as far as the file system can.
    /// If the disk lacks some of it, returns how many pages the database has room for.
    ///
    /// Call it right after whatever may have run a checkpoint. That truncates the database to its pages, and so offers
    /// their spare space to other programs.
    pub(crate) fn preallocate(&self, connection: &Connection) -> Option<u64> {
        let pages_max = self.pages_max?;
        if let Ok(log) = File::options().write(true).open(self.wal_path()) {
            let _tried_again = fallocate(log, FallocateFlags::KEEP_SIZE, 0, WAL_BYTES);
        }
        let [pages, page_bytes] = ["page_count", "page_size"].map(|name| get_pragma(connection, name).ok());
        let end = (pages?.min(pages_max) + FREEING_PAGES) * page_bytes?;
        // In steps, because tmpfs gives all that is asked for or nothing.
        let lacking = (self.database.metadata().ok()?.len()..end).step_by(STEP_BYTES as usize).find(|&at| {
            let taken = fallocate(self.database, FallocateFlags::KEEP_SIZE, at, STEP_BYTES.min(end - at));
            matches!(taken, Err(Errno::NOSPC | Errno::DQUOT))
        });
        Some(lacking? / page_bytes?)
    }
}

/// Whether other files may take this much of the disk. The database keeps what it would need to make its reserve anew.
pub(crate) fn can_spare(dir: &Path, bytes: u64) -> bool {
    free_bytes(dir).is_none_or(|free| free >= bytes + 2 * RESERVE_BYTES)
}

/// Removes the reserve before the database is opened if the disk is full, as SQLite needs space for its other files.
pub(crate) fn release_reserve_to_open(dir: &Path) {
    if is_full(dir) {
        release_reserve(dir);
    }
}

/// Removes the reserve before there is a [`DiskSpace`].
pub(crate) fn release_reserve(dir: &Path) {
    // If it is missing, it was removed earlier.
    let _given_up = fs::remove_file(dir.join(RESERVE_FILE));
}

/// Whether the disk of a directory has next to no space left.
pub(crate) fn is_full(dir: &Path) -> bool {
    free_bytes(dir).is_some_and(|free| free < LARGE_COMMIT_BYTES)
}

/// Whether a statement failed because the disk is full.
pub(crate) fn is_disk_full(error: &rusqlite::Error) -> bool {
    // The second code is for the index of the WAL, which is a file too.
    error.sqlite_error_code() == Some(ErrorCode::DiskFull)
        || error.sqlite_error().is_some_and(|error| error.extended_code.get() == rusqlite::ffi::SQLITE_IOERR_SHMSIZE)
}

/// Whether there is room for bytes that their job can do without. On a full disk they have to be few, and to leave half
/// of the spare pages to the positions of groups.
pub(crate) fn has_room_to_spare(connection: &Connection, bytes: usize) -> Result<bool> {
    let pages_max = get_pragma(connection, "max_page_count")?;
    if pages_max >= PAGES_MAX {
        return Ok(true);
    }
    let pages = (bytes as u64).div_ceil(get_pragma(connection, "page_size")?);
    let free =
        pages_max.saturating_sub(get_pragma(connection, "page_count")?) + get_pragma(connection, "freelist_count")?;
    Ok(pages <= SPARE_PAGES && pages + SPARE_PAGES / 2 <= free)
}

/// The largest value that counts as an offset on a full disk. It has room for Kafka's longest metadata.
const OFFSET_BYTES_MAX: usize = 8 * 1024;

/// The number of pages by which the database may grow for a job on a full disk: none if it adds data for clients, some
/// if it records what was consumed, and most if it frees space.
fn spare_pages(job: &Job) -> u64 {
    let adds_data = match job {
        Job::Log(Work::Admin(
            Admin::Delete { .. }
            | Admin::Retain(_)
            | Admin::Trim(_)
            | Admin::DeleteRecords(_)
            | Admin::Reclaim { .. }
            | Admin::Prune { .. },
        ))
        | Job::Write(AnyWrite::Undeclare(_) | AnyWrite::ClearState(_) | AnyWrite::RemoveStream(_)) => {
            return FREEING_PAGES;
        }
        Job::Log(Work::Admin(Admin::KafkaTransactions(job))) => {
            return if let TransactionJob::Write(writes) = &**job {
                writes.iter().map(spare_pages_of_row).max().unwrap_or(0)
            } else {
                ENDING_PAGES
            };
        }
        Job::Log(Work::Commit(batch)) if batch.appends.is_empty() => false,
        Job::Log(Work::Commit(batch)) if batch.appends.iter().all(|append| append.has_only_markers) => {
            return ENDING_PAGES;
        }
        Job::Log(Work::Commit(_)) => true,
        Job::Log(Work::Bundles(bundles)) => bundles.iter().any(adds_data_for_clients),
        Job::Log(Work::Create(creates)) => {
            creates.iter().any(|create| !matches!(create, Create::Group { .. } | Create::FirstPop(..)))
        }
        // Kafka's consumers cannot read a queue with named partitions before that is stored.
        Job::Log(Work::Admin(Admin::Configure { must_exist: true, patch, .. })) => patch.topic.indexing.is_none(),
        Job::Log(Work::Admin(Admin::Configure { .. } | Admin::Trace(_))) | Job::Write(AnyWrite::Declare(_)) => true,
        Job::Write(AnyWrite::PutStream(put)) => put.replaced_hash.is_none(),
        // A full disk must not keep anybody from revoking a credential. A large edit would use up what consumers need.
        Job::Write(AnyWrite::StoreUserRows(write)) => write.step.after.is_open,
        _ => false,
    };
    if adds_data { 0 } else { SPARE_PAGES }
}

/// Whether a bundle has messages, values, state or new timers. The keys of a facade's commit record what was consumed, as cursors do.
fn adds_data_for_clients(bundle: &Bundle) -> bool {
    let is_data = |KeyWrite { name, change, .. }: &KeyWrite| match change {
        // Consumers need their locks to make room.
        KeyChange::Put { value, .. } if queen_model::permit::is_of_lock(name, value) => false,
        KeyChange::Put { value, .. } => !facade_keys::is_of_group(name) || value.len() > OFFSET_BYTES_MAX,
        KeyChange::Keep | KeyChange::Prolong { .. } | KeyChange::Delete => false,
    };
    !bundle.appends.is_empty()
        || bundle.keys.iter().any(is_data)
        || bundle.timers.iter().any(|timer| timer.is_schedule())
        || bundle.states.iter().any(|state| state.bytes() > 0)
}

/// The same as [`spare_pages`] for a transaction's row. A transaction that has only offsets records what was consumed.
fn spare_pages_of_row(RowWrite { expect, row, .. }: &RowWrite) -> u64 {
    match row.state {
        TransactionState::Ending(_) | TransactionState::Ended(_) => ENDING_PAGES,
        TransactionState::Empty | TransactionState::Open if expect.is_none() || !row.partitions.is_empty() => 0,
        TransactionState::Empty | TransactionState::Open => SPARE_PAGES,
    }
}

fn get_pragma(connection: &Connection, pragma: &str) -> Result<u64> {
    connection.query_row(&format!("PRAGMA {pragma}"), [], |row| row.get::<_, i64>(0)).map(i64::cast_unsigned)
}

fn set_pragma(connection: &Connection, pragma: &str, value: u64) -> Result<()> {
    let mut statement = connection.prepare(&format!("PRAGMA {pragma} = {value}"))?;
    // Some pragmas return the new value as a row.
    let mut rows = statement.query([])?;
    while rows.next()?.is_some() {}
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use queen_ids::TenantId;
    use queen_model::{
        bundle::{KeyExpectation, KeyExpiry},
        id::Uuid,
        kafka::transactions::{Decision, ProducerEpoch, TransactionRow, TransactionalId},
        key::KeyName,
        store::{Append, Batch},
    };

    use super::*;
    use crate::{
        file::Sqlite,
        queries::{admin, commit},
    };

    /// More than the free space in a page, so that each job needs new ones.
    const LARGE_BYTES: usize = 20_000;

    fn segment(has_only_markers: bool) -> Work {
        let append = Append {
            partition: Uuid::default(),
            queue: Uuid::default(),
            base: 0,
            next: 1,
            floor_us: 0,
            ahead_us: 0,
            mark: 1,
            follows: None,
            hashes: Vec::new(),
            data: vec![0; LARGE_BYTES].into(),
            tail: Vec::new(),
            time_max_ms: None,
            visibility: None,
            aborted: Vec::new(),
            has_only_markers,
        };
        Work::Commit(Batch { appends: vec![append], ..Batch::default() })
    }

    fn row(state: TransactionState) -> Work {
        let row = TransactionRow {
            version: 1,
            producer: ProducerEpoch::default(),
            previous: None,
            has_timed_out: false,
            marker: ProducerEpoch::default(),
            serial: 1,
            state,
            timeout_ms: 1,
            started_us: 0,
            written_us: 0,
            partitions: [].into(),
            groups: ["g".repeat(LARGE_BYTES).into()].into(),
        };
        let write = RowWrite { id: TransactionalId { tenant: TenantId::DEFAULT, name: "t".into() }, expect: None, row };
        Work::Admin(Admin::KafkaTransactions(Arc::new(TransactionJob::Write(vec![write]))))
    }

    #[test]
    fn on_a_full_disk_a_facade_may_commit_offsets_and_write_nothing_else() {
        let pages = |namespace: &str, key: &str, bytes| {
            let write = KeyWrite {
                tenant: TenantId::DEFAULT,
                name: KeyName { namespace: namespace.into(), key: key.into() },
                expect: KeyExpectation::Any,
                change: KeyChange::Put { value: vec![b'1'; bytes].into(), expiry: KeyExpiry::Never },
            };
            spare_pages(&Job::Log(Work::Bundles(vec![Bundle { keys: vec![write], ..Bundle::default() }])))
        };
        assert_eq!(pages("queen-kafka", "qk:group:g:t:0", 5000), SPARE_PAGES);
        assert_eq!(pages("queen-kafka", "qk:group:g:t:0", 50_000), 0);
        assert_eq!((pages("other", "qk:group:g:t:0", 1), pages("queen-kafka", "qk:topiccfg:t", 1)), (0, 0));
    }

    #[test]
    fn a_transaction_ends_when_positions_have_used_all_their_spare_pages() {
        let dir = tempfile::tempdir().unwrap();
        let connection = &Sqlite::open(dir.path()).unwrap().0.connection;
        let partition = "INSERT INTO partition (id, queue_id, name, created_us) VALUES (zeroblob(16), x'', '0', 0)";
        connection.execute(partition, []).unwrap();
        let pages_max = Some(get_pragma(connection, "page_count").unwrap());
        connection.execute_batch("CREATE TABLE positions AS SELECT zeroblob(260 * 4096)").unwrap();
        let database = Box::leak(Box::new(tempfile::tempfile().unwrap()));
        let space = DiskSpace { dir: dir.path().into(), pages_max, database, pops_failed_at: None };
        let fits = |work: Work| {
            space.allow_growth_for(&Job::Log(work.clone()), connection).unwrap();
            let written = match &work {
                Work::Commit(batch) => commit::commit(connection, batch, &[], 0).map(drop),
                Work::Admin(job) => admin::admin(connection, job, 0, 0).map(drop),
                other => unreachable!("{other:?}"),
            };
            written.inspect_err(|error| assert!(is_disk_full(error), "{error}")).is_ok()
        };
        assert!(!fits(segment(false)) && !fits(row(TransactionState::Empty)));
        assert!(fits(row(TransactionState::Ending(Decision::Abort))) && fits(segment(true)));
    }
}
