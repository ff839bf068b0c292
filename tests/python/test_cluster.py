"""The published Python client, unmodified, against a cluster of three nodes.

Request and reply from the guide, line by line, through three different nodes, and clients that change nodes and see the
same queue.
"""

import asyncio
import uuid

from conftest import connect
from mesh_nodes import nodes  # noqa: F401

ROOMS = [f"room-{number}" for number in range(1, 7)]


async def test_request_and_reply_from_the_guide_works_through_three_nodes(nodes):
    for turn in range(6):
        first, second, third = (nodes[(turn + place) % 3] for place in range(3))
        async with connect(first) as responder, connect(second) as requester, connect(third) as replier:

            async def respond():
                # const { messages } = await queen.ephemeral.pop('rpc-requests', { group: 'workers', batch: 10, wait: true })
                popped = await responder.ephemeral.pop("rpc-requests", group="workers", batch=10, wait=True)
                messages = popped["messages"]
                # for (const m of messages) {
                for m in messages:
                    # await queen.ephemeral.push(m.payload.replyTo, [{ squared: m.payload.n ** 2 }])
                    await replier.ephemeral.push(m["payload"]["replyTo"], [{"squared": m["payload"]["n"] ** 2}])
                # await queen.ephemeral.ack('rpc-requests', messages, { group: 'workers' })
                return await replier.ephemeral.ack("rpc-requests", messages, group="workers")

            working = asyncio.create_task(respond())
            # const inbox = `rpc-inbox-${randomUUID()}`
            inbox = f"rpc-inbox-{uuid.uuid4()}"
            # await queen.ephemeral.push('rpc-requests', [{ n: 7, replyTo: inbox }])
            await requester.ephemeral.push("rpc-requests", [{"n": 7, "replyTo": inbox}])
            # const reply = await queen.ephemeral.pop(inbox, { wait: true, timeout: 5000, autoAck: true })
            reply = await requester.ephemeral.pop(inbox, wait=True, timeout=30_000, auto_ack=True)
            # if (reply.messages.length === 0) throw new Error('no reply within 5 s')
            assert reply["messages"], "no reply"
            assert reply["messages"][0]["payload"] == {"squared": 49}
            acked = await working
            assert [result["outcome"] for result in acked["results"]] == ["acked"]


async def test_clients_that_change_nodes_see_one_queue(nodes):
    queue = f"presence-{uuid.uuid4()}"
    clients = [connect(node) for node in nodes]

    async def with_node(number, act):
        return await act(clients[number % 3].ephemeral)

    # Each push, pop and ack uses another node than the one before.
    for n in range(10):
        for room in ROOMS:
            await with_node(n, lambda queues: queues.push(queue, [{"n": n}], partition=room))
    for place, room in enumerate(ROOMS):
        for n in range(10):
            at = place + n
            popped = await with_node(at, lambda queues: queues.pop(queue, partition=room, group="g", batch=1))
            (message,) = popped["messages"]
            assert (message["payload"], message["attempts"]) == ({"n": n}, 1), "in order, through every node"
            if n % 3 == 0:
                # A message returned through one node is redelivered through another.
                retried = await with_node(at + 1, lambda queues: queues.ack(
                    queue, [{"id": message["id"], "status": "retry"}], group="g"))
                assert [result["outcome"] for result in retried["results"]] == ["redelivered"]
                popped = await with_node(at + 2, lambda queues: queues.pop(queue, partition=room, group="g", batch=1))
                (message,) = popped["messages"]
                assert (message["payload"], message["attempts"]) == ({"n": n}, 2)
            acked = await with_node(at + 1, lambda queues: queues.ack(queue, [message], group="g"))
            assert [result["outcome"] for result in acked["results"]] == ["acked"]
        empty = await with_node(place, lambda queues: queues.pop(queue, partition=room, group="g"))
        assert empty["messages"] == []
    for queen in clients:
        await queen.close()


async def test_queue_operations_through_one_node_apply_to_all_nodes(nodes):
    queue = f"declared-{uuid.uuid4()}"
    async with connect(nodes[0]) as one, connect(nodes[1]) as two, connect(nodes[2]) as three:
        await one.ephemeral.configure(queue, {"maxLength": 7, "policy": "dropOldest"})
        for node in nodes:
            row = node.row(queue)
            assert (row["tier"], row["options"]["maxLength"], row["options"]["policy"]) == ("declared", 7, "dropOldest")
        for room in ROOMS:
            await two.ephemeral.push(queue, [{"n": 1}], partition=room)
        assert (await three.ephemeral.reset(queue))["dropped"] == len(ROOMS)
        await two.ephemeral.delete(queue)
        assert [node.row(queue) for node in nodes] == [None] * 3
