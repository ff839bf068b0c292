"""A thin asyncio client for the Queen message broker."""

from ._client import Client
from ._context import CurrentCall, current_call
from ._error import Error, WorkerError
from ._message import Message

__all__ = ["Client", "CurrentCall", "Error", "Message", "WorkerError", "current_call"]
