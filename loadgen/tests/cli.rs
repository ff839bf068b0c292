//! Runs the command as users do, and checks its error messages, its output and its exit codes.

use std::{
    fs,
    io::{BufRead, BufReader},
    path::{Path, PathBuf},
    process::{Command, Output, Stdio},
    sync::Mutex,
    thread,
    time::Duration,
};

use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;
use tempfile::TempDir;

/// The command, with a directory of its own.
struct Loadgen {
    directory: TempDir,
}

impl Loadgen {
    fn new() -> Self {
        Self { directory: tempfile::tempdir().unwrap() }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    fn file(&self, name: &str, text: &str) {
        fs::write(self.path(name), text).unwrap();
    }

    fn read(&self, name: &str) -> String {
        fs::read_to_string(self.path(name)).unwrap()
    }

    fn command(&self, arguments: &str) -> Command {
        let mut command = Command::new(env!("CARGO_BIN_EXE_loadgen"));
        command.current_dir(&self.directory).args(arguments.split_whitespace()).stdin(Stdio::null());
        command
    }

    fn run(&self, arguments: &str) -> RunOutput {
        RunOutput::new(arguments, &self.command(arguments).output().unwrap())
    }

    /// Asserts that the command refuses `arguments` with exit code 2, and that its error message contains each of
    /// `texts`.
    fn assert_refused(&self, arguments: &str, texts: &[&str]) {
        let ran = self.run(arguments);
        assert_eq!(ran.code, Some(2), "{ran:?}");
        for text in texts {
            assert!(ran.stderr.contains(text), "{text:?} in {ran:?}");
        }
    }
}

/// The exit code and the output of a command.
#[derive(Debug)]
#[allow(dead_code, reason = "the arguments are read where an assertion prints all of it")]
struct RunOutput {
    arguments: String,
    code: Option<i32>,
    stdout: String,
    stderr: String,
}

impl RunOutput {
    fn new(arguments: &str, output: &Output) -> Self {
        Self {
            arguments: arguments.into(),
            code: output.status.code(),
            stdout: String::from_utf8_lossy(&output.stdout).into(),
            stderr: String::from_utf8_lossy(&output.stderr).into(),
        }
    }
}

/// The URL of a broker that accepts every push.
fn stub() -> String {
    format!("http://{}", queen_testing::serve(|_| Some((201, r#"{"pushed":1}"#.to_owned()))))
}

/// The URL of a port without a listener.
fn unused_url() -> String {
    format!("http://127.0.0.1:{}", queen_testing::free_port())
}

const SHORT: &str = "--rate 200 --duration 200ms --warmup 50ms --connections 2";

#[test]
fn an_unknown_scenario_lists_the_known_ones() {
    Loadgen::new()
        .assert_refused("pushh", &["unknown scenario `pushh`", "push-pop", "request-reply", "mixed", ".toml"]);
    Loadgen::new().assert_refused("--quiet", &["no scenario"]);
}

#[test]
#[ignore = "needs Python: ./test --all"]
fn where_io_uring_is_forbidden_a_run_follows_queen_io() {
    let (loadgen, target) = (Loadgen::new(), stub());
    let run = |io: &str| {
        let mut command = Command::new("python3");
        command
            .arg(concat!(env!("CARGO_MANIFEST_DIR"), "/../tests/without_io_uring.py"))
            .arg(env!("CARGO_BIN_EXE_loadgen"));
        command.args(format!("push --target {target} {SHORT}").split_whitespace());
        RunOutput::new(io, &command.current_dir(&loadgen.directory).env("QUEEN_IO", io).output().unwrap())
    };
    for (io, code, warnings) in [("auto", 0, 1), ("epoll", 0, 0), ("io_uring", 2, 0), ("select", 2, 0)] {
        let ran = run(io);
        assert_eq!((ran.code, ran.stderr.matches("used epoll").count()), (Some(code), warnings), "{ran:?}");
        assert!(code == 0 || ran.stderr.contains("QUEEN_IO"), "{ran:?}");
    }
}

#[test]
fn an_error_names_the_invalid_flag() {
    let loadgen = Loadgen::new();
    for (arguments, says) in [
        ("push --bogus", ["--bogus", ""]),
        ("push --rate 0", ["--rate", "above zero"]),
        ("push --rate fast", ["--rate", "above zero"]),
        ("push --rate 5 --closed", ["--rate", "--closed"]),
        ("push --arrivals late", ["--arrivals", "poisson"]),
        ("push --duration 5", ["--duration", "needs a unit"]),
        ("push --duration 0s", ["--duration", "nothing to measure"]),
        ("push --warmup soon", ["--warmup", ""]),
        ("push --connections 0", ["--connections", "zero"]),
        ("push --batch x", ["--batch", ""]),
        ("push --size big", ["--size", "64-1024"]),
        ("push --size 1024-64", ["--size", "backwards"]),
        ("push --spread zipf:0", ["--spread", "zipf:EXPONENT"]),
        ("push --style quick", ["--style", "verbs"]),
        ("push --driver smtp", ["--driver", "nats"]),
        ("push --cpus 3-1", ["--cpus", "backwards"]),
        ("push --seed x", ["--seed", ""]),
        ("push --allow everything", ["--allow", "duplicated"]),
        ("push --target smtp://127.0.0.1", ["--target", "http://"]),
        ("push --target http://127.0.0.1:1/queue", ["--target", "http://127.0.0.1:6632"]),
        ("push --server-pid 4294967295", ["--server-pid 4294967295", "no such process"]),
        ("push --target 127.0.0.1:1,nats://127.0.0.1:1", ["--target", "same scheme"]),
        ("push --target redis://127.0.0.1:1 --driver durable", ["--target", "--driver"]),
        ("push --target nats://127.0.0.1:1 --driver queen", ["--target", "--driver"]),
        ("push --work 1ms", ["--work", "jobs"]),
        ("churn --work 1ms", ["--work", "request-reply"]),
        ("churn --style pipelined", ["--style", "request-reply"]),
        ("request-reply --style pipelined --driver durable", ["--style", "ephemeral"]),
        ("request-reply --style pipelined --target nats://127.0.0.1:1", ["--style", "Queen"]),
        ("request-reply --style verbs --deadline 1s", ["--deadline", "--style pipelined"]),
        ("push --deadline 1s --target nats://127.0.0.1:1", ["--deadline", "request-reply"]),
        ("request-reply --style pipelined --deadline 0s", ["--deadline", "from 1ms to 25s"]),
        ("request-reply --style pipelined --deadline 26s", ["--deadline", "from 1ms to 25s"]),
        ("push --lease-mode message", ["--lease-mode", "jobs"]),
        ("push --replicas 3", ["--replicas", "Kafka"]),
        ("push --user a", ["--user", "API key"]),
        ("push --sasl plain", ["--sasl", "Kafka"]),
        ("push --target nats://127.0.0.1:1 --user a", ["--user", "--password-file"]),
        ("push --target nats://127.0.0.1:1 --token-file t", ["--token-file", "not for NATS"]),
        ("push --target kafka://127.0.0.1:1 --sasl scram-sha-256", ["--sasl", "--user"]),
        ("jobs --target kafka://127.0.0.1:1", ["no leases", "http://"]),
        ("push --ramp", ["--ramp", "--p99"]),
        ("push --ramp --closed --p99 5ms", ["--ramp", "--closed"]),
        ("push --json nowhere/report.json", ["nowhere/report.json", "No such file"]),
        ("push --plot nowhere/plot.svg", ["nowhere/plot.svg", "No such file"]),
        ("push --sla missing.toml", ["missing.toml", "No such file"]),
        ("plot", ["REPORT.json", ""]),
        ("sla", ["FILE.toml", ""]),
        ("sla x.toml --limits-factor 0.5", ["--limits-factor", "at least 1"]),
    ] {
        loadgen.assert_refused(arguments, &says);
    }
}

#[test]
fn an_error_names_the_invalid_file_and_the_reason() {
    let loadgen = Loadgen::new();
    let scenario = |text: &str, says: &[&str]| {
        loadgen.file("scenario.toml", text);
        loadgen.assert_refused("scenario.toml", &[&["scenario.toml"], says].concat());
    };
    scenario("scenario = ", &["line 1"]);
    scenario("scenario = 'push'\nraet = 5", &["line 2", "unknown field `raet`", "`rate`", "`duration`"]);
    scenario("scenario = 'pushh'", &["unknown scenario `pushh`", "request-reply"]);
    scenario("scenario = 'push'\nbatch = 0", &["line 2", "`0`", "zero"]);
    scenario("scenario = 'push'\nclosed = true\nrate = 5", &["`closed`", "`rate`"]);
    scenario("scenario = 'push'\n[limits]\np98 = '5ms'", &["unknown field `p98`", "`p999`"]);
    loadgen.assert_refused("absent.toml", &["absent.toml", "No such file"]);
    loadgen.file("nameless.toml", "rate = 5");
    loadgen.assert_refused("nameless.toml", &["no scenario", "scenario = "]);
    loadgen.file("sizes", "120\n99999\nmany\n");
    loadgen.assert_refused(&format!("push --target {} --size @sizes", stub()), &["sizes", "many"]);
}

#[test]
fn an_sla_without_limits_or_with_allowed_failures_is_refused() {
    let loadgen = Loadgen::new();
    loadgen.file("none.toml", "scenario = 'push'");
    loadgen.assert_refused("sla none.toml", &["none.toml", "[limits]"]);
    loadgen.file("lenient.toml", "scenario = 'push'\nallow = 'lost'\n[limits]\np99 = '5ms'");
    loadgen.assert_refused("sla lenient.toml", &["lenient.toml", "allow"]);
    loadgen.file("good.toml", "scenario = 'push'\n[limits]\np99 = '5ms'");
    loadgen.assert_refused("sla good.toml none.toml", &["none.toml"]);
    loadgen.assert_refused("sla good.toml --allow lost", &["--allow"]);
}

#[test]
fn only_reports_are_plotted() {
    let loadgen = Loadgen::new();
    loadgen.assert_refused("plot absent.json", &["absent.json", "No such file"]);
    loadgen.file("other.json", "{\"rate\": 5}");
    loadgen.assert_refused("plot other.json", &["other.json", "not a report", "scenario"]);
    loadgen.file("marked.json", "\u{feff}{\"rate\": 5}");
    loadgen.assert_refused("plot marked.json", &["missing field", "scenario"]);
}

#[test]
fn an_error_names_the_unreachable_target() {
    for scenario in ["push", "request-reply"] {
        let target = unused_url();
        Loadgen::new().assert_refused(&format!("{scenario} --target {target} {SHORT}"), &[&target]);
    }
}

#[test]
fn help_and_version_exit_with_0() {
    let help = Loadgen::new().run("--help");
    assert_eq!(help.code, Some(0));
    for word in ["push-pop", "--rate", "--closed", "--ramp", "--server-pid", "Exit codes"] {
        assert!(help.stdout.contains(word), "{word}");
    }
    assert_eq!(Loadgen::new().run("--version").code, Some(0));
}

#[test]
fn a_run_writes_a_report_a_distribution_and_a_plot() {
    let loadgen = Loadgen::new();
    let target = stub();
    let ran = loadgen.run(&format!("push --target {target} {SHORT} --json r.json --hdr r.hgrm --arrivals constant"));
    assert_eq!(ran.code, Some(0), "{ran:?}");
    assert!(ran.stdout.contains("plot: loadgen-push.svg") && ran.stdout.ends_with("PASS\n"), "{ran:?}");

    let report: Value = serde_json::from_str(&loadgen.read("r.json")).unwrap();
    assert_eq!((&report["scenario"], &report["driver"]), (&"push".into(), &"queen".into()));
    assert_eq!((&report["target"], &report["pacing"]), (&target.into(), &"open-constant".into()));
    assert_eq!(report["interrupted"], false);
    for none in ["errors", "lost", "duplicated", "reordered", "corrupted"] {
        assert_eq!(report[none], 0, "{none}");
    }
    for number in ["sent", "due", "duration_s"] {
        assert!(report[number].as_f64().unwrap() > 0.0, "{number}");
    }
    for latency in ["p50", "p90", "p99", "p999", "max", "mean"] {
        assert!(report["latency_us"][latency].as_f64().unwrap() > 0.0, "{latency}");
    }
    // The stub listens in this process, so its resource usage is known.
    assert_eq!(report["server"]["cpu_us_per_message"].is_number(), report["rate_per_s"].as_f64().unwrap() > 0.0);
    for used in ["rss_bytes", "peak_rss_bytes"] {
        assert!(report["server"][used].is_number(), "{used} in {}", report["server"]);
    }
    assert!(report["machine"]["kernel"].is_string() && report["commit"].is_string());
    assert_eq!(report["plan"]["connections"], 2);
    assert!(!report["percentiles"].as_array().unwrap().is_empty());
    assert!(!report["seconds"].as_array().unwrap().is_empty());

    assert!(loadgen.read("r.hgrm").contains("1/(1-Percentile)"));
    assert!(loadgen.read("loadgen-push.svg").contains("Latency by percentile"));
}

#[test]
fn json_on_stdout_is_the_only_output_there() {
    let loadgen = Loadgen::new();
    let ran = loadgen.run(&format!("push --target {} {SHORT} --quiet --json -", stub()));
    assert_eq!(ran.code, Some(0), "{ran:?}");
    let report: Value = serde_json::from_str(&ran.stdout).unwrap();
    assert_eq!(report["scenario"], "push");
    // Where io_uring is forbidden, a warning follows.
    let summary = ran.stderr.split("loadgen: used epoll").next().unwrap();
    assert!(summary.starts_with("push · queen") && summary.ends_with("PASS\n"), "{ran:?}");
}

#[test]
fn a_closed_loop_is_labelled_as_blind() {
    let loadgen = Loadgen::new();
    let ran = loadgen.run(&format!(
        "push --closed --target {} --connections 2 --duration 100ms --warmup 0s --quiet --json r.json",
        stub()
    ));
    // A closed loop sends nothing if the machine stalls for the whole run.
    assert!(ran.code == Some(0) || ran.stdout.contains("FAIL\n  no messages arrived"), "{ran:?}");
    assert!(ran.stdout.contains("NOTE: blind to stalls"), "{ran:?}");
    let report: Value = serde_json::from_str(&loadgen.read("r.json")).unwrap();
    assert_eq!(
        (&report["pacing"], &report["note"]),
        (&"closed".into(), &"blind to stalls: coordinated omission".into())
    );
}

#[test]
fn flags_override_the_scenario_file() {
    let loadgen = Loadgen::new();
    loadgen.file("scenario.toml", &format!("scenario = 'push'\ntarget = '{}'\nrate = 5\nbatch = 1\nseed = 9", stub()));
    let ran = loadgen.run(&format!("scenario.toml {SHORT} --quiet --json r.json --plot p.svg"));
    assert_eq!(ran.code, Some(0), "{ran:?}");
    let report: Value = serde_json::from_str(&loadgen.read("r.json")).unwrap();
    assert_eq!((&report["plan"]["rate_per_s"], &report["plan"]["seed"]), (&200.0.into(), &9.into()));
    assert!(loadgen.path("p.svg").exists() && !loadgen.path("loadgen-push.svg").exists());
}

#[test]
fn several_reports_are_plotted_in_one_chart() {
    let loadgen = Loadgen::new();
    let target = stub();
    for name in ["before", "after"] {
        let ran = loadgen.run(&format!("push --target {target} {SHORT} --quiet --json {name}.json"));
        assert_eq!(ran.code, Some(0), "{ran:?}");
    }
    let ran = loadgen.run("plot before.json after.json -o both.svg");
    assert_eq!((ran.code, ran.stdout.as_str()), (Some(0), "plot: both.svg\n"));
    let svg = loadgen.read("both.svg");
    assert!(svg.contains("push: before, after") && svg.contains("after (queen"), "{svg}");
}

#[test]
fn an_sla_reports_which_limit_was_exceeded_and_by_how_much() {
    let loadgen = Loadgen::new();
    let target = stub();
    loadgen.file("loose.toml", "scenario = 'push'\n[limits]\np999 = '60s'");
    loadgen.file("tight.toml", "scenario = 'push'\n[limits]\np50 = '1ns'\np999 = '60s'\nserver_rss_bytes = 1");
    let ran = loadgen.run(&format!("sla loose.toml tight.toml --target {target} {SHORT} --quiet"));
    assert_eq!(ran.code, Some(1), "{ran:?}");
    let p50 = ran.stdout.lines().find(|line| line.starts_with("  p50 is ")).expect(&ran.stdout);
    assert!(p50.contains("the limit is 0.0 µs") && p50.ends_with("% over"), "{p50}");
    assert!(ran.stdout.contains("  server_rss_bytes is ") && !ran.stdout.contains("p999 is"), "{ran:?}");
    assert!(ran.stdout.ends_with("FAIL: 1 of 2: tight.toml\n"), "{ran:?}");

    // The factor relaxes limits on time, but not on memory.
    loadgen.file("time.toml", "scenario = 'push'\n[limits]\np50 = '1us'");
    let ran = loadgen.run(&format!("sla time.toml --limits-factor 60000000 --target {target} {SHORT} --quiet"));
    assert_eq!((ran.code, ran.stdout.ends_with("PASS: 1 of 1\n")), (Some(0), true), "{ran:?}");
    let ran = loadgen.run(&format!("sla tight.toml --limits-factor 60000000000 --target {target} {SHORT} --quiet"));
    assert_eq!((ran.code, ran.stdout.contains("server_rss_bytes is")), (Some(1), true), "{ran:?}");
}

#[test]
fn a_limit_on_the_command_line_fails_a_run() {
    let ran = Loadgen::new().run(&format!("push --target {} {SHORT} --quiet --p99 1ns", stub()));
    assert_eq!(ran.code, Some(1), "{ran:?}");
    assert!(ran.stdout.contains("FAIL\n  p99 is "), "{ran:?}");
}

#[test]
fn a_ramp_reports_every_rate_that_it_tried() {
    let loadgen = Loadgen::new();
    let arguments = "--ramp --rate 0.2 --duration 100ms --warmup 0s --connections 1 --p50 1ns --quiet --json r.json";
    let ran = loadgen.run(&format!("push --target {} {arguments}", stub()));
    // No rate is low enough for a latency of a nanosecond.
    assert_eq!(ran.code, Some(1), "{ran:?}");
    assert!(ran.stderr.contains("failed: ") && ran.stdout.contains("no rate passed\n  even at 0.1/s: "), "{ran:?}");
    let report: Value = serde_json::from_str(&loadgen.read("r.json")).unwrap();
    let steps = report["ramp"].as_array().unwrap();
    assert_eq!(steps.len(), 4, "each is tried twice: {steps:?}");
    assert_eq!((&steps[3]["rate_per_s"], &steps[3]["held"]), (&0.1.into(), &false.into()));
}

#[test]
fn ramps_are_plotted_over_the_rate_even_if_none_passes() {
    let loadgen = Loadgen::new();
    let ran = loadgen.run(&format!("push --target {} {SHORT} --ramp --gap 1ns --quiet --json a.json", stub()));
    assert!(ran.stdout.contains("no rate passed") && ran.stderr.contains("failed: gap is "), "{ran:?}");
    assert!(loadgen.read("loadgen-push.svg").contains("Latency over rate"));
    loadgen.file("b.json", &loadgen.read("a.json"));
    assert_eq!(loadgen.run("plot a.json b.json").code, Some(0));
    let svg = loadgen.read("loadgen.svg");
    assert!(svg.contains("p99 over rate") && svg.contains("b (no rate passed)"), "{svg}");
}

#[test]
fn an_overloaded_broker_is_credited_only_with_what_it_has_served() {
    let (loadgen, turn) = (Loadgen::new(), Mutex::new(()));
    let target = queen_testing::serve(move |_| {
        let _turn = turn.lock();
        thread::sleep(Duration::from_secs(1) / 300);
        Some((201, r#"{"pushed":1}"#.to_owned()))
    });
    loadgen.file("s.toml", "scenario = 'push'\nrate = 2000\narrivals = 'constant'\n[limits]\nrate = 1900");
    let ran = loadgen.run(&format!("s.toml --target {target} --duration 200ms --warmup 0s --json -"));
    assert!(ran.code == Some(1) && ran.stderr.contains("the limit is 1,900/s"), "{ran:?}");
    let report: Value = serde_json::from_str(&ran.stdout).unwrap();
    assert!(report["rate_per_s"].as_f64().unwrap() <= 300.0 && report["limited_by"].is_string(), "{ran:?}");
    assert_eq!(report["due"], 400);
    assert!(loadgen.read("loadgen-push.svg").contains("longest gap"));
}

#[test]
fn an_interruption_prints_what_was_measured_so_far() {
    // There is no terminal, so progress is printed as lines.
    for (signal, code, warmup, progress_text) in [
        (Signal::INT, 130, "100ms", "/600.0 s"),
        (Signal::TERM, 143, "100ms", "/600.0 s"),
        (Signal::INT, 130, "600s", "warming up"),
    ] {
        let loadgen = Loadgen::new();
        let arguments = format!("push --target {} --rate 200 --duration 600s --warmup {warmup}", stub());
        let mut child = loadgen
            .command(&arguments)
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .expect("the command starts");
        let mut progress = BufReader::new(child.stderr.take().unwrap());
        let mut line = String::new();
        while !line.contains(progress_text) || line.contains("p50 0.0 µs") {
            line.clear();
            assert!(progress.read_line(&mut line).unwrap() > 0, "the run ended without {progress_text:?}");
        }
        kill_process(Pid::from_child(&child), signal).unwrap();
        let drain = thread::spawn(move || std::io::copy(&mut progress, &mut std::io::sink()));
        let ran = RunOutput::new(&arguments, &child.wait_with_output().unwrap());
        drain.join().unwrap().unwrap();
        assert_eq!(ran.code, Some(code), "{ran:?}");
        assert!(ran.stdout.contains(", interrupted") && ran.stdout.ends_with("PASS\n"), "{ran:?}");
        // A run that has measured nothing has no plot.
        assert_eq!(Path::exists(&loadgen.path("loadgen-push.svg")), progress_text != "warming up");
    }
}
