//! The short and the long form of a test, and the seeds of simulations.
//!
//! `./test --full` asks for the long form by giving a test its share of the time in `QUEEN_TEST_SHARE_S`, and names the
//! seed of the run in `QUEEN_TEST_SEED`.

use std::{
    env,
    ops::Range,
    thread,
    time::{Duration, Instant},
};

use crate::{Random, left_out::tell};

const SHARE: &str = "QUEEN_TEST_SHARE_S";

/// A size or a count: `short` as a rule, and `long` in `./test --full`, whose build is optimised.
pub fn short_or_long<T>(short: T, long: T) -> T {
    if setting(SHARE).is_some() { long } else { short }
}

/// How long a test may go on repeating itself. Zero in the short form.
pub fn share() -> Duration {
    Duration::from_secs(setting(SHARE).unwrap_or(0))
}

/// The numbers from 0 on: `short` many, and more until the test's [`share`] is spent.
pub fn rounds(short: u64) -> impl Iterator<Item = u64> {
    let end = Instant::now() + share();
    (0..).take_while(move |&round| round < short || Instant::now() < end)
}

/// Checks the cases of a list: all in the short form. The long form begins at a place that the seed of the run picks,
/// goes on until the test's [`share`] is spent, and says how far it came.
pub fn sample<T>(mut cases: Vec<T>, mut check: impl FnMut(T)) {
    if setting(SHARE).is_none() {
        return cases.into_iter().for_each(check);
    }
    let (count, first) = (cases.len(), Random::new(run_seed()).below(cases.len()));
    cases.rotate_left(first);
    let checked = cases.into_iter().zip(rounds(1)).map(|(case, _)| check(case)).count();
    tell("reached", &format!("{checked} of {count} cases, from number {first} on"));
}

/// The seeds of a simulation: 1 to `short`, and in the long form new ones until the test's [`share`] is spent.
/// `QUEEN_SIM_SEED` runs that seed alone.
pub fn seeds(short: u64) -> Seeds {
    match setting("QUEEN_SIM_SEED") {
        Some(seed) => Seeds::of(seed..seed + 1),
        None => {
            let mut seeds = Seeds::of(1..1 + short);
            seeds.end = setting(SHARE).map(|_| Instant::now() + share());
            seeds
        }
    }
}

/// Further seeds, for a simulation that has not met a rare event yet. None with `QUEEN_SIM_SEED`.
pub fn spare_seeds(seeds: Range<u64>) -> Seeds {
    Seeds::of(if is_one_seed() { 0..0 } else { seeds })
}

/// Whether `QUEEN_SIM_SEED` has chosen one seed. It need not bring about every event that a simulation expects.
pub fn is_one_seed() -> bool {
    setting("QUEEN_SIM_SEED").is_some()
}

/// Yields seeds. When it is dropped, it names the seed that has failed, or says how far the new seeds came.
pub struct Seeds {
    fixed: Range<u64>,
    /// Those that it has yielded after the fixed ones.
    new: Range<u64>,
    /// When the new seeds end. There is at least one.
    end: Option<Instant>,
    last: Option<u64>,
}

impl Seeds {
    fn of(fixed: Range<u64>) -> Self {
        // The seeds of two runs do not overlap, and still fit into a line.
        let first = Random::new(run_seed()).next_u64() >> 20;
        Self { fixed, new: first..first, end: None, last: None }
    }
}

impl Iterator for Seeds {
    type Item = u64;

    fn next(&mut self) -> Option<u64> {
        self.last = self.fixed.next().or_else(|| {
            (Instant::now() < self.end? || self.new.is_empty()).then(|| {
                self.new.end += 1;
                self.new.end - 1
            })
        });
        self.last
    }
}

impl Drop for Seeds {
    fn drop(&mut self) {
        match self.last {
            Some(seed) if thread::panicking() => {
                eprintln!("reproduce with {}QUEEN_SIM_SEED={seed}", short_or_long("", "QUEEN_TEST_SHARE_S=0 "));
            }
            _ if self.new.is_empty() => {}
            _ => tell("reached", &format!("{} new seeds, from {} on", self.new.end - self.new.start, self.new.start)),
        }
    }
}

fn run_seed() -> u64 {
    setting("QUEEN_TEST_SEED").unwrap_or(0)
}

fn setting(name: &str) -> Option<u64> {
    let text = env::var(name).ok().filter(|text| !text.is_empty())?;
    Some(text.parse().unwrap_or_else(|_| panic!("{name}={text} is not a number")))
}
