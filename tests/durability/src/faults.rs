//! Injects faults while the load runs. Their kinds and times follow from the seed.

use std::{
    ops::RangeInclusive,
    panic::{AssertUnwindSafe, catch_unwind},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    thread,
    time::{Duration, Instant, SystemTime, UNIX_EPOCH},
};

use queen_testing::{Random, TIMEOUT};
use signal_hook::{
    consts::{SIGINT, SIGTERM},
    flag,
};
use tempfile::TempDir;

use crate::{
    RunError,
    arguments::{Arguments, Common, Mode},
    audit,
    bodies::Holders,
    broker::Broker,
    clock,
    judge::{Verdict, Violation, ViolationKind, judge},
    load::{Load, LoadConfig},
    postgres::Postgres,
    standby, upgrade,
};

/// The random number stream of the faults.
const FAULT_STREAM: u64 = 0xfa17;

/// The directory of the broker in a run that has only one.
pub const SINGLE_BROKER: &str = "broker";

/// Range of the time between two kills, in milliseconds: from kills during recovery to kills long after it.
const KILL_AFTER_MS: RangeInclusive<u64> = 50..=1_500;

/// Range of the time between two terminated connections, in milliseconds.
const CUT_AFTER_MS: RangeInclusive<u64> = 5..=120;

/// A run with fewer messages proves nothing.
const MESSAGES_MIN: usize = 200;

const FAULT_LOAD: LoadConfig = LoadConfig {
    partitions: 6,
    producers: 4,
    consumers: [3, 2],
    has_auto_ack: true,
    movers: 3,
    fails_over: false,
    retry_limit: None,
};

/// One partition with four consumers at each of two brokers, all in one group.
const SHARED_PARTITION_LOAD: LoadConfig = LoadConfig {
    partitions: 1,
    producers: 2,
    consumers: [4, 0],
    has_auto_ack: false,
    movers: 2,
    fails_over: false,
    retry_limit: None,
};

/// Runs the test that the arguments select and returns its verdict.
pub fn run(arguments: &Arguments) -> Result<Verdict, RunError> {
    let context = Context::new(arguments.mode.common(), arguments.mode.has_one_postgres())?;
    let command = match &arguments.mode {
        Mode::Kill { store, rounds, .. } => format!("kill --store {store:?} --rounds {rounds}").to_lowercase(),
        Mode::Terminate { cuts, .. } => format!("terminate --cuts {cuts}"),
        Mode::TwoBrokers { seconds, clocks_apart, .. } => {
            format!("two-brokers --seconds {seconds} --clocks-apart {clocks_apart}")
        }
        Mode::Standby { rounds, .. } => format!("standby --rounds {rounds}"),
        Mode::Upgrade { store, rounds, .. } => format!("upgrade --store {store:?} --rounds {rounds}").to_lowercase(),
    };
    let run = format!("{command} --seed {}", context.seed);
    println!("{run}");
    let run_mode = || match &arguments.mode {
        Mode::Kill { rounds, .. } => kill(&context, *rounds),
        Mode::Terminate { cuts, .. } => terminate(&context, *cuts),
        Mode::TwoBrokers { seconds, clocks_apart, .. } => {
            two_brokers(&context, Duration::from_secs((*seconds).into()), i64::from(*clocks_apart))
        }
        Mode::Standby { rounds, .. } => standby::run(&context, *rounds),
        Mode::Upgrade { older, rounds, .. } => upgrade::run(&context, older, *rounds),
    };
    // The tests' helpers panic if a process does not do what it should.
    let verdict = catch_unwind(AssertUnwindSafe(run_mode));
    let verdict = verdict.unwrap_or_else(|_| Err(RunError("a process failed, see above".into())));
    if arguments.mode.common().keep {
        println!("kept: {}", context.directory.keep().display());
    }
    Ok(Verdict { run, ..verdict? })
}

/// The environment of a run.
pub struct Context<'a> {
    /// Arguments that every mode has.
    pub common: &'a Common,
    /// Determines the faults, their times and the load.
    pub seed: u64,
    /// Declared before `directory`, so that it stops before its directory is removed.
    pub postgres: Option<Postgres>,
    /// The scratch directory.
    pub directory: TempDir,
    interrupted: Arc<AtomicBool>,
}

impl<'a> Context<'a> {
    fn new(common: &'a Common, has_postgres: bool) -> Result<Self, RunError> {
        let failed = |error: std::io::Error| RunError(error.to_string());
        let directory = TempDir::with_prefix("queen-durability-").map_err(failed)?;
        // The user that runs PostgreSQL needs access.
        let open = std::os::unix::fs::PermissionsExt::from_mode(0o755);
        std::fs::set_permissions(directory.path(), open).map_err(failed)?;
        let interrupted = Arc::new(AtomicBool::new(false));
        for signal in [SIGINT, SIGTERM] {
            flag::register(signal, Arc::clone(&interrupted)).map_err(failed)?;
        }
        let postgres = has_postgres.then(|| Postgres::start(directory.path())).transpose()?;
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        let seed = common.seed.unwrap_or(now.as_nanos() as u64 % 1_000_000_000);
        Ok(Self { common, seed, postgres, directory, interrupted })
    }

    fn broker(&self, name: &str) -> Result<Broker, RunError> {
        self.broker_at(name, 0)
    }

