//! The type of errors, and that of a worker's own.

use std::{fmt, time::Duration};

use serde::{Deserialize, Serialize};

use crate::response::Head;

/// Why an operation failed. The code is the broker's, such as `no_reply` or `queue_full`, or one of these:
///
/// | code | meaning |
/// |---|---|
/// | `invalid_input` | An argument cannot be used. Nothing was sent |
/// | `unreachable` | No connection was available in time, or TLS failed. Nothing was sent |
/// | `connection_lost`, `timeout` | The connection broke, or the broker is silent. The outcome is unknown |
/// | `bad_response` | The response is not a broker's, such as a proxy's error page |
/// | `bad_payload` | A reply or a message does not have the type that was asked for |
/// | `lease_lost` | The lease of a message had ended before its ack |
/// | `token_unavailable` | The token's function has failed, or has no valid token any more. Workers keep trying |
/// | `closed` | The client was closed, or the runtime of its first call has shut down |
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Error {
    /// The cause, for programs.
    pub code: String,
    /// The cause, for people.
    pub message: String,
    /// The HTTP status, if there was one.
    pub status: Option<u16>,
    /// When the broker suggests trying again.
    pub retry_after: Option<Duration>,
    /// With the code `no_reply`: why, such as `timeout` or `handler_failed`.
    pub reason: Option<Box<str>>,
    /// With the code `worker_error`: the error.
    pub worker_error: Option<Box<WorkerError>>,
    /// Whether the cause may pass, or another broker may do better.
    pub(crate) is_transient: bool,
    /// Whether a request that the broker could not forward has certainly not arrived.
    pub(crate) is_not_sent: bool,
    /// With a 401: which token was refused.
    pub(crate) token_version: u64,
}

impl Error {
    pub(crate) fn new(code: &str, message: impl fmt::Display) -> Self {
        let is_transient = matches!(code, "unreachable" | "connection_lost" | "timeout" | "token_unavailable");
        Self {
            code: code.to_owned(),
            message: message.to_string(),
            status: None,
            retry_after: None,
            reason: None,
            worker_error: None,
            is_transient,
            is_not_sent: false,
            token_version: 0,
        }
    }

    pub(crate) fn invalid_input(message: impl fmt::Display) -> Self {
        Self::new("invalid_input", message)
    }

    pub(crate) fn bad_response(message: impl fmt::Display) -> Self {
        Self::new("bad_response", message)
    }

    pub(crate) fn silent() -> Self {
        Self::new("timeout", "the broker did not respond in time")
    }

    pub(crate) fn closed() -> Self {
        Self::new("closed", "the client is closed, or its runtime has shut down")
    }

    pub(crate) fn busy() -> Self {
        Self::new("unreachable", "no connection to a broker was available in time")
    }

    /// Whether the broker has done nothing, and may do it later.
    pub(crate) fn is_unserved(&self) -> bool {
        self.is_not_sent
            || matches!(&*self.code, "overloaded" | "ephemeral_unavailable" | "auth_unavailable" | "token_unavailable")
    }

    /// Whether the broker works, and something else has failed it. That might be the client's next broker.
    pub(crate) fn is_about_owner(&self) -> bool {
        matches!(&*self.code, "ephemeral_forward_failed" | "owner_moved" | "token_unavailable")
    }

    pub(crate) fn of_response(head: &Head, body: &[u8]) -> Self {
        let excerpt = || Some(String::from_utf8_lossy(&body[..body.len().min(200)]).into_owned());
        let outcome =
            serde_json::from_slice(body).unwrap_or_else(|_| Outcome { error: excerpt(), ..Outcome::default() });
        Self { retry_after: head.retry_after, ..Outcome { status: head.status, ..outcome }.into() }
    }
}

impl fmt::Display for Error {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(status) = self.status {
            write!(formatter, "{status} ")?;
        }
        write!(formatter, "{}: {}", self.code, self.message)?;
        self.worker_error.iter().try_for_each(|error| write!(formatter, ": {error}"))
    }
}

impl std::error::Error for Error {}

/// What a handler of [`serve_calls`](crate::Client::serve_calls) returns in place of a reply, and its caller finds in
/// [`Error::worker_error`].
///
/// `?` turns any other error into one with the code `handler_failed`. Its text is logged, and is not sent.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct WorkerError {
    /// The cause, for programs.
    pub code: String,
    /// The cause, for people.
    #[serde(default, deserialize_with = "text_or_null")]
    pub message: String,
}

fn text_or_null<'de, D: serde::Deserializer<'de>>(deserializer: D) -> Result<String, D::Error> {
    Option::deserialize(deserializer).map(Option::unwrap_or_default)
}

impl WorkerError {
    pub(crate) const HANDLER_FAILED: &str = "handler_failed";

    /// The code must not be empty.
    pub fn new(code: impl Into<String>, message: impl fmt::Display) -> Self {
        Self { code: code.into(), message: message.to_string() }
    }
}

impl<E: std::error::Error> From<E> for WorkerError {
    fn from(error: E) -> Self {
        Self::new(Self::HANDLER_FAILED, error)
    }
}

impl fmt::Display for WorkerError {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{}: {}", self.code, self.message)
    }
}

/// How the broker reports on a request, or on one of its parts.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct Outcome {
    pub status: u16,
    code: Option<String>,
    error: Option<String>,
    retry_after_ms: Option<u64>,
    reason: Option<Box<str>>,
    worker_error: Option<Box<WorkerError>>,
    not_sent: bool,
}

impl From<Outcome> for Error {
    fn from(outcome: Outcome) -> Self {
        Self {
            code: outcome.code.unwrap_or_else(|| "bad_response".to_owned()),
            message: outcome.error.unwrap_or_default(),
            status: Some(outcome.status),
            retry_after: outcome.retry_after_ms.map(Duration::from_millis),
            reason: outcome.reason,
            worker_error: outcome.worker_error,
            is_transient: outcome.status >= 500 || outcome.status == 408,
            is_not_sent: outcome.not_sent,
            token_version: 0,
        }
    }
}
