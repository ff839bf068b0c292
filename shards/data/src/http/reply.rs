//! Complete responses, and the channel through which a task of the shard sends one to its connection.

use std::{
    cell::Cell,
    rc::Rc,
    task::{Context, Poll, ready},
};

use queen_ephemeral::AckOutcome;
use queen_runtime::Notify;
use queen_wire::{
    json::write::{Value, member},
    response::ContentType,
};

use crate::shard::{
    error::{ApiError, Code},
    protocol::AckResults,
};

/// The `hint` in the error for a pop whose path has no queue where it belongs.
pub(crate) const POP_HINT: &str = "GET /api/v1/pop/queue/NAME takes messages from a queue";

/// A complete response, except for the headers that depend on the connection.
#[derive(Debug)]
pub struct Reply {
    /// The HTTP status.
    pub status: u16,
    /// The type of the body.
    pub content_type: ContentType,
    /// The body.
    pub body: Vec<u8>,
    /// Seconds for `Retry-After`.
    pub retry_after_s: Option<u32>,
    /// Methods for `Allow`.
    pub allow: Option<&'static str>,
    /// The error code, if the response is an error.
    pub code: Option<Code>,
    /// Further header lines, each beginning with CRLF.
    pub header_lines: Box<str>,
}

impl Reply {
    pub(crate) fn json(status: u16, body: Vec<u8>) -> Self {
        Self {
            status,
            content_type: ContentType::Json,
            body,
            retry_after_s: None,
            allow: None,
            code: None,
            header_lines: Box::default(),
        }
    }

    /// A response with a JSON object. `append` writes its members.
    pub(crate) fn object(status: u16, append: impl FnOnce(&mut Vec<u8>)) -> Self {
        let mut body = Vec::with_capacity(256);
        Value::new(&mut body).object(append);
        Self::json(status, body)
    }

    /// A 200 with an object that lists this many rows. Many are rendered in slices.
    pub(crate) async fn list(rows: usize, append: impl FnOnce(&mut Vec<u8>) + Send) -> Self {
        queen_runtime::sliced(rows, || Self::object(200, append)).await
    }

    /// A JSON object with the status and `Retry-After` of `code`. Without a code, the status is 200.
    pub(crate) fn with_code(code: Option<Code>, append: impl FnOnce(&mut Vec<u8>)) -> Self {
        let reply = Self::object(code.map_or(200, Code::status), append);
        Self { code, retry_after_s: code.and_then(Code::retry_after_s), ..reply }
    }

    pub(crate) fn no_such_route(path: &str) -> Self {
        Self::with_code(Some(Code::NoSuchRoute), |body| {
            member(body, "error").plain("Not Found");
            member(body, "code").plain(Code::NoSuchRoute.word());
            if path.starts_with("/api/v1/pop/") {
                member(body, "hint").plain(POP_HINT);
            }
        })
    }

    pub(crate) fn method_not_allowed(allow: &'static str) -> Self {
        let mut reply =
            Self::from(ApiError::new(Code::MethodNotAllowed, format!("Method not allowed; this path allows {allow}")));
        reply.allow = Some(allow);
        reply
    }
}

impl From<ApiError> for Reply {
    fn from(error: ApiError) -> Self {
        let mut body = Vec::with_capacity(48 + error.message.len());
        Value::new(&mut body).object(|body| error.append_members(body));
        let mut reply = Self::json(error.code.status(), body);
        reply.retry_after_s = error.retry_after_s();
        reply.code = Some(error.code);
        reply
    }
}

/// Appends an array member with an object for each item. `append` writes its members.
pub(crate) fn append_array<T>(
    body: &mut Vec<u8>,
    name: &str,
    items: impl IntoIterator<Item = T>,
    mut append: impl FnMut(&mut Vec<u8>, T),
) {
    member(body, name).array(items, |item, value| value.object(|body| append(body, item)));
}

/// Appends a member for each count.
pub(super) fn append_counts(body: &mut Vec<u8>, counts: &[(&str, u64)]) {
    counts.iter().for_each(|(name, count)| member(body, name).number(*count));
}

/// Appends the outcomes of acks. Besides the engine's outcomes there is `unavailable`: the owner could not be reached.
pub(crate) fn append_results(body: &mut Vec<u8>, results: &AckResults) {
    member(body, "results").array(results, |(id, outcome), value| {
        value.object(|body| {
            member(body, "id").text(id);
            member(body, "outcome").plain(outcome.map_or("unavailable", AckOutcome::as_str));
        });
    });
}

/// The task's end of a reply channel.
pub(crate) struct ReplySender(Rc<ReplySlot>);

/// The connection's end of a reply channel. If it is dropped, the task still runs to its end, and its response is lost.
pub(crate) struct ReplyReceiver(Rc<ReplySlot>);

/// Tells a long task to stop and respond with what it has done so far.
pub(crate) struct StopSignal(Rc<ReplySlot>);

#[derive(Default)]
struct ReplySlot {
    reply: Cell<Option<Reply>>,
    sent: Notify,
    is_stop_set: Cell<bool>,
    stopped: Notify,
}

/// A channel for one response.
pub(crate) fn reply_channel() -> (ReplySender, ReplyReceiver) {
    let slot = Rc::new(ReplySlot::default());
    (ReplySender(Rc::clone(&slot)), ReplyReceiver(slot))
}

impl StopSignal {
    /// Whether the client has disconnected or sent its last byte, or the node is stopping.
    pub(crate) fn is_set(&self) -> bool {
        self.0.is_stop_set.get()
    }

    /// Returns once it is set.
    pub(crate) async fn wait(&self) {
        while !self.is_set() {
            self.0.stopped.wait().await;
        }
    }
}

impl ReplySender {
    pub(crate) fn stop_signal(&self) -> StopSignal {
        StopSignal(Rc::clone(&self.0))
    }

    pub(crate) fn send(self, reply: Reply) {
        self.0.reply.set(Some(reply));
        self.0.sent.notify();
    }
}

impl Drop for ReplyReceiver {
    fn drop(&mut self) {
        self.ask_to_stop();
    }
}

impl ReplyReceiver {
    pub(crate) fn ask_to_stop(&self) {
        self.0.is_stop_set.set(true);
        self.0.stopped.notify();
    }

    pub(crate) fn poll(&self, cx: &mut Context<'_>) -> Poll<Reply> {
        ready!(self.0.sent.poll_wait(cx));
        Poll::Ready(self.0.reply.take().expect("the notification comes with a reply, and only once"))
    }
}
