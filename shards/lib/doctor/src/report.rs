//! What the checks have found. Serialized, it is the JSON of `queen doctor`.

use std::fmt;

use serde::Serialize;

/// The result of a check.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub enum Status {
    /// The host has what it should have.
    Ok,
    /// It costs latency or capacity.
    Warn,
    /// The broker would not start, or would lose messages.
    Fail,
    /// It could not be found out.
    Unknown,
    /// There is nothing to check on this host, or for this broker.
    NotApplicable,
}

impl fmt::Display for Status {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Ok => "ok",
            Self::Warn => "WARN",
            Self::Fail => "FAIL",
            Self::Unknown => "unknown",
            Self::NotApplicable => "n/a",
        })
    }
}

/// One check and its result.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Finding {
    /// The name of the check, for scripts.
    pub name: &'static str,
    /// Its result.
    pub status: Status,
    /// What the host has, or why that is unknown or does not matter.
    pub has: String,
    /// What it should have.
    pub should: &'static str,
    /// What that is good for.
    pub why: &'static str,
    /// The commands for it, in bash or zsh. There are none if nothing has to change, or no command can do it.
    pub commands: Vec<String>,
}

/// The results of all checks.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Report {
    /// [`Status::Fail`] or [`Status::Warn`] if a check has it, or else [`Status::Ok`].
    pub status: Status,
    /// Whose settings, CPUs and limits were examined.
    pub subject: String,
    /// The checks, in the order in which to act on them.
    pub checks: Vec<Finding>,
}

impl Report {
    pub(crate) fn new(subject: String, checks: Vec<Finding>) -> Self {
        let is_found = |status: &Status| checks.iter().any(|check| check.status == *status);
        let status = [Status::Fail, Status::Warn].into_iter().find(is_found).unwrap_or(Status::Ok);
        Self { status, subject, checks }
    }
}
