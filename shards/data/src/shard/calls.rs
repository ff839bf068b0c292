//! The calls that one connection has open: requests that wait for their replies side by side.
//!
//! Each is a request like any other, with an inbox on this shard. But its waiter puts the call's id on a list when it ends,
//! so the connection never looks at the calls that still wait.

use std::{
    cell::{Cell, RefCell},
    collections::VecDeque,
    rc::Rc,
    task::{Context, Poll, Waker},
};

use hashbrown::HashMap;
use queen_coop as coop;
use queen_ephemeral::WaiterId;
use queen_fabric::budget::{Pool, PoolPermit};
use queen_ids::NoReplyReason;
use queen_listener::net::{
    budget::{Charge, UnsentBudget},
    requests::Reservation,
};
use queen_runtime as rt;
use queen_wire::body::ITEMS_MAX;

use crate::shard::{
    Shard,
    error::{ApiError, Code},
    pending::{Operation, Outcome},
    reply::UNCHARGED_MAX_BYTES,
    waiters::WaitResult,
};

/// The most calls that a connection has open.
const OPEN_MAX: usize = ITEMS_MAX;

/// What a call takes outside the engine: its entries in three tables, and an error.
const CALL_BYTES: usize = 512;

/// This many calls of a connection are not charged to the budget for requests.
const UNCHARGED_CALLS: usize = 8;

/// The part of the budget for requests within which a node takes calls, however much the bodies of requests hold. Otherwise
/// the bodies of many batches at once would keep each of them out.
pub(super) fn assured_share(budget_bytes: u64) -> Pool {
    Pool::new(budget_bytes / 8)
}

/// A call that has ended.
pub(crate) struct CallResult {
    pub(crate) id: u64,
    pub(crate) reply: Result<Vec<u8>, ApiError>,
    _charge: Option<Charge>,
}

impl CallResult {
    pub(crate) fn reply_bytes(&self) -> usize {
        self.reply.as_ref().map_or_else(ApiError::worker_bytes, Vec::len)
    }
}

/// The calls that have ended, in that order. Their results stay with their operations.
#[derive(Default)]
pub(crate) struct EndedCalls {
    ids: RefCell<VecDeque<(u64, Option<Charge>)>>,
    /// The size of the replies since the list was last empty.
    reply_bytes: Cell<usize>,
    waker: Cell<Option<Waker>>,
}

impl EndedCalls {
    /// Notes that a call has its result, and returns the task to wake. Replies pile up while the client does not read, so
    /// one that the budget has no room for becomes an error.
    pub(super) fn add(&self, id: u64, result: &mut WaitResult, unsent: &UnsentBudget) -> Option<Waker> {
        let mut charge = None;
        let reply_bytes = match result {
            WaitResult::Replied(reply) => reply.len(),
            WaitResult::Refused(error) => error.worker_bytes(),
            WaitResult::Popped(_) => 0,
        };
        if reply_bytes > 0 {
            self.reply_bytes.update(|bytes| bytes + reply_bytes);
            if self.reply_bytes.get() > UNCHARGED_MAX_BYTES {
                charge = unsent.charge(reply_bytes);
                if charge.is_none() {
                    let message = "The request was served, but its reply was dropped: the memory for responses that \
                                   clients have not read is full (QUEEN_HTTP_MAX_UNSENT_BYTES)";
                    let mut error = ApiError::no_reply(NoReplyReason::ReplyRefused);
                    error.message = message.into();
                    *result = WaitResult::Refused(error);
                }
            }
        }
        self.ids.borrow_mut().push_back((id, charge));
        self.waker.take()
    }
}

struct OpenCall {
    operation: Operation,
    /// The queue that its caller needs a right on. `None` without users.
    queue: Option<Rc<str>>,
}

/// A connection's calls whose results it has not taken yet. Dropping it cancels them.
pub(crate) struct OpenCalls {
    by_id: HashMap<u64, OpenCall>,
    /// No call was last checked before this generation of the users.
    generation: u64,
    ended: Rc<EndedCalls>,
    memory: Reservation,
    /// The same bytes, in the [`assured_share`].
    share: PoolPermit,
}

impl OpenCalls {
    pub(crate) fn new(shard: &Shard) -> Self {
        let mut memory = shard.requests.reservation();
        memory.set_ephemeral(true);
        let share = PoolPermit::empty(&shard.node.calls_share);
        Self { by_id: HashMap::new(), generation: shard.users_generation(), ended: Rc::default(), memory, share }
    }

    pub(crate) fn len(&self) -> usize {
        self.by_id.len()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.by_id.is_empty()
    }

    pub(crate) fn has(&self, id: u64) -> bool {
        self.by_id.contains_key(&id)
    }

    /// Makes room for more calls. They may wait long, so once their share is used up they leave half of the budget to other requests.
    pub(crate) fn reserve(&mut self, more: usize, shard: &Shard) -> Result<(), ApiError> {
        let (bytes, pool) = (memory_bytes(self.len() + more), &shard.node.buffered);
        let more_bytes = (bytes - memory_bytes(self.len())) as u64;
        let fits = more_bytes == 0
            || shard.requests.has_room_for_ephemeral(more_bytes)
            || shard.node.calls_share.free() > 0
            || pool.free() >= pool.total() / 2 + more_bytes;
        if !fits {
            return Err(ApiError::buffered());
        }
        self.charge(bytes);
        self.by_id.reserve(more);
        Ok(())
    }

