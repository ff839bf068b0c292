"""The error type, and which errors allow another attempt."""

import logging

log = logging.getLogger("queen_client")


class Error(Exception):
    """An operation has failed.

    `code` is the broker's error code, or one of the client's own, which its README lists. `status` is the HTTP status
    if there was one, and `retry_after` the seconds that the broker asks to wait. With the code `no_reply`, `reason` says why.
    """

    reason: str | None = None
    # Whether a request that the broker could not forward has certainly not arrived.
    _is_not_sent = False
    # Whether it is the status of a whole response. That of a single call may come after a worker has run it.
    _is_response = False

    def __init__(self, code: str, message: str, status: int | None = None, retry_after: float | None = None) -> None:
        super().__init__(code, message, status, retry_after)
        self.code, self.message, self.status, self.retry_after = code, message, status, retry_after

    def __str__(self) -> str:
        return f"{self.code}: {self.message}"


class WorkerError(Error):
    """A worker's own error. A handler of `serve` raises it, and its caller gets it with the `code` `worker_error`."""

    def __init__(self, worker_code: str, message: str = "") -> None:
        if not (worker_code and isinstance(worker_code, str) and isinstance(message, str)):
            raise ValueError("a WorkerError takes two strings: a code that is not empty, and a message")
        super().__init__("worker_error", message, 422)
        self.worker_code, self.args = worker_code, (worker_code, message)

    def __str__(self) -> str:
        return f"{self.worker_code}: {self.message}"


def closed() -> Error:
    return Error("closed", "the client is closed")


def is_unserved(error: Error) -> bool:
    """Whether the request had no effect, and another broker may take it."""
    return error._is_not_sent or error.code in (
        "unreachable",
        "tls",
        "no_such_route",
        "overloaded",
        "ephemeral_unavailable",
        "auth_unavailable",
        "token_unavailable",
    )


def is_outage(error: Error) -> bool:
    """Whether the broker or the way to it has failed. The request may have had its effect."""
    return error.code in ("unreachable", "connection_lost", "timeout", "token_unavailable") or (error.status or 0) >= 500


def is_about_owner(error: Error) -> bool:
    """Whether the broker works, and something else has failed it. That might be the client's next broker."""
    return error.code in ("ephemeral_forward_failed", "owner_moved", "token_unavailable")


def is_about_body(error: Error) -> bool:
    """Whether a single item may be why a whole batch was refused."""
    return error.status in (400, 403, 413)


def is_about_item(error: Error) -> bool:
    """The same for durable pushes, some of which may fit into a queue or a quota."""
    return error.status in (400, 403, 404, 409, 413, 429)
