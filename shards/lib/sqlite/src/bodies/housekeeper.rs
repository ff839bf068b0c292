//! Gets the space of dead bodies back: it [frees](super::freeing) dead files, and has thin ones [rewritten](super::rewrite). It
//! also ends the feature once the last body has moved back into its row.
//!
//! It reads through a connection of its own, and asks the [`Writers`] for one change at a time. So its steps take turns
//! with the clients' commits, and no commit waits while it reads or removes a file. All that it must remember across a restart
//! is in the table `holder`.

use std::{
    collections::HashMap,
    io,
    path::{Path, PathBuf},
    sync::Arc,
    time::{Duration, Instant},
};

use queen_contracts::{Feature, store::BodyFiles};
use queen_storage::{
    bodies::rewrite::{HolderUse, Need, holder_to_clear},
    job::SpaceStep,
    outcomes::Outcomes,
    tier::WAITS_FOR_OBJECTS,
};
use rusqlite::Connection;

use super::{
    freeing,
    freeing::Freed,
    holders,
    holders::{Holder, State},
    liveness,
    liveness::FileUse,
    open_files::OpenFiles,
    reader::BodyReader,
    rewrite,
    rewrite::{Destination, Rewrite},
    shrinker::Shrinker,
    writers::{Growth, NotStored, Writers},
};
use crate::{
    error::SqliteError,
    journal,
    queries::{features, reclaim},
    threads::readers::open_query_only,
};

const LOG_TARGET: &str = "queen_store::sqlite::bodies::housekeeper";

/// Retention and deletions remove segments by partition, not by file. Halfway through, files look thin whose other bodies
/// are about to go too. So files are summed only this long after a change, and when no segments wait for their removal.
const SETTLE_TIME: Duration = Duration::from_millis(500);

/// If segments are being removed all the time, files are summed after this long all the same.
const SETTLE_TIME_MAX: Duration = Duration::from_secs(5);

/// How long to wait after a failure, or for a backup to end.
const RETRY_TIME: Duration = Duration::from_secs(1);

/// The same for the rows of deleted queues, where each failure is logged.
const DROPPED_RETRY_TIME: Duration = Duration::from_secs(10);

/// How long to wait for the space of removed files, before more are removed.
const SHRINKING_TIME: Duration = Duration::from_millis(10);

/// For how long a file with damaged bodies is left alone. An operator may restore it meanwhile.
const DAMAGED_RETRY_TIME: Duration = Duration::from_secs(60);

