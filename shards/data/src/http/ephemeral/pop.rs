//! GET pop: returns the available messages, or waits for some at the owner of the partition.

use std::rc::Rc;

use queen_auth::Flow;
use queen_ephemeral::{Millis, Pop, Popped};
use queen_ids::QueueKey;
use queen_wire::target::PopQuery;

use crate::{
    http::{
        call::empty,
        handler::{ApiError, Call, Edge, HandlerOutcome, HandlerResult, ResponseBuffer, Route, WaitKind},
    },
    peers::{DEFAULT_PARTITION, Owner},
    shard::{
        claim::DeliveryClaim,
        engine::check_not_inbox,
        outlet::ImmediateDelivery,
        pending::{EngineWait, Operation, Outcome},
        protocol::PopAsk,
        waiters::{IMMEDIATE, WaiterPosition},
    },
};

/// About what a response has for a message beside its payload.
const METADATA_BYTES: usize = 160;

impl Edge {
    pub(crate) fn pop(self: &Rc<Self>, call: &Call<'_>, out: &mut ResponseBuffer) -> HandlerResult {
        let query = match call.notes {
            Some(notes) => notes.pop_query(call.request.query)?,
            None => &PopQuery::parse(call.request.query)?,
        };
        let pop = self.pop_request(call, query)?;
        let may_wait = pop.wait_ms > 0;
        let (route, waits) =
            if may_wait { (Route::WaitingPop, WaitKind::ForMessages) } else { (Route::Pop, WaitKind::No) };
        let operation = match self.pop_immediately(call, pop)? {
            Some(Popped::Delivered) if self.outlet.immediate().borrow().large.is_some() => {
                Operation::Ended(Some(self.take_immediate()))
            }
            Some(Popped::Delivered) => {
                let mut immediate = self.outlet.immediate().borrow_mut();
                let claimed = immediate.claim.take().map(DeliveryClaim::ThisShard);
                out.popped(&call.frame, pop.queue, &immediate.messages, claimed);
                empty(&mut immediate.messages);
                call.counts_for.set(route);
                return Ok(HandlerOutcome::Done);
            }
            Some(Popped::Empty) if !may_wait => {
                out.popped(&call.frame, pop.queue, &[], None);
                return Ok(HandlerOutcome::Done);
            }
            Some(Popped::Empty) | None => self.pending_pop(call.now_ms, pop)?,
            Some(Popped::Parked(_)) => unreachable!("a pop that does not wait is not parked"),
        };
        Ok(call.pending_as(route, operation, waits, pop.queue))
    }

