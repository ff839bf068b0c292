//! How helper threads and executors share cores.
//!
//! The kernel takes a core from a busy thread only at a tick, which may be 4 ms away. So threads with long work offer
//! their core after each [budget](queen_coop). Sleeping instead would halve their speed when nobody else wants it.

use std::{
    cell::Cell,
    sync::OnceLock,
    thread,
    time::{Duration, Instant},
};

use queen_coop::{self as coop, Pause};
use rustix::{
    process::getpid,
    thread::{CpuSet, sched_getaffinity, sched_setaffinity},
};

/// A thread that keeps an offered core for longer than this makes no offers itself.
const POLITE_MAX: Duration = Duration::from_millis(1);

/// The longest time without offers after that.
const HOLD_MAX: Duration = Duration::from_millis(10);

static HELPER_CPUS: OnceLock<CpuSet> = OnceLock::new();

thread_local! {
    static IS_HELPER: Cell<bool> = const { Cell::new(false) };
    static NO_OFFER_BEFORE: Cell<Option<Instant>> = const { Cell::new(None) };
}

/// Keeps the helpers that start from now on to these CPUs. Only the first call of a process has an effect.
pub fn confine_helpers(cpus: impl IntoIterator<Item = usize>) {
    let mut set = CpuSet::new();
    cpus.into_iter().filter(|cpu| *cpu < CpuSet::MAX_CPU).for_each(|cpu| set.set(cpu));
    HELPER_CPUS.get_or_init(|| set);
}

/// Makes this thread a helper: it runs on the [helpers' CPUs](confine_helpers), and offers its core whenever it has
/// [spent](coop::spend) a budget.
pub fn become_helper() {
    // It may have inherited the core of the executor that started it.
    let cpus = HELPER_CPUS.get().copied().map_or_else(|| sched_getaffinity(Some(getpid())), Ok);
    let _placed_or_left = cpus.and_then(|cpus| sched_setaffinity(None, &cpus));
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

/// Lets threads run that wait for this core. Beside one that never does the same, this thread keeps its half of the time.
pub(crate) fn offer_core() {
    let offered = Instant::now();
    if NO_OFFER_BEFORE.get().is_some_and(|at| offered < at) {
        return;
    }
    thread::yield_now();
    let away = offered.elapsed();
    NO_OFFER_BEFORE.set((away > POLITE_MAX).then(|| offered + away + away.min(HOLD_MAX)));
}
