"""The JSON of the broker's responses. Those of request and reply have types, which decode faster."""

import decimal
import json
from typing import Any

import msgspec
from msgspec.json import Decoder

from ._error import Error, WorkerError

encode = msgspec.json.Encoder().encode


class Shape(msgspec.Struct, rename="camel", gc=False):
    pass


class Outcome(Shape):
    """A line of `requests`, the result of a part of `exchange`, or the body of an error."""

    id: int = -1
    reply: Any = None
    open: int | None = None
    status: int | None = None
    code: str | None = None
    error: str = ""
    retry_after_ms: int | None = None
    reason: str | None = None
    worker_error: dict[str, Any] | None = None
    stopping: bool = False
    not_sent: bool = False

    def as_error(self) -> Error:
        if self.worker_error:
            return WorkerError(self.worker_error["code"], self.worker_error.get("message") or "")
        retry_after = None if self.retry_after_ms is None else self.retry_after_ms / 1000
        error = Error(self.code or "bad_response", self.error, self.status, retry_after)
        error.reason, error._is_not_sent = self.reason, self.not_sent
        return error


class Job(Shape):
    payload: Any
    reply_to: str | None = None
    deadline_ms: int | None = None
    headers: dict[str, str] | None = None


class Exchanged(Shape):
    """The response to `exchange`, or a line of `serve`."""

    pushes: tuple[Outcome, ...] = ()
    messages: tuple[Job, ...] = ()
    pop_error: Outcome | None = None
    open: int | None = None
    stopping: bool = False


OUTCOME = Decoder(Outcome)
EXCHANGED = Decoder(Exchanged)
ANY = Decoder()


def decode[T](decoder: Decoder[T], text: bytes) -> T:
    try:
        try:
            return decoder.decode(text)
        except (msgspec.DecodeError, ValueError):
            # The broker passes on JSON that msgspec refuses, such as 1e999 or half a surrogate pair. One such payload
            # must not fail the others in its response.
            value: T = msgspec.convert(json.loads(text, parse_int=_integer), decoder.type)
            return value
    except (msgspec.DecodeError, ValueError, RecursionError) as cause:
        raise Error("bad_response", f"{cause}, in {text[:200]!r}") from None


def decode_lines[T](decoder: Decoder[T], text: bytes) -> list[T]:
    try:
        return decoder.decode_lines(text)
    except (msgspec.DecodeError, ValueError, RecursionError):
        return [decode(decoder, line) for line in text.splitlines()]


def refusal(status: int, body: bytes, retry_after: float | None) -> Error:
    """The error of a response, which may be a proxy's."""
    try:
        outcome = decode(OUTCOME, body)
    except Error:
        outcome = Outcome()
    message = outcome.error or f"status {status}: {body[:200]!r}"
    error = Error(outcome.code or "bad_response", message, status, retry_after)
    error._is_not_sent, error._is_response = outcome.not_sent, True
    return error


def _integer(digits: str) -> int | decimal.Decimal:
    try:
        return int(digits)
    except ValueError:  # Python limits the number of digits
        return decimal.Decimal(digits)
