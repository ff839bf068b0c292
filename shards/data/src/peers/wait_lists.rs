//! Wait lists for deferred requests, one per partition.
//!
//! Only the first request of a partition finds out when the partition may be served ([`deferrals`](super::deferrals)). The others
//! follow in the order in which they arrived. The pops of a group take turns at a [`local_watch`](super::local_watch) in the same way.

use std::{
    cell::RefCell,
    collections::{HashMap, VecDeque},
    hash::Hash,
    rc::Rc,
    task::{Context, Poll, ready},
};

use queen_ids::PartitionKey;
use queen_runtime::Notify;

/// The wait lists of all partitions or groups that have waiting requests.
pub(super) struct WaitLists<K = PartitionKey>(RefCell<HashMap<K, VecDeque<Rc<Notify>>>>);

impl<K> Default for WaitLists<K> {
    fn default() -> Self {
        Self(RefCell::default())
    }
}

/// The entry of a request in a wait list. It is notified when it becomes the first.
pub(super) struct Turn(Rc<Notify>);

impl<K: Clone + Eq + Hash> WaitLists<K> {
    /// Adds an entry at the end of a list.
    pub(super) fn join(&self, key: &K) -> Turn {
        let turn = Rc::<Notify>::default();
        self.0.borrow_mut().entry(key.clone()).or_default().push_back(Rc::clone(&turn));
        Turn(turn)
    }

    /// Ready while the entry is the first.
    pub(super) fn poll_turn(&self, key: &K, turn: &Turn, cx: &mut Context<'_>) -> Poll<()> {
        loop {
            let first = self.0.borrow().get(key).and_then(|list| list.front().cloned());
            if first.is_some_and(|first| Rc::ptr_eq(&first, &turn.0)) {
                return Poll::Ready(());
            }
            ready!(turn.0.poll_wait(cx));
        }
    }

    /// Removes an entry, wherever it is in the list, and notifies the one that is the first then.
    pub(super) fn leave(&self, key: &K, turn: &Turn) {
        let mut lists = self.0.borrow_mut();
        let Some(list) = lists.get_mut(key) else { return };
        if let Some(at) = list.iter().position(|other| Rc::ptr_eq(other, &turn.0)) {
            list.remove(at);
        }
        match list.front() {
            Some(first) => first.notify(),
            None => drop(lists.remove(key)),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::task::Waker;

    use queen_ids::TenantId;

    use super::*;

    #[test]
    fn turns_come_in_order_and_skip_those_that_left() {
        let key = |partition: &str| PartitionKey {
            tenant: TenantId::DEFAULT,
            queue: "q".to_owned(),
            partition: partition.to_owned(),
        };
        let (lists, here) = (WaitLists::default(), key("here"));
        let turns = [(); 4].map(|()| lists.join(&here));
        let elsewhere = lists.join(&key("elsewhere"));
        let is_first = |turn| lists.poll_turn(&here, turn, &mut Context::from_waker(Waker::noop())).is_ready();
        let first = || turns.iter().position(&is_first);
        assert_eq!(turns.iter().filter(|turn| is_first(turn)).count(), 1);
        assert_eq!(first(), Some(0));
        lists.leave(&here, &turns[1]);
        assert_eq!(first(), Some(0));
        lists.leave(&here, &turns[0]);
        assert_eq!(first(), Some(2));
        lists.leave(&here, &turns[2]);
        assert_eq!(first(), Some(3));
        lists.leave(&here, &turns[3]);
        lists.leave(&key("elsewhere"), &elsewhere);
        assert!(lists.0.borrow().is_empty(), "empty lists are removed");
    }
}
