//! The calls or replies that a shard sends to one member in a turn share a frame, a task and a confirmation.
//!
//! A batch is only the short way for pushes that go through. One that is rejected goes on as a [`RoutedRequest`], as if it had
//! been sent alone. [`serve`](mod@super::serve) has the other end.

use std::{
    cell::{Cell, RefCell},
    future::poll_fn,
    pin::pin,
    rc::Rc,
    task::{Context, Poll, Waker},
};

use futures_util::future::join_all;
use queen_coop as coop;
use queen_fabric::members::Member;
use queen_ids::TenantId;
use queen_listener::net::semaphore::Permit;
use queen_runtime as rt;
use queen_wire::peer::{self, Answer, Ask, BatchedPush, PART_BYTES, Request};

use super::{
    Peers, convert,
    inbox::Caller,
    link::{Link, OutstandingRequest},
    placement::FORWARDING_BYTES,
    request::RoutedRequest,
    unconfirmed,
};
use crate::shard::{
    error::ApiError,
    pending::{Operation, Outcome, Pending},
    protocol::{PushAsk, payload_of},
};

/// A larger payload goes alone, and a larger batch takes no more. So a batch stays about one frame.
const BYTES_MAX: usize = PART_BYTES * 3 / 4;

/// The batch of a link that still takes pushes.
#[derive(Default)]
pub(super) struct OpenBatch(Cell<Option<Rc<Batch>>>);

struct Batch {
    tenant: TenantId,
    request: RefCell<Request>,
    /// Calls and replies are apart, so that no worker waits for calls that are deferred.
    is_of_calls: bool,
    /// One for each call.
    callers: RefCell<Vec<Caller>>,
    sent: Cell<Option<Result<OutstandingRequest, ApiError>>>,
    /// The outcomes of the replies that were rejected at first, by their indexes. `None` until all have theirs.
    outcomes: RefCell<Option<Vec<(u16, Outcome)>>>,
    /// Whether the member is [silent](unconfirmed).
    is_given_up: Cell<bool>,
    wakers: RefCell<Vec<Waker>>,
}

impl OpenBatch {
    /// Sends it, so that the next request does not overtake it.
    pub(super) fn send(&self, link: &Rc<Link>) {
        if let Some(batch) = self.0.take() {
            batch.sent.set(Some(link.ask(&batch.request.borrow())));
        }
    }
}

impl Batch {
    fn with_pushes<T>(&self, act: impl FnOnce(&mut peer::Batch) -> T) -> T {
        act(payload_of!(Ask::Batch, &mut self.request.borrow_mut().ask))
    }

    fn has_room(&self, tenant: TenantId, is_call: bool, bytes: usize) -> bool {
        (self.tenant, self.is_of_calls) == (tenant, is_call)
            && self
                .with_pushes(|pushes| pushes.pushes() < coop::BUDGET_UNITS / 2 && pushes.bytes() + bytes <= BYTES_MAX)
    }

    fn wake(&self) {
        self.wakers.take().into_iter().for_each(rt::wake_within_budget);
    }
}

impl Peers {
    /// Adds a call to the open batch. Returns false if it has to go alone.
    pub(super) fn batch_call(
        self: &Rc<Self>,
        to: &Member,
        tenant: TenantId,
        push: &BatchedPush<'_>,
        caller: Caller,
    ) -> bool {
        let added = self.links.get(&to.id).and_then(|link| self.add_to_batch(&link, tenant, push, true));
        added.map(|(batch, _)| batch.callers.borrow_mut().push(caller)).is_some()
    }

    /// The same for a push to an inbox. With `may_give_up`, it does not wait for a silent member.
    pub(super) fn batch_reply(
        self: &Rc<Self>,
        link: &Rc<Link>,
        reply: &PushAsk,
        may_give_up: bool,
    ) -> Option<Operation> {
        let (queue, partition, reply_to) = (&reply.key.queue, &reply.partition, reply.reply_to.as_deref());
        let push = BatchedPush { queue, partition, payload: reply.payloads().next(), reply_to, purpose: reply.purpose };
        let (batch, index) =
            (reply.ends.len() <= 1).then(|| self.add_to_batch(link, reply.key.tenant, &push, false))??;
        let messages = reply.ends.len() as u32;
        Some(Operation::Remote(Box::new(BatchedReply { batch, index, messages, may_give_up })))
    }

    fn add_to_batch(
        self: &Rc<Self>,
        link: &Rc<Link>,
        tenant: TenantId,
        push: &BatchedPush<'_>,
        is_call: bool,
    ) -> Option<(Rc<Batch>, u16)> {
        let bytes = Some(push.payload.map_or(0, <[u8]>::len)).filter(|&bytes| bytes <= BYTES_MAX)?;
        let batch = match link.batch.0.take() {
            Some(open) if open.has_room(tenant, is_call, bytes) => open,
            full => {
                link.batch.0.set(full);
                link.batch.send(link);
                self.open_batch(link, tenant, is_call)?
            }
        };
        link.batch.0.set(Some(Rc::clone(&batch)));
        let index = batch.with_pushes(|pushes| pushes.add(push)).ok()?;
        Some((batch, index))
    }

