//! A PostgreSQL primary with a synchronous standby, and the steps in which a manager such as Patroni swaps them.

use std::{
    mem,
    path::Path,
    thread,
    time::{Duration, Instant},
};

use rustix::process::Signal;

use crate::{
    RunError,
    postgres::{Postgres, USER},
};

/// How long a standby may take to catch up.
const CATCH_UP_MAX: Duration = Duration::from_secs(120);

/// How long commits wait for a standby that is cut off, before the primary crashes.
const CUT_OFF: Duration = Duration::from_millis(500);

/// What `pg_rewind` needs, and a standby that notices its primary at once.
const SETTINGS: &str = "ALTER SYSTEM SET wal_log_hints = on; ALTER SYSTEM SET wal_keep_size = '1GB';
    ALTER SYSTEM SET wal_retrieve_retry_interval = '100ms';";

/// How a primary ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum End {
    /// A switchover: it shuts down, and the standby has all that it wrote.
    Shutdown,
    /// A failover: its processes die.
    Crash,
    /// A failover after it has lost its standby, so it has commits that the standby lacks.
    CrashAlone,
    /// A failover in which its host dies: connections stay open, and nothing answers.
    Freeze,
}

/// Two servers, of which one at most takes writes.
pub struct Pair {
    primary: Postgres,
    standby: Postgres,
}

impl Pair {
    /// Makes `primary` a primary, and gives it a standby below `directory`.
    pub fn start(mut primary: Postgres, directory: &Path) -> Result<Self, RunError> {
        primary.sql(SETTINGS)?;
        primary.stop(Signal::INT);
        primary.start_again()?;
        let standby = primary.new_standby(directory)?;
        let pair = Self { primary, standby };
        pair.make_synchronous()?;
        Ok(pair)
    }

    /// The broker settings that name both servers, the standby first.
    pub fn settings(&self) -> Vec<(String, String)> {
        let hosts = [&self.standby, &self.primary].map(|server| format!("127.0.0.1:{}", server.port())).join(",");
        vec![("DATABASE_URL".into(), format!("postgres://{USER}@{hosts}/{USER}?target_session_attrs=read-write"))]
    }

    /// The server that takes writes.
    pub fn primary(&self) -> &Postgres {
        &self.primary
    }

    /// Ends the primary and promotes the standby, which then has no standby of its own.
    pub fn promote(&mut self, end: End) -> Result<(), RunError> {
        match end {
            End::Shutdown => {
                self.primary.sql("CHECKPOINT")?;
                self.primary.stop(Signal::INT);
            }
            End::Crash => self.primary.stop(Signal::QUIT),
            End::CrashAlone => {
                self.standby.set("primary_conninfo", "")?;
                thread::sleep(CUT_OFF);
                self.primary.stop(Signal::QUIT);
            }
            End::Freeze => self.primary.freeze()?,
        }
        self.standby.set("synchronous_standby_names", "")?;
        if self.standby.sql("SELECT pg_promote()")? != "t" {
            return Err(RunError("the standby was not promoted".into()));
        }
        mem::swap(&mut self.primary, &mut self.standby);
        Ok(())
    }

    /// Brings the old primary back as the synchronous standby of the new one.
    pub fn rejoin(&mut self) -> Result<(), RunError> {
        self.standby.kill_if_frozen();
        // `pg_rewind` takes the timeline from the last checkpoint.
        self.primary.sql("CHECKPOINT")?;
        self.standby.rewind_and_follow(&self.primary)?;
        self.make_synchronous()
    }

    /// Makes commits wait for the standby once it has caught up. Returns when it also has those that did not wait.
    fn make_synchronous(&self) -> Result<(), RunError> {
        self.wait_for_standby("state = 'streaming'")?;
        self.primary.set("synchronous_standby_names", "*")?;
        self.wait_for_standby("sync_state = 'sync'")?;
        // The checkpointer tells the sessions that there is a synchronous standby, and reads its settings before this.
        self.primary.sql("CHECKPOINT")?;
        let written = self.primary.sql("SELECT pg_current_wal_lsn()")?;
        self.wait_for_standby(&format!("flush_lsn >= '{written}'"))
    }

    fn wait_for_standby(&self, condition: &str) -> Result<(), RunError> {
        let since = Instant::now();
        while self.primary.sql(&format!("SELECT count(*) FROM pg_stat_replication WHERE {condition}"))? != "1" {
            if since.elapsed() > CATCH_UP_MAX {
                return Err(RunError(format!("the standby did not reach {condition} in {CATCH_UP_MAX:?}")));
            }
            thread::sleep(Duration::from_millis(50));
        }
        Ok(())
    }
}
