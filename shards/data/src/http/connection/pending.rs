//! Waiting for a response that is still being made, and writing it.

use std::{
    future::poll_fn,
    rc::Rc,
    task::{Context, Poll, ready},
    time::Instant,
};

use queen_ids::NoReplyReason;
use queen_runtime as rt;

use super::{Abort, Connection, timeout::Activity};
use crate::{
    http::{
        call::{Completion, PendingResponse, ResponseBuffer, WaitKind, Work},
        routes::Route,
    },
    shard::reply::Messages,
};

impl Connection {
    /// Waits for a response and writes it. Reads ahead in the meantime, to notice if the client disconnects.
    pub(super) async fn await_response(&mut self, mut pending: Box<PendingResponse>) -> Result<(), Abort> {
        self.timer.disarm();
        if let Work::Calls { is_pipelined } = pending.work {
            Box::pin(self.stream_replies(&pending, is_pipelined)).await?;
        } else if let Work::Feed = pending.work {
            Box::pin(self.stream_feed(&pending)).await?;
        } else if let Some(large) = poll_fn(|cx| self.poll_response(cx, &mut pending)).await? {
            let completed = Instant::now();
            Box::pin(self.in_slices(|this, out| this.respond(&pending, *large, completed, out))).await?;
        }
        self.timer.activity = Activity::Serving;
        self.copies.resize(0);
        Ok(())
    }

    /// Writes a small response at once, which spares it all moves. Returns a large one.
    fn poll_response(
        &mut self,
        cx: &mut Context<'_>,
        pending: &mut PendingResponse,
    ) -> Poll<Result<Option<Box<Completion>>, Abort>> {
        loop {
            if let Poll::Ready(completion) = pending.work.poll(cx) {
                if completion.units() > rt::budget_units() {
                    return Poll::Ready(Ok(Some(Box::new(completion))));
                }
                self.with_out(cx, |this, out| this.respond(pending, completion, Instant::now(), out))?;
                return Poll::Ready(Ok(None));
            }
            match pending.waits {
                // The work is completed even if the client disconnects, so there is no need to read.
                WaitKind::No | WaitKind::Ended => return Poll::Pending,
                WaitKind::ForStore | WaitKind::ForMessages | WaitKind::ForReply => {
                    // On shutdown, this node's engines end the waits that are theirs. All others have to end here.
                    let is_own = !matches!(pending.waits, WaitKind::ForStore) && !pending.work.is_elsewhere();
                    let is_call = matches!(pending.waits, WaitKind::ForReply);
                    let is_over = if is_call { self.edge.are_calls_over.get() } else { self.edge.node.is_stopping() };
                    let has_to_end = self.edge.node.refuses_clients() || (!is_own && is_over);
                    let Some(due_ms) = self.client.may_wait_until(&self.edge).filter(|_| !has_to_end) else {
                        pending.end_wait(if is_over { NoReplyReason::BrokerStopped } else { NoReplyReason::Cancelled });
                        continue;
                    };
                    self.timer.arm(due_ms, cx);
                }
                WaitKind::ForAutoAck => {}
            }
            ready!(self.poll_ahead(cx))?;
            pending.end_wait(NoReplyReason::Cancelled);
        }
    }

    /// Writes the response of a request that had to wait.
    fn respond(
        &mut self,
        pending: &PendingResponse,
        mut completion: Completion,
        completed: Instant,
        out: &mut ResponseBuffer,
    ) {
        let mut frame = pending.frame.clone();
        frame.keep_alive &= !self.edge.node.is_stopping();
        self.edge.metrics.observe_request(frame.route as usize, completed - frame.started);
        let edge = Rc::clone(&self.edge);
        let (guard, verdict) = self.client.take_pending(&edge).unzip();
        let is_withheld = verdict.as_ref().is_some_and(|verdict| *verdict != Ok(true));
        if let Some((messages, claimed @ Some(_))) = completion.popped_mut()
            && (is_withheld || (matches!(pending.waits, WaitKind::ForMessages) && !self.is_client_connected()))
        {
            // The client disconnected or lost its right before the messages arrived, so they go to another consumer.
            claimed.take().into_iter().for_each(|claimed| claimed.requeue(&edge));
            *messages = Messages::default();
        }
        if let Completion::Stored(answered) = &mut completion
            && answered.has_leased_messages()
            && (is_withheld
                || (matches!(pending.waits, WaitKind::ForStore | WaitKind::Ended) && !self.is_client_connected()))
        {
            answered.requeue(&edge);
        }
        if let Some(Err(refusal)) = verdict {
            completion.refuse(refusal, frame.route);
        }
        let mark = out.mark();
        completion.write(&edge, &frame, &pending.queue, out);
        out.charge_since(mark, &edge, &frame);
        if let Some(guard) = guard.filter(|_| frame.route != Route::Exchange || !pending.queue.is_empty()) {
            guard.count_response(out.bytes_since(mark), &edge);
        }
        self.timing.responded(&edge, pending, completed, out.bytes().len());
        self.next = self.next_after_wait(frame.keep_alive);
    }
}
