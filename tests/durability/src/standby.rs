//! Switchovers and failovers between a primary and its synchronous standby, under three brokers with load.

use std::{
    net::SocketAddr,
    ops::RangeInclusive,
    thread,
    time::{Duration, Instant},
};

use crate::{
    RunError, audit,
    bodies::Holders,
    broker::Broker,
    cluster,
    counters::Counters,
    faults::{Context, require_enough_messages},
    judge::{Verdict, Violation, ViolationKind, judge},
    load::{Load, LoadConfig},
    pair::{End, Pair},
    postgres::Postgres,
};

/// Clients stay at their broker, so each broker has to recover by itself.
const LOAD: LoadConfig = LoadConfig {
    partitions: 6,
    producers: 1,
    consumers: [1, 1],
    has_auto_ack: true,
    movers: 1,
    fails_over: false,
    retry_limit: None,
};

/// Range of the time between a rejoin and the next promotion, in milliseconds.
const NEXT_AFTER_MS: RangeInclusive<u64> = 500..=2_500;

/// How soon after a promotion pushes have to work again.
const RECOVERY_MAX: Duration = Duration::from_secs(3);

/// How long a run waits for that before it gives up.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(60);

/// Runs `rounds` switchovers and as many failovers, and checks what the clients saw.
pub fn run(context: &Context<'_>, rounds: u32) -> Result<Verdict, RunError> {
    let (directory, mut random) = (context.directory.path(), context.random());
    let mut pair = Pair::start(Postgres::start(directory)?, directory)?;
    let mut brokers = cluster::start(&context.common.broker, directory, &pair.settings())?;
    let addresses: Vec<SocketAddr> = brokers.iter().map(Broker::address).collect();
    cluster::wait_for_members(&addresses)?;
    let load = Load::start(&addresses, context.seed, LOAD)?;
    let counters = Counters::start(&addresses);
    let mut recoveries = Vec::new();
    for end in ends(rounds) {
        context.wait(Duration::from_millis(random.within(NEXT_AFTER_MS)))?;
        pair.promote(end)?;
        let recovery = wait_for_pushes(&load)?;
        println!("promotion {}, after {end:?}: all brokers take pushes {recovery:.2?} later", recoveries.len() + 1);
        recoveries.push((end, recovery));
        pair.rejoin()?;
        brokers.iter_mut().for_each(Broker::check_running);
    }
    let counted = counters.finish()?;
    let mut history = load.finish()?;
    cluster::excuse_silent_homes(&mut history);
    let log = audit::read(addresses[0], LOAD.partitions, &history)?;
    let mut verdict = judge(&history, &log);
    verdict.violations.extend(counted.violations);
    verdict.figures.extend(counted.figures);
    for (end, recovery) in recoveries.iter().filter(|(_, recovery)| *recovery > RECOVERY_MAX) {
        let text = format!("after {end:?}, pushes worked again {recovery:.2?} after the promotion");
        verdict.violations.push(Violation { kind: ViolationKind::Unavailable, text });
    }
    let longest = recoveries.iter().map(|&(_, recovery)| recovery).max().unwrap_or_default();
    verdict.figures.push(("ms from a promotion to pushes at most", longest.as_millis() as u64));
    Holders::Tables(pair.primary()).require_use(require_enough_messages(verdict))
}

/// Two switchovers and two failovers in turn, so that each server ends in each way.
fn ends(rounds: u32) -> Vec<End> {
    let failovers = [End::Crash, End::CrashAlone, End::Freeze].into_iter().cycle().take(rounds as usize);
    let both = |(round, failover)| if round % 2 == 0 { [End::Shutdown, failover] } else { [failover, End::Shutdown] };
    failovers.enumerate().flat_map(both).collect()
}

/// Waits until every producer has had a push answered, and returns how long that took.
fn wait_for_pushes(load: &Load) -> Result<Duration, RunError> {
    let (since, before) = (Instant::now(), load.pushed());
    while !load.have_all_pushed_since(before) {
        if since.elapsed() > RECOVERY_TIMEOUT {
            return Err(RunError(format!("a broker still took no pushes {RECOVERY_TIMEOUT:?} after a promotion")));
        }
        thread::sleep(Duration::from_millis(5));
    }
    Ok(since.elapsed())
}
