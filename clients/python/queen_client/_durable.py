"""What durable queues have besides push, pop and ack: options, timers, transactions and dead letters."""

from collections.abc import Iterable, Mapping, Sequence
from typing import Any

from . import _check as check
from ._bodies import ack_of, given, item_of, segment, target_of, timer_of
from ._error import Error
from ._message import DeadLetter, Message, Push
from ._queues import Queues
from ._wire import ANY, decode, encode

NO_GROUP = "__QUEUE_MODE__"
LETTERS_MAX = 1000
# A redrive responds after this time at the latest.
REDRIVE_S = 10


class Durable(Queues):
    async def configure(self, queue: str, **options: object) -> dict[str, Any]:
        """Creates a durable queue or changes these options, which have the broker's names. Returns all its options."""
        body = {"queue": queue, "options": options}
        return await self._post(b"configure", body, lambda result: dict(result["options"]), is_repeatable=True)

    async def schedule(
        self,
        queue: str,
        key: str,
        payload: Any,
        *,
        delay: float,
        partition: str | None = None,
        headers: Mapping[str, str] | None = None,
    ) -> None:
        """Sets a timer that pushes a message after `delay`. It replaces the queue's pending timer with this key."""
        await self._schedule([timer_of(Push(queue, payload, partition, self._headers(headers), None, delay), key)])

    async def cancel(self, queue: str, key: str) -> bool:
        """Cancels a timer. Returns false if none was pending, so it may have fired."""
        body = {"operations": [{"op": "cancel", "queue": queue, "timerKey": key}]}
        return await self._post(b"timers", body, lambda it: bool(it["results"][0]["status"] == "cancelled"), is_repeatable=True)

    async def transaction(
        self, *, acks: Iterable[Message] = (), pushes: Iterable[Push] = (), keys: Iterable[Mapping[str, Any]] = ()
    ) -> list[dict[str, Any]]:
        """Completes durable messages, pushes others and changes keys, all or nothing. Returns the results for `keys`.

        Each of these is an operation of the broker's route `kv`. A rollback raises `Error`, such as `lease_lost` or `kv_precondition`.
        """
        acks, operations, timers = list(acks), [], []
        for message in acks:
            if not message._lease_id:
                raise ValueError("a transaction takes only durable messages")
            operations.append({"type": "ack", **ack_of(message, "completed")})
        for push in pushes:
            push = Push(push.queue, push.payload, push.partition, self._headers(push.headers), push.transaction_id, push.delay)
            if push.delay is None:
                operations.append({"type": "push", "items": [item_of(push)]})
            else:
                timers.append(timer_of(push))
        kv = [dict(operation) for operation in keys]

        def results_of(response: Any) -> list[dict[str, Any]]:
            if not response["success"]:
                reason = response.get("reason", "bad_response")
                raise Error("lease_lost" if reason == "ack_rejected" else reason, response.get("error", ""))
            return [result for result in response["results"] if result.get("type") == "kv"]

        body = given(operations=operations, kv=kv or None, timers=timers or None)
        # The broker only knows a repeat by its pushes and acks.
        results = await self._post(b"transaction", body, results_of, is_repeatable=bool(operations) or not kv)
        for message in acks:
            message._state.is_settled = True
        return results

    async def dead_letters(self, queue: str, *, group: str | None = None, limit: int = 100) -> list[DeadLetter]:
        """Lists a queue's newest dead letters, of one group or of all."""

        def letter(it: Any) -> DeadLetter:
            of_group = None if it["consumerGroup"] == NO_GROUP else it["consumerGroup"]
            return DeadLetter(it["id"], it["data"], it.get("headers", {}), it["partition"], of_group, it["errorMessage"])

        segment(queue)
        target = target_of("dlq", queue=queue, consumerGroup=group, limit=check.count("limit", limit, LETTERS_MAX))
        return await self._bound().request(
            target, None, lambda body: [letter(it) for it in decode(ANY, body)["messages"]], is_repeatable=True
        )

    async def redrive(self, queue: str, *, group: str | None = None, ids: Sequence[str] | None = None) -> int:
        """Puts dead letters back, all or those with these ids, and returns their number. With `group`, only that gets its own."""
        if ids is not None and not ids:
            return 0
        body = encode(given(queue=queue, consumerGroup=group, groupOnly=None if group is None else True, ids=ids))

        def read(text: bytes) -> tuple[int, int]:
            result = decode(ANY, text)
            return int(result["redriven"]), int(result["remaining"])

        total, before = 0, None
        while True:
            redriven, remaining = await self._bound().request(b"dlq/redrive", body, read, is_repeatable=True, wait_s=REDRIVE_S)
            total += redriven
            # Jobs that fail again at once would keep it going. The broker counts at most 10,000.
            if not (redriven and remaining) or (before is not None and before <= remaining < 10_000):
                return total
            before = remaining