    /// Starts a broker whose clock is `ahead_s` seconds ahead.
    fn broker_at(&self, name: &str, ahead_s: i64) -> Result<Broker, RunError> {
        let directory = self.directory.path().join(name);
        let mut settings = self.postgres.as_ref().map(Postgres::settings).unwrap_or_default();
        settings.extend(clock::settings(ahead_s)?);
        Broker::start(&self.common.broker, &directory, settings)
    }

    /// Where the bodies of the store lie.
    pub fn holders(&self) -> Holders<'_> {
        Holders::of(self.postgres.as_ref(), &self.directory.path().join(SINGLE_BROKER))
    }

    /// The random numbers for the faults.
    pub fn random(&self) -> Random {
        Random::stream(self.seed, FAULT_STREAM)
    }

    /// Waits until the load has done enough for a verdict, however slow the machine is. Gives up after [`TIMEOUT`], and
    /// then the verdict says what is missing.
    fn wait_for_enough_load(&self, load: &Load) -> Result<(), RunError> {
        let since = Instant::now();
        while since.elapsed() < TIMEOUT && !(load.has_done(MESSAGES_MIN) && self.holders().bytes()? > 0) {
            self.wait(Duration::from_millis(50))?;
        }
        Ok(())
    }

    /// Waits for `time`. Fails if the run is interrupted meanwhile.
    pub fn wait(&self, time: Duration) -> Result<(), RunError> {
        let since = Instant::now();
        while since.elapsed() < time {
            if self.interrupted.load(Ordering::Relaxed) {
                return Err(RunError("the run was interrupted".into()));
            }
            thread::sleep((time - since.elapsed()).min(Duration::from_millis(50)));
        }
        Ok(())
    }
}

fn kill(context: &Context<'_>, rounds: u32) -> Result<Verdict, RunError> {
    let mut random = context.random();
    let mut broker = context.broker(SINGLE_BROKER)?;
    let load = Load::start(&[broker.address()], context.seed, FAULT_LOAD)?;
    context.wait_for_enough_load(&load)?;
    for round in 1..=rounds {
        context.wait(Duration::from_millis(random.within(KILL_AFTER_MS)))?;
        broker.kill_and_start();
        print_progress(round, rounds, "killed", &load);
    }
    let history = load.finish()?;
    // After this restart the broker has only what is in the store.
    broker.kill_and_start();
    let log = audit::read(broker.address(), FAULT_LOAD.partitions, &history)?;
    context.holders().require_use(require_enough_messages(judge(&history, &log)))
}

fn terminate(context: &Context<'_>, cuts: u32) -> Result<Verdict, RunError> {
    let mut random = context.random();
    let Some(postgres) = &context.postgres else {
        return Err(RunError("there is no PostgreSQL whose connections could be terminated".into()));
    };
    let mut broker = context.broker(SINGLE_BROKER)?;
    let mut session_killer = postgres.session_killer()?;
    let load = Load::start(&[broker.address()], context.seed, FAULT_LOAD)?;
    context.wait_for_enough_load(&load)?;
    let mut terminated = 0;
    while terminated < cuts {
        context.wait(Duration::from_millis(random.within(CUT_AFTER_MS)))?;
        // There is no connection to terminate if the broker has just lost all of them.
        if session_killer.terminate_one(random.next_u64())? {
            terminated += 1;
            print_progress(terminated, cuts, "terminated", &load);
        }
        broker.check_running();
    }
    let history = load.finish()?;
    broker.check_running();
    let log = audit::read(broker.address(), FAULT_LOAD.partitions, &history)?;
    context.holders().require_use(require_enough_messages(judge(&history, &log)))
}

fn two_brokers(context: &Context<'_>, time: Duration, apart_s: i64) -> Result<Verdict, RunError> {
    let behind_s = apart_s / 2;
    let brokers = [context.broker_at("first", -behind_s)?, context.broker_at("second", apart_s - behind_s)?];
    let load = Load::start(&brokers.each_ref().map(Broker::address), context.seed, SHARED_PARTITION_LOAD)?;
    context.wait(time)?;
    context.wait_for_enough_load(&load)?;
    let history = load.finish()?;
    let log = audit::read(brokers[0].address(), SHARED_PARTITION_LOAD.partitions, &history)?;
    let mut verdict = judge(&history, &log);
    let deadlocks = context.postgres.as_ref().map_or(0, Postgres::deadlocks);
    if deadlocks > 0 {
        let text = format!("PostgreSQL detected {deadlocks} deadlocks");
        verdict.violations.push(Violation { kind: ViolationKind::Rejected, text });
    }
    verdict.figures.push(("deadlocks", deadlocks as u64));
    context.holders().require_use(require_enough_messages(verdict))
}

/// Adds a violation if the run had too few messages to prove anything.
pub fn require_enough_messages(mut verdict: Verdict) -> Verdict {
    let messages = verdict.figures.iter().find(|(name, _)| *name == "messages").map_or(0, |(_, count)| *count);
    if messages < MESSAGES_MIN as u64 {
        let text = format!("too few to judge: {messages} messages");
        verdict.violations.push(Violation { kind: ViolationKind::Rejected, text });
    }
    verdict
}

/// Prints the progress ten times in a run.
fn print_progress(number: u32, of: u32, what: &str, load: &Load) {
    if number.is_multiple_of(of.div_ceil(10)) {
        println!("{what} {number} of {of}, {} pushes answered", load.pushed());
    }
}
