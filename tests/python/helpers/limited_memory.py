"""Programs under `prlimit --data`, and clients that ask at once."""

import concurrent.futures
import os
import shlex
import threading
import time

from conftest import TIMEOUT_S


def limited_program(directory, mib):
    """A script that runs this build with so much memory."""
    path = directory / f"queen-{mib}"
    path.write_text(f'#!/bin/sh\nexec /usr/bin/prlimit --data={mib << 20} {shlex.quote(os.environ["QUEEN_BIN"])} "$@"\n')
    path.chmod(0o755)
    return str(path)


def at_once(count, client):
    """Runs so many clients, each with its number, and returns their results."""
    start = threading.Barrier(count)

    def run(number):
        start.wait()
        return client(number)

    with concurrent.futures.ThreadPoolExecutor(count) as pool:
        return list(pool.map(run, range(count)))


def insist(node, method, route, body=None):
    """Sends a request until it is served, and returns the JSON of the answer. A refusal has to name its limit."""
    deadline = time.monotonic() + 3 * TIMEOUT_S
    while (answer := node.send(method, route, body))[0] == 503:
        assert "QUEEN_" in str(answer[1]) or "in time" in str(answer[1]), answer
        assert time.monotonic() < deadline, answer
        time.sleep(0.2)
    assert answer[0] < 300, answer
    return answer[1]
