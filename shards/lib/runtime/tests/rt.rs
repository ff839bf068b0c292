//! The runtime: executors, deadlines, sockets and the reserved port.

use queen_runtime::{ExecutorOptions, RingForm};

#[path = "rt/budget.rs"]
mod budget;
#[path = "rt/cases.rs"]
mod cases;

const OPTIONS: ExecutorOptions = ExecutorOptions {
    cpu: None,
    spin: std::time::Duration::ZERO,
    busy_spin: std::time::Duration::ZERO,
    driver: None,
    ring: RingForm::Newest,
    counts_iowait: false,
};
