//! A call to one of Queen's routes, and its answer.

use std::{fmt, time::Duration};

use bytes::Bytes;
use hyper::Method;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use queen_coop as coop;
use queen_listener::kafka::storage::{Cause, Refusal};
use queen_runtime as rt;
use queen_wire::json::simd;
use serde::{Deserialize, Serialize, de::DeserializeOwned};

use super::error_body::ErrorBody;

/// The longest wait of a long poll. Proxies give up 5 s later.
pub(crate) const WAIT_MAX: Duration = Duration::from_secs(30);

/// What a name cannot have in a path or a query.
const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'_').remove(b'.').remove(b'~');

/// A name as a segment of a path, or as a value in a query.
pub(crate) fn escaped(name: &str) -> impl fmt::Display {
    utf8_percent_encode(name, ESCAPED)
}

/// A request. Its path begins with `/`, may have a query, and has its names [`escaped`]. A clone shares the body.
#[derive(Clone)]
pub(crate) struct Call {
    pub(super) method: Method,
    pub(super) path: String,
    pub(super) body: Bytes,
    pub(super) wait: Duration,
    pub(super) is_repeatable: bool,
    pub(super) room: AnswerRoom,
}

/// The memory for the answer to a call.
#[derive(Clone, Copy)]
pub(crate) enum AnswerRoom {
    /// That of the process's budget. The call fails if its answer is larger than that allows.
    Shared,
    /// Up to this many bytes of that budget. A larger answer [is left unread](Answer::is_unread).
    SharedUpTo(usize),
    /// The same outside the budget: the caller has made room. Nothing else refers to the body.
    Own(usize),
}

impl Call {
    fn new(method: Method, path: String, body: Bytes) -> Self {
        Self {
            is_repeatable: method == Method::GET,
            method,
            path,
            body,
            wait: Duration::ZERO,
            room: AnswerRoom::Shared,
        }
    }

    pub(crate) fn get(path: impl Into<String>) -> Self {
        Self::new(Method::GET, path.into(), Bytes::new())
    }

    pub(crate) fn delete(path: impl Into<String>) -> Self {
        Self::new(Method::DELETE, path.into(), Bytes::new())
    }

    /// A `POST` with a body that is JSON already.
    pub(crate) fn post(path: impl Into<String>, json: impl Into<Bytes>) -> Self {
        Self::new(Method::POST, path.into(), json.into())
    }

    /// A `POST` with this value as its body.
    pub(crate) fn post_json(path: impl Into<String>, body: &impl Serialize) -> Self {
        Self::post(path, serde_json::to_vec(body).expect("the keys of a body's maps are text"))
    }

    /// Says that the call does no harm if Queen gets it twice, as a `GET`. It is then sent again if a connection from the
    /// pool turns out to be closed.
    pub(crate) fn repeatable(self) -> Self {
        Self { is_repeatable: true, ..self }
    }

    /// Says that the body asks Queen to wait this long, at most [`WAIT_MAX`]. A long poll is repeatable.
    pub(crate) fn waiting(self, wait: Duration) -> Self {
        Self { wait: wait.min(WAIT_MAX), ..self.repeatable() }
    }

    pub(crate) fn within(self, room: AnswerRoom) -> Self {
        Self { room, ..self }
    }

    /// The start of its path, without the names in it.
    pub(super) fn route(&self) -> &str {
        let path = self.path.split('?').next().unwrap_or_default();
        path.match_indices('/').nth(4).map_or(path, |(end, _)| &path[..end])
    }
}

/// An answer that is no [`Refusal`]: a success, or a status such as 400, 404, 409 or 413.
#[derive(Clone)]
pub(crate) struct Answer {
    pub(crate) status: u16,
    /// It counts against the budget for answers until its last slice is dropped, so a cache has to copy from it.
    pub(crate) body: Bytes,
    /// Whether it has no body because that was too large for the [room](AnswerRoom) of its call.
    pub(crate) is_unread: bool,
    /// The pause that it asks for, if its status is 429.
    pub(super) pause_ms: u32,
}

impl Answer {
    pub(crate) fn is_success(&self) -> bool {
        (200..300).contains(&self.status)
    }

    /// The answer if it is a success, and otherwise [`unexpected`](Self::unexpected).
    pub(crate) fn success(self) -> Result<Self, Refusal> {
        if self.is_success() { Ok(self) } else { Err(self.unexpected()) }
    }

    /// Whether it says that there is no such queue. Any other 404 may come from a proxy that has lost its way.
    pub(crate) fn is_queue_missing(&self) -> bool {
        self.status == 404
            && self.code().map_or_else(|| self.sentence().contains("Queue not found"), |code| code == "queue_not_found")
    }

    /// The refusal for a status that the caller has no use for.
    pub(crate) fn unexpected(&self) -> Refusal {
        Refusal::new(Cause::Unavailable, format!("Queen has answered {}: {}", self.status, self.sentence()))
    }

    /// Reads the body, whatever the status.
    pub(crate) fn json<'a, T: Deserialize<'a>>(&'a self) -> Result<T, Refusal> {
        // The error's own text may quote a record.
        serde_json::from_slice(&self.body).map_err(|error| {
            let (status, column) = (self.status, error.column());
            let message = format!("Queen's answer ({status}) is not the expected JSON, at column {column}");
            Refusal::new(Cause::Unavailable, message)
        })
    }

    /// The same for a body that may be long, which is read on the executor's helper thread.
    pub(crate) async fn long_json<T: DeserializeOwned + Send + 'static>(&self) -> Result<T, Refusal> {
        let read = |answer: &Self| simd::read(&answer.body).map_or_else(|| answer.json(), Ok);
        if self.body.len() <= coop::BUDGET_UNITS * coop::UNIT_BYTES {
            coop::spend_bytes(self.body.len());
            return read(self);
        }
        let answer = self.clone();
        rt::offload(move || read(&answer)).await
    }

    /// The `code` of an error.
    pub(crate) fn code(&self) -> Option<String> {
        ErrorBody::read(self.status, &self.body).code
    }

    /// What an error says: short, and without control characters.
    pub(crate) fn sentence(&self) -> String {
        ErrorBody::read(self.status, &self.body).sentence
    }
}
