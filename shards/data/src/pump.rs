//! Serves the requests of other data shards: one task, one request after the other, each a synchronous call on the
//! engine.
//!
//! Operations that have to wait are answered later: by the engine through the shard's sink, or by the tasks that store
//! declarations.

use std::{future::poll_fn, rc::Rc};

use queen_coop as coop;
use queen_ephemeral::{Pop, Popped as Outcome};
use queen_fabric::port::{Incoming, Ticket};
use queen_ids::QueueKey;
use queen_runtime as rt;

use crate::{
    http::Edge,
    peers::{DEFAULT_PARTITION, InboxRequest, Owner},
    shard::{
        error::ApiError,
        kafka,
        protocol::{Answer, Ask, DataProtocol, PopAsk, PushAsk, RequestAsk, Tell},
        reply::PopResult,
        waiters::WaiterPosition,
    },
};

/// Takes requests from the lanes, for as long as the shard runs.
pub(crate) async fn run(edge: Rc<Edge>) {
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

    fn serve_ask(self: &Rc<Self>, ticket: Ticket, ask: Ask) {
        let answer = match ask {
            Ask::Push(push) if self.has_moved(&push.key, Some(&push.partition)) => refused(ApiError::owner_moved()),
            Ask::PushShared(push) if self.has_moved(&push.key, Some(&push.partition)) => {
                refused(ApiError::owner_moved())
            }
            Ask::PushShared(push) => self.push_shared_here(&push).map_or_else(refused, Answer::Pushed),
            Ask::Pop(pop) if self.pop_has_moved(&pop) => refused(ApiError::owner_moved()),
            Ask::Push(push) if push.ends.len() == 1 && push.bytes.len() > coop::STEP_BYTES => {
                self.push_large_here(*push).map_or_else(refused, Answer::Pushed)
            }
            Ask::Push(push) => self.serve_push(&push),
            Ask::Pop(pop) => match self.serve_pop(ticket, &pop) {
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
            Ask::Scan(ask) => Answer::Piece(Box::new(self.scan_here(&ask))),
            Ask::Rembus(batch) => return self.rembus.take(*batch, ticket),
            Ask::KafkaGroup(ask) => {
                let listener = self.kafka.as_ref().expect("all shards have the listener");
                return kafka::serve_forwarded(listener, ticket, *ask);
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

    /// Whether a partition belongs to another node by now. The shard that asks may not know that yet.
    fn has_moved(&self, key: &QueueKey, partition: Option<&str>) -> bool {
        partition.is_some_and(|partition| {
            self.node.cluster.is_some() && matches!(self.owner_of(key.tenant, &key.queue, partition), Owner::Remote(_))
        })
    }

    /// The same for a pop. A pop without a partition may wait on a node where the queue has partitions, or on the owner
    /// of its default partition.
    fn pop_has_moved(&self, pop: &PopAsk) -> bool {
        if pop.partition.is_some() {
            return self.has_moved(&pop.key, pop.partition.as_deref());
        }
        pop.wait_ms > 0
            && !pop.unless_empty
            && self.has_moved(&pop.key, Some(DEFAULT_PARTITION))
            && !self.engine.borrow().has_partitions(pop.key.tenant, &pop.key.queue)
    }

    fn serve_push(&self, push: &PushAsk) -> Answer {
        let (key, partition) = (&push.key, &push.partition);
        let pushed = match push.reply_to.as_deref() {
            Some(inbox) => {
                self.push_request_here(self.engine_now_ms(), key.tenant, &key.queue, partition, &push.bytes, inbox)
            }
            None => self.push_here(self.engine_now_ms(), key.tenant, &key.queue, partition, push.payloads()),
        };
        match pushed {
            Ok(()) => Answer::Pushed(push.ends.len() as u32),
            Err(error) => refused(error),
        }
    }

    /// Returns `None` if the pop is parked, or if the engine has already answered it.
    fn serve_pop(&self, ticket: Ticket, ask: &PopAsk) -> Option<Answer> {
        let pop = Pop {
            tenant: ask.key.tenant,
            queue: &ask.key.queue,
            partition: ask.partition.as_deref(),
            group: ask.group.as_deref(),
            batch: ask.batch,
            auto_ack: ask.auto_ack,
            wait_ms: ask.wait_ms,
        };
        if ask.unless_empty && !self.engine.borrow().has_partitions(ask.key.tenant, &ask.key.queue) {
            return Some(Answer::Elsewhere);
        }
        let waiter = self.outlet.waiters().borrow_mut().add_for_shard(ticket);
        let outcome = self.pop_here(self.engine_now_ms(), pop, waiter);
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

    /// Pushes a message whose sender waits for a reply. The ticket is answered once the reply arrives or the wait ends.
    fn serve_request(self: &Rc<Self>, ticket: Ticket, ask: &RequestAsk) -> Result<(), ApiError> {
        let request = InboxRequest {
            tenant: ask.key.tenant,
            queue: &ask.key.queue,
            partition: &ask.partition,
            payload: &ask.payload,
            reply_to: Some(&ask.reply_to),
            wait_ms: ask.wait_ms,
        };
        let waiter = self.outlet.waiters().borrow_mut().add_for_shard(ticket);
        self.request_here(self.engine_now_ms(), &request, waiter)
    }
}

fn refused(error: ApiError) -> Answer {
    Answer::Refused(Box::new(error))
}
