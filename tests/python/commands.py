"""The tests of a part of `./test --full` that are not written in Python. `add` in tests/run/full.sh lists them."""

import contextlib
import os
import re
import signal
import subprocess
from pathlib import Path

import pytest

LINES = [line.split("\t") for line in Path(os.environ["QUEEN_TEST_COMMANDS"]).read_text().splitlines()]
COMMANDS = [pytest.param(command, id=name, marks=pytest.mark.command(group)) for group, name, command in LINES]


@pytest.mark.parametrize("command", COMMANDS)
def test(command, tmp_path, record_property):
    # A pipe would stay open as long as any server that the command has started.
    with (tmp_path / "output").open("w+", errors="replace") as log:
        process = subprocess.Popen(["bash", "-euo", "pipefail", "-c", command], stdout=log, stderr=log, process_group=0)
        try:
            status = process.wait()
        finally:
            with contextlib.suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)
            log.seek(0)
            output = log.read()
            shown = output if len(output) < 40_000 else f"{output[:20_000]}\n[...]\n{output[-20_000:]}"
            print(f"QUEEN_TEST_SHARE_S={os.environ['QUEEN_TEST_SHARE_S']}; {command}\n{shown}")
    if status != 0 or "test result: ok. 0 passed" in output:
        pytest.fail(f"exit status {status}" if status else "no test has run", pytrace=False)
    for kind, text in re.findall(r"^(reached|left out): (.*)", output, re.MULTILINE):
        record_property(kind, text)
