//! The runtime on epoll.

// glommio has no driver for epoll.
#![cfg(not(feature = "glommio"))]

use queen_runtime::{Driver, ExecutorOptions, RingForm};

#[path = "rt/cases.rs"]
mod cases;

const OPTIONS: ExecutorOptions = ExecutorOptions {
    cpu: None,
    spin: std::time::Duration::ZERO,
    busy_spin: std::time::Duration::ZERO,
    driver: Some(Driver::Epoll),
    ring: RingForm::Newest,
    counts_iowait: false,
};
