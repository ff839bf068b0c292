"""A thin asyncio client for the Queen message broker."""

from ._client import Client
from ._context import CurrentCall, current_call
from ._error import Error, WorkerError
from ._message import DeadLetter, Message, Push

__all__ = ["Client", "CurrentCall", "DeadLetter", "Error", "Message", "Push", "WorkerError", "current_call"]
