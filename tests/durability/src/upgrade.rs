//! A rolling upgrade to another build and back. Both versions share a store and a mesh meanwhile, and clients must not
//! notice. In one round [bodies] go apart and come back. A last upgrade ends with the [features](crate::features) of the store.

use std::{
    net::SocketAddr,
    ops::{Range, RangeInclusive},
    path::Path,
    time::Duration,
};

use queen_testing::Random;

use crate::{
    RunError, audit, bodies,
    broker::Broker,
    cluster::{self, BROKERS, wait_for_members},
    ephemeral::Ephemeral,
    faults::{Context, SINGLE_BROKER, require_enough_messages},
    features::{LastUpgrade, check_no_way_back, check_refusal, has_features, request},
    history::Ack,
    judge::{Verdict, Violation, ViolationKind, judge},
    load::{Load, LoadConfig},
};

/// Clients fail over to another broker when theirs stops. Failed messages become dead letters, whichever brokers
/// counted the failures.
const LOAD: LoadConfig = LoadConfig {
    partitions: 6,
    producers: 1,
    consumers: [2, 1],
    has_auto_ack: true,
    // The older version may not have transactions.
    movers: 0,
    fails_over: true,
    retry_limit: Some(3),
};

/// Range of the pause between two brokers, in milliseconds.
const NEXT_AFTER_MS: RangeInclusive<u64> = 0..=4_000;

/// How long both versions run side by side once in each direction.
const MIXED: Duration = Duration::from_secs(15);

/// How long the load runs in each state of the round with bodies apart.
const SETTLED: Duration = Duration::from_secs(3);

/// Upgrades and downgrades all brokers `rounds` times and once with bodies apart, upgrades them for good, and checks what the clients saw.
pub fn run(context: &Context<'_>, older: &Path, rounds: u32) -> Result<Verdict, RunError> {
    let newer = &context.common.broker;
    let mut random = context.random();
    let mut brokers = start(context, older)?;
    let addresses: Vec<_> = brokers.iter().map(Broker::address).collect();
    wait_for_members(&addresses)?;
    let older_has_features = has_features(addresses[0])?;
    let older_needs_excuses = is_before_0_4(addresses[0])?;
    let load = Load::start(&addresses, context.seed, LOAD)?;
    // A single broker loses its ephemeral messages when it stops.
    let ephemeral = if brokers.len() > 1 { Some(Ephemeral::start(&addresses, context.seed)?) } else { None };
    let mut older_brokers = OlderBrokers::all(&addresses);
    for round in 1..=rounds {
        for (program, version) in [(newer.as_path(), "newer"), (older, "older")] {
            let mixed = random.within(1..=BROKERS as u64 - 1) as usize;
            for (replaced, broker) in shuffled(brokers.len(), &mut random).into_iter().enumerate() {
                let next_after = Duration::from_millis(random.within(NEXT_AFTER_MS));
                context.wait(if replaced == mixed { MIXED } else { next_after })?;
                older_brokers.replace(&mut brokers[broker], program, program == newer, &load)?;
            }
            println!(
                "round {round} of {rounds}: all brokers run the {version} version, {} pushes answered",
                load.pushed()
            );
        }
    }
    // Otherwise bodies have been apart in all rounds.
    if !older_has_features {
        round_with_bodies_apart(context, older, &mut brokers, &mut older_brokers, &load)?;
    }
    let mut last = LastUpgrade::new(older_has_features);
    for broker in shuffled(brokers.len(), &mut random) {
        context.wait(Duration::from_millis(random.within(NEXT_AFTER_MS)))?;
        last.prepare(&mut brokers[broker]);
        older_brokers.replace(&mut brokers[broker], newer, true, &load)?;
        last.check_refusals(&addresses)?;
    }
    let has_new_features = last.enable_and_transact()?;
    context.holders().turn_on(addresses[0])?;
    let ephemeral = ephemeral.map(Ephemeral::finish).transpose()?;
    let mut history = load.finish()?;
    let (older_stops, older_runs) =
        if older_needs_excuses { (older_brokers.stops, older_brokers.runs) } else { Default::default() };
    // A broker that is stopping answers every request it has processed, so pops without a response excuse no missing
    // message. The exception is a version before 0.4: it may end a wait with an empty response while it takes messages for
    // it.
    let is_excused = |&(at_ns, _): &(u64, usize)| older_stops.iter().any(|stop| stop.contains(&at_ns));
    history.lost_pops =
        history.interrupted_pops.iter().filter(|pop| is_excused(pop)).map(|&(_, batch)| batch).collect();
    // Such a version may also refuse an ack under a valid lease. That counts as no response.
    let ran_older = |ack: &Ack| {
        older_runs.iter().any(|(broker, run)| *broker == ack.broker && run.contains(&ack.answered_ns.unwrap_or(0)))
    };
    for ack in &mut history.acks {
        if ack.has_rejected_item() && ran_older(ack) {
            ack.forget_response();
        }
    }
    if brokers.len() > 1 {
        cluster::excuse_silent_homes(&mut history);
    }
    let log = audit::read(addresses[0], LOAD.partitions, &history)?;
    let mut verdict = judge(&history, &log);
    if let Some(ephemeral) = ephemeral {
        verdict.violations.extend(ephemeral.violations);
        verdict.figures.extend(ephemeral.figures);
    }
    verdict.violations.extend(brokers.iter().flat_map(reported_losses));
    if has_new_features {
        check_no_way_back(&mut brokers[0], older)?;
        println!("the older version refuses the store now");
    } else {
        brokers[0].replace(older)?;
        println!("the older version has every feature, and still opens the store");
    }
    context.holders().require_use(require_enough_messages(verdict))
}

