//! The edits that wait for the keeper. It is bounded, and no tenant can fill it alone.

use std::{cell::RefCell, collections::VecDeque, time::Instant};

use futures_channel::oneshot;
use queen_ids::TenantId;
use queen_runtime::{self as rt, Notify};

use super::{EditAsk, EditResult};
use crate::shard::error::ApiError;

/// No further request is taken from this weight on, of all tenants or of its own.
const WEIGHT_MAX: usize = 1024;
const TENANT_WEIGHT_MAX: usize = 256;

/// A request weighs one, and one more for each so many edits.
const EDITS_PER_WEIGHT: usize = 100;

/// A request that waits.
pub(super) struct Waiting {
    pub(super) ask: EditAsk,
    pub(super) since: Instant,
    pub(super) reply: oneshot::Sender<EditResult>,
}

/// The requests in the order of their arrival. Only the keeper's shard has any.
#[derive(Default)]
pub(crate) struct EditQueue {
    waiting: RefCell<VecDeque<Waiting>>,
    arrival: Notify,
}

impl EditQueue {
    /// Adds a request, and returns where its result arrives.
    pub(super) fn push(&self, ask: EditAsk) -> Result<oneshot::Receiver<EditResult>, ApiError> {
        let mut waiting = self.waiting.borrow_mut();
        let weight = |other: &Waiting| 1 + other.ask.edits.len() / EDITS_PER_WEIGHT;
        let of_tenant = waiting.iter().filter(|other| other.ask.tenant == ask.tenant).map(weight);
        if of_tenant.sum::<usize>() >= TENANT_WEIGHT_MAX || waiting.iter().map(weight).sum::<usize>() >= WEIGHT_MAX {
            return Err(ApiError::overloaded("Nothing was changed: too many edits of users and rules are waiting"));
        }
        let (reply, result) = oneshot::channel();
        waiting.push_back(Waiting { ask, since: Instant::now(), reply });
        self.arrival.notify();
        Ok(result)
    }

    /// The oldest request of any tenant but these.
    pub(super) fn pop_except(&self, busy: &[TenantId]) -> Option<Waiting> {
        let mut waiting = self.waiting.borrow_mut();
        let at = waiting.iter().position(|next| !busy.contains(&next.ask.tenant))?;
        waiting.remove(at)
    }

    /// Waits for a new request, until `until` at most.
    pub(super) async fn wait(&self, until: Instant) {
        rt::timeout(until.saturating_duration_since(Instant::now()), self.arrival.wait()).await;
    }
}

#[cfg(test)]
mod tests {
    use queen_auth::Edit;

    use super::*;

    #[test]
    fn a_tenant_gets_its_share_of_the_queue_and_large_requests_count_for_more() {
        let queue = EditQueue::default();
        let taken = |tenant, edits| {
            let edits = vec![Edit::AddUser(String::new()); edits];
            let (tenant, by_operator) = (TenantId([tenant; 16]), false);
            let ask = || EditAsk { tenant, by_operator, is_all_or_nothing: false, edits: edits.clone() };
            (0..WEIGHT_MAX).take_while(|_| queue.push(ask()).is_ok()).count()
        };
        assert_eq!([taken(1, 1), taken(2, 10_000), taken(3, 1), taken(4, 1), taken(5, 1)], [256, 3, 256, 209, 0]);
    }
}
