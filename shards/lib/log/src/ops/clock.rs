//! An estimate of the store's time, and what to do when the store's clock is set back.
//!
//! The store reports its time with most outcomes. It has read the time at some moment between the request and the
//! arrival of the answer. From then on, the node's own monotonic clock advances the estimate, starting from the
//! earliest possible value. So everything that is derived from it (a lease has expired, a delay is over) may come late
//! by a round trip, but never early.
//!
//! A reading that is earlier than the estimate either arrived slowly, or the store's clock was set back. If even the
//! latest time that the reading can stand for is earlier, the clock was set back, and the reading replaces the estimate
//! at once.

use queen_model::store::JobId;

/// Without a reading for this long, the store is asked for its time explicitly: its clock may have been set.
const READING_MAX_AGE_US: u64 = 10_000_000;

/// The estimate of the store's time.
#[derive(Debug, Default)]
pub(crate) struct StoreClock {
    /// The reading that the estimate is based on.
    reading: Option<Reading>,
    /// When the last reading arrived.
    last_reading_us: u64,
    /// The latest job that has brought one.
    read_by: JobId,
    /// Whether the request for the first reading is in flight.
    is_requested: bool,
}

/// How far the store's clock is ahead of the node's monotonic one.
#[derive(Debug, Clone, Copy)]
struct Reading {
    least_us: i64,
    most_us: i64,
    arrived_us: u64,
}

impl StoreClock {
    /// Takes a reading that was requested and arrived at these times. If the store's clock was set back since the last
    /// one, returns by how much at most.
    pub(crate) fn read(&mut self, store_us: i64, asked_us: u64, arrived_us: u64) -> Option<i64> {
        self.last_reading_us = arrived_us;
        let ahead_of = |mono_us: u64| store_us - mono_us.cast_signed();
        let reading = Reading { least_us: ahead_of(arrived_us), most_us: ahead_of(asked_us), arrived_us };
        let Some(known) = self.reading else {
            self.reading = Some(reading);
            return None;
        };
        if asked_us < known.arrived_us {
            // It may have been taken before the known one.
            return None;
        }
        let is_set_back = reading.most_us < known.least_us;
        if is_set_back || reading.least_us >= known.least_us {
            self.reading = Some(reading);
        }
        is_set_back.then(|| known.most_us - reading.least_us)
    }

    /// Whether there has been a reading.
    pub(crate) fn is_known(&self) -> bool {
        self.reading.is_some()
    }

    /// Notes that the first reading is requested. Returns `false` if that request is in flight already.
    pub(crate) fn begin_request(&mut self) -> bool {
        !std::mem::replace(&mut self.is_requested, true)
    }

    pub(crate) fn end_request(&mut self) {
        self.is_requested = false;
    }

    pub(crate) fn is_requested(&self) -> bool {
        self.is_requested
    }

    /// Whether the last reading is too old.
    pub(crate) fn is_old(&self, mono_us: u64) -> bool {
        mono_us > self.last_reading_us + READING_MAX_AGE_US
    }

    pub(crate) fn note_read_by(&mut self, job: JobId) {
        self.read_by = self.read_by.max(job);
    }

    /// Whether this job or a later one has brought a reading.
    pub(crate) fn was_read_since(&self, job: JobId) -> bool {
        self.read_by >= job
    }

    /// The earliest possible store time; 0 before the first reading.
    pub(crate) fn now_us(&self, mono_us: u64) -> i64 {
        self.reading.map_or(0, |reading| reading.least_us + mono_us.cast_signed())
    }

    /// The latest possible store time.
    pub(crate) fn latest_us(&self, mono_us: u64) -> i64 {
        self.reading.map_or(i64::MAX, |reading| reading.most_us + mono_us.cast_signed())
    }

    /// The monotonic time at which the store's time has certainly reached `store_us`.
    pub(crate) fn mono_of(&self, store_us: i64, mono_us: u64) -> u64 {
        mono_us + u64::try_from(store_us - self.now_us(mono_us)).unwrap_or(0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_estimate_follows_the_fastest_reading() {
        let mut clock = StoreClock::default();
        clock.read(1_000, 0, 10);
        clock.read(1_050, 20, 100);
        assert_eq!(clock.now_us(100), 1_090, "the second reading took longer to arrive");
        clock.read(1_200, 105, 110);
        assert_eq!(clock.now_us(110), 1_200);
        assert_eq!(clock.mono_of(1_300, 110), 210);
        assert_eq!(clock.mono_of(1_000, 110), 110);
    }

    /// If the earlier reading were ignored, new leases would expire at once.
    #[test]
    fn a_clock_that_was_set_back_counts_at_once() {
        let mut clock = StoreClock::default();
        clock.read(1_000_000, 0, 10);
        assert_eq!(clock.read(940_100, 90, 120), Some(60_020), "the most that is possible, given when both were taken");
        assert_eq!(clock.now_us(120), 940_100);
        // This one was requested before that one arrived, so it may have been taken before the clock was set back.
        assert_eq!(clock.read(1_000_110, 100, 130), None);
        assert_eq!(clock.now_us(130), 940_110);
        assert_eq!(clock.read(1_000_150, 140, 150), None, "a step forward");
        assert_eq!(clock.now_us(150), 1_000_150);
    }
}
