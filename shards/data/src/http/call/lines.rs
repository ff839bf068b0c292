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
}

impl ReplyLines {
    pub(crate) fn new(frame: Frame) -> Self {
        Self { frame, has_begun: false }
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
            self.frame.keep_alive &= !edge.node.is_stopping() && (is_last || !self.frame.http10);
        }
        results.iter().filter_map(|result| result.reply.as_ref().err()).for_each(|error| out.count_refusal(error.code));
        let head = head(&self.frame, 200, ContentType::JsonLines);
        out.assemble(|body, bytes| {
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
            // In valid JSON, a line break can only stand between tokens.
            for step in payload.chunks_mut(coop::STEP_BYTES) {
                step.iter_mut().for_each(|byte| *byte = if matches!(*byte, b'\n' | b'\r') { b' ' } else { *byte });
                coop::spend_bytes(step.len() / 4);
            }
            next_member(out, "reply").json(payload);
        }
        Err(error) => {
            append_error_members(out, error);
            if let Some(seconds) = error.retry_after_s() {
                next_member(out, "retryAfterMs").number(u64::from(seconds) * 1000);
            }
        }
    }
    out.extend_from_slice(b"}\n");
    coop::spend_bytes(coop::UNIT_BYTES / 2);
}
