//! Fits the steps of retention and deletion between clients' writes.
//!
//! A step that a push can wait for is so small that its sync costs more than its rows. So further steps join its
//! transaction, until a client's write arrives.

use std::sync::{
    Arc,
    atomic::{AtomicU32, Ordering::Relaxed},
};

use queen_model::{retention::Retain, store::AdminOutcome};
use queen_storage::outcomes::Outcomes;
use rusqlite::{Connection, Result};

use crate::queries::retain;

/// The most rows of steps that share a transaction. A write may still have to wait for their commit.
const SHARED_ROWS_MAX: u32 = 192;

/// They are fewer if the last ones have written more than this, as rows that are scattered over an index do.
const SHARED_BYTES_MAX: usize = 256 * 1024;

/// Held by a client's write until it is answered.
pub(crate) type Urgency = Arc<()>;

#[derive(Debug)]
pub(crate) struct Steps {
    outcomes: Arc<Outcomes>,
    urgency: Urgency,
    /// The rows of the last shared transaction.
    last_rows: AtomicU32,
}

impl Steps {
    pub(crate) fn new(outcomes: Arc<Outcomes>) -> Self {
        Self { outcomes, urgency: Urgency::default(), last_rows: AtomicU32::new(1) }
    }

    pub(crate) fn urgency(&self) -> Urgency {
        Arc::clone(&self.urgency)
    }

    /// Whether clients write, but so little that bulk work can take its time.
    pub(crate) fn are_small(&self) -> bool {
        2 * self.outcomes.step_rows() <= SHARED_ROWS_MAX
    }

    /// Takes the steps of one transaction, which was asked for this many rows. `step` gets its own number of rows. Both return
    /// whether there may be more.
    pub(crate) fn take(&self, rows: u32, mut step: impl FnMut(u32) -> Result<bool>) -> Result<bool> {
        if 2 * rows > SHARED_ROWS_MAX || !self.are_small() {
            return step(rows);
        }
        let rows = rows.div_ceil(2).max(1);
        let row_bytes = queen_runtime::take_sqlite_written_bytes() / self.last_rows.load(Relaxed) as usize;
        let shared_rows = ((SHARED_BYTES_MAX / row_bytes.max(1)) as u32).clamp(2 * rows, SHARED_ROWS_MAX);
        for taken in 1..=shared_rows / rows {
            self.last_rows.store(taken * rows, Relaxed);
            if !step(rows)? {
                return Ok(false);
            }
            if Arc::strong_count(&self.urgency) > 1 {
                break;
            }
        }
        Ok(true)
    }

    pub(crate) fn retain(&self, connection: &Connection, first: &Retain, now_us: i64) -> Result<AdminOutcome> {
        let (mut starts, mut after) = (Vec::new(), first.after);
        let more = self.take(first.limit, |limit| {
            let next = retain::retain(connection, &Retain { after, limit, ..*first }, &mut starts, now_us)?;
            // A partition that takes several steps has one change in each outcome.
            starts.dedup_by(|later, earlier| {
                let is_same = later.partition == earlier.partition;
                if is_same {
                    earlier.after = later.after;
                }
                is_same
            });
            after = next.unwrap_or(after);
            Ok(next.is_some())
        })?;
        let jumps = retain::find_jumps(connection, first.queue, &starts, now_us)?;
        Ok(AdminOutcome::Retained { starts, resume_after: more.then_some(after), jumps })
    }
}

#[cfg(test)]
mod tests {
    use queen_model::health::Health;

    use super::*;

    /// The rows of a transaction, if a client's write arrives after this many.
    fn rows_taken(step_rows: u32, arrives_after: u32) -> u32 {
        let steps = Steps::new(Arc::new(Outcomes::new(Health::Connected)));
        steps.outcomes.set_step_rows(step_rows);
        let (mut taken, mut writes) = (0, Vec::new());
        let step = |rows| {
            taken += rows;
            writes.extend((taken >= arrives_after).then(|| steps.urgency()));
            Ok(true)
        };
        assert!(steps.take(step_rows, step).unwrap());
        taken
    }

    #[test]
    fn small_steps_share_a_bounded_transaction_until_a_client_writes() {
        assert_eq!([0, 40, u32::MAX].map(|after| rows_taken(32, after)), [16, 48, SHARED_ROWS_MAX]);
    }

    #[test]
    fn the_savepoint_of_a_step_needs_no_temporary_file() {
        let dir = tempfile::tempdir().unwrap();
        let connection = crate::file::Sqlite::open(dir.path()).unwrap().0.connection;
        let pages = "CREATE TABLE page AS WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT 100)
            SELECT i, zeroblob(3000) AS data FROM n";
        connection.execute(pages, []).unwrap();
        assert!(queen_runtime::take_sqlite_written_bytes() > SHARED_BYTES_MAX);
        connection.execute_batch("BEGIN; SAVEPOINT step; UPDATE page SET data = randomblob(3000)").unwrap();
        assert_eq!(queen_runtime::take_sqlite_written_bytes(), 0);
    }

    #[test]
    fn a_step_that_has_to_keep_up_with_clients_stays_whole() {
        assert_eq!(rows_taken(1000, 0), 1000);
    }
}
