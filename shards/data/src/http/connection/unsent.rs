//! Responses that the socket does not accept at once. The connection buffers them, within the node's budget, for as
//! long as the client reads fast enough.

use std::task::{Context, Poll};

use queen_listener::{net::budget::Charge, slow::Cause};
use queen_runtime as rt;

use super::{Abort, Connection, timeout::Activity};
use crate::http::call::{Buffers, ResponseBuffer, out};

impl Connection {
    /// Sends the responses in the shard's buffer, and buffers what the socket does not accept.
    pub(super) fn send(&mut self, cx: &mut Context<'_>, out: &mut ResponseBuffer) -> Result<(), Abort> {
        if out.is_empty() {
            return Ok(());
        }
        if !self.held_back.is_empty() {
            out.prepend(&self.held_back);
            self.held_back.clear();
        }
        if !self.unsent.bytes.is_empty() {
            return self.keep_unsent(out);
        }
        // Small responses of one turn are written together at its end, so that they wake the client only once.
        // Deferring every response, with a buffer and a run of its task for each, costs more than it saves.
        if out.bytes().len() <= Buffers::BYTES_MAX && rt::defer_to_turn_end(cx) {
            self.unsent.is_deferred = true;
            self.unsent.bytes = self.edge.buffers.take();
            return self.keep_unsent(out);
        }
        match self.stream.poll_write(cx, out.bytes()) {
            Poll::Ready(Ok(n)) if n == out.bytes().len() => {
                out::finish_deliveries(&self.edge, out.take_deliveries(), n);
                self.timing.written(&self.edge.slow, Cause::Work);
                out.clear();
                Ok(())
            }
            Poll::Ready(Err(_)) => {
                out::finish_deliveries(&self.edge, out.take_deliveries(), 0);
                out.clear();
                Err(Abort)
            }
            partial => {
                self.unsent.written = if let Poll::Ready(Ok(n)) = partial { n } else { 0 };
                self.timing.writing(&self.edge.slow, Cause::Work);
                self.keep_unsent(out)
            }
        }
    }

    /// Moves the responses from the shard's buffer to the connection's own.
    ///
    /// Small responses are not charged to the node's budget one by one, but together they are. Without room for them
    /// the connection ends: part of them may be written already, so they cannot be replaced by an error.
    fn keep_unsent(&mut self, out: &mut ResponseBuffer) -> Result<(), Abort> {
        out.append_to(&mut self.unsent);
        let charged = self.unsent.charges.iter().map(Charge::answer_bytes).sum();
        let uncharged = self.unsent.bytes.len().saturating_sub(charged);
        if uncharged > Buffers::BYTES_MAX {
            self.unsent.charges.push(self.edge.node.unsent.charge(uncharged).ok_or(Abort)?);
        }
        Ok(())
    }

    /// Ready once all responses so far are written.
    pub(super) fn poll_flush(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), Abort>> {
        if std::mem::take(&mut self.unsent.is_deferred) {
            // The end of the turn wakes this task, so it needs no timeout.
            return Poll::Pending;
        }
        if self.poll_unsent(cx)?.is_pending() {
            self.client.feed.update(|feed| feed.step_aside(cx));
            return self.check_timeout(cx, Activity::Write);
        }
        Poll::Ready(Ok(()))
    }

    /// Writes buffered responses.
    fn poll_unsent(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), Abort>> {
        let unsent = &mut self.unsent;
        while unsent.written < unsent.bytes.len() {
            self.timing.writing(&self.edge.slow, Cause::Socket);
            let written = self.stream.poll_write(cx, &unsent.bytes[unsent.written..]);
            self.timing.writing(&self.edge.slow, Cause::Work);
            match written {
                Poll::Ready(Ok(n)) => {
                    unsent.written += n;
                    self.timer.written_bytes += n as u64;
                }
                Poll::Ready(Err(_)) => {
                    unsent.finish_deliveries(&self.edge);
                    return Poll::Ready(Err(Abort));
                }
                Poll::Pending => return Poll::Pending,
            }
        }
        if !unsent.bytes.is_empty() {
            unsent.finish_deliveries(&self.edge);
            self.edge.buffers.give(std::mem::take(&mut unsent.bytes));
            self.timing.written(&self.edge.slow, Cause::Work);
            unsent.charges.clear();
            unsent.written = 0;
        }
        Poll::Ready(Ok(()))
    }
}
