"""The published Python client, unmodified, in a pipeline whose broker is killed again and again. Each order becomes one
invoice.

A worker acks an order and pushes its invoice in one transaction. Some orders fail once and are delivered again. Others
fail until they are dead letters. An operator corrects these and puts them back.
"""

import asyncio
import random
import time

import httpx
import pytest
from queen import Queen

ORDERS = "orders"
INVOICES = "invoices"
GROUP = "billing"

KILLS = 10
# Enough for every kind of fault.
ORDERS_MIN = 60
WORKERS = 4
CUSTOMERS = 8
RETRY_LIMIT = 2
TIMEOUT_S = 120


@pytest.fixture
def mortal(start_node):
    """A broker that keeps its address and its files when it restarts."""
    return start_node("http")


async def answered(call, *arguments):
    """Repeats a call until the broker answers it. The client itself does so only for a moment."""
    while True:
        try:
            return await call(*arguments)
        except httpx.TransportError:
            pass
        except httpx.HTTPStatusError as error:
            if error.response.status_code < 500:
                raise
        await asyncio.sleep(0.05)


class Pipeline:
    """Everyone who works on the orders, and what they know."""

    def __init__(self, queen):
        self.queen = queen
        # The number of orders, once all are pushed.
        self.count = None
        # The orders whose transaction was committed.
        self.invoiced = []
        # Orders that failed once, and those that an operator has corrected.
        self.tried = set()
        self.corrected = set()

    def is_done(self):
        return self.count is not None and len(self.invoiced) >= self.count

    async def push_orders(self, killing):
        """Pushes orders until the broker has been killed often enough, and there are enough of them."""
        number = 0
        while not killing.done() or number < ORDERS_MIN:
            order = {"transactionId": f"order-{number}", "data": {"order": number}}
            customer = self.queen.queue(ORDERS).partition(f"customer-{number % CUSTOMERS}")
            await answered(customer.push, order)
            number += 1
        self.count = number

    def fault(self, number):
        """Why an order cannot be invoiced now, or None."""
        if number % 50 == 7 and number not in self.corrected:
            return "no such address"
        if number % 10 == 3 and number not in self.tried:
            self.tried.add(number)
            return "the printer is busy"
        return None

    async def write_invoices(self):
        orders = self.queen.queue(ORDERS).group(GROUP).subscription_mode("all").batch(10).timeout_millis(500)
        while not self.is_done():
            for message in await orders.pop():
                if not await self.write_invoice(message):
                    # The rest is delivered again, too.
                    break

    async def write_invoice(self, message):
        """Returns whether the worker still has its lease."""
        number = message["data"]["order"]
        fault = self.fault(number)
        if fault is not None:
            await self.queen.ack(message, "failed", {"group": GROUP, "error": fault})
            return False
        transaction = self.queen.transaction().ack(message, context={"consumer_group": GROUP})
        transaction.queue(INVOICES).push({"transactionId": f"invoice-{number}", "data": {"order": number}})
        try:
            await answered(transaction.commit)
        except httpx.HTTPError:
            raise
        except Exception as error:
            # The client has no class of its own for a transaction that was rolled back.
            assert "lease" in str(error), error
            return False
        self.invoiced.append(number)
        return True

    async def retry_dead_letters(self):
        """Corrects the orders that are dead letters and puts them back."""
        while not self.is_done():
            letters = await self.queen.queue(ORDERS).dlq(GROUP).get()
            for letter in letters["messages"]:
                self.corrected.add(letter["data"]["order"])
                try:
                    await answered(self.queen.admin.retry_message, letter["partitionId"], letter["transactionId"])
                except httpx.HTTPStatusError as error:
                    # It was put back already, and the answer was lost.
                    assert error.response.status_code == 404, error
            await asyncio.sleep(0.1)


async def kill_repeatedly(broker):
    for _ in range(KILLS):
        await asyncio.sleep(random.uniform(0.1, 1))
        await asyncio.to_thread(broker.restart)


async def test_each_order_becomes_one_invoice_while_the_broker_is_killed(mortal):
    async with Queen(mortal.url, retry_attempts=5, retry_delay_millis=20) as queen:
        await queen.queue(ORDERS).config({"lease_time": 2, "retry_limit": RETRY_LIMIT}).create()
        pipeline = Pipeline(queen)
        killing = asyncio.ensure_future(kill_repeatedly(mortal))
        workers = [pipeline.write_invoices() for _ in range(WORKERS)]
        everyone = asyncio.gather(killing, pipeline.push_orders(killing), pipeline.retry_dead_letters(), *workers)
        await asyncio.wait_for(everyone, TIMEOUT_S)

        invoices = queen.queue(INVOICES).group("audit").subscription_mode("all").batch(1000)
        invoices = invoices.commit_on_delivery().timeout_millis(1000)
        found, deadline = [], time.monotonic() + TIMEOUT_S
        while True:
            messages = await invoices.pop()
            if not messages and (len(found) >= pipeline.count or time.monotonic() > deadline):
                break
            found += [message["data"]["order"] for message in messages]
        assert sorted(found) == list(range(pipeline.count))
        assert sorted(pipeline.invoiced) == sorted(found)
        assert pipeline.corrected, "no order became a dead letter"
