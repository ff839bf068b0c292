//! Serves the requests of other data shards: one task, one request after the other, each a synchronous call on the
//! engine.
//!
//! Operations that have to wait are answered later: by the engine through the shard's sink, or by the tasks that store
//! declarations.

use std::{future::poll_fn, rc::Rc};

use queen_coop as coop;
use queen_ephemeral::{Looked, Popped as Outcome};
use queen_fabric::port::{Incoming, Ticket};
use queen_ids::QueueKey;
use queen_runtime as rt;
use queen_wire::peer::Purpose;

use crate::{
    http::Edge,
    peers::{DEFAULT_PARTITION, InboxRequest, Owner, is_offer},
    shard::{
        error::ApiError,
        held_pushes::Pushed,
        kafka,
        protocol::{Answer, Ask, DataProtocol, PopAsk, PushAsk, RequestAsk, SharedPush, Tell},
        reply::PopResult,
        waiters::WaiterPosition,
    },
};

/// Takes requests from the lanes, for as long as the shard runs.
pub(crate) async fn run(edge: Rc<Edge>) {
    let owner = Rc::clone(&edge);
    let has_moved = move |push: &SharedPush| owner.has_moved(&push.key, &push.partition);
    rt::spawn_local(Rc::clone(edge.shard()).serve_held_pushes(has_moved)).detach();
    loop {
        let incoming = poll_fn(|cx| edge.lanes.poll_incoming(cx)).await;
        edge.serve_peer(incoming);
        coop::spend(1);
        if coop::is_spent() {
            edge.lanes.flush();
            rt::yield_if_spent().await;
        }
    }
}

impl Edge {
    fn serve_peer(self: &Rc<Self>, incoming: Incoming<DataProtocol>) {
        match incoming {
            Incoming::Ask { ticket, ask } => self.serve_ask(ticket, ask),
            Incoming::Cancel { ticket } => {
                let place = self.outlet.waiters().borrow_mut().cancel(ticket);
                if let Some(place) = place {
                    self.cancel_here(place);
                    // The other shard discards this answer, but every ticket needs one.
                    self.lanes.answer(ticket, Answer::Popped(Box::new(PopResult::nothing())));
                } else if let Some(kafka) = &self.kafka {
                    kafka::cancel_forwarded(kafka, ticket);
                }
            }
            Incoming::Tell { tell: Tell::Confirm(claim), .. } => self.confirm_here(claim),
            Incoming::Tell { tell: Tell::Requeue(claim), .. } => self.requeue_here(claim),
            Incoming::Orphan { answer, follow } => {
                // The client disconnected while the answer was on its way from the other shard.
                if let Answer::Popped(popped) = answer
                    && let Some(claim) = popped.claim
                {
                    follow.tell(Tell::Requeue(claim));
                }
            }
        }
    }

