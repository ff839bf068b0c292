//! Runs the role's turns on a stack of their own, so that a turn pauses wherever it has spent its [budget](queen_coop).
//!
//! No other task has the role's state. PostgreSQL's tasks do run during a pause, and may notice a failover.

use std::{
    cell::Cell,
    future::poll_fn,
    pin::pin,
    task::{Context, Poll},
};

use queen_runtime as rt;

/// How often the turn that is running has paused.
#[derive(Default)]
pub(super) struct Pauses(Cell<u32>);

impl Pauses {
    /// Calls `step` until that returns false, or has had a whole slice. In that case another turn follows.
    pub(super) fn repeat(&self, mut step: impl FnMut() -> bool) {
        // The first pause may come at once.
        let last = self.0.get() + 2;
        while step() && self.0.get() < last {}
    }
}

/// Calls `turn` whenever the task is woken, for ever.
pub(super) async fn run(mut stack: rt::Stack, mut turn: impl FnMut(&mut Context<'_>, &Pauses)) {
    let (waker, pauses) = (poll_fn(|cx| Poll::Ready(cx.waker().clone())).await, Pauses::default());
    loop {
        let mut running = pin!(stack.run(|| turn(&mut Context::from_waker(&waker), &pauses)));
        poll_fn(|cx| {
            let polled = running.as_mut().poll(cx);
            pauses.0.update(|count| count + u32::from(polled.is_pending()));
            polled
        })
        .await;
        // A wake-up during a pause has only resumed the turn, which may have been past its source.
        let mut is_due = pauses.0.take() > 0;
        poll_fn(|_| if std::mem::replace(&mut is_due, true) { Poll::Ready(()) } else { Poll::Pending }).await;
    }
}

#[cfg(test)]
mod tests {
    use std::task::Waker;

    use queen_coop as coop;

    use super::*;

    #[test]
    fn a_turn_that_has_paused_is_followed_by_another_without_a_wake_up() {
        let (turns, steps) = (Cell::new(0), Cell::new(0));
        let mut running = pin!(run(rt::Stack::new().unwrap(), |_, pauses| {
            turns.update(|turns| turns + 1);
            pauses.repeat(|| {
                steps.update(|steps| steps + 1);
                coop::spend(1);
                steps.get() < 18
            });
        }));
        for expected in [(1, 10), (1, 15), (2, 18)] {
            coop::refill(10);
            assert!(running.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_pending());
            assert_eq!((turns.get(), steps.get()), expected);
        }
    }
}
