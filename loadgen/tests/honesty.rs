//! Runs the load generator against a broker with faults. Its report must match the faults.

mod support;

use std::{
    io::{Read, Write},
    net::{Ipv4Addr, SocketAddr, TcpListener},
    thread,
    time::{Duration, Instant},
};

use loadgen::{
    Outcome, Plan,
    outcome::Findings,
    plan::{Arrivals, DriverKind, LeaseMode, Pacing, Scenario, Size, Spread, Style, Target},
    run::{self, RunError, Running, Snapshot},
};
use queen_testing::{eventually, free_port, short_or_long};
use support::{FAULTS, FIRST_FAULT, Fault, Stub};

const RATE_PER_S: f64 = 1_000.0;
const OPEN: Pacing = Pacing::Open { rate_per_s: RATE_PER_S, arrivals: Arrivals::Constant };

/// The number of messages in a run.
fn messages() -> u64 {
    short_or_long(200, 1_000)
}

/// The duration of a run that something else has to end.
const ENDLESS: Duration = Duration::from_secs(3_600);

fn plan(scenario: Scenario, address: SocketAddr) -> Plan {
    Plan {
        scenario,
        driver: DriverKind::Queen,
        targets: vec![Target {
            url: format!("http://{address}"),
            address: loadgen::plan::Address::Tcp(address),
            host: address.to_string(),
            tls: None,
        }],
        credentials: Default::default(),
        leaders: None,
        replicas: None,
        work: Duration::ZERO,
        deadline: None,
        lease_mode: LeaseMode::Partition,
        pacing: OPEN,
        duration: Duration::from_secs(messages()) / RATE_PER_S as u32,
        warmup: Duration::ZERO,
        connections: 1,
        pairs: 2,
        depth: 1,
        batch: 1,
        queues: 1,
        partitions: 1,
        spread: Spread::Uniform,
        groups: 1,
        parked: 50,
        across: 1,
        prefill: messages() as _,
        size: Size::Fixed(128),
        incompressible: 0.5,
        is_sharded: false,
        topic_configs: loadgen::plan::TopicConfigs::default(),
        style: Style::PushPop,
        seed: 1,
        cpus: Vec::new(),
    }
}

fn outcome(plan: Plan) -> Outcome {
    run::start(plan).unwrap().join().unwrap()
}

/// Starts a run that does not end by its duration, and waits until its progress satisfies `condition`.
fn run_until(plan: Plan, condition: impl Fn(Snapshot) -> bool) -> Running {
    let running = run::start(Plan { duration: ENDLESS, ..plan }).unwrap();
    eventually("the progress of the run", || condition(running.snapshot()).then_some(()));
    running
}

/// Interrupts a run. Also returns how long that call took: what is sent meanwhile may be due after the end.
fn interrupt(running: Running) -> (Outcome, Duration) {
    let began = Instant::now();
    running.stop();
    let took = began.elapsed();
    (running.join().unwrap(), took)
}

/// The findings after the messages of a run have gone through a broker with this fault.
fn findings(fault: Fault) -> Findings {
    let outcome = outcome(plan(Scenario::PushPop, Stub::start(fault).address));
    assert_eq!(outcome.sent, messages(), "every due message is sent");
    assert!(outcome.errors.is_empty(), "{:?}", outcome.errors);
    outcome.findings
}

fn p999(outcome: &Outcome) -> Duration {
    Duration::from_nanos(outcome.latency_ns.value_at_quantile(0.999))
}

const STALL: Duration = Duration::from_millis(500);

fn stalled(pacing: Pacing) -> Plan {
    Plan { pacing, duration: 2 * STALL, ..plan(Scenario::Push, Stub::start(Fault::Stall(STALL)).address) }
}

/// The number of requests that waited for half of the stall or more.
fn slow_requests(outcome: &Outcome) -> u64 {
    outcome.latency_ns.count_between(STALL.as_nanos() as u64 / 2, u64::MAX)
}

#[test]
fn a_stall_shows_in_the_tail_of_an_open_loop() {
    let due_in_stall = (RATE_PER_S * STALL.as_secs_f64()) as u64;
    let outcome = outcome(stalled(OPEN));
    assert_eq!(outcome.sent, 2 * due_in_stall, "delayed messages are still sent");
    assert_eq!(outcome.received, outcome.sent);
    assert!(p999(&outcome) > STALL * 9 / 10, "{:?}", p999(&outcome));
    assert!(slow_requests(&outcome) >= due_in_stall / 3, "{}", slow_requests(&outcome));
}

#[test]
fn a_closed_loop_is_blind_to_a_stall() {
    let began = Instant::now();
    let (outcome, _) = interrupt(run_until(stalled(Pacing::Closed), |progress| progress.received >= messages()));
    // One request waits at a time, so a stall shows in only one. That holds for stalls of this machine too.
    let slow_max = began.elapsed().div_duration_f64(STALL / 2) as u64;
    assert!(slow_requests(&outcome) <= slow_max, "{} in {:?}", slow_requests(&outcome), began.elapsed());
    let longest = Duration::from_nanos(outcome.latency_ns.max());
    assert!(longest > STALL * 9 / 10, "no request waited for the whole stall: {longest:?}");
}

