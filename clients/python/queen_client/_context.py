"""What a handler of `serve` can learn about its call."""

from contextvars import ContextVar
from dataclasses import dataclass
from time import monotonic

from ._wire import Job

# The request, and when it arrived.
RUNNING: ContextVar[tuple[Job, float]] = ContextVar("queen_client.call")


@dataclass(frozen=True, slots=True)
class CurrentCall:
    """`deadline` is the number of seconds that the caller still waits, if it has set one. Pass it on to further calls."""

    headers: dict[str, str]
    deadline: float | None


def current_call() -> CurrentCall:
    """The call of the running handler. Elsewhere it raises `LookupError`."""
    job, arrived = RUNNING.get()
    left_s = None if job.deadline_ms is None else max(0.001, arrived + job.deadline_ms / 1000 - monotonic())
    return CurrentCall(job.headers or {}, left_s)
