"""A thin asyncio client for the Queen message broker."""

from ._client import Client
from ._error import Error
from ._message import Message

__all__ = ["Client", "Error", "Message"]
