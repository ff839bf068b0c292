//! A limit on how many tasks of an executor do something at a time. The others wait in the order of their arrival.

use std::{
    cell::{Cell, RefCell},
    collections::BTreeMap,
    future::poll_fn,
    task::{Poll, Waker},
};

/// Hands out a limited number of permits to the tasks of one executor.
pub struct Semaphore {
    free: Cell<usize>,
    next_ticket: Cell<u64>,
    waiting: RefCell<BTreeMap<u64, Waker>>,
}

/// A permit, or a place among those who wait for one. Dropping it gives up either.
pub struct Permit<'s> {
    semaphore: &'s Semaphore,
    ticket: Option<u64>,
}

impl Semaphore {
    /// A semaphore with this many free permits.
    pub fn new(permits: usize) -> Self {
        Self { free: Cell::new(permits), next_ticket: Cell::new(0), waiting: RefCell::default() }
    }

    /// Waits for a permit, behind those who wait already.
    pub async fn acquire(&self) -> Permit<'_> {
        if let Some(free) = self.free.get().checked_sub(1) {
            self.free.set(free);
            return Permit { semaphore: self, ticket: None };
        }
        let ticket = self.next_ticket.replace(self.next_ticket.get() + 1);
        self.waiting.borrow_mut().insert(ticket, Waker::noop().clone());
        let permit = Permit { semaphore: self, ticket: Some(ticket) };
        poll_fn(|cx| match self.waiting.borrow_mut().get_mut(&ticket) {
            Some(waker) => {
                waker.clone_from(cx.waker());
                Poll::Pending
            }
            None => Poll::Ready(()),
        })
        .await;
        permit
    }
}

impl Drop for Permit<'_> {
    fn drop(&mut self) {
        let mut waiting = self.semaphore.waiting.borrow_mut();
        if self.ticket.is_some_and(|ticket| waiting.remove(&ticket).is_some()) {
            return;
        }
        match waiting.pop_first() {
            Some((_, waker)) => waker.wake(),
            None => self.semaphore.free.update(|free| free + 1),
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    #[test]
    fn a_permit_goes_to_the_first_who_still_waits_and_is_never_lost() {
        let semaphore = Semaphore::new(1);
        let first = semaphore.acquire().now_or_never().expect("it is free");
        let [mut gone, mut late, mut last] = [(); 3].map(|()| Box::pin(semaphore.acquire()));
        assert!([&mut gone, &mut late, &mut last].into_iter().all(|permit| permit.now_or_never().is_none()));
        drop(gone);
        assert!((&mut late).now_or_never().is_none());
        drop(first);
        assert!((&mut last).now_or_never().is_none());
        drop(late);
        assert_eq!(semaphore.free.get(), 0);
        drop(last.now_or_never().expect("it was passed on"));
        assert_eq!(semaphore.free.get(), 1);
    }
}
