//! A wake-up from one task to another on the same executor.

use std::{
    cell::{Cell, RefCell},
    task::{Context, Poll, Waker},
};

/// Lets one task wait until another one signals a change. Notifications that come before the wait are kept, as one.
///
/// Only one task can wait at a time: the last one that polled is woken.
#[derive(Default)]
pub struct Notify {
    notified: Cell<bool>,
    waker: RefCell<Option<Waker>>,
}

impl Notify {
    /// Wakes the task that waits, or lets the next wait return at once.
    pub fn notify(&self) {
        if self.notified.replace(true) {
            return;
        }
        let waker = self.waker.borrow_mut().take();
        if let Some(waker) = waker {
            waker.wake();
        }
    }

    /// Ready once after one or several notifications.
    pub fn poll_wait(&self, cx: &mut Context<'_>) -> Poll<()> {
        if self.notified.replace(false) {
            return Poll::Ready(());
        }
        let mut waker = self.waker.borrow_mut();
        if !waker.as_ref().is_some_and(|known| known.will_wake(cx.waker())) {
            *waker = Some(cx.waker().clone());
        }
        Poll::Pending
    }

    /// Waits for a notification.
    pub async fn wait(&self) {
        std::future::poll_fn(|cx| self.poll_wait(cx)).await;
    }
}
