"""The clients of a broker that loses power, and what each of them may find afterwards.

Each client owns its queues, so its requests take them through one sequence of states. After a failure it has to find the
state of the last answer, or that of a later request which it had sent.
"""

import base64
import math
import re
from collections.abc import Callable
from functools import partial
from random import Random
from typing import Any, NamedTuple

from kafka_batches import batch, decode
from kafka_groups import Group, committed
from kafka_node import Node
from kafka_transactions import COMMITTED, V2, Brokers, Producer, consume, retried
from kafka_wire import EARLIEST, LATEST, Code, Wire, ok, produce_request, produced, request

# Without the journal, bodies of this size go into a file. About half of the requests have less.
GROUP_BYTES = 12_000

# Each value begins with such a label, by which it is also found in the journal.
LABEL = re.compile(rb"<[a-z]+-\d+ #\d+>")


class Step(NamedTuple):
    """A request: the state that it leads to, and the moments before it was sent and after it was answered."""

    state: Any
    sent: float
    answered: float
    is_cached: bool = False


class Client:
    """A client that runs in one life of the broker, and whose queues are checked in that and all later ones."""

    initial: Any = None

    def __init__(self, name: str, seed: str, activity: float = 1) -> None:
        """`activity` is the probability that it acts in a round."""
        self.name, self.random, self.activity = name, Random(f"{seed} {name}"), activity
        self.steps = [Step(self.initial, 0, 0)]
        self._values = 0

    def begin(self, node: Node, now: Callable[[], int]) -> None:
        self.node, self.wire, self.now = node, node.connect(), now

    def act(self) -> None:
        raise NotImplementedError

    def observe(self, node: Node, wire: Wire) -> Any:
        """Reads its state from a broker."""
        raise NotImplementedError

    def matches(self, state: Any, found: Any) -> bool:
        return state == found

    def check_loss(self, wire: Wire, found: Any) -> None:
        """Called if an answered request is missing, as only write caching allows."""

    @property
    def state(self) -> Any:
        return self.steps[-1].state

    def step(self, state: Any, call: Callable[[], Any], is_cached: bool = False) -> Any:
        sent = self.now()
        answer = call()
        self.steps.append(Step(state, sent, self.now(), is_cached))
        return answer

    def values(self, most_bytes: int) -> tuple[bytes, ...]:
        """A few values that cannot be compressed. Now and then they are tiny."""
        count = self.random.randint(1, 3)
        most_bytes = self.random.choice([100, most_bytes, most_bytes, most_bytes]) // count
        self._values += count
        labels = (f"<{self.name} #{self._values - back}>".encode() for back in reversed(range(count)))
        return tuple(label + self.random.randbytes(self.random.randint(0, most_bytes)) for label in labels)


class Log(NamedTuple):
    """A partition, and the offset that its group has committed."""

    start: int = 0
    values: tuple[bytes, ...] = ()
    committed: int = 0


def committed_offset(wire: Wire, group: str) -> int:
    return committed(ok(retried(Group(wire, group).fetch_offsets))).get(0, 0)


def exists(wire: Wire, topic: str) -> bool:
    code = wire.describe(topic).error_code
    assert code in (0, Code.UNKNOWN_TOPIC_OR_PARTITION), f"{topic} is described with the error {code}"
    return code == 0


