//! A client's durable request at its first broker. If the home does not serve it, this broker repeats it.

use std::{
    future::poll_fn,
    rc::Rc,
    task::{Context, Poll},
};

use futures_util::future::LocalBoxFuture;
use queen_auth::{Operation, Resource};
use queen_contracts::{
    DurableUsage,
    homes::queue_key,
    store::{StoreAnswer, StoreAsk},
};
use queen_fabric::budget::PoolPermit;
use queen_model::{
    homes::{HomeAnswer, HomeAsk, LeaseTag, Terms, VALID_US},
    id::LeaseId,
    request::{AckRefusal, AckRequest, Answer, Failure, PushPart, PushRequest, Pushed, Request},
};
use queen_runtime as rt;

use super::{
    candidate::{Candidate, read_answer},
    pop::{self, Recall},
};
use crate::{peers::Peers, shard::store::logged};

/// The most partitions whose queues are looked up for a client with limited rights.
const CHECKED_PARTITIONS_MAX: usize = 16;

/// A request on its way. Dropping it cancels a pop.
pub(crate) struct HomedRequest {
    answer: LocalBoxFuture<'static, StoreAnswer>,
    recall: Option<Rc<Recall>>,
}

impl HomedRequest {
    pub(crate) fn poll(&mut self, cx: &mut Context<'_>) -> Poll<StoreAnswer> {
        self.answer.as_mut().poll(cx)
    }

    /// Has a pop answered without further waiting.
    pub(crate) fn end_wait(&self) {
        self.recall.iter().for_each(|recall| recall.end_wait());
    }
}

impl Peers {
    /// Takes a request that a home may serve, now or while it waits. It gives back any other.
    #[expect(clippy::result_large_err, reason = "the request is not copied, and not boxed")]
    pub(crate) fn send_home(self: &Rc<Self>, request: Request) -> Result<HomedRequest, Request> {
        if self.homes.routes.borrow().is_none() {
            return Err(request);
        }
        let home = match &request {
            Request::Pop(asked) => {
                let queue = asked.queue_for_home().map(|(queue, _)| queue_key(asked.tenant, queue));
                let Some(queue) = queue.filter(|&queue| asked.wait_ms > 0 || self.homes.has_home(queue)) else {
                    return Err(request);
                };
                let (Request::Pop(asked), recall) = (request, Recall::new(queue)) else { unreachable!("just seen") };
                let answer = Box::pin(pop::run(Rc::clone(self), asked, Rc::clone(&recall)));
                return Ok(HomedRequest { answer, recall: Some(recall) });
            }
            Request::Push(push) => self.home_of_push(push),
            // Without its lease, a repeat could apply to a later delivery.
            Request::Ack(AckRequest { acks, .. }) if acks.iter().all(|ack| ack.lease.is_some()) => {
                self.home_of_lease(acks.first().and_then(|ack| ack.lease?))
            }
            Request::Extend(extend) if !extend.clearance.is_limited() => self.home_of_lease(extend.lease),
            _ => None,
        };
        match home.filter(|home| home.store_us().is_some()) {
            Some(home) => Ok(HomedRequest { answer: Box::pin(Rc::clone(self).forward(home, request)), recall: None }),
            None => Err(request),
        }
    }

    fn home_of_push(&self, push: &PushRequest) -> Option<Rc<Candidate>> {
        let queue = push.queue_for_home()?;
        let partition = if let [only] = &push.parts[..] { Some(&*only.partition) } else { None };
        // Its parts would have several homes.
        if partition.is_none() && self.is_split(queue_key(push.tenant, queue)) {
            return None;
        }
        self.home_of(push.tenant, queue, partition)
    }

    fn home_of_lease(&self, lease: Option<LeaseId>) -> Option<Rc<Candidate>> {
        self.homes.candidates.borrow().get(usize::from(LeaseTag::of(lease?).home()?)).cloned()
    }

