"""A runner of the published client, as a process: it sums the `n` of `events` in windows of a second, into `sums`.

usage: stream_runner.py URL IDLE_FLUSH_MS
"""

import asyncio
import sys

from queen import Queen, Stream


async def main(url, idle_flush_ms):
    async with Queen(url) as queen:
        windows = Stream.from_(queen.queue("events")).window_tumbling(seconds=1, idle_flush_ms=int(idle_flush_ms))
        sums = windows.reduce(lambda total, event: total + event["n"], 0).to(queen.queue("sums"))
        await sums.run("sums", url, subscription_mode="all")
        await asyncio.Event().wait()


if __name__ == "__main__":
    asyncio.run(main(*sys.argv[1:]))
