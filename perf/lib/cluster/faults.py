"""What can happen to a cluster. A fault lasts until its context ends, and yields how long the database was absent."""

import contextlib
import signal
import threading
import time
from collections.abc import Callable, Iterator

from ..harness.children import Failed
from .systems import Queen, System

THIRD = 2
SWITCHOVER_S = 0.3


@contextlib.contextmanager
def repeating(*steps: Callable[[], object]) -> Iterator[None]:
    """Repeats each step on a thread of its own."""
    ended = threading.Event()

    def repeat(step: Callable[[], object]) -> None:
        while not ended.is_set():
            step()

    threads = [threading.Thread(target=repeat, args=[step], daemon=True) for step in steps]
    for thread in threads:
        thread.start()
    try:
        yield
    finally:
        ended.set()
        for thread in threads:
            thread.join()


@contextlib.contextmanager
def restart(system: System, servers: tuple[int, ...] = (THIRD,)) -> Iterator[float]:
    for at in servers:
        system.server(at).process.terminate()
        system.server(at).process.wait(120)
        system.start_again(at)
    yield 0


@contextlib.contextmanager
def kill(system: System) -> Iterator[float]:
    system.server(THIRD).kill()
    yield 0


@contextlib.contextmanager
def hang(system: System) -> Iterator[float]:
    system.server(THIRD).freeze()
    yield 0
    system.server(THIRD).thaw()


@contextlib.contextmanager
def stutter(system: System) -> Iterator[float]:
    def second() -> None:
        with hang(system):
            time.sleep(0.2)
        time.sleep(0.8)

    with repeating(second):
        yield 0


@contextlib.contextmanager
def hang_under_bulk(queen: Queen) -> Iterator[float]:
    """The first broker has megabytes to forward to the hung one."""
    first = queen.brokers[0]
    first.call("ephemeral/configure", {"queue": "bulk", "options": {"maxLength": 5, "policy": "dropOldest"}})

    def pusher(partition: int) -> Callable[[], None]:
        def push() -> None:
            first.ask("ephemeral/push", {"queue": "bulk", "partition": str(partition), "messages": [{"payload": "x" * 500_000}]}, 0.2)
            time.sleep(0.3)

        return push

    with hang(queen), repeating(*map(pusher, range(12))):
        yield 0


@contextlib.contextmanager
def cut_mesh(queen: Queen) -> Iterator[float]:
    for path in queen.mesh_paths:
        path.cut()
    yield 0
    for path in queen.mesh_paths:
        path.mend()


@contextlib.contextmanager
def cut_database(queen: Queen) -> Iterator[float]:
    queen.path.cut()
    yield 0
    queen.path.mend()


@contextlib.contextmanager
def stall_connection(queen: Queen) -> Iterator[float]:
    queen.path.stall_one(greeting=b"queen commit")
    if not queen.path.has_held.wait(10):
        raise Failed("no connection for commits was used")
    yield 0


@contextlib.contextmanager
def switch_over(queen: Queen) -> Iterator[float]:
    with cut_database(queen):
        time.sleep(SWITCHOVER_S)
    yield SWITCHOVER_S


@contextlib.contextmanager
def restart_database(queen: Queen) -> Iterator[float]:
    begun_s = time.monotonic()
    queen.database.restart()
    yield time.monotonic() - begun_s


@contextlib.contextmanager
def fail_over(queen: Queen) -> Iterator[float]:
    begun_s = time.monotonic()
    queen.database.server.stop(signal.SIGQUIT)
    queen.standby.run("SELECT pg_promote()")
    queen.path.server_port = queen.standby.port
    yield time.monotonic() - begun_s