    /// `None` if a push would have to wait for the link or for memory.
    fn open_batch(self: &Rc<Self>, link: &Rc<Link>, tenant: TenantId, is_of_calls: bool) -> Option<Rc<Batch>> {
        let (turn, mut memory) = (Permit::request(Rc::clone(&link.calls)), self.requests.reservation());
        memory.set_ephemeral(true);
        if !link.has_shortcuts() || link.lacks_credit() || !turn.is_granted() || !memory.try_resize(FORWARDING_BYTES) {
            return None;
        }
        let (callers, sent, outcomes, is_given_up, wakers) = Default::default();
        let request = RefCell::new(convert::request(tenant, Ask::Batch(peer::Batch::default())));
        let batch = Rc::new(Batch { tenant, request, is_of_calls, callers, sent, outcomes, is_given_up, wakers });
        let (peers, link, own) = (Rc::clone(self), Rc::clone(link), Rc::clone(&batch));
        rt::spawn_local(async move {
            let sent = own.sent.take().or_else(|| {
                link.batch.send(&link);
                own.sent.take()
            });
            memory.resize(FORWARDING_BYTES + own.with_pushes(|pushes| pushes.bytes()));
            let rejected = async {
                let _turn = turn;
                peers.rejected_of(&own, sent.expect("it is sent by now")).await
            };
            if is_of_calls {
                peers.finish_calls(&own, rejected.await)
            } else {
                peers.finish_replies(&own, &link, rejected).await
            }
        })
        .detach();
        Some(batch)
    }

    /// Awaits the answer to a batch. Returns what has become of each push that was not accepted.
    async fn rejected_of(
        self: &Rc<Self>,
        batch: &Batch,
        sent: Result<OutstandingRequest, ApiError>,
    ) -> Vec<(u16, Operation)> {
        let (began_ms, pushes) = (self.now_ms(), batch.with_pushes(|pushes| pushes.pushes()));
        let answer = match sent {
            Ok(mut sent) => {
                self.metrics.counters_mut().forwarded += pushes as u64;
                Some(poll_fn(|cx| sent.poll(cx)).await)
            }
            Err(_) => None,
        };
        if matches!(&answer, Some(Ok(Answer::Batched(rejected))) if rejected.is_empty()) {
            return Vec::new();
        }
        let pushes = batch.with_pushes(|pushes| pushes.clone());
        let resume = |(index, push): (u16, BatchedPush<'_>)| {
            let own = match &answer {
                Some(Ok(Answer::Batched(rejected))) => Some(Ok(rejected.iter().find(|it| it.0 == index)?.1.clone())),
                of_all => of_all.clone(),
            };
            coop::spend(1);
            let resumed = RoutedRequest::resume(self, batch.tenant, push.into(), began_ms, own);
            Some((index, resumed.unwrap_or_else(|error| Operation::Ended(Some(Outcome::Refused(error))))))
        };
        (0..).zip(pushes.iter()).filter_map(resume).collect()
    }

    fn finish_calls(self: &Rc<Self>, batch: &Batch, rejected: Vec<(u16, Operation)>) {
        let callers = batch.callers.take();
        callers.iter().for_each(|caller| self.outlet.calls().note_way(caller.waiter, caller.id, true));
        rejected
            .into_iter()
            .for_each(|(index, push)| self.finish_push(callers[usize::from(index)], true, push.outcome()));
    }

    async fn finish_replies(&self, batch: &Batch, link: &Link, rejected: impl Future<Output = Vec<(u16, Operation)>>) {
        let mut outcomes = pin!(async {
            join_all(rejected.await.into_iter().map(async |(index, push)| (index, push.outcome().await))).await
        });
        let outcomes = match unconfirmed::unless_silent(link, &mut outcomes).await {
            Some(outcomes) => outcomes,
            None => {
                batch.is_given_up.set(true);
                batch.wake();
                let (replies, bytes) = batch.with_pushes(|pushes| (pushes.pushes(), pushes.bytes()));
                let outcomes = link.unconfirmed.count(replies, bytes, outcomes).await;
                let lost = outcomes.iter().filter(|(_, outcome)| matches!(outcome, Outcome::Refused(_))).count();
                self.engine.borrow_mut().count_late_replies(lost as u64);
                outcomes
            }
        };
        batch.outcomes.replace(Some(outcomes));
        batch.wake();
    }
}

/// One reply's part in the outcome of its batch.
struct BatchedReply {
    batch: Rc<Batch>,
    index: u16,
    messages: u32,
    may_give_up: bool,
}

impl Pending for BatchedReply {
    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<Outcome> {
        if let Some(outcomes) = &mut *self.batch.outcomes.borrow_mut() {
            let own = outcomes.iter().position(|(index, _)| *index == self.index);
            return Poll::Ready(own.map_or(Outcome::Pushed(self.messages), |at| outcomes.swap_remove(at).1));
        }
        if self.may_give_up && self.batch.is_given_up.get() {
            return Poll::Ready(Outcome::Pushed(self.messages));
        }
        let mut wakers = self.batch.wakers.borrow_mut();
        if !wakers.iter().rev().any(|known| known.will_wake(cx.waker())) {
            wakers.push(cx.waker().clone());
        }
        Poll::Pending
    }
}
