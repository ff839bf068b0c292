//! The response to a batch of requests: a line for each call, as soon as that has ended.
//!
//! It ends when no call is open. If the batch is `pipelined`, it also ends when the next request arrives, and the connection
//! keeps the open calls for the response to the next batch. So a slow call holds up no other, within HTTP/1.1.

use std::{
    future::poll_fn,
    task::{Context, Poll, ready},
    time::Instant,
};

use queen_coop as coop;
use queen_runtime as rt;

use super::{Abort, Connection, timeout::Activity};
use crate::{
    http::call::{PendingResponse, ReplyLines, ResponseBuffer},
    shard::{calls::OpenCalls, error::ApiError},
};

/// Why a wait for results has ended.
#[derive(PartialEq, Eq)]
enum Woken {
    /// There is something to write, or there may be because the rules have changed.
    ToWrite,
    /// The client has sent its last byte or lost its credential.
    ToCancel,
}

impl Connection {
    /// Writes the whole response.
    pub(super) async fn stream_replies(&mut self, pending: &PendingResponse, is_pipelined: bool) -> Result<(), Abort> {
        let mut calls = self.client.calls.take().expect("the handler has left them there");
        let open = &mut calls.open;
        // Without chunks, only closing the connection ends a response that has begun.
        let is_pipelined = is_pipelined && !pending.frame.http10;
        let mut lines = ReplyLines::new(pending.frame.clone(), is_pipelined);
        if let Err(abort) = self.write_lines(open, &mut lines, is_pipelined).await {
            open.cancel_all().await;
            return Err(abort);
        }
        if !open.is_empty() {
            self.client.calls.keep(calls);
        }
        self.client.take_pending(&self.edge);
        let now = Instant::now();
        self.edge.metrics.observe_request(pending.frame.route as usize, now - pending.frame.started);
        self.timing.responded(&self.edge, pending, now, 0);
        self.next = self.next_after_wait(lines.keeps_alive());
        Ok(())
    }

    async fn write_lines(
        &mut self,
        calls: &mut OpenCalls,
        lines: &mut ReplyLines,
        is_pipelined: bool,
    ) -> Result<(), Abort> {
        let mut is_cancelled = false;
        loop {
            let may_pass_on = is_pipelined && lines.keeps_alive();
            if !is_cancelled && poll_fn(|cx| self.poll_calls(cx, calls, lines, may_pass_on)).await? == Woken::ToCancel {
                is_cancelled = true;
                calls.cancel_all().await;
            }
            if calls.needs_check(&self.edge) {
                calls.check_again(&self.edge, |queue| self.client.check_call(queue)).await;
                if !calls.has_results() {
                    continue;
                }
            }
            let mut results = calls.take_results();
            if let Some(refusal) = self.client.refusal(&self.edge) {
                results
                    .iter_mut()
                    .filter(|it| it.reply.as_ref().err().is_none_or(ApiError::ends_call))
                    .for_each(|it| it.reply = Err(refusal.clone().for_queued_call()));
            }
            let passes_on = may_pass_on && self.input.has_next_request() && !calls.has_results();
            let (open, is_last) = (passes_on.then(|| calls.len()), passes_on || calls.is_empty());
            let is_large = results.last().is_some_and(|result| result.reply_bytes() > coop::STEP_BYTES);
            let mut write = Some(|this: &mut Self, out: &mut ResponseBuffer| {
                lines.write(&this.edge, results, open, is_last, out);
            });
            let mut write = || write.take().expect("it is written once");
            if is_large {
                Box::pin(self.in_slices(write())).await?;
            } else {
                poll_fn(|cx| Poll::Ready(self.with_out(cx, write()))).await?;
            }
            if is_last {
                return Ok(());
            }
            poll_fn(|cx| self.poll_flush(cx)).await?;
            self.timer.activity = Activity::Serving;
            rt::yield_if_spent().await;
        }
    }

    /// Waits for results, and reads ahead in the meantime.
    fn poll_calls(
        &mut self,
        cx: &mut Context<'_>,
        calls: &OpenCalls,
        lines: &ReplyLines,
        may_pass_on: bool,
    ) -> Poll<Result<Woken, Abort>> {
        let Some(due_ms) = self.client.may_wait_until(&self.edge).filter(|_| !self.edge.node.refuses_clients()) else {
            return Poll::Ready(Ok(Woken::ToCancel));
        };
        if calls.has_results()
            || calls.is_empty()
            || calls.needs_check(&self.edge)
            || lines.has_to_tell_of_stop(&self.edge)
        {
            return Poll::Ready(Ok(Woken::ToWrite));
        }
        let ended = self.poll_ahead(cx)?;
        if may_pass_on && self.input.has_next_request() {
            return Poll::Ready(Ok(Woken::ToWrite));
        }
        self.timer.arm(due_ms, cx);
        calls.wake_at_result(cx);
        ready!(ended);
        Poll::Ready(Ok(Woken::ToCancel))
    }
}
