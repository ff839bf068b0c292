"""The checks of tiering that run both with a directory and with SeaweedFS as the bucket."""

import asyncio
import base64
import functools
import time

from conftest import eventually
from encrypted_queues import messages
from kafka_batches import TIME_MS, Record, batch, values
from kafka_wire import TOPIC, ok
from rembus_link import ACK, OK, PUBLICATION, Link
from tier_site import KAFKA_STORAGE_ERROR, LARGE_BYTES, SMALL_OBJECTS, digests, noise


def text_noise(count, size_bytes=LARGE_BYTES):
    return [base64.b64encode(value).decode() for value in noise(count, size_bytes)]


def received_by_rembus(node, topic, count):
    """The first arguments of what a new durable subscriber gets."""

    async def run():
        link, received = await Link.open(node, "listener"), []
        assert (await link.command("subscribe", topic, msg_from=1e18))[2] == OK
        await link.command("reactive", status=True)
        while len(received) < count:
            frame = await link.receive_kind(PUBLICATION)
            received.append(frame[-1][0])
            await link.send(ACK, frame[1])
        await link.socket.close()
        return received

    return asyncio.run(run())


def check_every_kind_of_client_reads_moved_bodies(site):
    node = site.start(QUEEN_TIER_AFTER_S=2)
    records = [Record(value, b"key", (("h", b"%d" % at),), TIME_MS + 10 * at) for at, value in enumerate(noise(6))]
    payloads = {queue: [queue + text for text in text_noise(2)] for queue in ("popped", "browsed", "heard")}
    wire, began_s = node.fill([]), time.monotonic()
    for topic in TOPIC, "searched":
        if topic != TOPIC:
            ok(wire.create(topic))
        wire.append(batch(*records[:3]), topic=topic)
        wire.append(batch(*records[3:]), topic=topic)
    for queue, some in payloads.items():
        node.push(*some, queue=queue)
    eventually("an object", site.objects)
    assert time.monotonic() - began_s >= 2
    site.wait_until_moved()
    site.wait_until_settled()
    size_bytes = len(site.content())
    node.wait_for(phase="moving", objects=len(site.objects()), bytes=size_bytes, openObjects=0, condemnedObjects=0)
    # A body that is copied out of a thin file meanwhile may be uploaded twice.
    assert 0 <= node.metric("queen_tier_uploaded_bytes_total") - size_bytes <= node.metric("queen_store_rewritten_bytes_total")

    node.restart()
    wire = node.connect()
    # Each has a queue of its own, so none finds what another has left in the cache.
    readers = {
        "Kafka": lambda: wire.records() == records,
        "search": lambda: ok(wire.offset(TIME_MS + 35, topic="searched")).offset == 4,
        "pop": lambda: [it["data"] for it in node.call("GET", "pop/queue/popped")["messages"]] == payloads["popped"],
        "browser": lambda: messages(node, "browsed") == [(payload, False) for payload in payloads["browsed"]],
        "Rembus": lambda: received_by_rembus(node, "heard", 2) == payloads["heard"],
    }
    for name, gets_what_was_written in readers.items():
        read_bytes = node.metric("queen_tier_read_bytes_total")
        assert gets_what_was_written(), name
        assert node.metric("queen_tier_read_bytes_total") > read_bytes, name
    assert node.metric("queen_tier_read_errors_total") == 0


def fetch_until_error(wire):
    """The values from offset 0 up to the first error, and its code."""
    found = []
    while (answer := wire.fetch(len(found))).error_code == 0 and answer.records:
        found += values(answer.records)
    return found, answer.error_code


def pop_until_nothing(node, group):
    found = []
    while some := node.popped_values(group):
        found += some
    return found


def check_readers_wait_for_a_missing_or_damaged_object(site):
    node, written = site.start(**SMALL_OBJECTS), noise(9)
    node.fill(written)
    site.wait_until_moved()
    name = site.holding(written[4])
    content = site.bucket.read(name)
    first, middle = next(at for at, value in enumerate(written) if value in content), content.index(written[4]) + 1000
    # Each fault with the reason that it is counted under, and the first offset that it takes away.
    faults = {
        "removed": (None, "missing", first),
        "changed": (content[:middle] + bytes([content[middle] ^ 1]) + content[middle + 1:], "damaged", 4),
        "cut": (content[:middle], "damaged", 4),
    }
    for group, (replacement, reason, stop) in faults.items():
        node.restart()
        if replacement is None:
            site.bucket.remove(name)
        else:
            site.bucket.write(name, replacement)
        found, code = fetch_until_error(node.connect())
        assert (digests(found), code) == (digests(written[:stop]), KAFKA_STORAGE_ERROR), group
        popped = pop_until_nothing(node, group)
        assert digests(popped) == digests(written[:stop]), group
        node.logged("ERROR", name, reason)
        count = node.metric(f'queen_tier_read_errors_total{{reason="{reason}"}}')
        assert 0 < count == node.metric("queen_tier_read_errors_total")

        site.bucket.write(name, content)
        eventually("the Kafka consumer to go on", lambda: fetch_until_error(node.connect())[1] == 0)
        assert digests(node.connect().values()) == digests(written)
        popped += eventually("the group to go on", functools.partial(pop_until_nothing, node, group))
        assert digests(popped) == digests(written), group