fn is_before_0_4(broker: SocketAddr) -> Result<bool, RunError> {
    let health = request(broker, "GET", "/health", &serde_json::Value::Null)?.json();
    Ok(["0.1.", "0.2.", "0.3."].iter().any(|old| health["version"].as_str().is_some_and(|it| it.starts_with(old))))
}

/// Upgrades all brokers, turns `bodiesApart` on and off again, and goes back to the older version.
fn round_with_bodies_apart(
    context: &Context<'_>,
    older: &Path,
    brokers: &mut [Broker],
    older_brokers: &mut OlderBrokers<'_>,
    load: &Load,
) -> Result<(), RunError> {
    let (holders, addresses) = (context.holders(), older_brokers.addresses);
    let (first, last) = (addresses[0], addresses[addresses.len() - 1]);
    let mut written_by_older = Vec::new();
    for (number, broker) in brokers.iter_mut().enumerate() {
        context.wait(SETTLED)?;
        written_by_older = load.ends();
        older_brokers.replace(broker, &context.common.broker, true, load)?;
        if let Some(&still_older) = addresses.get(number + 1) {
            check_refusal(broker.address(), bodies::FEATURE, still_older)?;
        }
    }
    audit::check_up_to(first, "upgraded", &written_by_older)?;
    context.wait(SETTLED)?;
    holders.check_off(first)?;
    println!("the newer version reads all that is stored, and leaves every body in its row");

    holders.turn_on(first)?;
    context.wait(SETTLED)?;
    check_no_way_back(&mut brokers[0], older)?;
    wait_for_members(addresses)?;
    context.wait(SETTLED)?;
    let bytes = holders.bytes()?;
    holders.turn_off(last)?;
    println!("{bytes} bytes went apart, which kept the older version out, and are back in their rows");

    for broker in brokers {
        context.wait(SETTLED)?;
        older_brokers.replace(broker, older, false, load)?;
    }
    audit::check_up_to(first, "downgraded", &load.ends())?;
    println!("the older version reads all of them, {} pushes answered", load.pushed());
    Ok(())
}

/// When brokers of the older version ran.
struct OlderBrokers<'a> {
    addresses: &'a [SocketAddr],
    /// The periods in which one was being replaced.
    stops: Vec<Range<u64>>,
    /// Those in which each one ran.
    runs: Vec<(SocketAddr, Range<u64>)>,
}

impl<'a> OlderBrokers<'a> {
    /// All these brokers begin with the older version.
    fn all(addresses: &'a [SocketAddr]) -> Self {
        Self { addresses, stops: Vec::new(), runs: addresses.iter().map(|&broker| (broker, 0..u64::MAX)).collect() }
    }

    /// Upgrades or downgrades a broker, and waits until all see each other.
    fn replace(&mut self, broker: &mut Broker, program: &Path, is_upgrade: bool, load: &Load) -> Result<(), RunError> {
        let (address, since_ns) = (broker.address(), load.now_ns());
        broker.replace(program)?;
        if is_upgrade {
            self.stops.push(since_ns..load.now_ns());
            let run = self.runs.iter_mut().rfind(|(broker, _)| *broker == address);
            run.expect("each began with the older version").1.end = load.now_ns();
        } else {
            self.runs.push((address, since_ns..u64::MAX));
        }
        wait_for_members(self.addresses).map_err(|RunError(error)| {
            let running = self.runs.iter().filter(|(_, run)| run.end == u64::MAX);
            let older: Vec<_> = running.map(|(address, _)| address).collect();
            RunError(format!("of {:?}, {older:?} run the older version, and {error}", self.addresses))
        })
    }
}

/// Starts a cluster on PostgreSQL, or a single broker on SQLite.
fn start(context: &Context<'_>, program: &Path) -> Result<Vec<Broker>, RunError> {
    let directory = context.directory.path();
    match &context.postgres {
        Some(postgres) => cluster::start(program, directory, &postgres.settings()),
        None => Ok(vec![Broker::start(program, &directory.join(SINGLE_BROKER), Vec::new())?]),
    }
}

/// Losses of ephemeral messages that a broker reported in its log when it stopped.
fn reported_losses(broker: &Broker) -> Vec<Violation> {
    let output = broker.output();
    let lines = output.lines().filter(|line| line.contains("rings handed over") && !line.contains("lost=0"));
    lines.map(|line| Violation { kind: ViolationKind::Lost, text: line.to_owned() }).collect()
}

/// The numbers below `count` in random order.
fn shuffled(count: usize, random: &mut Random) -> Vec<usize> {
    let mut numbers: Vec<_> = (0..count).collect();
    for at in (1..count).rev() {
        numbers.swap(at, random.below(at + 1));
    }
    numbers
}