    /// The pop that a query asks for, if the caller may make it. On a stopping node it does not wait.
    pub(super) fn pop_request<'q>(&self, call: &Call<'_>, query: &'q PopQuery<'_>) -> Result<Pop<'q>, ApiError> {
        check_not_inbox(&query.queue)?;
        call.check_consumer(&query.queue, query.group.as_deref())?;
        let quota = call.guard.quota(Flow::Consume);
        self.check_quota(quota.as_ref())?;
        let (batch, bytes_max) = quota.map_or((query.batch, None), |it| it.pop_limits(query.batch, METADATA_BYTES));
        Ok(Pop {
            tenant: call.checked_tenant()?,
            queue: &query.queue,
            partition: query.partition.as_deref(),
            group: query.group.as_deref(),
            batch,
            bytes_max,
            auto_ack: query.auto_ack,
            wait_ms: if query.wait && !self.node.is_stopping() { query.timeout_ms } else { 0 },
        })
    }

    /// Whether only this shard's engine has to be asked.
    pub(super) fn is_local(&self, pop: &Pop<'_>) -> bool {
        let partition = pop.partition.unwrap_or(DEFAULT_PARTITION);
        self.note_owner(self.owner_of_pop(pop.tenant, pop.queue, pop.partition))
            && self.owner_of(pop.tenant, pop.queue, partition) == Owner::Local
    }

    /// Starts a pop that is not answered immediately, because it waits for messages or because another shard owns the
    /// queue.
    pub(crate) fn pending_pop(self: &Rc<Self>, now_ms: Millis, pop: Pop<'_>) -> Result<Operation, ApiError> {
        // In a cluster, a pop that waits may have to follow its partition to another node.
        let stays = self.is_local(&pop) && (self.node.cluster.is_none() || pop.wait_ms == 0);
        if self.may_wait_nearby(&pop) {
            self.wait_nearby(pop_ask(&pop))
        } else if stays {
            self.pop_or_park(now_ms, pop)
        } else {
            self.route_pop(pop_ask(&pop))
        }
    }

    /// Takes what this shard's engine has at the moment. `None` if the pop cannot be served that way.
    ///
    /// A pop that may wait tries this only in a pipeline, where it saves a write for each response.
    fn pop_immediately(self: &Rc<Self>, call: &Call<'_>, pop: Pop<'_>) -> Result<Option<Popped>, ApiError> {
        let _permit = match call.notes {
            _ if pop.wait_ms == 0 && self.is_local(&pop) => None,
            Some(notes)
                if self.is_local(&pop)
                    && self.engine.borrow().serves_at_once(pop.tenant, pop.queue)
                    && !*notes.has_client_ended.get_or_init(call.has_client_ended) =>
            {
                Some(self.park_permit(pop.tenant)?)
            }
            _ => return Ok(None),
        };
        self.pop_here(call.now_ms, Pop { wait_ms: 0, ..pop }, IMMEDIATE).map(Some)
    }

    /// Pops without waiting. The messages are in memory of their own, so the caller can keep them.
    pub(super) fn pop_now(&self, call: &Call<'_>, pop: Pop<'_>) -> Result<Outcome, ApiError> {
        let outcome = self.pop_here(call.now_ms, pop, IMMEDIATE)?;
        Ok(if outcome == Popped::Delivered { self.take_immediate() } else { Outcome::nothing() })
    }

    fn take_immediate(&self) -> Outcome {
        let ImmediateDelivery { messages, claim, large } = self.outlet.immediate().take();
        match large {
            Some(popped) => Outcome::popped_here(popped, self),
            None => Outcome::popped(messages, claim.map(DeliveryClaim::ThisShard), self),
        }
    }

    fn pop_or_park(self: &Rc<Self>, now_ms: Millis, pop: Pop<'_>) -> Result<Operation, ApiError> {
        let permit = self.park_permit(pop.tenant)?;
        let waiter = self.outlet.waiters().borrow_mut().add_for_connection();
        match self.pop_here(now_ms, pop, waiter) {
            // The node has begun to stop since the request was read: nothing waits any more.
            Ok(Popped::Empty) => {
                self.outlet.waiters().borrow_mut().remove(waiter);
                Ok(Operation::Ended(Some(Outcome::nothing())))
            }
            Ok(Popped::Delivered) => Ok(Operation::Waiting(EngineWait::new(waiter, permit))),
            Ok(Popped::Parked(park)) => {
                self.outlet.waiters().borrow_mut().set_position(waiter, WaiterPosition::Parked(park));
                Ok(Operation::Waiting(EngineWait::new(waiter, permit)))
            }
            Err(error) => {
                self.outlet.waiters().borrow_mut().remove(waiter);
                Err(error)
            }
        }
    }
}

/// The pop as it is sent to an owner.
pub(super) fn pop_ask(pop: &Pop<'_>) -> PopAsk {
    PopAsk {
        key: QueueKey { tenant: pop.tenant, queue: pop.queue.to_owned() },
        partition: pop.partition.map(str::to_owned),
        group: pop.group.map(str::to_owned),
        batch: pop.batch,
        bytes_max: pop.bytes_max,
        auto_ack: pop.auto_ack,
        wait_ms: pop.wait_ms,
        unless_empty: false,
    }
}