    fn charge(&mut self, bytes: usize) {
        self.memory.resize(bytes);
        self.share.resize(bytes as u64);
    }

    /// Adds the call that `start` makes, with the function that adds its waiter. A call that is refused has ended at once.
    pub(crate) fn start(
        &mut self,
        id: u64,
        queue: Option<Rc<str>>,
        shard: &Shard,
        start: impl FnOnce(&dyn Fn() -> WaiterId) -> Result<Operation, ApiError>,
    ) {
        let started = if self.len().saturating_sub(self.ended.ids.borrow().len()) < OPEN_MAX {
            start(&|| shard.outlet.waiters().borrow_mut().add_for_call(id, Rc::clone(&self.ended)))
        } else {
            Err(ApiError::new(Code::ParkedLimit, format!("The connection is at its limit of {OPEN_MAX} open calls")))
        };
        match started {
            Ok(operation) => drop(self.by_id.insert(id, OpenCall { operation, queue })),
            Err(error) => self.end_with(id, error),
        }
    }

    /// Ends a call without a reply, if it still waits.
    pub(crate) fn cancel(&mut self, id: u64) {
        let Some(OpenCall { operation, .. }) = self.by_id.get_mut(&id) else { return };
        match outcome_of(operation) {
            Some(outcome) => *operation = Operation::Ended(Some(outcome)),
            None => self.end_with(id, ApiError::no_reply(NoReplyReason::Cancelled)),
        }
    }

    pub(crate) async fn cancel_all(&mut self) {
        for id in Vec::from_iter(self.by_id.keys().copied()) {
            self.cancel(id);
            coop::spend(1);
            rt::yield_if_spent().await;
        }
    }

    /// Whether the users or their rules have changed since the calls were checked.
    pub(crate) fn needs_check(&self, shard: &Shard) -> bool {
        self.generation != shard.users_generation()
    }

    /// Ends the calls whose queue `check` refuses, and drops the replies that they have got.
    pub(crate) async fn check_again(&mut self, shard: &Shard, check: impl Fn(&str) -> Result<(), ApiError>) {
        self.generation = shard.users_generation();
        for id in Vec::from_iter(self.by_id.keys().copied()) {
            if let Some(Err(refusal)) = self.by_id[&id].queue.as_deref().map(&check) {
                // This lists the call as ended, unless it is listed already.
                self.cancel(id);
                let operation = Operation::Ended(Some(Outcome::Refused(refusal.for_queued_call())));
                self.by_id.insert(id, OpenCall { operation, queue: None });
            }
            coop::spend(1);
            rt::yield_if_spent().await;
        }
    }

    fn end_with(&mut self, id: u64, error: ApiError) {
        self.by_id.insert(id, OpenCall { operation: Operation::Ended(Some(Outcome::Refused(error))), queue: None });
        self.ended.ids.borrow_mut().push_back((id, None));
    }

    pub(crate) fn has_results(&self) -> bool {
        !self.ended.ids.borrow().is_empty()
    }

    /// Wakes the task when the next call ends.
    pub(crate) fn wake_at_result(&self, cx: &Context<'_>) {
        self.ended.waker.set(Some(cx.waker().clone()));
    }

    /// Takes the first results, about as many as one poll can write.
    pub(crate) fn take_results(&mut self) -> Vec<CallResult> {
        let mut ids = self.ended.ids.borrow_mut();
        let (mut results, mut bytes) = (Vec::with_capacity(ids.len().min(coop::BUDGET_UNITS)), 0);
        while results.len() < coop::BUDGET_UNITS
            && bytes < coop::STEP_BYTES
            && let Some((id, charge)) = ids.pop_front()
        {
            // A call is listed twice if it has timed out in a pause of its start, and was then refused.
            let Some(OpenCall { mut operation, .. }) = self.by_id.remove(&id) else { continue };
            let reply = match outcome_of(&mut operation) {
                Some(Outcome::Replied(payload)) => Ok(payload),
                Some(Outcome::Refused(error)) => Err(error),
                _ => unreachable!("a listed call has ended with a reply or an error"),
            };
            let result = CallResult { id, reply, _charge: charge };
            bytes += result.reply_bytes();
            results.push(result);
        }
        if ids.is_empty() {
            self.ended.reply_bytes.set(0);
            ids.shrink_to(coop::BUDGET_UNITS);
            drop(ids);
            self.by_id.shrink_to((2 * self.len()).max(coop::BUDGET_UNITS));
            self.charge(memory_bytes(self.len()));
        }
        results
    }
}

fn memory_bytes(calls: usize) -> usize {
    calls.saturating_sub(UNCHARGED_CALLS) * CALL_BYTES
}

fn outcome_of(call: &mut Operation) -> Option<Outcome> {
    match call.poll(&mut Context::from_waker(Waker::noop())) {
        Poll::Ready(outcome) => Some(outcome),
        Poll::Pending => None,
    }
}
