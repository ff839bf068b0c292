//! The script that runs the jobs of `./test` counts right, and no kind of failure gets past it.

use std::process::Command;

/// Runs these calls of `job`. Returns whether they passed, and the output.
fn run(jobs: &str) -> (bool, String) {
    run_with_silence_max(600, jobs)
}

fn run_with_silence_max(silence_max_s: u32, jobs: &str) -> (bool, String) {
    let logs = tempfile::tempdir().unwrap();
    let script = format!("source tests/stages.sh; source tests/run/jobs.sh; begin_jobs; {jobs}; end_jobs");
    let output = Command::new("bash")
        .args(["-euo", "pipefail", "-c", &script])
        .env("TMPDIR", logs.path())
        .env("QUEEN_TEST_SILENCE_MAX_S", silence_max_s.to_string())
        .output()
        .unwrap();
    (output.status.success(), String::from_utf8(output.stdout).unwrap())
}

#[test]
fn the_last_line_adds_up_the_tests_of_all_jobs() {
    let (has_passed, output) = run("job rust echo 'test result: ok. 3 passed; 0 failed; 1 ignored'
        job python echo '==== 20 passed, 2 xfailed in 1.00s ===='
        job command true");
    assert!(has_passed && output.ends_with("\n24 passed, 0 failed\n"), "{output}");
}

#[test]
fn failed_tests_are_named_and_later_jobs_still_run() {
    let (has_passed, output) =
        run("f() { echo 'test a::b ... FAILED'; echo 'test result: FAILED. 1 passed; 2 failed'; false; }
        job rust f; job second true; job third true");
    assert!(
        !has_passed && output.contains("\nrust\n  a::b\n") && output.ends_with("\n3 passed, 2 failed\n"),
        "{output}"
    );
}

#[test]
fn a_job_fails_at_its_first_command_that_does() {
    let (has_passed, output) = run("f() { echo the cause; false; true; }; job steps f");
    assert!(!has_passed && output.contains("the cause") && output.ends_with("\n0 passed, 1 failed\n"), "{output}");
}

#[test]
fn a_test_that_the_machine_cannot_run_is_named_and_does_not_count() {
    let (has_passed, output) = run("job rust printf 'left out: a: no ring\\ntest result: ok. 3 passed; 0 failed\\n'");
    assert!(has_passed && output.contains("\na: no ring\n") && output.ends_with("\n2 passed, 0 failed\n"), "{output}");
}

#[test]
fn a_job_that_hangs_is_ended() {
    let (has_passed, output) = run_with_silence_max(0, "job hangs sleep infinity");
    assert!(
        !has_passed && output.contains("printed nothing") && output.ends_with("\n0 passed, 1 failed\n"),
        "{output}"
    );
}

#[test]
fn a_run_or_a_job_without_tests_fails() {
    assert!(!run("true").0);
    assert!(!run("job other true; job rust echo 'test result: ok. 0 passed; 0 failed; 5 ignored'").0);
}
