//! Writes the response to a batch of requests, piece by piece: a line of JSON for each call.

use queen_coop as coop;
use queen_wire::{
    json::write::{append_u64, next_member},
    response::{self, ContentType},
};

use super::{
    exchange::append_error_members,
    out::{Frame, ResponseBuffer, head},
};
use crate::{http::Edge, shard::calls::CallResult};

/// A response that is being written.
pub(crate) struct ReplyLines {
    frame: Frame,
    has_begun: bool,
    is_pipelined: bool,
    has_told_of_stop: bool,
}

impl ReplyLines {
    pub(crate) fn new(frame: Frame, is_pipelined: bool) -> Self {
        Self { frame, has_begun: false, is_pipelined, has_told_of_stop: false }
    }

    /// Whether the next piece tells the caller to send its next calls to another broker.
    pub(crate) fn has_to_tell_of_stop(&self, edge: &Edge) -> bool {
        self.is_pipelined && !self.has_told_of_stop && edge.node.is_stopping()
    }

    /// Whether the connection stays open after it.
    pub(crate) fn keeps_alive(&self) -> bool {
        self.frame.keep_alive
    }

    /// Writes a piece. `open` is the number of calls that pass to the next response. A response of one piece has a length.
    pub(crate) fn write(
        &mut self,
        edge: &Edge,
        results: Vec<CallResult>,
        open: Option<usize>,
        is_last: bool,
        out: &mut ResponseBuffer,
    ) {
        let (mark, is_first) = (out.mark(), !std::mem::replace(&mut self.has_begun, true));
        if is_first && open.is_none() {
            // Batches that are on their way still get their refusals.
            let may_go_on = !edge.node.is_stopping() || self.is_pipelined && !is_last;
            self.frame.keep_alive &= may_go_on && (is_last || !self.frame.http10);
        }
        let tells_of_stop = self.has_to_tell_of_stop(edge);
        self.has_told_of_stop |= tells_of_stop;
        results.iter().filter_map(|result| result.reply.as_ref().err()).for_each(|error| out.count_refusal(error.code));
        let head = head(&self.frame, 200, ContentType::JsonLines);
        out.assemble(|body, bytes| {
            if tells_of_stop {
                body.extend_from_slice(b"{\"stopping\":true}\n");
            }
            results.into_iter().for_each(|result| append_line(body, result));
            if let Some(open) = open {
                body.extend_from_slice(b"{\"open\":");
                append_u64(body, open as u64);
                body.extend_from_slice(b"}\n");
            }
            if is_first && is_last {
                return response::write(bytes, &head, body);
            }
            if is_first {
                response::write_head_of_stream(bytes, &head);
            }
            response::write_piece(bytes, &head, body, is_last);
        });
        out.charge_anyway(mark, edge);
    }
}

fn append_line(out: &mut Vec<u8>, mut result: CallResult) {
    out.extend_from_slice(b"{\"id\":");
    append_u64(out, result.id);
    match &mut result.reply {
        Ok(payload) => {
            join_lines(payload);
            next_member(out, "reply").json(payload);
        }
        Err(error) => {
            let start = out.len();
            append_error_members(out, error);
            join_lines(&mut out[start..]);
            if let Some(seconds) = error.retry_after_s() {
                next_member(out, "retryAfterMs").number(u64::from(seconds) * 1000);
            }
        }
    }
    out.extend_from_slice(b"}\n");
    coop::spend_bytes(coop::UNIT_BYTES / 2);
}

/// In valid JSON, a line break can only stand between tokens.
fn join_lines(json: &mut [u8]) {
    for step in json.chunks_mut(coop::STEP_BYTES) {
        step.iter_mut().for_each(|byte| *byte = if matches!(*byte, b'\n' | b'\r') { b' ' } else { *byte });
        coop::spend_bytes(step.len() / 4);
    }
}
