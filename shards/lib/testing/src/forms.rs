//! The short and the long form of a test, and the seeds of simulations.

use std::{env, ops::Range};

/// A size or a count: `short` as a rule, and `long` in `./test --full long`, whose build is optimised.
pub fn short_or_long<T>(short: T, long: T) -> T {
    if setting("QUEEN_TEST_LONG") == Some(1) { long } else { short }
}

/// The seeds of a simulation, from 1 on: `short` or `long` many. `QUEEN_SIM_RUNS` sets another number, and
/// `QUEEN_SIM_SEED` runs that seed alone.
pub fn seeds(short: u64, long: u64) -> Range<u64> {
    match setting("QUEEN_SIM_SEED") {
        Some(seed) => seed..seed + 1,
        None => 1..1 + setting("QUEEN_SIM_RUNS").unwrap_or(short_or_long(short, long)),
    }
}

/// Whether `QUEEN_SIM_SEED` has chosen one seed. It need not bring about every event that a simulation expects.
pub fn is_one_seed() -> bool {
    setting("QUEEN_SIM_SEED").is_some()
}

fn setting(name: &str) -> Option<u64> {
    let text = env::var(name).ok().filter(|text| !text.is_empty())?;
    Some(text.parse().unwrap_or_else(|_| panic!("{name}={text} is not a number")))
}