    async fn forward(self: Rc<Self>, home: Rc<Candidate>, request: Request) -> StoreAnswer {
        let is_allowed = if let Request::Ack(acks) = &request { self.may_ack(acks).await } else { true };
        let Some(sent_us) = home.store_us().filter(|_| is_allowed) else { return self.ask_own(request, None).await };
        let terms =
            Terms { seed: rt::random::number(), sent_us, until_us: Some(sent_us + VALID_US), ..Terms::default() };
        let units = if let Request::Ack(acks) = &request { acks.acks.len() / 4 } else { 0 };
        let bytes = rt::sliced(units, || HomeAsk::write(&request, &terms)).await;
        let Some(mut attempt) = home.send(&self, bytes) else { return self.ask_own(request, None).await };
        let answer = read_answer(poll_fn(|cx| attempt.poll(cx)).await).await;
        drop(attempt);
        match (answer, &request) {
            (Some(HomeAnswer::Served(Answer::Acked(acked))), _)
                if acked.iter().any(|acked| acked.result == Err(AckRefusal::Unavailable)) => {}
            (Some(HomeAnswer::Served(answer)), request) => {
                if let Request::Push(push) = request
                    && !answer.is_refusal()
                    && self.homes.with_routes(|routes| routes.counts_usage)
                {
                    self.store.count_forwarded(push.tenant, DurableUsage::of_messages(&push.parts));
                }
                return StoreAnswer::Log(Box::new(answer), PoolPermit::default());
            }
            _ => {}
        }
        self.metrics.counters_mut().durable_repeated += 1;
        let lacks_ids = |part: &PushPart| Vec::from_iter(part.records.hashes.iter().map(|&hash| hash == 0));
        let have_tokens =
            if let Request::Push(push) = &request { push.parts.iter().map(lacks_ids).collect() } else { Vec::new() };
        let mut answer = self.ask_own(request, Some(Terms { until_us: None, is_repeat: true, ..terms })).await;
        if let StoreAnswer::Log(answer, _) = &mut answer {
            hide_first_attempt(answer, &have_tokens);
        }
        answer
    }

    /// Whether the client may read the queues of its acks. If that is not certain, this broker's log decides.
    async fn may_ack(&self, AckRequest { tenant, acks, clearance, .. }: &AckRequest) -> bool {
        if !clearance.is_limited() {
            return true;
        }
        let mut checked = Vec::new();
        for partition in acks.iter().filter_map(|ack| ack.partition) {
            if checked.contains(&partition) {
                continue;
            }
            let row = logged(self.ask_own(Request::QueueOfPartition(*tenant, partition), None).await);
            let may_read = |queue: &str| clearance.allows(Operation::Read, Resource::Topic(queue));
            if checked.len() == CHECKED_PARTITIONS_MAX
                || !matches!(row, Ok(Answer::Queue(Some(row))) if may_read(&row.name))
            {
                return false;
            }
            checked.push(partition);
        }
        true
    }

    async fn ask_own(&self, request: Request, terms: Option<Terms>) -> StoreAnswer {
        match self.store.ask_admitted(StoreAsk::on_terms(request, terms), false) {
            Ok(asked) => asked.await.answer,
            Err(_) if terms.is_some() => StoreAnswer::Unavailable("the lane to the store is full".into()),
            Err(_) => StoreAnswer::Log(Box::new(Answer::Failed(Failure::Overloaded)), PoolPermit::default()),
        }
    }
}

/// Reports the messages as new that were found by their tokens. One with an id may be another client's, and stays a duplicate.
fn hide_first_attempt(answer: &mut Answer, have_tokens: &[Vec<bool>]) {
    let Answer::Pushed(parts) = answer else { return };
    for (message, &has_token) in
        parts.iter_mut().zip(have_tokens).flat_map(|(part, have)| part.messages.iter_mut().zip(have))
    {
        if let (Pushed::Duplicate { offset, stamp_us }, true) = (*message, has_token) {
            *message = Pushed::Queued { offset, stamp_us };
        }
    }
}
