"""tests/watchdog.py, on programs that print what Rust's test harness prints."""

import subprocess
from pathlib import Path

WATCHDOG = Path(__file__).parent.parent / "watchdog.py"
SLOW = "test a::slow has been running for over 60 seconds"


def watched(script):
    command = [WATCHDOG, "0.5", "sh", "-c", script]
    return subprocess.run(command, check=False, capture_output=True, text=True, timeout=60)


def test_a_test_that_hangs_is_named_and_ended_with_its_children():
    # The child holds the pipe for errors, which is read to its end.
    ran = watched(f"echo '{SLOW}'; echo 'test a::other ... ok'; sleep 600 & wait")
    assert ran.returncode == 1
    assert "test a::slow ... FAILED: it hangs" in ran.stdout


def test_a_slow_test_that_ends_keeps_the_output_and_the_exit_code():
    ran = watched(f"printf '{SLOW}\\ntest a::slow ... ok\\n'; sleep 1; exit 101")
    assert (ran.returncode, ran.stdout) == (101, f"{SLOW}\ntest a::slow ... ok\n")


def test_a_test_that_hangs_is_named_if_tests_run_one_at_a_time():
    ran = watched("printf 'test a::first ... ok\\ntest a::slow ... '; sleep 600")
    assert ran.returncode == 1
    assert "test a::slow ... FAILED: it hangs" in ran.stdout