    fn serve_ask(self: &Rc<Self>, ticket: Ticket, mut ask: Ask) {
        let has_moved = match &mut ask {
            Ask::Push(offer) if is_offer(&offer.partition) => !self.has_inbox(offer.key.tenant, &offer.key.queue),
            Ask::Push(push) => self.has_moved(&push.key, &push.partition) && !self.admit_diverted_call(push),
            Ask::PushShared(push) => self.has_moved(&push.key, &push.partition),
            Ask::Pop(pop) => self.pop_has_moved(pop) && !self.admit_second_pop(pop),
            _ => false,
        };
        if has_moved {
            return self.lanes.answer(ticket, Answer::Moved(Box::new(ask)));
        }
        let mut ask = match ask {
            Ask::Push(reply) if self.may_be_elsewhere(reply.key.tenant, &reply.key.queue) => {
                return self.answer_later(ticket, "offer", async move |edge| {
                    edge.offer_reply(*reply).await.map_or_else(refused, Answer::Pushed)
                });
            }
            ask => ask,
        };
        if let Ask::Push(push) = &mut ask
            && let Err(error) = self.admit_reply(push)
        {
            return self.lanes.answer(ticket, refused(error));
        }
        let answer = match ask {
            Ask::PushShared(push) => return self.answer_push(ticket, self.push_shared_here(*push)),
            Ask::Look(pop, _) | Ask::Take(pop) if self.part_has_moved(&pop) || self.hides_calls_from(&pop) => {
                refused(ApiError::owner_moved())
            }
            Ask::Look(pop, _woken) => match self.serve_look(ticket, &pop) {
                Some(answer) => answer,
                None => return,
            },
            Ask::Part(ask) => {
                self.change_part(*ask);
                Answer::Taken
            }
            Ask::Push(question) if question.ends.is_empty() && question.reply_to.is_some() => {
                return self.answer_later(ticket, "find_request", async move |edge| {
                    Answer::Pushed(edge.has_undelivered_request(&question).await.into())
                });
            }
            Ask::Push(reply) if !reply.ends.is_empty() && self.is_guarded_inbox(reply.key.tenant, &reply.key.queue) => {
                let (edge, screened) = (Rc::clone(self), self.screen_reply(*reply));
                let serve =
                    async move { edge.answer_push(ticket, screened.await.and_then(|reply| edge.serve_push(reply))) };
                return rt::spawn_local(serve).detach();
            }
            Ask::Push(push) => return self.answer_push(ticket, self.serve_push(*push)),
            Ask::Pop(pop) if pop.unless_empty => match self.serve_pop_first(ticket, *pop) {
                Some(answer) => answer,
                None => return,
            },
            Ask::Pop(pop) | Ask::Take(pop) => match self.serve_pop(ticket, &pop) {
                Some(answer) => answer,
                None => return,
            },
            Ask::Request(request) => match self.serve_request(ticket, &request) {
                Ok(()) => return,
                Err(error) => refused(error),
            },
            Ask::Ack(ack) => Answer::Acked(self.ack_owned(self.engine_now_ms(), *ack)),
            Ask::Configure(ask) => return self.declare_here(ask, Some(ticket)),
            Ask::Delete(key) => return self.delete_here(key, Some(ticket)),
            Ask::Adopt(ask) => match self.adopt_here(*ask) {
                Ok(()) => Answer::Adopted,
                Err(error) => refused(error),
            },
            Ask::Connection(socket) => {
                crate::http::listener::serve_unix(self, socket);
                Answer::Adopted
            }
            Ask::Move(connection) => {
                crate::http::listener::serve_moved(self, *connection);
                Answer::Adopted
            }
            Ask::Link(stream) => {
                crate::http::listener::serve_link(self, *stream);
                Answer::Adopted
            }
            Ask::Offer(call) => return self.take_offer(call, ticket),
            Ask::Pass(ask) => {
                let messages = self.pass_calls_here(&ask.pop.as_pop(), ask.calls.iter());
                Answer::Popped(Box::new(PopResult { messages, claim: None }))
            }
            Ask::Inquire(key) => self.inquire_here(&key),
            Ask::Reset(key) => self.reset_here(&key),
            Ask::Depth(ask) => {
                return self.answer_later(ticket, "depth", async move |edge| {
                    Answer::Depth(Box::new(edge.depth_here(&ask).await))
                });
            }
            Ask::DropGroup(key) => {
                return self.answer_later(ticket, "delete_group", async move |edge| edge.drop_group_here(&key).await);
            }
            Ask::Replicate(declaration) => return self.replicate_declaration(declaration, ticket),
            Ask::RereadDeclarations => {
                self.reread_declarations();
                Answer::Taken
            }
            Ask::Scan(ask) => Answer::Piece(Box::new(self.scan_here(&ask))),
            Ask::Rembus(batch) => return self.rembus.take(*batch, ticket),
            Ask::KafkaGroup(ask) => {
                let listener = self.kafka.as_ref().expect("all shards have the listener");
                return kafka::serve_forwarded(listener, ticket, *ask);
            }
            Ask::EditUsers(ask) => {
                return self.answer_later(ticket, "edit_users", async move |edge| {
                    Answer::Edited(Box::new(edge.shard().edit_users(*ask).await))
                });
            }
            Ask::Users(table) => {
                self.take_users(table);
                Answer::Taken
            }
            Ask::RefuseClients => {
                self.engine.borrow_mut().release_waiters(self.engine_now_ms(), &mut &self.outlet);
                self.timeouts.wake_all();
                self.rembus.close_links();
                Answer::Taken
            }
            Ask::Live(ask) => return self.serve_live(ticket, *ask),
            Ask::Slowest { limit } => Answer::Slowest(self.slow.slowest(limit)),
            Ask::Observe => Answer::Observed(Box::new(self.observe_here())),
        };
        self.lanes.answer(ticket, answer);
    }

