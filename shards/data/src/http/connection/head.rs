//! The check of a request's head before much of its body is read, so that only callers with a valid token can make the
//! node hold a large body.

use std::time::Instant;

use queen_runtime as rt;
use queen_wire::http::Method;

use super::{
    Connection, Next,
    key_wait::{KEY_POLL_INTERVAL, KEY_TIMEOUT, is_fetch_done, key_is_missing},
    timeout::Activity,
};
use crate::{
    http::{
        admission::AdmissionError,
        call::{Frame, ResponseBuffer},
        routes::resolve,
    },
    shard::error::{ApiError, Code},
};

/// The most that is read of a request before its caller is known.
const ANONYMOUS_BYTES_MAX: usize = 64 * 1024;

/// How far the check of the current request has come.
#[derive(Clone, Copy)]
pub(super) enum HeadCheck {
    Due,
    /// The signing key of its token is being fetched. It is refused if that takes until this time.
    WaitsForKey(Instant),
    Passed,
}

impl Connection {
    /// Checks the request whose body is incomplete, if that is large. `bytes` is what the decoder has not consumed.
    /// Returns what comes next.
    pub(super) fn check_head(&mut self, bytes: &[u8], out: &mut ResponseBuffer) -> Next {
        let (edge, input) = (&self.edge, &mut self.input);
        if edge.node.auth.is_none()
            || matches!(input.head_check, HeadCheck::Passed)
            || input.decoder.declared_bytes().unwrap_or(input.decoder.buffered_bytes()) <= ANONYMOUS_BYTES_MAX
        {
            return Next::Read;
        }
        let Some(request) = input.decoder.head(bytes) else { return Next::Read };
        let route = resolve(request.method, request.path).route();
        let now = Instant::now();
        let error = match edge.caller_of(&request, route, &self.stream, &self.client) {
            // An operator may have opened a route that takes a body (`JWT_SKIP_PATHS`).
            Ok(caller) if caller.identity.is_some() || !route.row().body.is_empty() => {
                input.head_check = HeadCheck::Passed;
                return Next::Read;
            }
            Ok(_) => {
                let message = format!("A request without a token may have at most {ANONYMOUS_BYTES_MAX} bytes");
                ApiError::new(Code::BadRequest, message)
            }
            Err(AdmissionError::Refused(error)) => error,
            Err(AdmissionError::KeyPending { until }) => match input.head_check {
                HeadCheck::WaitsForKey(deadline) if now >= deadline || edge.node.is_stopping() => key_is_missing(),
                HeadCheck::WaitsForKey(_) => return Next::AwaitKeyOfHead(until),
                HeadCheck::Due | HeadCheck::Passed => {
                    input.head_check = HeadCheck::WaitsForKey(now + KEY_TIMEOUT);
                    return Next::AwaitKeyOfHead(until);
                }
            },
        };
        let frame = Frame { route, head_only: request.method == Method::Head, ..Frame::last(now) };
        out.reply(&frame.with_header_lines(&edge.cors_lines(&request).unwrap_or_default()), &error.into());
        edge.metrics.observe_request(route as usize, now.elapsed());
        Next::Close
    }

    /// Reads nothing until `until` key fetches have ended. Then the head is checked again.
    pub(super) async fn await_key_of_head(&mut self, until: u64) {
        self.timer.disarm();
        while matches!(self.input.head_check, HeadCheck::WaitsForKey(deadline) if Instant::now() < deadline)
            && !is_fetch_done(&self.edge, until)
            && !self.edge.node.is_stopping()
        {
            rt::sleep(KEY_POLL_INTERVAL).await;
        }
        self.timer.activity = Activity::Serving;
        self.next = Next::Serve;
    }
}
