"""A pricing service: customers ask what an order costs, and wait for the answer.

Start a broker, then run `pip install ./clients/python` and `python3 examples/pricing.py`. QUEEN_URL is the broker's address if it
is not http://localhost:6632.
"""

import asyncio
import os

from queen_client import Client, WorkerError

QUEUE = "example-pricing"
CENTS = {"espresso": 280, "croissant": 190}


def price(order):
    if order["item"] not in CENTS:
        raise WorkerError("not_sold", f"we do not sell {order['item']}")
    return {"cents": CENTS[order["item"]] * order["count"]}


async def ask(queen, item, count):
    try:
        return await queen.call(QUEUE, {"item": item, "count": count}, deadline=30)
    except WorkerError as error:
        return {"error": error.message}


async def main():
    async with Client(os.environ.get("QUEEN_URL", "http://localhost:6632")) as queen:
        # Start more of them, and they share the work.
        service = asyncio.create_task(queen.serve(QUEUE, price))
        answers = await asyncio.gather(ask(queen, "espresso", 2), ask(queen, "croissant", 3), ask(queen, "tea", 1))
    await service
    for answer in answers:
        print(answer)
    assert answers == [{"cents": 560}, {"cents": 570}, {"error": "we do not sell tea"}]


asyncio.run(main())
