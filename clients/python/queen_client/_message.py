"""Messages: popped ones, those to push in a transaction, and dead letters."""

import asyncio
from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any


@dataclass(slots=True)
class LeaseState:
    lost: asyncio.Event = field(default_factory=asyncio.Event)
    # Whether an ack or a transaction has settled the message, so that `work` need not.
    is_settled: bool = False
    # Whether its handler has ended. The ack reports a lease that is lost then.
    is_handled: bool = False


@dataclass(frozen=True, slots=True)
class Message:
    """A message of either kind of queue. The `id` of a durable one is its transaction id. `attempts` counts from 1."""

    payload: Any
    headers: dict[str, str]
    queue: str
    partition: str
    id: str
    attempts: int
    _group: str | None = field(default=None, repr=False)
    # Empty for an ephemeral message.
    _partition_id: str = field(default="", repr=False)
    _lease_id: str = field(default="", repr=False)
    _state: LeaseState = field(default_factory=LeaseState, repr=False, compare=False)

    @property
    def lease_lost(self) -> asyncio.Event:
        """In `work`, it is set once the lease could not be renewed. Another worker may have the message then."""
        return self._state.lost


@dataclass(frozen=True, slots=True)
class Push:
    """A push in a transaction, with the arguments of `Client.push`."""

    queue: str
    payload: Any
    partition: str | None = None
    headers: Mapping[str, str] | None = None
    transaction_id: str | None = None
    delay: float | None = None


@dataclass(frozen=True, slots=True)
class DeadLetter:
    """A message that a group has given up. `group` is `None` for pops without one."""

    id: str
    payload: Any
    headers: dict[str, str]
    partition: str
    group: str | None
    error: str