class KafkaClient(Client):
    """Produces to one partition with several batches in flight, commits offsets, and keeps everything.

    Its state is a `Log`, or `None` without the topic.
    """

    most_bytes = 3 * GROUP_BYTES
    configs: tuple[tuple[str, str], ...] = ()
    is_cached = False

    def act(self) -> None:
        if self.state is None:
            self.step(Log(), lambda: ok(self.wire.create(self.name, configs=dict(self.configs))))
            self._producer, self._sequence, self._batches = self.wire.new_producer(), 0, {}
        self.produce()
        log = self.state
        end = log.start + len(log.values)
        if self.random.random() < (0.05 if self.is_cached else 0.3):
            commit = partial(Group(self.wire, self.name).commit, {0: end}, topic=self.name)
            self.step(log._replace(committed=end), lambda: ok(retried(commit)))

    def produce(self) -> None:
        batches, requests = [self.values(self.most_bytes) for _ in range(self.random.randint(1, 3))], []
        for values in batches:
            records = batch(*values, producer=self._producer, sequence=self._sequence)
            requests.append(produce_request({0: records}, self.name))
            self._batches[self._sequence + len(values)] = self._sequence, records
            self._sequence += len(values)
        sent = self.now()
        self.wire.send(*requests)
        for values in batches:
            log, answer = self.state, self.wire.receive()
            self.steps.append(Step(log._replace(values=log.values + values), sent, self.now(), self.is_cached))
            assert ok(produced(answer)[0]).base_offset == log.start + len(log.values)

    def observe(self, node: Node, wire: Wire) -> Log | None:
        if not exists(wire, self.name):
            return None
        start, end = (ok(wire.offset(which, topic=self.name)).offset for which in (EARLIEST, LATEST))
        values: list[bytes] = []
        while (offset := start + len(values)) < end:
            answer = wire.fetch(offset, topic=self.name)
            if answer.error_code == Code.OFFSET_OUT_OF_RANGE and wire.offset(EARLIEST, topic=self.name).offset > offset:
                # Retention has gone on meanwhile.
                return self.observe(node, wire)
            records = [(at, record.value) for at, record in decode(ok(answer).records) if at >= offset]
            assert records, f"{self.name} has nothing at {offset}, and ends at {end}"
            assert [at for at, _ in records] == list(range(offset, offset + len(records))), f"{self.name} has a gap"
            values += [value for _, value in records]
        return Log(start, tuple(values), committed_offset(wire, self.name))


class Retrying(KafkaClient):
    """Sends the last batch that it finds once more, which the broker has to know by its sequence."""

    def observe(self, node: Node, wire: Wire) -> Log | None:
        log = super().observe(node, wire)
        if log and log.values:
            base, records = self._batches[len(log.values)]
            assert ok(wire.produce(records, topic=self.name)).base_offset == base, f"{self.name} has lost its sequence"
        return log


class Deleter(KafkaClient):
    """Writes most of the bytes, and soon deletes them: its records, or the whole topic. That leaves thin files."""

    most_bytes = 10 * GROUP_BYTES

    def act(self) -> None:
        super().act()
        log, choice = self.state, self.random.random()
        if choice < 0.25:
            self.step(None, lambda: ok(self.wire.delete(self.name)))
        elif choice < 0.9:
            count = len(log.values) - self.random.randint(0, 1)
            topics = [{"name": self.name, "partitions": [{"partition_index": 0, "offset": log.start + count}]}]
            deletion = request("DeleteRecords", topics=topics, timeout_ms=60_000)
            after = log._replace(start=log.start + count, values=log.values[count:])
            self.step(after, lambda: ok(self.wire.ask(deletion).topics[0].partitions[0]))


class Trimmed(KafkaClient):
    """Its topic has a limit on its size, so the broker moves the start whenever it likes."""

    limit_bytes = 4 * GROUP_BYTES
    configs = (("retention.bytes", str(limit_bytes)),)

    def matches(self, state: Log | None, found: Log | None) -> bool:
        if not (state and found):
            return state == found
        # The limit also counts the headers of batches.
        has_enough = found.start == 0 or sum(len(value) + 100 for value in found.values) >= self.limit_bytes
        return has_enough and found == state._replace(start=found.start, values=state.values[found.start:])


class Cached(KafkaClient):
    """Its topic has write caching. Commits of offsets are synced all the same."""

    # The store role writes about half of its frames itself.
    most_bytes = 4 * GROUP_BYTES
    configs = (("write.caching", "true"),)
    is_cached = True

    def check_loss(self, wire: Wire, found: Log) -> None:
        end = len(found.values)
        assert divergence(wire, self.name, end + 1) == (0, end), f"a consumer of {self.name} is not told to truncate"