#[test]
fn a_broker_without_faults_has_no_findings() {
    assert_eq!(findings(Fault::None), Findings::default());
}

#[test]
fn dropped_messages_are_lost() {
    assert_eq!(findings(Fault::Drop), Findings { lost: FAULTS, ..Findings::default() });
}

#[test]
#[ignore = "takes long: ./test --all"]
fn late_messages_are_not_lost() {
    assert_eq!(findings(Fault::SlowPop(Duration::from_secs(3))), Findings::default());
}

#[test]
fn a_backlog_that_outlasts_the_run_is_not_lost() {
    let outcome = outcome(Plan { duration: Duration::from_millis(20), ..durable(Scenario::DurablePop, Fault::None) });
    assert!(outcome.received < messages());
    assert_eq!(outcome.findings, Findings::default());
}

#[test]
fn repeated_messages_are_duplicated() {
    assert_eq!(findings(Fault::Repeat), Findings { duplicated: FAULTS, ..Findings::default() });
}

#[test]
fn swapped_messages_are_reordered() {
    assert_eq!(findings(Fault::Swap), Findings { reordered: FAULTS, ..Findings::default() });
}

#[test]
fn changed_messages_are_corrupted() {
    assert_eq!(findings(Fault::Corrupt), Findings { corrupted: FAULTS, ..Findings::default() });
}

/// Faults and their findings, one for each affected message.
const EXPECTED_FINDINGS: [(Fault, Findings); 5] = [
    (Fault::None, NO_FINDINGS),
    (Fault::Drop, Findings { lost: FAULTS, ..NO_FINDINGS }),
    (Fault::Repeat, Findings { duplicated: FAULTS, ..NO_FINDINGS }),
    (Fault::Swap, Findings { reordered: FAULTS, ..NO_FINDINGS }),
    (Fault::Corrupt, Findings { corrupted: FAULTS, ..NO_FINDINGS }),
];

const NO_FINDINGS: Findings = Findings { lost: 0, duplicated: 0, reordered: 0, corrupted: 0 };

/// The plan of a durable scenario against a broker with this fault.
fn durable(scenario: Scenario, fault: Fault) -> Plan {
    Plan { driver: DriverKind::Durable, ..plan(scenario, Stub::start(fault).address) }
}

/// Checks the findings of a log that is read back, for the faults that `is_chosen` accepts.
fn check_read_back(is_chosen: impl Fn(Fault) -> bool) {
    for (fault, expected) in EXPECTED_FINDINGS.into_iter().filter(|(fault, _)| is_chosen(*fault)) {
        let outcome = outcome(durable(Scenario::DurablePush, fault));
        assert_eq!((outcome.sent, outcome.received), (messages(), messages()), "{fault:?}");
        assert_eq!(outcome.findings, expected, "{fault:?}");
    }
}

#[test]
fn a_log_that_is_read_back_shows_duplicated_and_reordered_messages() {
    check_read_back(|fault| !matches!(fault, Fault::Drop | Fault::Corrupt));
}

/// The reader waits ten seconds for messages that are missing.
#[test]
#[ignore = "takes long: ./test --all"]
fn a_log_that_is_read_back_shows_lost_and_corrupted_messages() {
    check_read_back(|fault| matches!(fault, Fault::Drop | Fault::Corrupt));
}

#[test]
fn a_backlog_that_is_popped_shows_each_fault() {
    for (fault, expected) in EXPECTED_FINDINGS {
        let plan = Plan { pacing: Pacing::Closed, ..durable(Scenario::DurablePop, fault) };
        let running = run_until(plan, |progress| progress.received >= messages() - FAULTS);
        // If messages are missing, the run waits for them until its end.
        let is_short = fault == Fault::Drop;
        if !is_short {
            eventually("the end of the backlog", || running.is_finished().then_some(()));
        }
        let (outcome, _) = interrupt(running);
        assert_eq!(outcome.findings, expected, "{fault:?}");
        assert_eq!(outcome.interrupted, is_short, "{fault:?}");
        assert_eq!(outcome.received < messages(), is_short, "{fault:?}: {}", outcome.received);
    }
}

#[test]
fn a_pipe_has_one_message_in_flight_and_receives_all_of_them() {
    let plan = Plan { pacing: Pacing::Closed, ..durable(Scenario::DurablePipe, Fault::None) };
    let began = Instant::now();
    let (outcome, stop_took) = interrupt(run_until(plan, |progress| progress.received >= messages() / 4));
    assert_eq!(outcome.findings, Findings::default());
    assert!(outcome.errors.is_empty(), "{:?}", outcome.errors);
    // Two pairs pause for five milliseconds after each message.
    let sent_max = |time: Duration| 2 * (time.as_millis() as u64 / 5 + 1);
    assert!(outcome.sent <= sent_max(began.elapsed()), "{} in {:?}", outcome.sent, began.elapsed());
    assert!(outcome.sent - outcome.received <= sent_max(stop_took), "{} of {}", outcome.received, outcome.sent);
}

