"""An order pipeline with one client: a call for the price, a job that charges the card, a reminder by timer, and a log of events.

Start a broker, then run `pip install ./clients/python` and `python3 examples/orders.py`. QUEEN_URL is the broker's address if it
is not http://localhost:6632. In production, each of the workers would be a program of its own.
"""

import asyncio
import os
import uuid
from typing import Any

from queen_client import Client, Error, Message, Push

PRICES, CHARGES, REMINDERS, EVENTS = (f"example-orders.{name}" for name in ("prices", "charges", "reminders", "events"))
CENTS = {"espresso": 280, "croissant": 190}
Order = dict[str, Any]


def event(order: Order, what: str) -> Push:
    """The events of one order share a partition, and so keep their order."""
    return Push(EVENTS, {"order": order["id"], "what": what}, partition=order["id"])


class Shop:
    def __init__(self, queen: Client) -> None:
        self.queen = queen

    async def place(self, item: str, card: str) -> str:
        """Asks for the price. The job, its reminder and the event are then stored together, or not at all."""
        order = {"id": str(uuid.uuid4()), "card": card, "cents": await self.queen.call(PRICES, item, deadline=30)}
        await self.queen.transaction(pushes=[Push(CHARGES, order), Push(REMINDERS, order, delay=1), event(order, "placed")])
        return str(order["id"])

    async def charge(self, job: Message) -> None:
        """An exception fails the job, which comes back after a delay. The ack and the event are one step."""
        if job.payload["card"] == "flaky" and job.attempts == 1:
            raise Error("bank_busy", "the bank does not answer", retry_after=0.1)
        await self.queen.transaction(acks=[job], pushes=[event(job.payload, "charged")])

    async def remind(self, job: Message) -> None:
        await self.queen.transaction(acks=[job], pushes=[event(job.payload, "reminded")])

    async def history(self, ids: list[str], count: int) -> dict[str, list[str]]:
        """Reads the log until these orders have this many events each. Kafka's consumers can read it too."""
        found: dict[str, list[str]] = {order: [] for order in ids}
        while any(len(events) < count for events in found.values()):
            for message in await self.queen.pop(EVENTS, group="audit", wait=30):
                found.get(message.payload["order"], []).append(message.payload["what"])
                await self.queen.ack(message)
        return found


async def main() -> None:
    async with asyncio.TaskGroup() as workers, Client(os.environ.get("QUEEN_URL", "http://localhost:6632")) as queen:
        for queue, preset in (CHARGES, "jobs"), (REMINDERS, "jobs"), (EVENTS, "events"):
            await queen.configure(queue, preset=preset)
        shop = Shop(queen)
        workers.create_task(queen.serve(PRICES, CENTS.__getitem__))
        workers.create_task(queen.work(CHARGES, shop.charge, concurrency=8))
        workers.create_task(queen.work(REMINDERS, shop.remind))

        ids = [await shop.place("espresso", "good"), await shop.place("croissant", "flaky")]
        history = await shop.history(ids, 3)
    for order, events in history.items():
        print(order, *events)
        assert events[0] == "placed" and sorted(events) == ["charged", "placed", "reminded"]


asyncio.run(main())