def divergence(wire: Wire, topic: str, offset: int) -> tuple[int, int] | None:
    """The epoch and the offset that a consumer has to go back to, if it has read up to `offset` in epoch 0."""
    partitions = [{"partition": 0, "fetch_offset": offset, "last_fetched_epoch": 0, "partition_max_bytes": 1}]
    answer = ok(wire.ask(request("Fetch", 12, topics=[{"topic": topic, "partitions": partitions}])))
    diverging = ok(answer.responses[0].partitions[0]).diverging_epoch
    return (diverging.epoch, diverging.end_offset) if diverging and diverging.epoch >= 0 else None


class Transactional(Client):
    """Commits and aborts Kafka's transactions over two partitions. Its state is what is committed in each."""

    def begin(self, node: Node, now: Callable[[], int]) -> None:
        super().begin(node, now)
        self.step(((), ()), lambda: ok(self.wire.create(self.name, 2)))
        self._producer = Producer(Brokers([node], self.name), V2, self.name).start()

    def act(self) -> None:
        producer, commits = self._producer, self.random.random() < 0.7
        written = [self.values(2 * GROUP_BYTES) for _ in self.state]
        for partition, values in enumerate(written):
            producer.send(*values, partition=partition)
        after = tuple(old + new for old, new in zip(self.state, written)) if commits else self.state
        answer = self.step(after, lambda: ok(retried(lambda: producer.end(commits))))
        producer.id, producer.epoch = answer.producer_id, answer.producer_epoch

    def observe(self, node: Node, wire: Wire) -> Any:
        if not exists(wire, self.name):
            return None
        # A new producer ends what the last one has left open.
        Producer(Brokers([node], self.name), V2, self.name).start()
        return tuple(tuple(consume(wire, self.name, partition, COMMITTED)) for partition in range(2))


class Shop(NamedTuple):
    orders: tuple[str, ...] = ()
    acked: int = 0
    invoices: tuple[str, ...] = ()
    counter: int = 0


class HttpClient(Client):
    """Pushes orders and acks them, some in a transaction that also pushes invoices and counts these in a key."""

    initial = Shop()

    def act(self) -> None:
        orders = self._payloads()
        push = {"items": self._items("orders", orders)}
        self.step(self.state._replace(orders=self.state.orders + orders), lambda: self.node.call("POST", "push", push))
        shop = self.state
        query = f"group={self.name}&subscriptionMode=all&batch=2&leaseSeconds=3600&wait=true&timeout=60000"
        popped = self.node.call("GET", f"pop/queue/{self.name}-orders?{query}")
        messages = popped["messages"]
        assert tuple(message["data"] for message in messages) == shop.orders[shop.acked:][:len(messages)]
        shop = shop._replace(acked=shop.acked + len(messages))
        ack = {
            "transactionId": messages[-1]["transactionId"], "partitionId": popped["partitionId"],
            "leaseId": popped["leaseId"], "consumerGroup": self.name, "status": "completed",
        }
        if self.random.random() < 0.5:
            [answer] = self.step(shop, lambda: self.node.call("POST", "ack", ack))
        else:
            invoices = self._payloads()
            transaction = {
                "operations": [{"type": "ack", **ack}, {"type": "push", "items": self._items("invoices", invoices)}],
                "kv": [{"op": "incr", "ns": "power", "key": self.name, "delta": len(invoices), "forever": True}],
            }
            shop = shop._replace(invoices=shop.invoices + invoices, counter=shop.counter + len(invoices))
            answer = self.step(shop, lambda: self.node.call("POST", "transaction", transaction))
        assert answer["success"], answer

    def observe(self, node: Node, wire: Wire) -> Shop:
        orders, invoices = self._read(node, wire, "orders"), self._read(node, wire, "invoices")
        counter = node.call("GET", f"kv/power/{self.name}").get("value") or 0
        return Shop(orders, committed_offset(wire, self.name), invoices, counter)

    def _payloads(self) -> tuple[str, ...]:
        return tuple(base64.b64encode(value).decode() for value in self.values(3 * GROUP_BYTES))

    def _items(self, queue: str, payloads: tuple[str, ...]) -> list[dict[str, str]]:
        return [{"queue": f"{self.name}-{queue}", "partition": "0", "payload": payload} for payload in payloads]

    def _read(self, node: Node, wire: Wire, queue: str) -> tuple[str, ...]:
        queue, payloads = f"{self.name}-{queue}", []
        while exists(wire, queue):
            entries = [{"queue": queue, "partition": "0", "offset": len(payloads)}]
            [entry] = node.call("POST", "fetch", {"entries": entries, "missing": "empty"})["entries"]
            assert "error" not in entry, entry
            if len(payloads) == entry["highWatermark"]:
                break
            offsets = [record["offset"] for record in entry["records"]]
            assert offsets and offsets == list(range(len(payloads), offsets[-1] + 1)), f"{queue} has a gap"
            payloads += [record["payload"] for record in entry["records"]]
        return tuple(payloads)


