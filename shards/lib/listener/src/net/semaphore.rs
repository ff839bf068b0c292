//! A limit on how many tasks of an executor do something at a time. The others wait in the order of their arrival.

use std::{
    cell::{Cell, RefCell},
    collections::BTreeMap,
    future::poll_fn,
    ops::Deref,
    task::{Context, Poll, Waker},
};

/// Hands out a limited number of permits to the tasks of one executor.
pub struct Semaphore {
    free: Cell<usize>,
    next_ticket: Cell<u64>,
    waiting: RefCell<BTreeMap<u64, Waker>>,
}

/// A permit, or a place among those who wait for one. Dropping it gives up either.
pub struct Permit<S: Deref<Target = Semaphore>> {
    semaphore: S,
    ticket: Option<u64>,
}

impl Semaphore {
    /// A semaphore with this many free permits.
    pub fn new(permits: usize) -> Self {
        Self { free: Cell::new(permits), next_ticket: Cell::new(0), waiting: RefCell::default() }
    }

    /// Waits for a permit, behind those who wait already.
    pub async fn acquire(&self) -> Permit<&Self> {
        let permit = Permit::request(self);
        poll_fn(|cx| permit.poll_granted(cx)).await;
        permit
    }
}

impl<S: Deref<Target = Semaphore>> Permit<S> {
    /// Takes a free permit, or else a place behind those who wait.
    pub fn request(semaphore: S) -> Self {
        if let Some(free) = semaphore.free.get().checked_sub(1) {
            semaphore.free.set(free);
            return Self { semaphore, ticket: None };
        }
        let ticket = semaphore.next_ticket.replace(semaphore.next_ticket.get() + 1);
        semaphore.waiting.borrow_mut().insert(ticket, Waker::noop().clone());
        Self { semaphore, ticket: Some(ticket) }
    }

    /// Whether it was requested from this semaphore.
    pub fn is_from(&self, semaphore: &Semaphore) -> bool {
        std::ptr::eq(&raw const *self.semaphore, semaphore)
    }

    /// Whether its wait is over.
    pub fn is_granted(&self) -> bool {
        self.ticket.is_none_or(|ticket| !self.semaphore.waiting.borrow().contains_key(&ticket))
    }

    /// Ready once it is.
    pub fn poll_granted(&self, cx: &Context<'_>) -> Poll<()> {
        let mut waiting = self.semaphore.waiting.borrow_mut();
        let Some(waker) = self.ticket.and_then(|ticket| waiting.get_mut(&ticket)) else { return Poll::Ready(()) };
        waker.clone_from(cx.waker());
        Poll::Pending
    }
}

impl<S: Deref<Target = Semaphore>> Drop for Permit<S> {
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
