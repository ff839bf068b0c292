//! What the executors tell the log and each other about Queen. Clients retry without end, so repetitions are left out.

use std::sync::{
    Arc,
    atomic::{AtomicBool, AtomicU64, Ordering},
};

use crossbeam_skiplist::{SkipMap, SkipSet};
use queen_runtime::LogLimit;

const LOG_TARGET: &str = "queen_data::facade::queen::notices";

/// The maximum number of tokens that are in doubt.
const DOUBTS_MAX: usize = 1000;

/// It belongs to the process. A call that succeeds only reads one flag.
#[derive(Default)]
pub(super) struct Notices {
    warnings: LogLimit<100>,
    /// The features that Queen lacks, each with the ticket of who logs it.
    missing: SkipMap<&'static str, u64>,
    tickets: AtomicU64,
    /// Whether the last line about Queen says that it is away.
    is_away: AtomicBool,
    failed_calls: AtomicU64,
    /// The tokens to which Queen has answered 401 since they were last verified.
    doubts: SkipSet<Arc<str>>,
}

impl Notices {
    /// Logs a warning, unless there has been one with this subject lately. Returns whether it has.
    pub(super) fn warn(&self, subject: &str, detail: &str) -> bool {
        let is_new = self.warnings.admits_about(subject);
        if is_new {
            tracing::warn!(target: LOG_TARGET, "{subject}: {detail}");
        }
        is_new
    }

    pub(super) fn lacks(&self, feature: &'static str, consequence: &str) {
        let ticket = self.tickets.fetch_add(1, Ordering::Relaxed);
        if *self.missing.get_or_insert(feature, ticket).value() == ticket {
            tracing::warn!(target: LOG_TARGET, "this Queen lacks {feature}: {consequence}");
        }
    }

    pub(super) fn is_away(&self, reason: &str) {
        if self.warn("calls to Queen fail, and Kafka's clients are told to try again", reason) {
            self.is_away.store(true, Ordering::Relaxed);
        }
    }

    pub(super) fn has_answered(&self) {
        if self.is_away.load(Ordering::Relaxed) && self.is_away.swap(false, Ordering::Relaxed) {
            tracing::info!(target: LOG_TARGET, "Queen answers again");
        }
    }

    pub(super) fn count_failed_call(&self) {
        self.failed_calls.fetch_add(1, Ordering::Relaxed);
    }

    pub(super) fn failed_calls(&self) -> u64 {
        self.failed_calls.load(Ordering::Relaxed)
    }

    pub(super) fn doubt(&self, token: &Arc<str>) {
        if self.doubts.len() >= DOUBTS_MAX {
            self.doubts.pop_front();
        }
        self.doubts.insert(Arc::clone(token));
    }

    pub(super) fn take_doubt(&self, token: &str) -> bool {
        self.doubts.remove(token).is_some()
    }
}
