"""A popped message."""

from dataclasses import dataclass, field
from typing import Any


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
