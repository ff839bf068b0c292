//! POST serve: an [exchange](super::exchange) whose pop is the connection's [`Feed`], which the connection then streams.

use std::rc::Rc;

use queen_auth::Flow;
use queen_wire::{body::parse_exchange, target::PopQuery};

use super::pop::pop_ask;
use crate::http::{
    exchange::{Exchange, Feed},
    handler::{ApiError, Call, Edge, Frame, HandlerOutcome, HandlerResult, PendingResponse, Route, WaitKind, Work},
};

impl Edge {
    pub(crate) fn serve(self: &Rc<Self>, call: &Call<'_>) -> HandlerResult {
        let mut spans = self.spans.take();
        let started = parse_exchange(call.request.body, call, &mut spans)
            .map(|mut body| (self.start_writes(call, &mut body, &spans), body.pop));
        self.keep_spans(spans);
        let ((acks, pushes, is_reply_under_way), query) = started?;
        let mut kept = call.feed.take_for(call.tenant, call.identity.as_ref());
        let feed = &mut kept.feed;
        let writes = (acks.is_some() || pushes.is_some()).then(|| Exchange::new(self, acks, pushes, None));
        feed.begin_response(writes, is_reply_under_way, query.is_some());
        call.guard.checklist.restart(Route::Pop.row().rights);
        if let Err(error) = self.renew_feed(call, query.as_ref(), feed) {
            feed.refuse(error);
        }
        // Each part has answered for itself.
        call.guard.checklist.waive();
        let queue = feed.pop().map(|pop| pop.key.queue.as_str().into()).unwrap_or_default();
        // In a stop, the replies that are on their way have to be read.
        let frame = Frame { keep_alive: call.request.keep_alive, ..call.frame.clone() };
        call.feed.set(Some(kept));
        Ok(HandlerOutcome::Pending(PendingResponse { work: Work::Feed, frame, waits: WaitKind::ForMessages, queue }))
    }

    fn renew_feed(&self, call: &Call<'_>, query: Option<&PopQuery<'_>>, feed: &mut Feed) -> Result<(), ApiError> {
        match (query, feed.pop()) {
            (Some(query), _) => feed.renew(pop_ask(&self.pop_request(call, query)?), query.batch, self.now_ms()),
            // The quota is newer than the pop.
            (None, Some(pop)) if pop.bytes_max.is_none() && call.guard.quota(Flow::Consume).is_some() => feed.stop(),
            (None, Some(pop)) => call.check_consumer(&pop.key.queue, pop.group.as_deref())?,
            (None, None) => {}
        }
        Ok(())
    }
}
