"""Leaves a broker that has fallen silent: one that sends nothing while requests wait, and does not answer a ping either.

Time is counted in ticks of the event loop, so a program that blocks the loop does not blame the broker.
"""

import asyncio
import math
from collections.abc import Callable, Coroutine
from typing import Any

from ._connection import Address, Connection

# The silence after which the broker is pinged, with calls open and with only pops waiting.
CALLS_SILENCE_S, POPS_SILENCE_S = 0.25, 1
TICK_S = 0.125
PING_TICKS = 4


async def until_silent(
    address: Address, connections: set[Connection], ping: Callable[[Address], Coroutine[Any, Any, None]]
) -> bool:
    """Returns false as soon as nothing waits for the broker."""
    silent_s, reads = 0.0, address.reads
    while True:
        await asyncio.sleep(TICK_S)
        waiting = (it.silence_max_s for it in connections if it.address is address and it.awaited)
        if (silence_max_s := min(waiting, default=math.inf)) == math.inf:
            return False
        silent_s, reads = silent_s + TICK_S if address.reads == reads else 0, address.reads
        if silent_s >= silence_max_s:
            if not await _answers(address, ping):
                return True
            silent_s, reads = 0, address.reads


async def _answers(address: Address, ping: Callable[[Address], Coroutine[Any, Any, None]]) -> bool:
    reads, pinging = address.reads, asyncio.create_task(ping(address))
    try:
        for _ in range(PING_TICKS):
            await asyncio.sleep(TICK_S)
            if address.reads != reads:
                return True
        return False
    finally:
        pinging.cancel()
