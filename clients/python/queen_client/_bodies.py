"""The parts of requests that several routes share."""

import base64
import math
import os
import time
from typing import Any
from urllib.parse import quote, urlencode

from . import _check as check
from ._message import Message, Push
from ._wire import encode

ERROR_CHARACTERS_MAX = 2000
DELAY_MAX_S = 90 * 86_400


def given(**members: object) -> dict[str, Any]:
    return {name: value for name, value in members.items() if value is not None}


def segment(name: str) -> str:
    if not name:
        raise ValueError("the name of a queue or partition is empty")
    return quote(name, safe="").replace(".", "%2E")


def target_of(path: str, **query: object) -> bytes:
    return f"{path}?{urlencode(given(**query), quote_via=quote)}".encode()


def item_of(push: Push) -> dict[str, Any]:
    item = {"queue": push.queue, "transactionId": _id_of(push), "payload": push.payload}
    if push.partition is not None:
        item["partition"] = push.partition
    if push.headers:
        item["headers"] = push.headers
    return item


def timer_of(push: Push, key: str | None = None) -> dict[str, Any]:
    """Without a key, it is named after its message and that one's partition, so that only a repeat replaces it."""
    txn, delay_s = _id_of(push), check.seconds("delay", push.delay or 0, 0, DELAY_MAX_S)
    partition = push.partition or ""
    return given(
        op="schedule",
        queue=push.queue,
        timerKey=f"push:{len(partition)}:{partition}:{txn}" if key is None else key,
        partition=push.partition,
        delayMs=math.ceil(delay_s * 1000),
        txn=txn,
        payload=base64.b64encode(encode(push.payload)).decode(),
        headers=push.headers,
    )


def ack_of(message: Message, status: str, error: str | None = None, retry_after_s: float | None = None) -> dict[str, Any]:
    return given(
        consumerGroup=message._group,
        transactionId=message.id,
        partitionId=message._partition_id,
        leaseId=message._lease_id,
        status=status,
        error=error and error[:ERROR_CHARACTERS_MAX].replace("\0", "?").encode(errors="replace").decode(),
        retryAfterMs=None if retry_after_s is None else math.ceil(retry_after_s * 1000),
    )


def _id_of(push: Push) -> str:
    if not isinstance(push.queue, str):
        raise TypeError(f"`queue` must be a string, not {type(push.queue).__name__}")
    if push.transaction_id == "":
        raise ValueError("`transaction_id` is empty")
    return _uuid7() if push.transaction_id is None else push.transaction_id


def _uuid7() -> str:
    """The broker deduplicates ids that begin with their time without reading its store. `uuid.uuid7` is slower."""
    now, random = f"{time.time_ns() // 1_000_000:012x}", os.urandom(10).hex()
    return f"{now[:8]}-{now[8:]}-7{random[:3]}-{'89ab'[int(random[3], 16) % 4]}{random[4:7]}-{random[7:19]}"
