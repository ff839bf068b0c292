//! A limit on how many tasks of an executor do something at a time. The others wait in the order of their arrival.

use std::{
    cell::{Cell, RefCell},
    collections::BTreeMap,
    future::poll_fn,
    task::{Poll, Waker},
};

pub(super) struct Turns {
    free: Cell<usize>,
    next_ticket: Cell<u64>,
    waiting: RefCell<BTreeMap<u64, Waker>>,
}

/// A turn, or a place among those who wait for one. Dropping it gives up either.
pub(super) struct Turn<'t> {
    turns: &'t Turns,
    ticket: Option<u64>,
}

impl Turns {
    pub(super) fn new(at_a_time: usize) -> Self {
        Self { free: Cell::new(at_a_time), next_ticket: Cell::new(0), waiting: RefCell::default() }
    }

    pub(super) async fn take(&self) -> Turn<'_> {
        if let Some(free) = self.free.get().checked_sub(1) {
            self.free.set(free);
            return Turn { turns: self, ticket: None };
        }
        let ticket = self.next_ticket.replace(self.next_ticket.get() + 1);
        self.waiting.borrow_mut().insert(ticket, Waker::noop().clone());
        let turn = Turn { turns: self, ticket: Some(ticket) };
        poll_fn(|cx| match self.waiting.borrow_mut().get_mut(&ticket) {
            Some(waker) => {
                waker.clone_from(cx.waker());
                Poll::Pending
            }
            None => Poll::Ready(()),
        })
        .await;
        turn
    }
}

impl Drop for Turn<'_> {
    fn drop(&mut self) {
        let mut waiting = self.turns.waiting.borrow_mut();
        if self.ticket.is_some_and(|ticket| waiting.remove(&ticket).is_some()) {
            return;
        }
        match waiting.pop_first() {
            Some((_, waker)) => waker.wake(),
            None => self.turns.free.update(|free| free + 1),
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    #[test]
    fn a_turn_goes_to_the_first_who_still_waits_and_is_never_lost() {
        let turns = Turns::new(1);
        let first = turns.take().now_or_never().expect("it is free");
        let [mut gone, mut late, mut last] = [(); 3].map(|()| Box::pin(turns.take()));
        assert!([&mut gone, &mut late, &mut last].into_iter().all(|turn| turn.now_or_never().is_none()));
        drop((gone, first));
        assert!((&mut last).now_or_never().is_none());
        drop(late);
        assert_eq!(turns.free.get(), 0);
        drop(last.now_or_never().expect("it was passed on"));
        assert_eq!(turns.free.get(), 1);
    }
}
