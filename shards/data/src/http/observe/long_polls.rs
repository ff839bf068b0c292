//! The families of the polls that have held up an executor.

use std::sync::atomic::Ordering::Relaxed;

use queen_runtime::{self as rt, LongPolls};

use super::exposition::{Page, kind_of};

pub(super) fn write_families(page: &mut Page) {
    let mut family = |name: &str, help: &str, of: fn(&LongPolls) -> f64| {
        page.family(name, kind_of(name), help);
        for polls in rt::long_polls() {
            page.sample(name, &[("thread", &polls.thread), ("task", &polls.task)], of(polls));
        }
    };
    family("queen_task_stalls_total", "Times that a task took 5 ms of CPU without yielding.", |polls| {
        polls.stalls.load(Relaxed) as f64
    });
    family("queen_task_long_polls_total", "Times that a task took 2 ms of CPU without yielding.", |polls| {
        polls.long.load(Relaxed) as f64
    });
    family("queen_task_longest_poll_seconds", "The most CPU time that a task took without yielding.", |polls| {
        polls.longest_us.load(Relaxed) as f64 / 1e6
    });
    family(
        "queen_task_largest_poll_units",
        "The most work that a task did without yielding, in rows or KiB.",
        |polls| polls.largest_units.load(Relaxed) as f64,
    );
}
