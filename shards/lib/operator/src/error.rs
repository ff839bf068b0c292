//! Why a command fails. Each text names the cause and, where there is one, the next step.

use std::io;

use crate::output::Refusal;

/// The result of a command, or of one of its steps.
pub(crate) type Result<T = ()> = std::result::Result<T, Error>;

#[derive(Debug, thiserror::Error)]
pub(crate) enum Error {
    /// The command line or the environment is wrong.
    #[error("{0}")]
    Usage(String),
    /// No answer came. The request may have had its effect all the same.
    #[error("{message}")]
    Unreachable { message: String, may_recover: bool },
    /// The answer is no success. The code is the broker's, and empty if something else has answered.
    #[error("{message}")]
    Refused { status: u16, code: String, message: String },
    /// The user has not agreed.
    #[error(transparent)]
    Unconfirmed(#[from] Refusal),
    #[error("cannot write to stdout: {0}")]
    Output(#[from] io::Error),
    #[error("{0}")]
    Failed(String),
}

impl Error {
    /// The broker's code for the error, or nothing.
    pub(crate) fn code(&self) -> &str {
        if let Self::Refused { code, .. } = self { code } else { "" }
    }

    /// Whether the same request may succeed soon.
    pub(crate) fn is_transient(&self) -> bool {
        match self {
            Self::Unreachable { may_recover, .. } => *may_recover,
            Self::Refused { status: 502..=504, code, .. } => code != "maintenance" && code != "ephemeral_disabled",
            _ => self.code() == "rate_limited",
        }
    }

    /// The same failure, with more to say about it.
    pub(crate) fn and(self, more: &str) -> Self {
        Self::Failed(format!("{self}; {more}"))
    }

    /// The same, but a refusal keeps its code.
    pub(crate) fn hinting(self, more: &str) -> Self {
        match self {
            Self::Refused { status, code, message } => {
                Self::Refused { status, code, message: format!("{message}; {more}") }
            }
            error => error.and(more),
        }
    }
}

/// Turns the error with this code into `None`.
pub(crate) fn unless<T>(code: &str, result: Result<T>) -> Result<Option<T>> {
    match result {
        Err(error) if error.code() == code => Ok(None),
        result => result.map(Some),
    }
}

/// `did you mean …`, or else all the names that are known.
pub(crate) fn suggestion<'a>(word: &str, known: impl IntoIterator<Item = &'a str>) -> String {
    const SIMILARITY_MIN: f64 = 0.8;
    let known: Vec<_> = known.into_iter().collect();
    let rated = known.iter().map(|name| (strsim::jaro_winkler(&word.to_lowercase(), &name.to_lowercase()), name));
    match rated.max_by(|one, other| one.0.total_cmp(&other.0)) {
        Some((similarity, name)) if similarity >= SIMILARITY_MIN => format!("did you mean {name}?"),
        _ => format!("there are {}", known.join(", ")),
    }
}
