//! The one type of error.

use std::{fmt, time::Duration};

use serde::Deserialize;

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
/// | `closed` | The runtime of the client's first call has shut down |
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
    /// Whether the cause may pass, or another broker may do better.
    pub(crate) is_transient: bool,
}

impl Error {
    pub(crate) fn new(code: &str, message: impl fmt::Display) -> Self {
        let is_transient = matches!(code, "unreachable" | "connection_lost" | "timeout");
        Self { code: code.to_owned(), message: message.to_string(), status: None, retry_after: None, is_transient }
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

    pub(crate) fn busy() -> Self {
        Self::new("unreachable", "no connection to a broker was available in time")
    }

    /// Whether the broker has done nothing, and may do it later.
    pub(crate) fn is_unserved(&self) -> bool {
        matches!(&*self.code, "overloaded" | "ephemeral_unavailable" | "auth_unavailable")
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
        write!(formatter, "{}: {}", self.code, self.message)
    }
}

impl std::error::Error for Error {}

/// How the broker reports on a request, or on one of its parts.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct Outcome {
    pub status: u16,
    code: Option<String>,
    error: Option<String>,
    retry_after_ms: Option<u64>,
}

impl From<Outcome> for Error {
    fn from(outcome: Outcome) -> Self {
        Self {
            code: outcome.code.unwrap_or_else(|| "bad_response".to_owned()),
            message: outcome.error.unwrap_or_default(),
            status: Some(outcome.status),
            retry_after: outcome.retry_after_ms.map(Duration::from_millis),
            is_transient: outcome.status >= 500 || outcome.status == 408,
        }
    }
}
