//! What is asked of a database, and what comes back.

use std::time::Duration;

use queen_contracts::queries::{AnyRead, AnyWrite, Output, Query};
use queen_model::store::{StoreFailure, Work};

use crate::queries::AnyMaintenance;

/// A job for a database.
#[derive(Debug)]
pub enum Job {
    /// Work for the log.
    Log(Work),
    /// A query of the class read.
    Read(AnyRead),
    /// A query of the class write.
    Write(AnyWrite),
    /// A query of the class maintenance.
    Maintenance(AnyMaintenance),
    /// Maintenance that each database does in its own way.
    Space(SpaceStep),
}

macro_rules! into_jobs {
    ($($class:ty => $variant:ident),*) => {$(
        impl From<$class> for Job {
            fn from(query: $class) -> Self {
                Self::$variant(query)
            }
        }
    )*};
}

into_jobs!(Work => Log, AnyRead => Read, AnyWrite => Write, AnyMaintenance => Maintenance, SpaceStep => Space);

/// A step of getting space back. A database keeps its own state between them, and logs its own failures.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SpaceStep {
    /// Frees or clears the files or tables of bodies, and turns their feature on and off.
    FreeHolders,
    /// Removes rows of deleted queues, and others that are obsolete.
    RemoveObsolete,
}

impl Query for SpaceStep {
    /// The pause before the next one, unless a [wake-up](crate::outcomes::Wakeups) comes first. `None` waits for that.
    type Output = Option<Duration>;
    type Class = Self;
}

/// The number of a job and its result, once that is durable.
pub type Outcome = (u64, Result<Output, StoreFailure>);

/// Why a request that was under way has failed.
pub const FAILED_OVER: &str = "the database has restarted, or another server has become the primary";
