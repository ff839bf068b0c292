//! A pop in a line. It ends with calls nearby, with messages that it has fetched, or as it would at the owner.

use std::{
    pin::Pin,
    rc::Rc,
    task::{Context, Poll, ready},
};

use queen_ephemeral::Millis;
use queen_fabric::{port::Asked, slice::slice};
use queen_runtime::Deadline;
use queen_wire::peer;

use super::{calls::TakenCalls, line::Line, watch::Source};
use crate::{
    peers::{Peers, convert, link::OutstandingRequest, request::RoutedRequest},
    shard::{
        claim::DeliveryClaim,
        error::ApiError,
        pending::{Operation, Outcome, ParkedPermit, Pending},
        protocol::{Answer, Ask, DataProtocol, PassAsk, PopAsk, payload_of},
    },
};

struct Worker {
    peers: Rc<Peers>,
    line: Rc<Line>,
    pop: PopAsk,
    ends_ms: Millis,
    _permit: ParkedPermit,
    /// Present while it is ready for calls.
    ticket: Option<u64>,
    stage: Stage,
}

enum Stage {
    /// It waits only in the line.
    InLine(Deadline),
    /// It waits at the owner too.
    AtOwner(Operation),
    /// The shard of its queue checks and counts its calls.
    Passes(Asked<DataProtocol>, Option<TakenCalls>),
    FetchesHere(Asked<DataProtocol>),
    FetchesThere(OutstandingRequest),
    Ended,
}

impl Peers {
    /// Starts a pop that [may](Self::may_wait_nearby) wait for calls nearby.
    pub(crate) fn wait_nearby(self: &Rc<Self>, pop: PopAsk) -> Result<Operation, ApiError> {
        let (tenant, hash) = (pop.key.tenant, slice(pop.key.tenant, &pop.key.queue));
        let line = self.nearby.line(hash, tenant, &pop.key.queue);
        if line.as_ref().is_some_and(|line| line.pop.partition != pop.partition) {
            return self.route_pop(pop);
        }
        let (_permit, ends_ms) = (self.park_permit(tenant)?, self.now_ms() + pop.wait_ms);
        let line = line.unwrap_or_else(|| {
            let line = Rc::new(Line::new(pop.clone(), hash));
            self.nearby.lines.borrow_mut().insert_unique(hash, Rc::clone(&line), |line| line.hash);
            line
        });
        line.join();
        self.node.worker_hints.set(hash, self.id(), true);
        let mut worker =
            Worker { peers: Rc::clone(self), line, pop, ends_ms, _permit, ticket: None, stage: Stage::Ended };
        worker.wait()?;
        Ok(Operation::Remote(Box::new(worker)))
    }
}

impl Worker {
    fn enter(&mut self, stage: Stage) {
        let waits_in_line = |stage: &Stage| u64::from(matches!(stage, Stage::InLine(_)));
        self.peers.nearby.pops.update(|pops| pops + waits_in_line(&stage) - waits_in_line(&self.stage));
        self.stage = stage;
        if !matches!(self.stage, Stage::InLine(_) | Stage::AtOwner(_)) {
            self.step_aside();
        }
    }

    /// Waits for the rest of its time.
    fn wait(&mut self) -> Result<(), ApiError> {
        let peers = &self.peers;
        let stage = if self.line.watch.stands_for_pops() {
            Stage::InLine(Deadline::until(peers.clock.instant(self.ends_ms)))
        } else {
            let pop = PopAsk { wait_ms: self.ends_ms.saturating_sub(peers.now_ms()).max(1), ..self.pop.clone() };
            Stage::AtOwner(match peers.node.cluster {
                Some(_) => RoutedRequest::start(peers, pop.key.tenant, peer::Ask::Pop(convert::peer_pop(pop)), None)?,
                None => Operation::Asked(peers.ask_owner(Ask::Pop(Box::new(pop)))?),
            })
        };
        self.enter(stage);
        Ok(())
    }

    fn fetch(&mut self, source: Source) {
        let pop = PopAsk { wait_ms: 0, unless_empty: true, ..self.pop.clone() };
        match source {
            Source::Shard(shard) => {
                self.enter(Stage::FetchesHere(self.peers.lanes.ask_parked(shard, Ask::Take(Box::new(pop)))))
            }
            Source::Owner(link) => {
                match link.ask(&convert::request(pop.key.tenant, peer::Ask::Pop(convert::peer_pop(pop)))) {
                    Ok(sent) => {
                        self.peers.metrics.counters_mut().forwarded += 1;
                        self.enter(Stage::FetchesThere(sent));
                    }
                    Err(_) => self.line.watch.fail(),
                }
            }
        }
    }

