"""Who is in the room: everybody there says so again and again, and the broker forgets what is older than a second.

Start a broker, then run `pip install queen-mq` and `python3 examples/presence.py`. QUEEN_URL is the broker's address if it
is not http://localhost:6632.
"""

import asyncio
import os
import time

from queen import Queen

ROOM = "example-room"


async def stay(queen, name):
    """Says that somebody is there until it is cancelled."""
    while True:
        await queen.ephemeral.push(ROOM, [{"mood": "fine"}], partition=name)
        await asyncio.sleep(0.3)


async def wait_for(queen, expected):
    """Looks into the room until exactly these are there. Looking takes no message away."""
    deadline = time.monotonic() + 30
    while True:
        depth = await queen.ephemeral.depth(ROOM)
        present = {row["partition"] for row in depth["partitions"]}
        if present == expected:
            print("present:", ", ".join(sorted(present)) or "nobody")
            return
        assert time.monotonic() < deadline, f"{present} are there instead of {expected}"
        await asyncio.sleep(0.1)


async def main():
    async with Queen(os.environ.get("QUEEN_URL", "http://localhost:6632")) as queen:
        await queen.ephemeral.configure(ROOM, ttl_seconds=1)
        ada, ben = (asyncio.create_task(stay(queen, name)) for name in ("ada", "ben"))
        await wait_for(queen, {"ada", "ben"})
        ben.cancel()
        await wait_for(queen, {"ada"})
        ada.cancel()
        await wait_for(queen, set())


asyncio.run(main())
