"""A pricing service: customers ask what an order costs, and wait for the answer.

Start a broker, then run `pip install queen-mq` and `python3 examples/pricing.py`. QUEEN_URL is the broker's address if it
is not http://localhost:6632.
"""

import asyncio
import os
import uuid

from queen import Queen

REQUESTS = "example-pricing"
CENTS = {"espresso": 280, "croissant": 190}


async def serve(queen):
    """Answers requests until it is cancelled. Start more of them, and they share the work."""
    while True:
        popped = await queen.ephemeral.pop(REQUESTS, group="pricing", wait=True, auto_ack=True)
        for message in popped["messages"]:
            order = message["payload"]
            if order["item"] in CENTS:
                answer = {"cents": CENTS[order["item"]] * order["count"]}
            else:
                answer = {"error": f"we do not sell {order['item']}"}
            await queen.ephemeral.push(order["replyTo"], [answer])


async def ask(queen, item, count):
    """Sends a request and waits for its answer, which comes to a queue that only this request names."""
    inbox = f"{REQUESTS}-{uuid.uuid4()}"
    await queen.ephemeral.push(REQUESTS, [{"item": item, "count": count, "replyTo": inbox}])
    popped = await queen.ephemeral.pop(inbox, wait=True, timeout=30_000, auto_ack=True)
    if not popped["messages"]:
        raise TimeoutError(f"no answer about {item}")
    return popped["messages"][0]["payload"]


async def main():
    async with Queen(os.environ.get("QUEEN_URL", "http://localhost:6632")) as queen:
        service = asyncio.create_task(serve(queen))
        answers = await asyncio.gather(ask(queen, "espresso", 2), ask(queen, "croissant", 3), ask(queen, "tea", 1))
        service.cancel()
    for answer in answers:
        print(answer)
    assert answers == [{"cents": 560}, {"cents": 570}, {"error": "we do not sell tea"}]


asyncio.run(main())
