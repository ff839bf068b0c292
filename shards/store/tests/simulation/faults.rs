//! Decides what goes wrong with each call of a broker.
//!
//! Most calls only find that there is nothing to do. So the chance of a fault grows with the time between calls of one kind,
//! and a rare write is hit as often as a frequent read.

use std::{
    collections::HashMap,
    hash::Hash,
    mem::{Discriminant, discriminant},
    ops::RangeInclusive,
    time::Duration,
};

use queen_storage::{job::Job, queries::AnyMaintenance, tier::owner_file};
use queen_testing::Random;

use crate::{broker::Call, bucket::Request};

/// Longer than any lease, and often than an unfinished upload is remembered.
const PAUSE_MS: RangeInclusive<u64> = 16_000..=60_000;

/// A call that follows a longer gap is no more likely to be hit.
const GAP_MAX: Duration = Duration::from_secs(40);

/// What becomes of a call.
#[derive(Clone, Copy, Debug)]
pub enum Fate {
    /// It takes effect after one time, and its answer takes the other.
    Succeeds(Duration, Duration),
    /// Its caller learns of the failure after some time. It may take effect all the same, before that or later.
    Fails { after: Duration, applied_after: Option<Duration> },
}

/// What befalls a call, or the broker that makes it.
#[derive(Clone, Copy, Debug)]
pub enum Fault {
    Call(Fate),
    Crash { is_sent: bool, down_time: Duration },
    Pause { is_sent: bool, time: Duration },
    BucketOutage(Duration),
}

#[derive(PartialEq, Eq, Hash)]
enum Kind {
    Replacement { is_claimed: bool },
    Maintenance(Discriminant<AnyMaintenance>),
    OtherJob(Discriminant<Job>),
    Upload,
    Commit,
    OtherRequest(Discriminant<Request>),
}

pub struct Faults {
    /// Each kind of call is hit about once in this time.
    period: Duration,
    /// The time of the last call, and the moving average of the gaps.
    gaps: HashMap<Kind, (Duration, Duration)>,
}

impl Faults {
    pub fn new(random: &mut Random) -> Self {
        Self { period: Duration::from_secs(random.pick(&[40, 80, 160])), gaps: HashMap::new() }
    }

    pub fn draw(&mut self, call: &Call, now: Duration, random: &mut Random) -> Option<Fault> {
        let kind = match call {
            Call::Sleep(..) => return None,
            Call::Commit(..) => Kind::Commit,
            Call::Query(Job::Maintenance(AnyMaintenance::ReplaceSegments(query)), _) => {
                Kind::Replacement { is_claimed: query.claim.is_some() }
            }
            Call::Query(Job::Maintenance(query), _) => Kind::Maintenance(discriminant(query)),
            Call::Query(job, _) => Kind::OtherJob(discriminant(job)),
            Call::Bucket(Request::Put(name, _), _) if name != owner_file::NAME => Kind::Upload,
            Call::Bucket(request, _) => Kind::OtherRequest(discriminant(request)),
        };
        // These are the calls that can lose data.
        let weight = if matches!(kind, Kind::Replacement { .. } | Kind::Upload | Kind::Commit) { 3 } else { 1 };
        let (last, gap) = self.gaps.entry(kind).or_default();
        (*gap, *last) = ((*gap * 3 + GAP_MAX.min(now - *last)) / 4, now);
        if random.below(self.period.as_micros()) >= weight * gap.as_micros() {
            return None;
        }
        let slow_ms = if random.one_in(4) { 20_000 } else { 3000 };
        let late_ms = if matches!(call, Call::Bucket(..)) { 50_000 } else { slow_ms };
        let (quick, slow, late) = (millis(random, 1..=5), millis(random, 1..=slow_ms), millis(random, 1..=late_ms));
        let is_sent = random.one_in(2);
        Some(match random.below(100) {
            0..20 => Fault::Call(Fate::Succeeds(slow, quick)),
            20..40 => Fault::Call(Fate::Succeeds(quick, slow)),
            40..52 => Fault::Call(Fate::Fails { after: quick, applied_after: None }),
            52..58 => Fault::Call(Fate::Fails { after: slow, applied_after: None }),
            58..74 => Fault::Call(Fate::Fails { after: quick * 2, applied_after: Some(quick) }),
            74..86 => Fault::Call(Fate::Fails { after: slow, applied_after: Some(late) }),
            86..91 => Fault::Crash { is_sent, down_time: slow },
            91..98 => Fault::Pause { is_sent, time: millis(random, PAUSE_MS) },
            _ => Fault::BucketOutage(millis(random, 1000..=20_000)),
        })
    }
}

pub fn millis(random: &mut Random, range: RangeInclusive<u64>) -> Duration {
    Duration::from_millis(random.within(range))
}
