"""Pipelines of single pushes, and of single pops that do not wait. The bytes are prepared once, and responses are only counted."""

import contextlib
import socket
import time
from collections.abc import Callable

from .broker import PUSH
from .harness.children import HOST, Failed

CONNECTIONS = 4
PAYLOAD = b"x" * 127 + b"#"
SILENCE_S = 10

_BODY = b'{"queue":"q","messages":[{"payload":"%b"}]}' % PAYLOAD
# A push and a pop, each with what occurs once in its response if it has succeeded.
STEPS = {
    "queen": (
        (b"POST %b HTTP/1.1\r\nHost: q\r\nContent-Type: application/json\r\nContent-Length: %d\r\n\r\n%b" % (PUSH.encode(), len(_BODY), _BODY), b"HTTP/1.1 201"),
        (b"GET /api/v1/ephemeral/pop?queue=q&autoAck=true HTTP/1.1\r\nHost: q\r\n\r\n", b"#"),
    ),
    "redis": (
        (b"*3\r\n$5\r\nLPUSH\r\n$1\r\nq\r\n$%d\r\n%b\r\n" % (len(PAYLOAD), PAYLOAD), b":"),
        (b"*2\r\n$4\r\nRPOP\r\n$1\r\nq\r\n", b"#"),
    ),
}


def receive(connection: socket.socket, mark: bytes, count: int) -> None:
    received = b""
    with contextlib.suppress(OSError):
        while piece := connection.recv(1 << 16):
            received += piece
            if received.count(mark) >= count:
                return
    raise Failed(f"a pipeline of {count} has had only {received.count(mark)} successes: {received[-300:]!r}")


def pipelines(server: str, port: int, cpu_s: Callable[[], float], depth: int, warmup_s: float, measured_s: float) -> dict[str, object]:
    """Each connection pushes `depth` messages and then pops as many, so no pop finds the queue empty. Figures are per message."""
    (push, pushed), (pop, popped) = STEPS["redis" if server == "redis" else "queen"]
    pushes, pops = push * depth, pop * depth
    with contextlib.ExitStack() as opened:
        connections = [opened.enter_context(socket.create_connection((HOST, port), SILENCE_S)) for _ in range(CONNECTIONS)]
        for connection in connections:
            connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            connection.sendall(pushes)
        for length_s in warmup_s, measured_s:
            count, started_s, cpu_before_s = 0, time.monotonic(), cpu_s()
            while time.monotonic() < started_s + length_s:
                for mark, following in (pushed, pops), (popped, pushes):
                    # The server works on the other connections meanwhile.
                    for connection in connections:
                        receive(connection, mark, depth)
                        connection.sendall(following)
                count += CONNECTIONS * depth
        took_s, used_s = time.monotonic() - started_s, cpu_s() - cpu_before_s
    return {"rate_per_s": count / took_s, "interval_us": 1e6 * took_s / count, "cpu_us": 1e6 * used_s / count, "faults": {}}
