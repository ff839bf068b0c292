//! The budget of work after which a task or a helper thread lets others run.
//!
//! Work is counted in *units* of about a microsecond: a row, a delivery, or a KiB. Counting needs no clock, so pure crates
//! can do it, and tests can assert on it. What happens once the budget is spent depends on where the code runs:
//!
//! | where | [`spend`] |
//! |---|---|
//! | in a task | only counts. The task asks [`is_spent`], and yields |
//! | in a task's sliced work | pauses the task, as an `.await` would |
//! | on a helper thread | offers the core to other threads |
//! | anywhere else | has no effect |
//!
//! So never spend while you hold a lock, or a borrow of a thread-local.

use std::cell::Cell;

/// The units of one poll of a task.
pub const BUDGET_UNITS: usize = 200;

/// The bytes that make a unit.
pub const UNIT_BYTES: usize = 1024;

/// Long runs of bytes are worked on in steps of this size.
pub const STEP_BYTES: usize = 64 * UNIT_BYTES;

// What uses these is not `#[inline]`: without link-time optimisation, another crate needs several calls to reach them.
thread_local! {
    static LEFT_BYTES: Cell<i64> = const { Cell::new(i64::MAX) };
    static PAUSE: Cell<Pause> = const { Cell::new(Pause { call: None, is_allowed: false }) };
}

/// Counts units of work, and may pause.
#[inline]
pub fn spend(units: usize) {
    spend_bytes(units * UNIT_BYTES);
}

/// Counts the work on this many bytes, and may pause.
pub fn spend_bytes(bytes: usize) {
    let left_bytes = LEFT_BYTES.get() - bytes as i64;
    LEFT_BYTES.set(left_bytes);
    if left_bytes <= 0 {
        pause();
    }
}

/// The same for bytes that pass SHA-256, which is slow on a CPU without instructions for it.
#[inline]
pub fn spend_hashed(bytes: usize) {
    spend_bytes(4 * bytes);
}

#[cold]
fn pause() {
    if let Pause { call: Some(call), is_allowed: true } = PAUSE.get() {
        call();
    }
}

/// Whether it is time to let others run.
#[must_use]
pub fn is_spent() -> bool {
    LEFT_BYTES.get() <= 0
}

/// Runs `work` without a pause, whatever it spends.
#[inline]
pub fn unpaused<T>(work: impl FnOnce() -> T) -> T {
    allowing(false, work)
}

/// Lets a part of [`unpaused`] work pause again. Treat the call like an `.await`: hold no borrow of what other tasks use.
/// `Send` keeps `work` itself away from that.
#[inline]
pub fn pausable<T>(work: impl FnOnce() -> T + Send) -> T {
    allowing(true, work)
}

#[inline]
fn allowing<T>(is_allowed: bool, work: impl FnOnce() -> T) -> T {
    let before = allow(is_allowed);
    let output = work();
    allow(before);
    output
}

fn allow(is_allowed: bool) -> bool {
    PAUSE.replace(Pause { is_allowed, ..PAUSE.get() }).is_allowed
}

/// `Vec::extend_from_slice` that spends as it copies.
#[inline]
pub fn append(buffer: &mut Vec<u8>, bytes: &[u8]) {
    reserve(buffer, bytes.len());
    if bytes.len() > STEP_BYTES {
        return append_in_steps(buffer, bytes);
    }
    buffer.extend_from_slice(bytes);
    spend_bytes(bytes.len());
}

#[cold]
fn append_in_steps(buffer: &mut Vec<u8>, bytes: &[u8]) {
    for step in bytes.chunks(STEP_BYTES) {
        buffer.extend_from_slice(step);
        spend_bytes(step.len());
    }
}

/// `to_vec` that spends as it copies.
#[must_use]
pub fn copy(bytes: &[u8]) -> Vec<u8> {
    let mut copy = Vec::with_capacity(bytes.len());
    append(&mut copy, bytes);
    copy
}

/// `Vec::reserve` that spends as it moves a large buffer.
#[inline]
pub fn reserve(buffer: &mut Vec<u8>, more_bytes: usize) {
    if more_bytes > buffer.capacity() - buffer.len() {
        grow(buffer, (buffer.len() + more_bytes).max(2 * buffer.capacity()));
    }
}

/// Gives a buffer a larger capacity, and spends as it moves a large one.
pub fn grow(buffer: &mut Vec<u8>, capacity: usize) {
    if buffer.len() <= STEP_BYTES {
        return buffer.reserve_exact(capacity - buffer.len());
    }
    let old = std::mem::replace(buffer, Vec::with_capacity(capacity));
    append(buffer, &old);
}

/// `Vec::push` that spends as it moves a large list.
#[inline]
pub fn push<T>(list: &mut Vec<T>, item: T) {
    if list.len() == list.capacity() && size_of_val(&list[..]) > STEP_BYTES {
        let old = std::mem::replace(list, Vec::with_capacity(2 * list.len()));
        list.extend(old.into_iter().inspect(|_| spend_bytes(size_of::<T>())));
    }
    list.push(item);
}

/// `sort_unstable_by` that spends as it compares.
pub fn sort<T>(items: &mut [T], compare: impl Fn(&T, &T) -> std::cmp::Ordering) {
    items.sort_unstable_by(|a, b| {
        spend_bytes(size_of::<T>());
        compare(a, b)
    });
}

/// Drops items one by one, for a unit each.
pub fn drop_all(items: impl IntoIterator) {
    items.into_iter().for_each(|_| spend(1));
}

/// For runtimes and tests: gives this thread a new budget.
pub fn refill(units: usize) {
    LEFT_BYTES.set((units * UNIT_BYTES) as i64);
}

/// For runtimes and tests: what is left of the budget. It is negative if more was spent.
#[must_use]
pub fn left_units() -> i64 {
    LEFT_BYTES.get() / UNIT_BYTES as i64
}

/// How a thread pauses. By default it does not.
#[derive(Clone, Copy, Default)]
pub struct Pause {
    call: Option<fn()>,
    is_allowed: bool,
}

impl Pause {
    /// By a call that returns with a [new budget](refill).
    #[must_use]
    pub fn by(call: fn()) -> Self {
        Self { call: Some(call), is_allowed: true }
    }

    /// For runtimes and tests: makes this thread pause in this way, and returns the way before.
    pub fn install(self) -> Self {
        PAUSE.replace(self)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pauses_in(work: impl FnOnce()) -> usize {
        thread_local!(static PAUSES: Cell<usize> = const { Cell::new(0) });
        let count = || {
            PAUSES.set(PAUSES.get() + 1);
            refill(64);
        };
        Pause::by(count).install();
        refill(64);
        work();
        PAUSES.take()
    }

    #[test]
    fn work_pauses_once_for_each_budget() {
        assert_eq!(pauses_in(|| drop_all(0..63)), 0);
        assert_eq!(pauses_in(|| drop_all(0..640)), 10);
    }

    #[test]
    fn unpaused_work_pauses_only_in_its_pausable_parts() {
        let work = || {
            pausable(|| drop_all(0..128));
            drop_all(0..640);
        };
        assert_eq!(pauses_in(|| unpaused(work)), 2);
        assert!(is_spent());
    }

    #[test]
    fn a_buffer_that_grows_pays_for_its_move_and_keeps_its_bytes() {
        let bytes = Vec::from_iter((0..3 * STEP_BYTES).map(|at| (at % 251) as u8));
        let mut buffer = bytes.clone();
        assert_eq!(pauses_in(|| append(&mut buffer, &bytes)), 6);
        assert_eq!(buffer, bytes.repeat(2));
    }
}