#[test]
fn a_lost_message_stops_its_pipe_and_is_reported() {
    let plan = Plan { pacing: Pacing::Closed, ..durable(Scenario::DurablePipe, Fault::Drop) };
    let (outcome, _) = interrupt(run_until(plan, |progress| progress.sent > FIRST_FAULT + 1));
    assert!((1..=2).contains(&outcome.findings.lost), "of two pairs: {:?}", outcome.findings);
}

#[test]
fn lost_connections_are_errors_and_the_run_goes_on() {
    let outcome = outcome(plan(Scenario::PushPop, Stub::start(Fault::HangUp).address));
    assert_eq!(outcome.sent, messages());
    assert_eq!(outcome.errors.get("disconnected"), Some(&FAULTS), "{:?}", outcome.errors);
    assert_eq!(outcome.received, outcome.sent - FAULTS);
    assert_eq!(outcome.findings, Findings::default(), "unconfirmed messages are not lost");
}

#[test]
fn every_request_gets_its_own_reply() {
    let outcome = outcome(plan(Scenario::Churn, Stub::start(Fault::None).address));
    assert_eq!((outcome.sent, outcome.received), (messages(), messages()));
    assert_eq!(outcome.findings, Findings::default());
}

#[test]
fn every_parked_pop_is_woken() {
    let plan = plan(Scenario::Parked, Stub::start(Fault::None).address);
    let parked = plan.parked as u64;
    let outcome = outcome(plan);
    assert_eq!((outcome.sent, outcome.received), (parked, parked));
    assert_eq!(outcome.findings, Findings::default());
    assert!(outcome.errors.is_empty(), "{:?}", outcome.errors);
}

#[test]
fn an_interrupted_run_reports_what_it_has_measured() {
    let plan = plan(Scenario::PushPop, Stub::start(Fault::None).address);
    let began = Instant::now();
    let (outcome, stop_took) = interrupt(run_until(plan, |progress| progress.received > 0));
    assert!(outcome.interrupted);
    assert!(outcome.measured <= began.elapsed());
    // Messages that were sent while the end was being set were due after it. They count as sent, but neither as
    // received nor as lost.
    let at_the_edge = outcome.sent - outcome.received;
    assert!(at_the_edge <= 2 + (stop_took.as_secs_f64() * RATE_PER_S) as u64, "{at_the_edge} of {}", outcome.sent);
    assert_eq!(outcome.findings, Findings::default());
    assert!(!outcome.seconds.is_empty());
}

#[test]
fn the_seconds_add_up_to_the_totals() {
    let plan = plan(Scenario::PushPop, Stub::start(Fault::None).address);
    let pacing = Pacing::Open { rate_per_s: messages() as f64, arrivals: Arrivals::Constant };
    let outcome = outcome(Plan { pacing, duration: Duration::from_millis(1_500), ..plan });
    assert_eq!(outcome.seconds.iter().map(|second| second.sent).sum::<u64>(), outcome.sent);
    assert_eq!(outcome.seconds.iter().map(|second| second.received).sum::<u64>(), outcome.received);
}

fn unreachable(plan: Plan) -> String {
    match run::start(plan) {
        Err(RunError::Unreachable(text)) => text,
        Err(other) => panic!("expected RunError::Unreachable: {other}"),
        Ok(_) => panic!("the run has started"),
    }
}

#[test]
fn an_error_names_the_target_without_a_listener() {
    let address = SocketAddr::from((Ipv4Addr::LOCALHOST, free_port()));
    let text = unreachable(plan(Scenario::Push, address));
    assert!(text.contains(&address.to_string()) && text.contains("start the broker"), "{text}");
}

#[test]
fn a_target_with_another_protocol_is_detected() {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
    let address = listener.local_addr().unwrap();
    thread::spawn(move || {
        let (mut stream, _) = listener.accept().unwrap();
        let _ = stream.read(&mut [0; 1024]);
        stream.write_all(b"220 mail.example ready\r\n").unwrap();
    });
    let text = unreachable(plan(Scenario::Push, address));
    assert!(text.contains("does not speak HTTP") && text.contains("--driver"), "{text}");
}

#[test]
fn plans_that_a_driver_does_not_support_are_refused() {
    let address = (Ipv4Addr::LOCALHOST, 1).into();
    let refused = [
        Plan { driver: DriverKind::Nats, ..plan(Scenario::Pop, address) },
        Plan { driver: DriverKind::Redis, ..plan(Scenario::FanOut, address) },
        Plan { size: Size::Fixed(10), ..plan(Scenario::Push, address) },
        Plan { connections: 0, ..plan(Scenario::Push, address) },
    ];
    for plan in refused {
        let error = run::start(plan).err().expect("the run has started");
        assert!(matches!(error, RunError::Unsupported(_)), "{error}");
    }
}