/// Why a step has failed. It is tried again.
#[derive(Debug, thiserror::Error)]
pub(super) enum HousekeepingError {
    #[error(transparent)]
    Database(#[from] rusqlite::Error),
    #[error(transparent)]
    NotStored(#[from] NotStored),
    #[error("cannot lock {path:?}: {source}")]
    Lock { path: PathBuf, source: io::Error },
}

/// The pause after a step. A notification ends it early, and nothing else ends `None`.
type Pause = Option<Duration>;

const AT_ONCE: Pause = Some(Duration::ZERO);

fn until(at: Instant) -> Duration {
    at.saturating_duration_since(Instant::now())
}

/// What is kept between the steps.
pub(crate) struct Housekeeper {
    connection: Connection,
    reader: BodyReader,
    open_files: Arc<OpenFiles>,
    writers: Writers,
    outcomes: Arc<Outcomes>,
    shrinker: Shrinker,
    rewrite: Option<Rewrite>,
    rewritten_bytes: u64,
    /// Since when some files wait to be summed.
    stale_since: Option<Instant>,
    /// The files that could not be cleared because of damaged bodies, and when to try again.
    damaged: HashMap<u64, Instant>,
    /// When a step last failed, unless bodies were moved since or nothing is left to do. Freeing does not count: a failed
    /// write leaves a dead file.
    failed_at: Option<Instant>,
    /// Whether the log has said that the end of the feature waits for the bucket.
    waits_for_objects: bool,
}

impl Housekeeper {
    pub(crate) fn open(
        path: &Path,
        writers: Writers,
        open_files: Arc<OpenFiles>,
        outcomes: Arc<Outcomes>,
    ) -> Result<Self, SqliteError> {
        Ok(Self {
            connection: open_query_only(path)?,
            reader: BodyReader::new(Arc::clone(&open_files)),
            open_files,
            shrinker: Shrinker::default(),
            writers,
            outcomes,
            rewrite: None,
            rewritten_bytes: 0,
            stale_since: None,
            damaged: HashMap::new(),
            failed_at: None,
            waits_for_objects: false,
        })
    }

    /// Takes a step, and returns the pause after it.
    pub(crate) fn take(&mut self, step: SpaceStep) -> Pause {
        match step {
            SpaceStep::FreeHolders => {
                let pause = self.free_holders();
                let unused = self.writers.status().recycled.due().map(|due| until(due).max(SHRINKING_TIME));
                pause.into_iter().chain(unused).min()
            }
            SpaceStep::RemoveObsolete => self.remove_dropped().unwrap_or_else(|error| {
                tracing::warn!(target: LOG_TARGET, "messages of deleted queues not removed yet: {error}");
                Some(DROPPED_RETRY_TIME)
            }),
        }
    }

    fn remove_dropped(&self) -> rusqlite::Result<Pause> {
        if !reclaim::has_dropped(&self.connection)? {
            return Ok(None);
        }
        let (rows, status) = (self.outcomes.step_rows(), Arc::clone(self.writers.status()));
        self.writers.transact(Growth::Freeing, move |writer| {
            status.steps.take(rows, |rows| reclaim::remove_dropped(writer, rows))
        })?;
        self.writers.note_replaced();
        Ok(AT_ONCE)
    }

    fn free_holders(&mut self) -> Pause {
        match self.step() {
            Ok(None) => {
                self.failed_at = None;
                None
            }
            Ok(pause) => pause,
            Err(error) => {
                if self.failed_at.replace(Instant::now()).is_none() {
                    tracing::warn!(target: LOG_TARGET, "files of messages not cleared yet, trying again: {error}");
                }
                Some(RETRY_TIME)
            }
        }
    }

    /// Does the most urgent thing.
    fn step(&mut self) -> Result<Pause, HousekeepingError> {
        let leaving = features::load_with_leaving(&self.connection)?.1;
        // The journal seals its files by itself, which leads here again.
        if leaving.contains(Feature::Journal) && journal::rows::file_numbers(&self.connection)?.is_empty() {
            self.writers.transact(Growth::Freeing, features::end_journal)?;
            return Ok(AT_ONCE);
        }
        let files = liveness::files(&self.connection)?;
        self.report(&files);
        let freed = freeing::step(&self.connection, &files, &self.open_files, &self.writers, &mut self.shrinker)?;
        self.writers.status().set_dead_kept(freed == Freed::NotDuringBackup);
        match freed {
            Freed::Files => return Ok(AT_ONCE),
            // Copies would only take more space, as long as nothing can be freed.
            Freed::NotDuringBackup => return Ok(Some(RETRY_TIME)),
            Freed::NotYet => return Ok(Some(SHRINKING_TIME)),
            Freed::Nothing => {}
        }
        if let Some(retry_at) = self.failed_at.map(|at| at + RETRY_TIME).filter(|at| *at > Instant::now()) {
            return Ok(Some(until(retry_at)));
        }
        self.damaged.retain(|_, retry_at| *retry_at > Instant::now());
        if leaving.contains(Feature::BodiesApart) { self.leave(&files) } else { self.compact(&files) }
    }

    /// Keeps the files within twice their live bytes.
    fn compact(&mut self, files: &[FileUse]) -> Result<Pause, HousekeepingError> {
        let measure_at = self.measure_at(files)?;
        if measure_at.is_some_and(|at| at <= Instant::now()) {
            self.measure(files)?;
            return Ok(AT_ONCE);
        }
        let need = if self.writers.is_disk_low() { Need::DiskFull } else { Need::Normal };
        if self.clear_some(files, need)? {
            return Ok(AT_ONCE);
        }
        for (number, bytes) in self.writers.open_files().filter(|_| need == Need::DiskFull && measure_at.is_none()) {
            if self.is_worth_sealing(number, bytes, files)? {
                self.writers.seal();
                return Ok(Some(RETRY_TIME));
            }
        }
        Ok(measure_at.map(until))
    }

    /// When to sum the files that have changed, if there are any.
    fn measure_at(&mut self, files: &[FileUse]) -> rusqlite::Result<Option<Instant>> {
        if !files.iter().any(FileUse::is_stale) {
            self.stale_since = None;
            return Ok(None);
        }
        let since = *self.stale_since.get_or_insert_with(Instant::now);
        Ok(Some(since + if reclaim::is_pending(&self.connection)? { SETTLE_TIME_MAX } else { SETTLE_TIME }))
    }

    fn measure(&mut self, files: &[FileUse]) -> rusqlite::Result<()> {
        let stale: Arc<[u64]> = files.iter().filter(|file| file.is_stale()).map(|file| file.number).collect();
        let (mut done, began) = (0, Instant::now());
        // Dead files wait meanwhile, and so does a stop. What is left is still stale at the next step.
        while done < stale.len() && began.elapsed() < SETTLE_TIME {
            let stale = Arc::clone(&stale);
            done += self.writers.transact(Growth::Freeing, move |writer| liveness::measure(writer, &stale[done..]))?;
        }
        self.stale_since = None;
        Ok(())
    }

    /// Takes a step of `Rewrite`. False if no file is to be cleared.
    fn clear_some(&mut self, files: &[FileUse], need: Need) -> Result<bool, HousekeepingError> {
        let mut rewrite = if let Some(rewrite) = self.rewrite.take() {
            rewrite
        } else {
            let sealed =
                files.iter().filter(|file| file.state == State::Sealed && !self.damaged.contains_key(&file.number));
            let uses = sealed.map(|file| HolderUse {
                number: file.number.cast_signed(),
                bytes: file.bytes,
                // Those that no row names were freed before.
                live_bytes: file.live_bytes_max().max(1),
            });
            let Some(thinnest) = holder_to_clear(uses, need) else { return Ok(false) };
            Rewrite::of(&self.connection, thinnest.number.cast_unsigned())?
        };
        let destination = if need == Need::Leaving { Destination::Rows } else { Destination::File };
        self.rewritten_bytes += rewrite.step(&self.connection, &mut self.reader, &self.writers, destination)?;
        self.failed_at = None;
        if !rewrite.is_done() {
            self.rewrite = Some(rewrite);
        } else if holders::is_named(&self.connection, rewrite.holder())? {
            self.damaged.insert(rewrite.holder(), Instant::now() + DAMAGED_RETRY_TIME);
            let path = self.open_files.directory().path_of(rewrite.holder());
            let consequence = if need == Need::Leaving { ", and the feature bodiesApart stays on" } else { "" };
            tracing::error!(
                target: LOG_TARGET,
                "{path:?} has damaged bodies: it is kept until they are restored or deleted{consequence}"
            );
        }
        Ok(true)
    }

    /// Whether a full disk gains from sealing an open file, which can be neither freed nor cleared as it is.
    fn is_worth_sealing(&self, number: u64, bytes: u64, files: &[FileUse]) -> rusqlite::Result<bool> {
        if !files.iter().any(|file| file.number == number && file.has_lost) {
            return Ok(false);
        }
        let (live_bytes, _) = liveness::sum(&self.connection, number)?;
        let has_spare = files.iter().any(|file| file.state == State::Spare && file.number != number);
        // The survivors need room: the spare, or what sealing gives back.
        let has_room = has_spare || live_bytes <= self.writers.file_bytes().saturating_sub(bytes);
        let open = HolderUse { number: number.cast_signed(), bytes, live_bytes };
        Ok(live_bytes == 0 || has_room && holder_to_clear([open], Need::DiskFull).is_some())
    }

    /// Moves all bodies into their rows, and then ends the feature.
    fn leave(&mut self, files: &[FileUse]) -> Result<Pause, HousekeepingError> {
        if files.is_empty() && features::has_objects(&self.connection)? {
            if !std::mem::replace(&mut self.waits_for_objects, true) {
                tracing::info!(target: LOG_TARGET, "{WAITS_FOR_OBJECTS}");
            }
            return Ok(Some(RETRY_TIME));
        }
        if files.is_empty() {
            self.waits_for_objects = false;
            self.writers.transact(Growth::Freeing, features::end_bodies_apart)?;
            return Ok(AT_ONCE);
        }
        if let Some(&FileUse { number, .. }) = files.iter().find(|file| file.state == State::Lost) {
            let back = self.open_files.directory().path_of(number).metadata().ok();
            self.writers.transact(Growth::Freeing, move |writer| match &back {
                Some(file) => holders::update(writer, Holder { number, state: State::Sealed, bytes: file.len() }),
                None => rewrite::disown(writer, number),
            })?;
            return Ok(AT_ONCE);
        }
        if files.iter().any(|file| !file.is_final()) {
            self.writers.seal();
            return Ok(Some(RETRY_TIME));
        }
        if self.clear_some(files, Need::Leaving)? {
            return Ok(AT_ONCE);
        }
        Ok(self.damaged.values().min().copied().map(until))
    }

    fn report(&self, files: &[FileUse]) {
        let sealed = || files.iter().filter(|file| file.state == State::Sealed);
        self.outcomes.set_body_files(BodyFiles {
            sealed: sealed().count() as u64,
            sealed_bytes: sealed().map(|file| file.bytes).sum(),
            live_bytes: sealed().map(FileUse::live_bytes_max).sum(),
            rewritten_bytes: self.rewritten_bytes,
        });
    }
}
