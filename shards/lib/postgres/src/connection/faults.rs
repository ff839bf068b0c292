//! Counts and logs errors of the server. Each is counted, but each kind is logged only once a minute.
//! The client gets a 503, since the statements are the broker's own.

use std::sync::Arc;

use queen_contracts::store::StoreFault;
use queen_runtime::LogLimit;
use queen_storage::outcomes::Outcomes;
use tokio_postgres::error::{DbError, SqlState};

const LOG_TARGET: &str = "queen_store::postgres::faults";

/// Recent errors of the server.
pub(crate) struct Faults {
    outcomes: Arc<Outcomes>,
    /// Its subjects are SQLSTATEs, or other names.
    logged: LogLimit<32>,
}

impl Faults {
    pub(crate) fn new(outcomes: Arc<Outcomes>) -> Self {
        Self { outcomes, logged: LogLimit::default() }
    }

    /// Records that a statement failed.
    pub(crate) fn statement(&self, error: &DbError) {
        self.outcomes.count(kind(error.code()));
        if self.logged.admits_about(error.code().code()) {
            tracing::error!(
                target: LOG_TARGET,
                "PostgreSQL rejected a statement: {} ({})", error.message(), error.code().code()
            );
        }
    }

    /// Records that a statement ended in a conflict at each attempt.
    pub(crate) fn conflicts(&self, reason: &str) {
        self.outcomes.count(StoreFault::Timeout);
        if self.logged.admits_about("conflicts") {
            tracing::error!(target: LOG_TARGET, "PostgreSQL statement failed after all retries: {reason}");
        }
    }

    /// Records that a connection was lost or could not be opened, with the server's code if it sent one. The caller
    /// logs it.
    pub(crate) fn connection(&self, code: Option<&SqlState>) {
        self.outcomes.count(code.map_or(StoreFault::Connection, kind));
    }

    /// Forgets all errors once the server works again, so that the next one is logged.
    pub(crate) fn forget(&self) {
        self.logged.reset();
    }
}

fn kind(code: &SqlState) -> StoreFault {
    if *code == SqlState::INSUFFICIENT_PRIVILEGE {
        return StoreFault::Rights;
    }
    match code.code().get(..2).unwrap_or_default() {
        "08" => StoreFault::Connection,
        "25" | "28" => StoreFault::Rights,
        "0A" | "26" | "3D" | "3F" | "42" => StoreFault::Schema,
        class if is_about_rows(class) => StoreFault::Rows,
        "53" => StoreFault::Resources,
        "55" | "57" => StoreFault::Timeout,
        _ => StoreFault::Internal,
    }
}

/// Whether the rows given to a statement can cause errors of this class: cardinality, data, constraints, check options,
/// limits of the server, and exceptions raised by triggers.
pub(crate) fn is_about_rows(class: &str) -> bool {
    ["21", "22", "23", "44", "54", "P0"].contains(&class)
}
