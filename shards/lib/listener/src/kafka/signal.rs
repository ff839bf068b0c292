//! Lets any thread wake one task.

use std::{
    future::poll_fn,
    sync::atomic::{AtomicBool, Ordering},
    task::Poll,
};

use futures_util::task::AtomicWaker;

#[derive(Debug, Default)]
pub(super) struct Signal {
    is_raised: AtomicBool,
    task: AtomicWaker,
}

impl Signal {
    pub(super) fn raise(&self) {
        self.is_raised.store(true, Ordering::Release);
        self.task.wake();
    }

    /// Waits until it is raised, and lowers it.
    pub(super) async fn wait(&self) {
        poll_fn(|cx| {
            self.task.register(cx.waker());
            if self.is_raised.swap(false, Ordering::AcqRel) { Poll::Ready(()) } else { Poll::Pending }
        })
        .await;
    }
}
