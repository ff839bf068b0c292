"""Push, pop, ack and `work` of clients/python."""

import asyncio
import json
import math
import ssl

import pytest
from conftest import eventually_async, eventually_awaited
from own_client import LONG_S, echo, failure, mock_broker, patient, post, response, running, status_becomes
from queen_client import Client, Error, _queues

ODD = "a/b?c=d&e #%41+é.."


async def test_a_durable_message_keeps_its_names_and_headers_and_is_stored_once(broker, caplog):
    async with patient(broker.url) as client:
        sent = await client.push(ODD, {"data": None}, partition=ODD, headers={"Type": "é\n"})
        await client.push(ODD, "again", partition=ODD, transaction_id=sent)
        await client.push(ODD, None)
        [message] = await client.pop(ODD, group=ODD, partition=ODD, batch=9, lease=3600)
        assert (message.payload, message.headers) == ({"data": None}, {"Type": "é\n"})
        assert (message.queue, message.partition, message.id, message.attempts) == (ODD, ODD, sent, 1)
        await client.ack(message)
        assert (await failure(client.ack(message))).code == "lease_lost"
        assert [it.payload for it in await client.pop(ODD, group=ODD, wait=LONG_S)] == [None]
    assert "ignored" not in caplog.text


async def test_the_warning_of_a_push_is_logged_once_for_each_queue(broker, caplog):
    for queue in "first", "second":
        post(broker, "configure", {"queue": queue, "options": {"kafkaPartitions": "numbered"}})
    async with patient(broker.url) as client:
        for queue in "first", "plain", "second", "first":
            await client.push(queue, 1)
    assert [record.args[0] for record in caplog.records if "Kafka's consumers" in record.message] == ["first", "second"]


async def test_a_failed_message_returns_after_its_delay(broker):
    post(broker, "configure", {"queue": "q", "options": {"kafkaPayload": "plain"}})
    async with patient(broker.url) as client:
        await client.push("q", 1, headers={"a": "b"})
        await client.nack(*await client.pop("q"), error="no \0 \ud800")
        [message] = await client.pop("q")
        assert (message.attempts, message.headers) == (2, {"a": "b"})
        await client.nack(message, retry_after=3600)
        assert await client.pop("q", wait=0.01) == []


async def test_an_ephemeral_message_returns_until_it_is_acknowledged(broker, caplog):
    async with patient(broker.url) as client:
        await client.push_ephemeral(ODD, None, partition=ODD)
        await client.nack(*await client.pop_ephemeral(ODD, group=ODD, partition=ODD))
        [message] = await client.pop_ephemeral(ODD, group=ODD)
        assert (message.payload, message.partition, message.attempts) == (None, ODD, 2)
        with pytest.raises(ValueError, match="retry_after"):
            await client.nack(message, retry_after=1)
        await client.ack(message)
        assert (await failure(client.ack(message))).code == "lease_lost"
    assert "ignored" not in caplog.text


async def test_waiting_pops_hold_up_no_push_and_end_when_they_are_cancelled(broker):
    async with patient(broker.url) as client:
        pops = [asyncio.create_task(client.pop_ephemeral("q", wait=LONG_S, auto_ack=True)) for _ in range(80)]
        await status_becomes(broker, parked=80)
        pops.pop().cancel()
        await status_becomes(broker, parked=79)
        await asyncio.gather(*(client.push_ephemeral("q", number) for number in range(79)))
        assert sorted(message.payload for [message] in await asyncio.gather(*pops)) == list(range(79))


async def test_work_retries_failures_beside_a_slow_job_and_finishes_that_at_a_stop(broker):
    seen, released = [], asyncio.Event()

    async def handle(message):
        seen.append(message.payload)
        if message.payload != "slow":
            raise Error("busy", "later", retry_after=3600) if message.payload == "delayed" else KeyError("the cause")
        await released.wait()

    async with patient(broker.url) as client:
        for name in "slow", "delayed", "bad":
            await client.push("q", name, partition=name)
        working = asyncio.create_task(client.work("q", handle, group="g", concurrency=2, lease=3600))
        [letter] = await eventually_async("a dead letter", lambda: broker.get("/api/v1/dlq?queue=q")["messages"])
        assert letter["errorMessage"] == "KeyError: 'the cause'"
        await eventually_async("all jobs", lambda: len(set(seen)) == 3)
        working.cancel()
        asyncio.get_running_loop().call_later(0.05, released.set)
        await asyncio.wait([working])
        assert sorted(seen) == ["bad"] * 4 + ["delayed", "slow"]
        await client.push("q", "next", partition="slow")
        assert [it.payload for it in await client.pop("q", group="g")] == ["next"]


async def test_work_renews_a_lease_until_the_handler_returns():
    message = {
        "data": 1,
        "transactionId": "t",
        "partition": "p",
        "partitionId": "i",
        "leaseId": "l",
        "deliveryAttempt": 1,
    }
    bodies = []

    def answer(body):
        bodies.append(body)
        if "status" in body:
            return None if bodies.count(body) == 1 else b""
        return response(json.dumps({"success": True, "messages": [message]}).encode())

    async def handle(_):
        await eventually_async("two renewals", lambda: bodies.count({"seconds": 1}) >= 2)

    async with mock_broker(answer) as url, patient(url) as client, running(client.work("q", handle, lease=1)):
        await eventually_async("a repeated ack", lambda: [it.get("status") for it in bodies].count("completed") == 2)


async def test_the_broker_accepts_the_renewal_of_a_live_lease_only(broker):
    async with patient(broker.url) as client:
        await client.push("q", 1)
        [message] = await client.pop("q", group="g", lease=3600)
        assert await _queues.renew(client._brokers, message, 7200, LONG_S)
        await client.ack(message)
        assert not await _queues.renew(client._brokers, message, 7200, LONG_S)


async def test_a_mistake_in_one_operation_costs_no_other_message(broker, caplog):
    async def generator(message):
        yield message

    async with patient(broker.url) as client:
        results = await asyncio.gather(client.push("q", 1), client.push({}, "q"), client.push_many("q", "abc"), return_exceptions=True)
        assert list(map(type, results)) == [str, TypeError, TypeError]
        async with running(client.work("q", generator)):
            await eventually_awaited("the dead letter", lambda: client.dead_letters("q"))
        assert "has a `yield`" in caplog.text
    async with Client(broker.url, token=asyncio.Event().wait, timeout=0.2) as client:
        assert (await failure(client.push("q", 1))).code == "token_unavailable"


async def test_wrong_arguments_are_named(broker):
    url = broker.url
    for urls, options, word in [
        ([], {}, "urls"),
        (url.removeprefix("http://"), {}, "http://"),
        (url.replace("//", "//user:secret@"), {}, "no user"),
        (url, {"token": "read from a file\n"}, "token"),
        (url, {"tls": ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)}, "https"),
        (url, {"timeout": 0}, "timeout"),
    ]:
        with pytest.raises(ValueError, match=word):
            Client(urls, **options)
    async with patient(url) as client:
        for operation, word in [
            (client.call("q", 1, timeout=math.nan), "timeout"),
            (client.pop("q", wait=301), "wait"),
            (client.pop(""), "empty"),
            (client.push("q", 1, transaction_id=""), "transaction_id"),
            (client.push("q", 1, headers={"a": 1}), "headers"),
            (client.serve("q", echo, concurrency=0), "concurrency"),
            (client.work("q", echo, lease=0), "lease"),
        ]:
            with pytest.raises((ValueError, TypeError), match=word):
                await operation
        assert (await failure(client.serve("", echo))).code == "ephemeral_bad_request"