    /// Answers in a task of its own, which may yield while other requests are served.
    fn answer_later(
        self: &Rc<Self>,
        ticket: Ticket,
        name: &'static str,
        answer: impl AsyncFnOnce(&Self) -> Answer + 'static,
    ) {
        let edge = Rc::clone(self);
        rt::spawn_local(async move {
            rt::name_task(name);
            edge.lanes.answer(ticket, answer(&edge).await);
        })
        .detach();
    }

    /// Whether a partition belongs to another node or shard by now. The shard that asks may not know that yet.
    fn has_moved(&self, key: &QueueKey, partition: &str) -> bool {
        self.is_remote(key, partition) || self.owner(key.tenant, &key.queue, partition) != self.id()
    }

    fn is_remote(&self, key: &QueueKey, partition: &str) -> bool {
        matches!(self.owner_of(key.tenant, &key.queue, partition), Owner::Remote(_))
    }

    /// The same for a pop.
    fn pop_has_moved(&self, pop: &PopAsk) -> bool {
        let key = &pop.key;
        match &pop.partition {
            Some(partition) => self.has_moved(key, partition),
            None if self.is_sharded(key.tenant, &key.queue) => true,
            None => self.waits_at_wrong_node(pop),
        }
    }

    /// The same for a pop that goes through the parts of a sharded queue, or watches this node while it waits at another.
    fn part_has_moved(&self, pop: &PopAsk) -> bool {
        match self.sole_owner(pop.key.tenant, &pop.key.queue) {
            Some(owner) => !pop.unless_empty || owner != self.id(),
            None => self.waits_at_wrong_node(pop),
        }
    }

    /// A pop without a partition waits on the owner of the default partition. It only watches the node of its client.
    fn waits_at_wrong_node(&self, pop: &PopAsk) -> bool {
        pop.wait_ms > 0 && !pop.unless_empty && self.is_remote(&pop.key, DEFAULT_PARTITION)
    }

    fn serve_push(&self, push: PushAsk) -> Result<Pushed, ApiError> {
        let (key, partition, now_ms) = (&push.key, &push.partition, self.engine_now_ms());
        match (push.purpose, push.request()) {
            (Purpose::Withdrawal(call), _) => {
                self.engine.borrow_mut().withdraw(now_ms, key.tenant, call);
                self.timers.rearm(self);
                Ok(Pushed::Now(0))
            }
            (Purpose::Failure(reason, Some(call)), _) => {
                self.fail_call_here(key, call, reason);
                Ok(Pushed::Now(0))
            }
            (Purpose::Failure(..) | Purpose::WorkerError, _) => Ok(self.push_owned_reply(push)),
            _ if push.ends.len() == 1 && push.bytes.len() > coop::STEP_BYTES => self.push_large_here(push),
            (_, Some(request)) => {
                self.push_request_here(now_ms, key.tenant, &key.queue, partition, &push.bytes, request)
            }
            (_, None) => self.push_here(now_ms, key.tenant, &key.queue, partition, push.payloads()),
        }
    }

    fn answer_push(self: &Rc<Self>, ticket: Ticket, pushed: Result<Pushed, ApiError>) {
        match pushed {
            Ok(Pushed::Now(messages)) => self.lanes.answer(ticket, Answer::Pushed(messages)),
            Ok(Pushed::Held(answer)) => self.answer_later(ticket, "push", async move |_| answer.get().await),
            Err(error) => self.lanes.answer(ticket, refused(error)),
        }
    }

