//! The polls that have kept an executor from its other tasks, by thread and by the task's name.
//!
//! Their time is the thread's CPU time, so a task is not blamed for a core that the kernel took away.

use std::{
    cell::{Cell, RefCell},
    sync::{
        OnceLock,
        atomic::{AtomicU64, AtomicUsize, Ordering::Relaxed},
    },
    thread,
    time::{Duration, Instant},
};

use crate::{executor::cpu_time, helper::is_helper};

const LOG_TARGET: &str = "queen_data::shard::metrics";

/// Polls below both of these are not recorded. Reading the CPU clock is a system call, so a poll starts from a reading that
/// may be this old. One that has lost its core may therefore seem longer by that much.
const NOTABLE: Duration = Duration::from_micros(500);
const NOTABLE_UNITS: u64 = 2 * queen_coop::BUDGET_UNITS as u64;

const LONG: Duration = Duration::from_millis(2);
const STALL: Duration = Duration::from_millis(5);

/// Further pairs of a thread and a name count only in [`stalls_here`].
const LISTED_MAX: usize = 1024;

/// Only ever appended to, so that no executor needs a lock.
static LISTED: [OnceLock<&LongPolls>; LISTED_MAX] = [const { OnceLock::new() }; LISTED_MAX];
static NEXT_LISTED: AtomicUsize = AtomicUsize::new(0);

thread_local! {
    static HERE: RefCell<Vec<&'static LongPolls>> = const { RefCell::new(Vec::new()) };
    static STOPWATCH: Cell<Stopwatch> = Cell::new(Stopwatch::start(Instant::now()));
}

/// The long polls of one thread's tasks of one name, since the start.
#[derive(Debug, Default)]
pub struct LongPolls {
    /// The name of the executor's thread.
    pub thread: String,
    /// See [`name_task`](crate::name_task).
    pub task: &'static str,
    /// The polls of 2 ms or more.
    pub long: AtomicU64,
    /// The polls of 5 ms or more.
    pub stalls: AtomicU64,
    /// The most time that one has taken.
    pub longest_us: AtomicU64,
    /// The most [units](queen_coop) that one has spent.
    pub largest_units: AtomicU64,
}

/// Those of all executors of the process.
pub fn long_polls() -> impl Iterator<Item = &'static LongPolls> {
    LISTED.iter().filter_map(|listed| listed.get().copied())
}

/// The stalls of this thread: how many, and the microseconds of the longest.
#[must_use]
pub fn stalls_here() -> (u64, u64) {
    HERE.with_borrow(|here| {
        let tasks = here.iter().map(|polls| (polls.stalls.load(Relaxed), polls.longest_us.load(Relaxed)));
        tasks.filter(|(stalls, _)| *stalls > 0).fold((0, 0), |all, task| (all.0 + task.0, all.1.max(task.1)))
    })
}

/// Times polls. Each starts where the one before has ended, which saves a reading of the clock.
#[derive(Clone, Copy)]
struct Stopwatch {
    started: Instant,
    /// The last reading of the CPU clock, and until when it will do.
    cpu_time: Duration,
    until: Instant,
}

impl Stopwatch {
    fn start(now: Instant) -> Self {
        Self { started: now, cpu_time: cpu_time(), until: now + NOTABLE }
    }
}

/// Says that the time up to now does not belong to the next poll.
pub(crate) fn restart_stopwatch(now: Instant) {
    let before = STOPWATCH.get();
    STOPWATCH.set(if now < before.until { Stopwatch { started: now, ..before } } else { Stopwatch::start(now) });
}

/// When the current poll began. That costs no reading of the clock, and is at most a budget of CPU time ago.
#[must_use]
pub fn poll_started() -> Instant {
    STOPWATCH.get().started
}

/// Ends the time of a poll.
pub(crate) fn lap(task: &'static str, units: u64) {
    let (before, now) = (STOPWATCH.get(), Instant::now());
    if now < before.until && units < NOTABLE_UNITS {
        return STOPWATCH.set(Stopwatch { started: now, ..before });
    }
    STOPWATCH.set(Stopwatch::start(now));
    let took = (now - before.started).min(STOPWATCH.get().cpu_time.saturating_sub(before.cpu_time));
    // Nobody waits for the executor of a helper thread.
    if (took >= NOTABLE || units >= NOTABLE_UNITS) && !is_helper() {
        record(short_name(task), took, units);
    }
}

#[cold]
fn record(task: &'static str, took: Duration, units: u64) {
    let known = HERE.with_borrow(|here| here.iter().copied().find(|polls| polls.task == task));
    let (polls, took_us) = (known.unwrap_or_else(|| list(task)), took.as_micros() as u64);
    polls.longest_us.fetch_max(took_us, Relaxed);
    polls.largest_units.fetch_max(units, Relaxed);
    polls.long.fetch_add((took >= LONG).into(), Relaxed);
    // Ever more rarely, or a client could fill the log.
    if took >= STALL && (polls.stalls.fetch_add(1, Relaxed) + 1).is_power_of_two() {
        tracing::warn!(target: LOG_TARGET, route = task, took_us, "request stalled its shard for more than 5 ms");
    }
}

fn list(task: &'static str) -> &'static LongPolls {
    let thread = thread::current().name().unwrap_or_default().to_owned();
    let polls: &LongPolls = Box::leak(Box::new(LongPolls { thread, task, ..LongPolls::default() }));
    HERE.with_borrow_mut(|here| here.push(polls));
    if let Some(free) = LISTED.get(NEXT_LISTED.fetch_add(1, Relaxed)) {
        free.get_or_init(|| polls);
    }
    polls
}

/// `data::pump::run` for `queen_data::pump::run<T>::{{closure}}`.
fn short_name(task: &str) -> &str {
    let path = task.trim_start_matches('<').trim_start_matches("queen_");
    let path = path.split(" as ").next().unwrap_or(path);
    path.split(['<', '{']).next().unwrap_or(path).trim_end_matches(':')
}
