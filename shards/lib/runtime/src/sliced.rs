//! Runs long synchronous code in slices, without rewriting it as a state machine.
//!
//! The code gets a stack of its own. Where it [spends](queen_coop::spend) the last of the budget, the thread switches back
//! to the executor's stack, and the task yields. So one parser serves a request of 100 bytes, and one of 100 MB.

use std::{
    cell::{Cell, RefCell},
    collections::VecDeque,
    future::poll_fn,
    io, ptr,
    rc::Rc,
    task::Poll,
    thread,
};

use corosensei::{Coroutine, CoroutineResult, Yielder, stack::DefaultStack};
use queen_coop::{self as coop, Pause};

use crate::{budget, notify::Notify};

/// Only the pages that are touched take memory. A guard page lies below them.
const STACK_BYTES: usize = 1024 * 1024;

/// Sliced work holds memory that no budget knows of yet. So only this many tenants have some under way, one piece each.
const RUNNING_MAX: usize = 4;

thread_local! {
    /// The way back from the stack that the thread is on.
    static YIELDER: Cell<*const Yielder<(), ()>> = const { Cell::new(ptr::null()) };
    static LINE: RefCell<Line> = RefCell::default();
}

/// Runs `work`, and lets other tasks run whenever it has spent the budget. `Send` keeps it away from what those use.
///
/// `units` is a rough estimate. Work that fits a budget runs at once. Other work waits for its tenant's earlier work, so
/// keep polling the future, or drop it. That unwinds the work from where it has paused.
pub async fn sliced<T>(units: usize, work: impl FnOnce() -> T + Send) -> T {
    sliced_in_parts(units, || coop::pausable(work)).await
}

/// The same for work that uses what other tasks use. It pauses only in its [`pausable`](coop::pausable) parts.
pub async fn sliced_in_parts<T>(units: usize, work: impl FnOnce() -> T) -> T {
    if units <= budget::budget_units() {
        return work();
    }
    let place = TicketGuard::take();
    poll_fn(|cx| place.0.admitted.poll_wait(cx)).await;
    // Without memory for a stack, the work is done in one piece.
    let Some(mut stack) = LINE.with_borrow_mut(|line| line.spare.take()).or_else(|| Stack::new().ok()) else {
        return work();
    };
    // Even the first slice is bulk work.
    budget::spend_rest();
    budget::yield_if_spent().await;
    let output = stack.run(|| coop::unpaused(work)).await;
    LINE.with_borrow_mut(|line| line.spare = Some(stack));
    output
}

/// A stack for a task that slices work all the time, on state that no other task touches.
pub struct Stack(DefaultStack);

impl Stack {
    /// Maps a stack.
    ///
    /// # Errors
    ///
    /// When `mmap` fails.
    pub fn new() -> io::Result<Self> {
        DefaultStack::new(STACK_BYTES).map(Self)
    }

    /// Runs `work`, and lets other tasks run whenever it has spent the budget.
    pub async fn run<T>(&mut self, work: impl FnOnce() -> T) -> T {
        let (mut work, mut output) = (Some(work), None);
        self.run_erased(&mut || output = work.take().map(|work| work())).await;
        output.expect("the work has ended")
    }

    async fn run_erased(&mut self, work: &mut dyn FnMut()) {
        let body = move |yielder: &Yielder<(), ()>, ()| {
            YIELDER.set(yielder);
            work();
        };
        // SAFETY: the coroutine is a local of this future, which borrows the work and the stack. So it is resumed only while
        // they are alive, and unwound before they go. Executors drop their futures, and never forget them.
        let mut coroutine = unsafe { Coroutine::with_stack_unchecked(&mut self.0, body) };
        poll_fn(|cx| {
            let _outside = Outside(Pause::by(suspend).install(), YIELDER.get());
            if coroutine.resume(()) == CoroutineResult::Return(()) {
                return Poll::Ready(());
            }
            cx.waker().wake_by_ref();
            Poll::Pending
        })
        .await;
    }
}

/// Restores how the thread pauses outside a coroutine, also after a panic in it.
struct Outside(Pause, *const Yielder<(), ()>);

impl Drop for Outside {
    fn drop(&mut self) {
        self.0.install();
        YIELDER.set(self.1);
    }
}

fn suspend() {
    let pointer = YIELDER.get();
    // SAFETY: a coroutine sets the pointer whenever it is entered, and `Outside` resets it whenever that is left. So it is
    // null, or points into the stack that this call runs on.
    if let Some(yielder) = unsafe { pointer.as_ref() }
        && !thread::panicking()
    {
        yielder.suspend(());
        YIELDER.set(pointer);
        budget::halve();
    }
}

/// The sliced work of this thread.
#[derive(Default)]
struct Line {
    running: Vec<Rc<Ticket>>,
    waiting: VecDeque<Rc<Ticket>>,
    spare: Option<Stack>,
}

struct Ticket {
    tenant: u64,
    admitted: Notify,
}

impl Line {
    /// Changes the line, and admits the first work that may run now.
    fn change(change: impl FnOnce(&mut Self)) {
        let admitted = LINE.with_borrow_mut(|line| {
            change(line);
            let Self { running, waiting, .. } = line;
            let is_free = |tenant| running.len() < RUNNING_MAX && running.iter().all(|other| other.tenant != tenant);
            let ticket = waiting.remove(waiting.iter().position(|ticket| is_free(ticket.tenant))?)?;
            running.push(Rc::clone(&ticket));
            Some(ticket)
        });
        if let Some(ticket) = admitted {
            ticket.admitted.notify();
        }
    }
}

/// A place in the [`Line`], which is given up on drop.
struct TicketGuard(Rc<Ticket>);

impl TicketGuard {
    fn take() -> Self {
        let ticket = Rc::new(Ticket { tenant: budget::tenant(), admitted: Notify::default() });
        Line::change(|line| line.waiting.push_back(Rc::clone(&ticket)));
        Self(ticket)
    }
}

impl Drop for TicketGuard {
    fn drop(&mut self) {
        Line::change(|line| {
            line.running.retain(|ticket| !Rc::ptr_eq(ticket, &self.0));
            line.waiting.retain(|ticket| !Rc::ptr_eq(ticket, &self.0));
        });
    }
}
