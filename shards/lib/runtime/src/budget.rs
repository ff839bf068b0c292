//! Gives each poll of a task its [budget](queen_coop), and knows the task that runs: its name and its tenant.

use std::{
    any::type_name,
    cell::Cell,
    future::poll_fn,
    io,
    pin::Pin,
    sync::LazyLock,
    task::{Context, Poll, ready},
};

use queen_coop as coop;

use crate::long_polls::{lap, poll_started};

/// The most that one call reads from a socket, or writes to it.
pub(crate) const TRANSFER_BYTES_MAX: usize = 256 * 1024;

/// What a system call on a socket costs besides its bytes.
const TRANSFER_UNITS: usize = 4;

thread_local! {
    static CURRENT: Cell<Label> = const { Cell::new(Label { name: "", tenant: 0 }) };
    /// The [`Direction`]s in which this poll has moved bytes.
    static TRANSFERS: Cell<u8> = const { Cell::new(0) };
}

#[derive(Clone, Copy)]
struct Label {
    name: &'static str,
    tenant: u64,
}

/// The budget of a poll. A debug build takes another from `QUEEN_TEST_BUDGET`: with 1, everything pauses wherever it can.
#[inline]
#[must_use]
pub fn budget_units() -> usize {
    static OF_TESTS: LazyLock<usize> = LazyLock::new(|| {
        let units = |text: String| text.parse().ok().filter(|units| *units > 0).expect("QUEEN_TEST_BUDGET is above 0");
        std::env::var("QUEEN_TEST_BUDGET").map_or(coop::BUDGET_UNITS, units)
    });
    if cfg!(debug_assertions) { *OF_TESTS } else { coop::BUDGET_UNITS }
}

/// The future of a task.
pub(crate) struct Budgeted<F> {
    future: F,
    label: Label,
}

impl<F> Budgeted<F> {
    pub(crate) fn new(future: F) -> Self {
        Self { future, label: Label { name: type_name::<F>(), tenant: 0 } }
    }
}

impl<F: Future> Future for Budgeted<F> {
    type Output = F::Output;

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<F::Output> {
        // SAFETY: `future` is pinned with `self`: nothing moves it, and `Self` implements neither `Drop` nor `Unpin` by
        // hand. An `async` block would need no such promise, but twice the future's memory.
        let (future, label) = unsafe {
            let Self { future, label } = self.get_unchecked_mut();
            (Pin::new_unchecked(future), label)
        };
        begin_poll(*label);
        let polled = future.poll(cx);
        *label = end_poll();
        polled
    }
}

fn begin_poll(label: Label) {
    CURRENT.set(label);
    TRANSFERS.set(0);
    coop::refill(budget_units());
}

fn end_poll() -> Label {
    let label = CURRENT.get();
    lap(label.name, coop::left_units().abs_diff(budget_units() as i64));
    label
}

/// Names the current task in the [long polls](crate::long_polls()) from now on. At first it has the name of its function.
pub fn name_task(name: &'static str) {
    CURRENT.set(Label { name, ..CURRENT.get() });
}

/// Says for whom the current task works from now on. Bulk tasks take turns by this number. At first it is 0, which stands
/// for the broker itself.
pub fn set_tenant(tenant: u64) {
    CURRENT.set(Label { tenant, ..CURRENT.get() });
}

/// The tenant of the task that runs, or that has run last.
pub(crate) fn tenant() -> u64 {
    CURRENT.get().tenant
}

/// Ready while the budget lasts. Otherwise the task has to return, and is polled again as a bulk task.
#[inline]
pub fn poll_budget(cx: &Context<'_>) -> Poll<()> {
    if !coop::is_spent() {
        return Poll::Ready(());
    }
    cx.waker().wake_by_ref();
    Poll::Pending
}

/// Lets all small tasks run if the budget is spent.
pub async fn yield_if_spent() {
    if coop::is_spent() {
        // Only once: the next poll may spend its budget on another future before it gets here.
        let mut is_first = true;
        poll_fn(|cx| if std::mem::take(&mut is_first) { poll_budget(cx) } else { Poll::Ready(()) }).await;
        halve();
    }
}

/// Drops items one by one, for a unit each, and yields whenever the budget is spent.
pub async fn drop_all(items: impl IntoIterator) {
    for item in items {
        drop(item);
        coop::spend(1);
        yield_if_spent().await;
    }
}

pub(crate) fn spend_rest() {
    coop::spend(coop::left_units().max(0) as usize + 1);
}

/// Leaves half a budget to work that goes on after a pause. Its units take longer, because its memory is new or not cached.
pub(crate) fn halve() {
    coop::refill((coop::left_units().max(0) as usize).div_ceil(2));
}

#[derive(Clone, Copy)]
pub(crate) enum Direction {
    Read = 1,
    Write = 2,
}

/// Reads or writes a socket within the budget. The first of each in a poll never waits for it, so a task that is busy with
/// something else still gets on with its socket.
#[inline]
pub(crate) fn transfer(
    direction: Direction,
    cx: &mut Context<'_>,
    call: impl FnOnce(&mut Context<'_>) -> Poll<io::Result<usize>>,
) -> Poll<io::Result<usize>> {
    if TRANSFERS.get() & direction as u8 != 0 {
        ready!(poll_budget(cx));
    }
    let bytes = ready!(call(cx))?;
    TRANSFERS.set(TRANSFERS.get() | direction as u8);
    coop::spend_bytes(TRANSFER_UNITS * coop::UNIT_BYTES + bytes);
    // Page faults can make it take many times as long as its bytes tell.
    if bytes >= coop::STEP_BYTES && poll_started().elapsed().as_micros() > coop::BUDGET_UNITS as u128 {
        spend_rest();
    }
    Poll::Ready(Ok(bytes))
}
