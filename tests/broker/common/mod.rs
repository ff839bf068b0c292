//! What only the end-to-end tests share: this build's broker, certificates and tokens. The rest is in `queen-testing`.

mod broker;
mod certificates;
mod tokens;

pub use broker::{Broker, cpus};
pub use certificates::Certificates;
pub use queen_testing::{
    Connection, Random, Response, TIMEOUT, eventually, outcomes, payloads,
    postgres::{Database, Server},
    request, unique,
};
pub use tokens::{Issuer, SECRET, in_s, new_key, token, token_by};

use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

/// For a test whose numbers depend on that of the shards, which `./test --full runtime` raises otherwise.
pub const TWO_SHARDS: (&str, &str) = ("QUEEN_DATA_SHARDS", "2");

/// Raises the open-file limit of this process to its hard limit, and returns how many of `count` files that allows. Tests
/// share the limit, so those that need many files take turns: the next one waits until the guard is dropped.
pub fn allow_open_files(count: u64) -> (u64, MutexGuard<'static, ()>) {
    static TURN: Mutex<()> = Mutex::new(());
    let maximum = raise_open_file_limit();
    (maximum.map_or(count, |most| most.min(count)), TURN.lock().unwrap_or_else(PoisonError::into_inner))
}

/// Raises the open-file limit of this process to its hard limit, and returns that.
fn raise_open_file_limit() -> Option<u64> {
    let maximum = getrlimit(Resource::Nofile).maximum;
    setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum })
        .expect("a soft limit can be raised to the hard one");
    maximum
}

/// Whether bounds on time are enforced. `./test --full timed` does that, for the modules that tests/run/full.sh names.
pub fn is_timed() -> bool {
    std::env::var_os("QUEEN_TEST_TIMED").is_some()
}

/// Holds the broker to a time that the documentation promises, if [`is_timed`].
#[track_caller]
pub fn judge_time(since: Instant, promised: Duration) {
    let took = since.elapsed();
    assert!(took < promised || !is_timed(), "{took:?} instead of {promised:?}");
}

/// The arguments with which this program runs only the calling test.
pub fn only_this_test() -> [String; 4] {
    let thread = std::thread::current();
    let name = thread.name().expect("a test's thread has its name");
    ["--exact", name, "--include-ignored", "--nocapture"].map(str::to_owned)
}
