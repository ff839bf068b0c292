//! Divides the work of a background thread into short bursts, with a sleep as long after each.
//!
//! The scheduler then gives the thread's core to a shard that wakes up. Neither yielding nor a low priority does that.

use std::{
    thread,
    time::{Duration, Instant},
};

const BURST: Duration = Duration::from_micros(100);

/// Longer work has been waiting for something, as a rule.
const SLEEP_MAX: Duration = Duration::from_millis(1);

/// Knows for how long a thread has worked since it last slept.
#[derive(Debug)]
pub struct Bursts {
    awake_since: Instant,
}

impl Bursts {
    /// For a thread that has just come back from a sleep or from the database.
    pub fn begin() -> Self {
        Self { awake_since: Instant::now() }
    }

    /// Sleeps if the burst is over.
    pub fn pause(&mut self) {
        let worked = self.awake_since.elapsed();
        if worked >= BURST {
            thread::sleep(worked.min(SLEEP_MAX));
            *self = Self::begin();
        }
    }
}
