//! Durable subscriptions whose queues could not be created, because the store was unavailable.
//!
//! They are confirmed and live, and become durable once it is back. A refusal would not do: a linked broker cannot be told of one.

use std::{cell::RefCell, collections::HashMap, rc::Rc, sync::Arc};

use queen_coop as coop;
use queen_model::request::Failure;
use queen_rembus::router::Subscription;
use queen_runtime as rt;

use super::{super::Rembus, catalog::QueueName};

/// By subscriber and queue. The router's limit on subscriptions bounds them, since those that have ended are dropped.
#[derive(Default)]
pub(super) struct Postponed(RefCell<HashMap<(Arc<str>, QueueName), Subscription>>);

impl Postponed {
    pub(super) fn add(&self, name: &Arc<str>, queue: &QueueName, subscription: &Subscription) {
        self.0.borrow_mut().insert((Arc::clone(name), queue.clone()), subscription.clone());
    }

    pub(super) fn remove(&self, name: &Arc<str>, queue: &QueueName) -> Option<Subscription> {
        self.0.borrow_mut().remove(&(Arc::clone(name), queue.clone()))
    }

    fn keys(&self) -> Vec<(Arc<str>, QueueName)> {
        self.0.borrow().keys().cloned().collect()
    }

    fn has(&self, key: &(Arc<str>, QueueName)) -> bool {
        self.0.borrow().contains_key(key)
    }
}

impl Rembus {
    /// Prepares the postponed subscriptions, until the store fails again.
    pub(super) async fn prepare_postponed(self: &Rc<Self>) {
        let (postponed, mut has_store) = (&self.hub().queues.postponed, true);
        for key @ (name, queue) in &postponed.keys() {
            let is_wanted = || self.hub().router.borrow().has_subscribed(name, &queue.1);
            if has_store && is_wanted() && postponed.has(key) {
                has_store = !self.make_queue(queue).await.is_err_and(|failure| is_passing(&failure));
            }
            // The subscriber may have changed its mind while the queue was being created.
            if (has_store || !is_wanted())
                && let Some(subscription) = postponed.remove(name, queue).filter(|_| is_wanted())
            {
                self.prepare_one(queue, &subscription).await;
                self.apply_outputs();
            }
            coop::spend(1);
            rt::yield_if_spent().await;
        }
    }
}

/// Whether trying again may help.
pub(super) fn is_passing(failure: &Failure) -> bool {
    matches!(failure, Failure::Unavailable(_) | Failure::Overloaded)
}
