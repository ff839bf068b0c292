//! Writes a streamed response piece by piece: a line of JSON for each call of `requests`, or for each delivery of `serve`.

use queen_coop as coop;
use queen_wire::{
    json::{
        count_elements,
        write::{Value, append_u64, member, next_member},
    },
    response::{self, ContentType},
};

use super::out::{Frame, ResponseBuffer, head};
use crate::{
    http::{
        Edge,
        exchange::{FeedItem, append_error, append_error_members},
    },
    shard::{calls::CallResult, pending::Outcome},
};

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

    pub(crate) fn is_pipelined(&self) -> bool {
        self.is_pipelined
    }

    pub(crate) fn has_begun(&self) -> bool {
        self.has_begun
    }

    /// Whether the connection stays open after it.
    pub(crate) fn keeps_alive(&self) -> bool {
        self.frame.keep_alive
    }

    /// Writes a piece with the results of calls.
    pub(crate) fn write(
        &mut self,
        edge: &Edge,
        results: Vec<CallResult>,
        open: Option<usize>,
        is_last: bool,
        out: &mut ResponseBuffer,
    ) {
        results.iter().filter_map(|result| result.reply.as_ref().err()).for_each(|error| out.count_refusal(error.code));
        self.write_piece(edge, open, is_last, out, |body| {
            results.into_iter().for_each(|result| append_line(body, result))
        });
    }

    /// Writes a piece with one item of a feed, and keeps the claim on its messages. Returns their number.
    pub(crate) fn write_item(&mut self, edge: &Edge, item: FeedItem, out: &mut ResponseBuffer) -> u32 {
        let mut count = 0;
        match item {
            FeedItem::Writes(mut result) => {
                let results = result.body("");
                self.write_piece(edge, None, false, out, |body| append_as_line(body, |body| results.render(body)));
            }
            FeedItem::Popped(Outcome::Popped(mut messages, claimed)) => {
                let (json, known) = (messages.take_json(), messages.count);
                self.write_piece(edge, None, false, out, |body| {
                    append_as_line(body, |body| {
                        body.extend_from_slice(b"{\"messages\":");
                        let start = body.len();
                        Value::new(body).list(&json);
                        count =
                            known.unwrap_or_else(|| count_elements(&body[start..]).map_or(u32::MAX, |it| it as u32));
                        body.push(b'}');
                    });
                });
                out.add_claimed_delivery(claimed);
            }
            FeedItem::Popped(refused) => {
                let Outcome::Refused(error) = refused else { unreachable!("a pop ends with messages or an error") };
                let line =
                    |body: &mut _| Value::new(body).object(|body| append_error(member(body, "popError"), &error));
                self.write_piece(edge, None, false, out, |body| append_as_line(body, line));
            }
        }
        count
    }

    /// Writes a piece. `open` is the number of calls or messages that pass to the next response. A response of one piece has a length.
    pub(crate) fn write_piece(
        &mut self,
        edge: &Edge,
        open: Option<usize>,
        is_last: bool,
        out: &mut ResponseBuffer,
        append_lines: impl FnOnce(&mut Vec<u8>) + Send,
    ) {
        let (mark, is_first) = (out.mark(), !std::mem::replace(&mut self.has_begun, true));
        if is_first && open.is_none() {
            // Batches that are on their way still get their refusals.
            let may_go_on = !edge.node.is_stopping() || self.is_pipelined && !is_last;
            self.frame.keep_alive &= may_go_on && (is_last || !self.frame.http10);
        }
        let tells_of_stop = self.has_to_tell_of_stop(edge);
        self.has_told_of_stop |= tells_of_stop;
        let head = head(&self.frame, 200, ContentType::JsonLines);
        out.assemble(|body, bytes| {
            if tells_of_stop {
                body.extend_from_slice(b"{\"stopping\":true}\n");
            }
            append_lines(body);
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

fn append_as_line(out: &mut Vec<u8>, append: impl FnOnce(&mut Vec<u8>)) {
    let start = out.len();
    append(out);
    join_lines(&mut out[start..]);
    out.push(b'\n');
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
