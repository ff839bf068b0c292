//! The runtime on the ring of older kernels.

// glommio has only one form of the ring.
#![cfg(not(feature = "glommio"))]

use queen_runtime::{ExecutorOptions, RingForm};

#[path = "rt/cases.rs"]
mod cases;

const OPTIONS: ExecutorOptions = ExecutorOptions {
    cpu: None,
    spin: std::time::Duration::ZERO,
    busy_spin: std::time::Duration::ZERO,
    driver: None,
    ring: RingForm::Interrupting,
    counts_iowait: true,
};