    /// Returns `None` if the pop is parked, or if the engine has already answered it.
    fn serve_pop(&self, ticket: Ticket, ask: &PopAsk) -> Option<Answer> {
        let waiter = self.outlet.waiters().borrow_mut().add_for_shard(ticket);
        let outcome = self.pop_here(self.engine_now_ms(), ask.as_pop(), waiter);
        let mut waiters = self.outlet.waiters().borrow_mut();
        match outcome {
            Ok(Outcome::Delivered) => None,
            Ok(Outcome::Parked(park)) => {
                waiters.set_position(waiter, WaiterPosition::Parked(park));
                None
            }
            Ok(Outcome::Empty) => {
                waiters.remove(waiter);
                Some(Answer::Popped(Box::new(PopResult::nothing())))
            }
            Err(error) => {
                waiters.remove(waiter);
                Some(refused(error))
            }
        }
    }

    /// The same for a pop that may go on to another node. It is never parked here, so it leaves windows to its watch.
    fn serve_pop_first(&self, ticket: Ticket, ask: PopAsk) -> Option<Answer> {
        let (QueueKey { tenant, queue }, waits) = (&ask.key, ask.wait_ms > 0);
        let has_window = || self.engine.borrow().declared(*tenant, queue).is_some_and(|limits| limits.window.is_some());
        if !self.engine.borrow().has_partitions(*tenant, queue) || waits && has_window() || self.hides_calls_from(&ask)
        {
            return Some(Answer::Elsewhere);
        }
        match self.serve_pop(ticket, &PopAsk { wait_ms: 0, ..ask }) {
            Some(Answer::Popped(_)) if waits => Some(Answer::Elsewhere),
            answer => answer,
        }
    }

    /// Returns `None` if the look is parked, or if the engine has already answered it.
    fn serve_look(&self, ticket: Ticket, ask: &PopAsk) -> Option<Answer> {
        let waiter = self.outlet.waiters().borrow_mut().add_for_shard(ticket);
        self.held_pushes.wake();
        let answer = match self.look_here(ask, waiter) {
            Ok(Some(Looked::Parked(park))) => {
                if ask.unless_empty {
                    self.engine.borrow_mut().count_elsewhere(park);
                }
                self.outlet.waiters().borrow_mut().set_position(waiter, WaiterPosition::Parked(park));
                return None;
            }
            Ok(Some(Looked::Woken)) => return None,
            Ok(Some(Looked::Available { pushed_us })) => {
                let engine = self.engine.borrow();
                let part = engine.part(ask.key.tenant, &ask.key.queue).filter(|_| ask.wait_ms > 0);
                let woken = part.map(|(part, limits)| part.woken_pops(limits.policy).clone());
                Answer::Looked { pushed_us: Some(pushed_us), woken }
            }
            Ok(Some(Looked::Empty)) => Answer::Looked { pushed_us: None, woken: None },
            Ok(None) => Answer::Popped(Box::new(PopResult::nothing())),
            Err(error) => refused(error),
        };
        self.outlet.waiters().borrow_mut().remove(waiter);
        Some(answer)
    }

    /// Pushes a message whose sender waits for a reply. The ticket is answered once the reply arrives or the wait ends.
    fn serve_request(self: &Rc<Self>, ticket: Ticket, ask: &RequestAsk) -> Result<(), ApiError> {
        let request = InboxRequest {
            tenant: ask.key.tenant,
            queue: &ask.key.queue,
            partition: &ask.partition,
            payload: &ask.payload,
            reply_to: Some(&ask.reply_to),
            wait_ms: ask.wait_ms,
            requester: ask.requester,
            has_deadline: ask.has_deadline,
            fails_fast: ask.fails_fast,
        };
        let waiter = self.outlet.waiters().borrow_mut().add_for_shard(ticket);
        self.request_here(self.engine_now_ms(), &request, waiter)
    }
}

fn refused(error: ApiError) -> Answer {
    Answer::Refused(Box::new(error))
}
