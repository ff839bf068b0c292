//! The writer's part of the journal: each of its transactions first applies the frames that have been answered.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use rusqlite::{Connection, Result, Transaction, TransactionBehavior};

use super::{
    frame::Rows,
    rows,
    unapplied::{Frame, Unapplied},
};
use crate::failure::is_unavailable;

/// How long after a failure frames are applied again, unless somebody needs them.
const RETRY_TIME: Duration = Duration::from_secs(1);

/// How a transaction is committed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Commit {
    Synced,
    Cached,
    /// With only the first frame. On a full disk the write-ahead log has no room for more.
    OneFrame,
}

#[derive(Debug)]
pub(crate) struct Applier {
    unapplied: Arc<Unapplied>,
    is_wanted: bool,
    /// Whether a transaction has failed, and no synced one has written since. A restart might still find the failed one in the
    /// write-ahead log, and later frames would not fit it.
    is_in_doubt: bool,
    retry_at: Option<Instant>,
}

impl Applier {
    pub(crate) fn new(unapplied: Arc<Unapplied>) -> Self {
        Self { unapplied, is_wanted: false, is_in_doubt: false, retry_at: None }
    }

    /// Reads whether the journal [is wanted](rows::is_wanted).
    pub(crate) fn load_feature(&mut self, connection: &Connection) -> Result<()> {
        rows::is_wanted(connection).map(|is_wanted| self.is_wanted = is_wanted)
    }

    /// While it is, clients' writes in SQL have to be synced, because frames may depend on them.
    pub(crate) fn is_wanted(&self) -> bool {
        self.is_wanted
    }

    pub(crate) fn has_frames(&self) -> bool {
        !self.unapplied.is_empty()
    }

    /// When to apply frames, if no other transaction comes first.
    pub(crate) fn due(&self) -> Option<Instant> {
        self.unapplied.due().map(|due| due.max(self.retry_at.unwrap_or(due)))
    }

    /// Tells the store role whether to write frames. Call it before any outcome is delivered.
    pub(crate) fn publish(&self, is_ready: bool) {
        self.unapplied.set_open(is_ready && self.is_wanted && !self.is_in_doubt);
    }

    /// Notes that the database has failed.
    pub(crate) fn note_failure(&mut self) {
        (self.is_in_doubt, self.retry_at) = (true, Some(Instant::now() + RETRY_TIME));
    }

    /// Runs a transaction behind all frames that have been answered. They are synced first, so no row names a byte that a
    /// power failure could take.
    pub(crate) fn transact<T>(
        &mut self,
        connection: &mut Connection,
        commit: Commit,
        run: impl FnOnce(&mut Transaction<'_>) -> Result<T>,
    ) -> Result<T> {
        let (taken_at, mut frames) = (Instant::now(), self.unapplied.sync(None));
        if commit == Commit::OneFrame {
            frames.truncate(1);
        }
        let (number, changes_before) = (self.unapplied.last_commit() + 1, connection.total_changes());
        for (Frame { placed, .. }, next) in frames.iter().map(|frame| &**frame).zip(self.unapplied.applied() + 1..) {
            assert_eq!(placed.header.number, next, "each frame is applied once, in order");
            assert!(next <= self.unapplied.synced(), "no row names a byte that is not synced");
            assert!(placed.header.commit < number, "a frame depends only on commits that are synced");
        }
        let attempt = || {
            // Rolled back when dropped.
            let mut transaction = connection.transaction_with_behavior(TransactionBehavior::Immediate)?;
            apply(&transaction, &frames)?;
            let output = run(&mut transaction)?;
            let is_durable_write = commit == Commit::Synced && transaction.total_changes() > changes_before;
            if is_durable_write && self.is_wanted {
                rows::set_last_commit(&transaction, number)?;
            }
            transaction.commit().map(|()| (output, is_durable_write))
        };
        let (output, is_durable_write) = attempt().inspect_err(|error| {
            if is_unavailable(error) {
                self.note_failure();
            }
        })?;
        if is_durable_write && self.is_wanted {
            self.unapplied.set_last_commit(number);
        }
        (self.is_in_doubt, self.retry_at) = (self.is_in_doubt && !is_durable_write, None);
        self.unapplied.remove(&frames, taken_at);
        Ok(output)
    }
}

/// # Panics
/// If a frame does not fit the database. The next start leaves those writes out.
fn apply(connection: &Connection, frames: &[Arc<Frame>]) -> Result<()> {
    for of_file in frames.chunk_by(|one, next| one.placed.holder == next.placed.holder) {
        for Frame { placed, rows, .. } in of_file.iter().map(|frame| &**frame) {
            match placed.apply(connection, &Rows::decode(rows).expect("rows are read as they were written")) {
                Ok(true) => {}
                Err(error) if is_unavailable(&error) => return Err(error),
                _ => panic!("a commit in the journal does not fit the database; has another program changed it?"),
            }
        }
        of_file[of_file.len() - 1].placed.note_applied(connection)?;
    }
    Ok(())
}