    fn poll_stages(&mut self, cx: &mut Context<'_>) -> Poll<Result<Outcome, ApiError>> {
        loop {
            if let Stage::AtOwner(operation) = &mut self.stage
                && let Poll::Ready(outcome) = operation.poll(cx)
            {
                return Poll::Ready(Ok(outcome));
            }
            let fetched = match &mut self.stage {
                Stage::InLine(_) if !self.line.watch.stands_for_pops() => None,
                Stage::Passes(asked, calls) => {
                    let passed = payload_of!(Answer::Popped, ready!(Pin::new(asked).poll(cx)).answer).messages;
                    if let Some(popped) = calls.take().and_then(|calls| calls.into_outcome(passed)) {
                        return Poll::Ready(Ok(popped));
                    }
                    None
                }
                Stage::FetchesHere(asked) => Some(ready!(Pin::new(asked).poll(cx)).into()),
                Stage::FetchesThere(sent) => Some(match sent.poll(cx) {
                    // The next pop may overtake the messages of this one, so it is only given up if the owner is quiet.
                    Poll::Pending if self.peers.stand_in(self.pop.key.tenant, &self.pop.key.queue).is_some() => {
                        self.enter(Stage::Ended);
                        Outcome::nothing()
                    }
                    Poll::Pending => return Poll::Pending,
                    Poll::Ready(Ok(peer::Answer::Popped { messages, has_claim })) => {
                        let claimed = has_claim.then(|| DeliveryClaim::Elsewhere(Box::new(sent.claim())));
                        Outcome::popped(messages, claimed, &self.peers)
                    }
                    Poll::Ready(_) => Outcome::Refused(ApiError::owner_moved()),
                }),
                Stage::InLine(_) | Stage::AtOwner(_) => match ready!(self.poll_turn(cx)) {
                    Some(outcome) => return Poll::Ready(Ok(outcome)),
                    None => continue,
                },
                Stage::Ended => unreachable!("it is not polled after its result"),
            };
            match fetched {
                Some(popped @ Outcome::Popped(_, Some(_))) => {
                    self.line.watch.end_fetch(true);
                    self.line.wake_first();
                    return Poll::Ready(Ok(popped));
                }
                Some(Outcome::Refused(_)) => self.line.watch.fail(),
                Some(_) => self.line.watch.end_fetch(false),
                None => {}
            }
            self.line.watch.check_refusal()?;
            self.wait()?;
        }
    }

    /// Ready with `None` if it may be in another stage now.
    fn poll_turn(&mut self, cx: &mut Context<'_>) -> Poll<Option<Outcome>> {
        let ticket = *self.ticket.get_or_insert_with(|| self.line.stand(self.pop.batch, cx.waker()));
        if self.line.is_first(ticket, cx.waker()) {
            if matches!(self.stage, Stage::InLine(_))
                && let Some(source) = self.line.watch.begin_fetch(self.line.has_calls())
            {
                self.fetch(source);
                return Poll::Ready(None);
            }
            while let Some(calls) =
                self.line.has_calls().then(|| self.line.take_share(&self.peers, &self.pop)).flatten()
            {
                let home = self.peers.sole_owner(self.pop.key.tenant, &self.pop.key.queue);
                if let Some(home) = home.filter(|&home| home != self.peers.id()) {
                    let ask = PassAsk { pop: self.pop.clone(), calls: calls.messages().cloned().collect() };
                    self.enter(Stage::Passes(self.peers.lanes.ask_parked(home, Ask::Pass(Box::new(ask))), Some(calls)));
                    return Poll::Ready(None);
                }
                let passed = self.peers.pass_calls_here(&self.pop.as_pop(), calls.messages());
                if let Some(popped) = calls.into_outcome(passed) {
                    return Poll::Ready(Some(popped));
                }
            }
        }
        let Stage::InLine(end) = &mut self.stage else { return Poll::Pending };
        end.poll(cx).map(|()| Some(Outcome::nothing()))
    }
}

impl Pending for Worker {
    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<Outcome> {
        let outcome = ready!(self.poll_stages(cx)).unwrap_or_else(Outcome::Refused);
        if matches!(outcome, Outcome::Popped(_, Some(_))) {
            self.line.note_served();
        }
        // This cancels its wait at the owner.
        self.enter(Stage::Ended);
        Poll::Ready(outcome)
    }

    fn step_aside(&mut self) {
        if let Some(ticket) = self.ticket.take() {
            self.line.leave(ticket, self.pop.batch);
        }
    }

    fn is_local(&self) -> bool {
        match &self.stage {
            Stage::AtOwner(operation) => !operation.needs_peer(),
            stage => !matches!(stage, Stage::FetchesThere(_)),
        }
    }
}

impl Drop for Worker {
    fn drop(&mut self) {
        if matches!(self.stage, Stage::FetchesHere(_) | Stage::FetchesThere(_)) {
            self.line.watch.end_fetch(false);
        }
        self.enter(Stage::Ended);
        self.line.pops.update(|pops| pops - 1);
        self.peers.nearby.remove_if_unused(&self.line);
    }
}
