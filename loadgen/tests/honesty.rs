//! Runs the load generator against a broker with faults. Its report must match the faults.

mod support;

use std::{
    io::{Read, Write},
    net::{Ipv4Addr, SocketAddr, TcpListener},
    thread,
    time::Duration,
};

use loadgen::{
    Outcome, Plan,
    outcome::Findings,
    plan::{Arrivals, DriverKind, Pacing, Scenario, Size, Spread, Style, Target},
    run::{self, RunError},
};
use support::{FAULTS, Fault, Stub};

const RATE_PER_S: f64 = 1_000.0;
const OPEN: Pacing = Pacing::Open { rate_per_s: RATE_PER_S, arrivals: Arrivals::Constant };

fn plan(scenario: Scenario, address: SocketAddr) -> Plan {
    Plan {
        scenario,
        driver: DriverKind::Queen,
        target: Target {
            url: format!("http://{address}"),
            address,
            host: address.to_string(),
            tls: None,
            credentials: Default::default(),
        },
        pacing: OPEN,
        duration: Duration::from_secs(1),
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
        prefill: 1_000,
        size: Size::Fixed(128),
        incompressible: 0.5,
        topic_configs: loadgen::plan::TopicConfigs::default(),
        style: Style::PushPop,
        seed: 1,
        cpus: Vec::new(),
    }
}

fn outcome(plan: Plan) -> Outcome {
    run::start(plan).unwrap().join().unwrap()
}

/// The findings after a thousand messages have gone through a broker with this fault.
fn findings(fault: Fault) -> Findings {
    let outcome = outcome(plan(Scenario::PushPop, Stub::start(fault).address));
    assert_eq!(outcome.sent, RATE_PER_S as u64, "every due message is sent");
    assert!(outcome.errors.is_empty(), "{:?}", outcome.errors);
    outcome.findings
}

fn p999(outcome: &Outcome) -> Duration {
    Duration::from_nanos(outcome.latency_ns.value_at_quantile(0.999))
}

const STALL: Duration = Duration::from_secs(1);

fn stalled(pacing: Pacing) -> Outcome {
    let fault = Fault::Stall { from: Duration::from_secs(1), until: Duration::from_secs(1) + STALL };
    let address = Stub::start(fault).address;
    outcome(Plan { pacing, duration: Duration::from_secs(4), ..plan(Scenario::Push, address) })
}

#[test]
fn a_stall_shows_in_the_tail_of_an_open_loop() {
    let outcome = stalled(OPEN);
    assert_eq!(outcome.sent, 4 * RATE_PER_S as u64, "delayed messages are still sent");
    assert_eq!(outcome.received, outcome.sent);
    assert!(p999(&outcome) > STALL * 9 / 10, "{:?}", p999(&outcome));
    let waited = outcome.latency_ns.count_between(STALL.as_nanos() as u64 / 2, u64::MAX);
    assert!(waited >= RATE_PER_S as u64 / 3, "{waited} requests waited for half of the stall or more");
}

#[test]
fn a_closed_loop_is_blind_to_a_stall() {
    let outcome = stalled(Pacing::Closed);
    assert!(outcome.received > 1_000, "{} requests are too few to hide a single slow one", outcome.received);
    assert!(p999(&outcome) < STALL / 2, "{:?}", p999(&outcome));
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

#[test]
fn a_log_that_is_read_back_shows_each_fault() {
    for (fault, expected) in EXPECTED_FINDINGS {
        let outcome = outcome(durable(Scenario::DurablePush, fault));
        assert_eq!((outcome.sent, outcome.received), (RATE_PER_S as u64, RATE_PER_S as u64), "{fault:?}");
        assert_eq!(outcome.findings, expected, "{fault:?}");
    }
}

#[test]
fn a_backlog_that_is_popped_shows_each_fault() {
    for (fault, expected) in EXPECTED_FINDINGS {
        let duration = Duration::from_secs(2);
        let plan = Plan { pacing: Pacing::Closed, duration, ..durable(Scenario::DurablePop, fault) };
        let outcome = outcome(plan);
        assert_eq!(outcome.findings, expected, "{fault:?}");
        // If messages are missing, the run waits for them until its end.
        let is_short = fault == Fault::Drop;
        assert_eq!(outcome.measured == duration, is_short, "{fault:?}: {:?}", outcome.measured);
        assert_eq!(outcome.received < 1_000, is_short, "{fault:?}: {}", outcome.received);
    }
}

#[test]
fn a_pipe_has_one_message_in_flight_and_receives_all_of_them() {
    let outcome = outcome(Plan { pacing: Pacing::Closed, ..durable(Scenario::DurablePipe, Fault::None) });
    assert_eq!(outcome.findings, Findings::default());
    assert!(outcome.errors.is_empty(), "{:?}", outcome.errors);
    assert!(outcome.sent > 0 && outcome.received == outcome.sent, "{} of {}", outcome.received, outcome.sent);
    // Two pairs pause for five milliseconds after each message.
    assert!(outcome.sent <= 2 * 201, "{}", outcome.sent);
}

#[test]
fn a_lost_message_stops_its_pipe_and_is_reported() {
    let outcome = outcome(Plan { pacing: Pacing::Closed, ..durable(Scenario::DurablePipe, Fault::Drop) });
    assert!((1..=2).contains(&outcome.findings.lost), "of two pairs: {:?}", outcome.findings);
}

#[test]
fn lost_connections_are_errors_and_the_run_goes_on() {
    let outcome = outcome(plan(Scenario::PushPop, Stub::start(Fault::HangUp).address));
    assert_eq!(outcome.sent, RATE_PER_S as u64);
    assert_eq!(outcome.errors.get("disconnected"), Some(&FAULTS), "{:?}", outcome.errors);
    assert_eq!(outcome.received, outcome.sent - FAULTS);
    assert_eq!(outcome.findings, Findings::default(), "unconfirmed messages are not lost");
}

#[test]
fn every_request_gets_its_own_reply() {
    let outcome = outcome(plan(Scenario::Churn, Stub::start(Fault::None).address));
    assert_eq!((outcome.sent, outcome.received), (RATE_PER_S as u64, RATE_PER_S as u64));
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
    let running = run::start(Plan { duration: Duration::from_secs(3_600), ..plan }).unwrap();
    while running.snapshot().received == 0 {
        thread::sleep(Duration::from_millis(10));
    }
    running.stop();
    let outcome = running.join().unwrap();
    assert!(outcome.interrupted);
    assert!(outcome.measured < Duration::from_secs(60));
    // Messages that were sent while the end was being set were due after it. They count as sent, but neither as
    // received nor as lost.
    let at_the_edge = outcome.sent - outcome.received;
    assert!(at_the_edge <= 2, "{at_the_edge} of {}", outcome.sent);
    assert_eq!(outcome.findings, Findings::default());
    assert!(!outcome.seconds.is_empty());
}

#[test]
fn the_seconds_add_up_to_the_totals() {
    let plan = plan(Scenario::PushPop, Stub::start(Fault::None).address);
    let outcome = outcome(Plan { duration: Duration::from_secs(2), cpus: Vec::new(), ..plan });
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
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
    let address = listener.local_addr().unwrap();
    drop(listener);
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
