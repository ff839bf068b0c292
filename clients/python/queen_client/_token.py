"""A client's token, which may come from a function."""

import asyncio
import inspect
from collections.abc import Awaitable, Callable

from ._error import Error

TokenSource = str | Callable[[], str | Awaitable[str]] | None


class Token:
    def __init__(self, source: TokenSource, timeout_s: float) -> None:
        self._ask, self._timeout_s = source if callable(source) else None, timeout_s
        # The line that each request has.
        self.header = _header(source) if isinstance(source, str) else b""
        # Whether a broker has accepted one.
        self.has_worked = False
        self._asking: asyncio.Task[None] | None = None
        if not (source is None or self._ask or self.header):
            raise TypeError("`token` must be a string, or a function that returns one")

    def reset(self) -> None:
        self._asking = None

    async def fetch(self) -> None:
        """Asks the function, unless that has given one already."""
        if self._ask and not self.header:
            await self._ask_once()

    async def renew(self, refused: bytes, error: Error, is_first: bool) -> Error | None:
        """Takes the 401 of a request with this header. Returns `None` if it may be sent again at once, and else its error."""
        if not self._ask:
            return error
        try:
            if self.header == refused:
                await self._ask_once()
        except Error as failure:
            return failure
        if is_first and self.header != refused:
            return None
        # Its issuer may be late. But a token that has never worked is a mistake.
        return Error("token_unavailable", f"the function has no valid token: {error}") if self.has_worked else error

    async def _ask_once(self) -> None:
        """Requests that are refused together share one call."""
        if not self._asking or self._asking.done():
            self._asking = asyncio.create_task(self._replace())
            self._asking.add_done_callback(lambda task: task.cancelled() or task.exception())
        await asyncio.shield(self._asking)

    async def _replace(self) -> None:
        assert self._ask
        try:
            token = self._ask()
            self.header = _header(await asyncio.wait_for(token, self._timeout_s) if inspect.isawaitable(token) else token)
        except Exception as cause:
            raise Error("token_unavailable", f"the function for the token has failed: {cause!r}") from cause


def _header(token: str) -> bytes:
    if not (isinstance(token, str) and token and token.isascii() and token.isprintable()):
        raise ValueError("`token` is empty, or has a line break or another character that no header may have")
    return b"authorization: Bearer %b\r\n" % token.encode()
