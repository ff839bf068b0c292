"""Workers of the published Python client. Prints the seconds from their start until the last job is acknowledged."""

import asyncio
import sys
import time

from queen import Queen  # type: ignore[import-not-found]


async def main(url: str, client_count: int, workers: int, jobs: int, work_ms: int) -> None:
    clients, name = [Queen(url) for _ in range(client_count)], f"jobs-{time.time_ns()}"
    await clients[0].queue(name).config({"lease_mode": "message"}).create()
    await clients[0].queue(name).push([{"data": {"number": number}} for number in range(jobs)])
    done: list[int] = []

    async def work(message: dict[str, dict[str, int]]) -> None:
        await asyncio.sleep(work_ms / 1000)
        done.append(message["data"]["number"])

    consumers = [one.queue(name).concurrency(workers // client_count).limit(jobs // workers).each() for one in clients]
    began_s = time.monotonic()
    await asyncio.gather(*(consumer.consume(work) for consumer in consumers))
    took_s = time.monotonic() - began_s
    await asyncio.gather(*(client.close() for client in clients))
    if sorted(done) != list(range(jobs)):
        sys.exit("not every job was done exactly once")
    print(took_s)


if __name__ == "__main__":
    asyncio.run(main(sys.argv[1], *map(int, sys.argv[2:])))
