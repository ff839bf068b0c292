//! How helper threads and executors share cores.
//!
//! The kernel takes a core from a busy thread only at a tick, which may be 4 ms away. So threads with long work offer
//! their core after each [budget](queen_coop). Sleeping instead would halve their speed when nobody else wants it.

use std::{
    cell::Cell,
    fs,
    sync::OnceLock,
    thread,
    time::{Duration, Instant},
};

use queen_coop::{self as coop, Pause};
use rustix::{
    process::{Pid, getpid},
    thread::{CpuSet, sched_getaffinity, sched_setaffinity},
};

/// A thread that keeps an offered core for longer than this, so many times in a row, makes no offers itself.
const POLITE_MAX: Duration = Duration::from_millis(1);
const LONG_WAITS_MAX: u8 = 3;

/// The longest time without offers after that.
const HOLD_MAX: Duration = Duration::from_millis(10);

static HELPER_CPUS: OnceLock<CpuSet> = OnceLock::new();

thread_local! {
    static IS_HELPER: Cell<bool> = const { Cell::new(false) };
    static LONG_WAITS: Cell<u8> = const { Cell::new(0) };
    static NO_OFFER_BEFORE: Cell<Option<Instant>> = const { Cell::new(None) };
}

/// Keeps to these CPUs the threads that run already, the helpers that start from now on, and the kernel's workers for rings.
/// Call it on the main thread, before any executor starts. A later call keeps the CPUs of the first.
///
/// The main thread moves there too, but keeps its affinity, which stands for that of the process.
pub fn confine_helpers(cpus: impl IntoIterator<Item = usize>) {
    let mut set = CpuSet::new();
    cpus.into_iter().filter(|cpu| *cpu < CpuSet::MAX_CPU).for_each(|cpu| set.set(cpu));
    let cpus = HELPER_CPUS.get_or_init(|| set);
    for thread in other_threads() {
        let _placed_or_left = sched_setaffinity(Some(thread), cpus);
    }
    with_cpus(cpus, || ());
}

/// All threads but the main one. Libraries start some, so only the kernel knows them all.
fn other_threads() -> Vec<Pid> {
    let tasks = fs::read_dir("/proc/self/task").into_iter().flatten().flatten();
    let threads = tasks.filter_map(|task| Pid::from_raw(task.file_name().to_str()?.parse().ok()?));
    let (main, others): (Vec<_>, Vec<_>) = threads.partition(|thread| *thread == getpid());
    // The /proc of another namespace has other ids.
    if main.is_empty() { Vec::new() } else { others }
}

/// Lets this thread use all CPUs of the process during `work`, so that a process which it starts inherits them.
pub fn with_process_cpus<T>(work: impl FnOnce() -> T) -> T {
    match sched_getaffinity(Some(getpid())) {
        Ok(cpus) => with_cpus(&cpus, work),
        Err(_) => work(),
    }
}

fn with_cpus<T>(cpus: &CpuSet, work: impl FnOnce() -> T) -> T {
    let before = sched_getaffinity(None).and_then(|before| sched_setaffinity(None, cpus).map(|()| before));
    let output = work();
    let _placed_or_left = before.and_then(|before| sched_setaffinity(None, &before));
    output
}

/// The CPUs of [`confine_helpers`], or else those of the process.
pub(crate) fn helper_cpus() -> rustix::io::Result<CpuSet> {
    HELPER_CPUS.get().copied().map_or_else(|| sched_getaffinity(Some(getpid())), Ok)
}

/// Makes this thread a helper: it runs on the [helpers' CPUs](confine_helpers), and offers its core whenever it has
/// [spent](coop::spend) a budget.
pub fn become_helper() {
    // It may have inherited the core of the executor that started it.
    let _placed_or_left = helper_cpus().and_then(|cpus| sched_setaffinity(None, &cpus));
    coop::refill(coop::BUDGET_UNITS);
    let pause = || {
        offer_core();
        coop::refill(coop::BUDGET_UNITS);
    };
    Pause::by(pause).install();
    IS_HELPER.set(true);
}

pub(crate) fn is_helper() -> bool {
    IS_HELPER.get()
}

/// The same for the helper of the executor that has started it, which may also use that one's core. On a large machine the
/// helpers' CPUs could not keep up with all shards.
pub(crate) fn become_helper_of_executor() {
    let inherited = sched_getaffinity(None);
    become_helper();
    if let (Ok(inherited), Ok(mut cpus)) = (inherited, sched_getaffinity(None)) {
        (0..CpuSet::MAX_CPU).filter(|cpu| inherited.is_set(*cpu)).for_each(|cpu| cpus.set(cpu));
        let _placed_or_left = sched_setaffinity(None, &cpus);
    }
}

/// Lets threads run that wait for this core. Beside one that never does the same, this thread keeps nearly half of the time.
pub(crate) fn offer_core() {
    let offered = Instant::now();
    if NO_OFFER_BEFORE.get().is_some_and(|at| offered < at) {
        return;
    }
    thread::yield_now();
    let away = offered.elapsed();
    NO_OFFER_BEFORE.set(hold_after(away).map(|hold| offered + away + hold));
}

/// For how long to make no offers. It is less than the wait, or two polite threads would keep each other waiting ever longer.
fn hold_after(wait: Duration) -> Option<Duration> {
    LONG_WAITS.set(if wait > POLITE_MAX { LONG_WAITS.get().saturating_add(1) } else { 0 });
    (LONG_WAITS.get() >= LONG_WAITS_MAX).then(|| (wait * 3 / 4).min(HOLD_MAX))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn polite_threads_make_offers_again_once_a_rude_one_has_gone() {
        let (tick, slice) = (Duration::from_millis(4), Duration::from_micros(200));
        assert_eq!([tick; 3].map(|wait| hold_after(wait).is_some()), [false, false, true]);
        let waits = std::iter::successors(Some(tick), |wait| Some(hold_after(*wait)? + slice));
        assert!(waits.take(20).count() < 20);
    }
}
