//! The response to `serve`: a line for each delivery of the connection's [`Feed`].
//!
//! It ends when the pop does, or when the next request arrives. That end is no news to the worker, so it is held back until there is
//! something else to write. A reply then costs the broker one read, and a call one write.

use std::{
    future::poll_fn,
    task::{Context, Poll},
    time::Instant,
};

use queen_runtime as rt;

use super::{Abort, Connection, timeout::Activity};
use crate::{
    http::{
        call::{Buffers, PendingResponse, ReplyLines, ResponseBuffer},
        exchange::{Feed, FeedItem},
    },
    shard::pending::Outcome,
};

impl Connection {
    /// Writes the whole response.
    pub(super) async fn stream_feed(&mut self, pending: &PendingResponse) -> Result<(), Abort> {
        let mut kept = self.client.feed.take().expect("the handler has left it there");
        // Without chunks, only closing the connection ends a response that has begun.
        let (feed, mut lines) = (&mut kept.feed, ReplyLines::new(pending.frame.clone(), !pending.frame.http10));
        if feed.is_ping() {
            poll_fn(|cx| Poll::Ready(self.send_held_back(cx))).await?;
            poll_fn(|cx| self.poll_flush_beside(cx, feed)).await?;
        }
        let mut delivered_bytes = 0;
        let passes_on = self.write_items(feed, &mut lines, &mut delivered_bytes).await;
        if let Some((guard, _)) = self.client.take_pending(&self.edge) {
            guard.count_response(delivered_bytes, &self.edge);
        }
        self.client.feed.set(passes_on?.then_some(kept));
        let now = Instant::now();
        self.edge.metrics.observe_request(pending.frame.route as usize, now - pending.frame.started);
        self.timing.responded(&self.edge, pending, now, 0);
        self.next = self.next_after_wait(lines.keeps_alive());
        Ok(())
    }

    /// The next `serve` is not there yet, so the end of the last response cannot wait for it.
    pub(super) fn await_next_serve(&mut self, cx: &mut Context<'_>) -> Result<(), Abort> {
        self.client.feed.update(|feed| feed.step_aside(cx));
        self.send_held_back(cx)
    }

    fn send_held_back(&mut self, cx: &mut Context<'_>) -> Result<(), Abort> {
        let held_back = std::mem::take(&mut self.held_back);
        if held_back.is_empty() { Ok(()) } else { self.with_out(cx, |_, out| out.append_raw(&held_back)) }
    }

    fn poll_flush_beside(&mut self, cx: &mut Context<'_>, feed: &mut Feed) -> Poll<Result<(), Abort>> {
        let (is_deferred, flushed) = (self.unsent.is_deferred, self.poll_flush(cx));
        if flushed.is_pending() && !is_deferred {
            feed.step_aside(cx);
        }
        flushed
    }

    fn may_pass_on(&self, lines: &ReplyLines) -> bool {
        lines.is_pipelined() && lines.keeps_alive() && self.input.has_next_request()
    }

    /// Returns whether the feed passes on to the next request.
    async fn write_items(
        &mut self,
        feed: &mut Feed,
        lines: &mut ReplyLines,
        delivered_bytes: &mut usize,
    ) -> Result<bool, Abort> {
        loop {
            let item = poll_fn(|cx| self.poll_feed(cx, feed, lines)).await?;
            let is_last = item.is_none();
            let item = item.and_then(|item| self.unless_withheld(item, feed));
            let (units, mut passes_on) = (item.as_ref().map_or(0, FeedItem::units), None);
            let mut write = Some(|this: &mut Self, out: &mut ResponseBuffer| {
                if let Some(messages @ 1..) = item.map(|item| lines.write_item(&this.edge, item, out)) {
                    feed.note_delivery(messages);
                    *delivered_bytes += out.bytes().len();
                }
                passes_on = (is_last || feed.is_done()).then(|| this.write_end(feed, lines, out));
            });
            let mut write = || write.take().expect("it is written once");
            if units > rt::budget_units() {
                Box::pin(self.in_slices(write())).await?;
            } else {
                poll_fn(|cx| Poll::Ready(self.with_out(cx, write()))).await?;
            }
            if let Some(passes_on) = passes_on {
                return Ok(passes_on);
            }
            poll_fn(|cx| self.poll_flush_beside(cx, feed)).await?;
            self.timer.activity = Activity::Serving;
            queen_coop::spend(units);
            rt::yield_if_spent().await;
        }
    }

    fn write_end(&mut self, feed: &Feed, lines: &mut ReplyLines, out: &mut ResponseBuffer) -> bool {
        let passes_on = self.may_pass_on(lines);
        let is_held = passes_on && out.is_empty() && self.held_back.len() < Buffers::BYTES_MAX / 2;
        lines.write_piece(&self.edge, passes_on.then(|| feed.credit() as usize), true, out, |_| {});
        if is_held {
            self.held_back.extend_from_slice(out.bytes());
            out.clear();
        }
        passes_on
    }

    /// Messages go to another worker if this one has left or has lost its right.
    fn unless_withheld(&mut self, item: FeedItem, feed: &mut Feed) -> Option<FeedItem> {
        let FeedItem::Popped(Outcome::Popped(messages, claimed)) = item else { return Some(item) };
        let refusal = self.client.refusal(&self.edge);
        if refusal.is_none() && self.is_client_connected() {
            return Some(FeedItem::Popped(Outcome::Popped(messages, claimed)));
        }
        claimed.into_iter().for_each(|claimed| claimed.requeue(&self.edge));
        feed.stop();
        refusal.map(|refusal| FeedItem::Popped(Outcome::Refused(refusal)))
    }

    /// Waits for the next line, and reads ahead in the meantime. Ready with `None` at the end of the response.
    fn poll_feed(
        &mut self,
        cx: &mut Context<'_>,
        feed: &mut Feed,
        lines: &ReplyLines,
    ) -> Poll<Result<Option<FeedItem>, Abort>> {
        let has_ended = self.poll_ahead(cx)?.is_ready();
        let edge = &self.edge;
        let due_ms = self.client.may_wait_until(edge);
        if feed.pop().is_some()
            && (due_ms.is_none() || has_ended || edge.node.is_stopping() || edge.node.refuses_clients())
        {
            match self.client.refusal(edge) {
                Some(refusal) => feed.refuse(refusal),
                None => feed.stop(),
            }
        }
        // A connection only moves to another shard between two requests.
        if self.affinity.has_move() && feed.is_pipelined() && !feed.is_popping() && lines.has_begun() {
            feed.stop();
        }
        edge.last_owner.set(None);
        let polled = feed.poll(cx, || edge.now_ms(), |pop| edge.pending_pop(edge.engine_now_ms(), pop));
        self.affinity.note(edge);
        if polled.is_pending() && feed.may_pass_on() && self.may_pass_on(lines) {
            return Poll::Ready(Ok(None));
        }
        if polled.is_pending()
            && let Some(due_ms) = due_ms
        {
            self.timer.arm(due_ms, cx);
        }
        polled.map(Ok)
    }
}
