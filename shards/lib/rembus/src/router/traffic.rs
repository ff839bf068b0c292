//! Counts what the router is asked for, and what it refuses.

use std::collections::BTreeMap;

use crate::frame::Status;

/// What a router has handled since it started.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Traffic {
    /// Calls and publications.
    pub requests: u64,
    /// The errors with which it has answered by itself, by their names.
    pub refusals: BTreeMap<&'static str, u64>,
}

impl Traffic {
    /// Counts an answer of the router, if it is an error.
    pub(super) fn answered(&mut self, status: Status) {
        let name = match status {
            Status::OK | Status::CHALLENGE => return,
            Status::REFUSED => "refused",
            Status::UNKNOWN_METHOD => "unknown_method",
            Status::UNAVAILABLE => "unavailable",
            Status::ONLY_CALLER => "only_caller",
            Status::UNKNOWN_TARGET => "unknown_target",
            Status::TARGET_AWAY => "target_away",
            Status::UNKNOWN_COMMAND => "unknown_command",
            Status::NAME_TAKEN => "name_taken",
            _ => "failed",
        };
        *self.refusals.entry(name).or_default() += 1;
    }
}
