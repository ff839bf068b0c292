"""How the embedded store reads bodies for a consumer behind the cache."""

import pathlib
import re
import secrets


def loaders_reads(node):
    """The system calls with which the threads that load segments have read."""
    threads = pathlib.Path(f"/proc/{node.pid}/task").iterdir()
    loaders = [thread for thread in threads if (thread / "comm").read_text().startswith("queen-fetch")]
    return sum(int(re.search(r"syscr: (\d+)", (thread / "io").read_text())[1]) for thread in loaders)


def test_the_bodies_of_small_pushes_are_read_together(node):
    payloads = [secrets.token_urlsafe(2400) for _ in range(200)]
    for payload in payloads:
        node.push(payload)
    node.restart()
    assert node.pop_data(len(payloads)) == payloads
    assert 0 < loaders_reads(node) < len(payloads) / 2