class Operator(Client):
    """Turns the feature of its name off and on. Its state is whether that is meant to be on."""

    initial = True

    def turn(self, on: bool) -> None:
        change = {"enable" if on else "disable": [self.name]}
        # A request that changes nothing is no commit, and makes no earlier one durable.
        if on != self.state:
            self.step(on, lambda: self.node.call("PUT", "system/features", change))

    def observe(self, node: Node, wire: Wire) -> bool:
        feature = self.feature(node)
        return feature["enabled"] and not feature["disabling"]

    def feature(self, node: Node) -> dict[str, Any]:
        return next(one for one in node.call("GET", "system/features")["features"] if one["name"] == self.name)


def brief(state: Any) -> str:
    """A state with the last label of each list in place of its values."""
    if isinstance(state, tuple) and state and isinstance(state[0], (bytes, str)):
        last = state[-1] if isinstance(state[-1], bytes) else base64.b64decode(state[-1])
        return f"{len(state)} up to {last.partition(b'>')[0][1:40]}"
    return f"({', '.join(map(brief, state))})" if isinstance(state, tuple) else str(state)


def possible_steps(client: Client, moment: int, synced_by: float) -> list[Step]:
    """The steps whose state a client may find after a failure, if cached ones are safe that were answered `synced_by`."""
    sent = [step for step in client.steps if step.sent <= moment]
    safe = [at for at, step in enumerate(sent) if step.answered <= (synced_by if step.is_cached else moment)]
    return sent[safe[-1]:]


def check(clients: list[Client], node: Node, moment: int, has_lost_power: bool) -> tuple[list[Step], int]:
    """Compares what a broker has with what was answered by `moment`.

    Returns the step that each client has found, and how many of them miss something that write caching has lost.
    """
    wire = node.connect()
    states = [client.observe(node, wire) for client in clients]

    def find(synced_by: float) -> list[Step]:
        steps = []
        for client, state in zip(clients, states):
            possible = possible_steps(client, moment, synced_by)
            step = next((step for step in possible if client.matches(step.state, state)), None)
            assert step, f"{client.name} finds {brief(state)}, not one of {[brief(step.state) for step in possible]}"
            steps.append(step)
        return steps

    # Commits are lost from the end only. So whatever was answered before a surviving request was sent is there too.
    steps = find(max(step.sent for step in find(0)) if has_lost_power else moment)
    losses = 0
    for client, state in zip(clients, states):
        if not any(client.matches(step.state, state) for step in possible_steps(client, moment, moment)):
            client.check_loss(wire, state)
            losses += 1
    return steps, losses


def carry_over(client: Client, moment: int, found: Step, now: int) -> None:
    """Sets a client's steps for the broker's next life, in which it has `found` a step `now`.

    Until then a second failure may still take away what the first has left in the page cache.
    """
    first, *others = possible_steps(client, moment, 0)
    client.steps = [Step(first.state, 0, 0), *(Step(step.state, 0, math.inf) for step in others)]
    client.steps.append(Step(found.state, 0, now))
