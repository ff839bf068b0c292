"""An episode: a seeded sequence of requests about topics, groups and producers of its own, sent to both brokers.

Its subclasses make the requests. They only see Apache Kafka's answers, and use its ids, which are translated for ours.
"""

import dataclasses
import random
import re
import uuid
from typing import ClassVar, NamedTuple

from .codec import message
from .compare import Difference, Ids, batches, differences, without_aborted
from .servers import Connection

STEPS = 50
# How likely each mistake is in a request that could have it, and has no other.
MISTAKE_CHANCE = 0.025
# The same for the mistakes that match what follows a colon in the episode's name.
FAVOURED_CHANCE = 0.3
# A request that neither broker has answered after this time waits for other members. If one has, the other has to.
HELD_AFTER_S, ANSWER_TIMEOUT_S = 0.03, 5
TIMEOUT_MS = 30_000

# The answers that list everything: the list, and the field with the names. Only the episode's own are compared.
LISTINGS = {
    "Metadata": ("topics", "name"),
    "DescribeTopicPartitions": ("topics", "name"),
    "ListGroups": ("groups", "group_id"),
    "ListTransactions": ("transaction_states", "transactional_id"),
    "ElectLeaders": ("replica_election_results", "topic"),
}


class Parted(Exception):
    """The brokers no longer have the same state, so the episode ends."""


class ForEach(NamedTuple):
    """A value of a request that is not the same for both brokers."""

    kafka: object
    ours: object


@dataclasses.dataclass
class Exchange:
    """A request with its answers. An answer is None if the broker has closed the connection instead."""

    api: str
    version: int
    request: dict
    # What is wrong or unusual about the request, if anything.
    mistake: str
    # The mistakes of the episode so far, with this one.
    mistakes: frozenset
    kafka: dict = None
    ours: dict = None

    def __str__(self):
        return f"{self.api} {self.version} {f'({self.mistake}) ' if self.mistake else ''}{self.request!r:.900}"


class Episode:
    """`steps` maps the names of a subclass's methods to their weights. `judge` gets each exchange and its differences."""

    steps: ClassVar = {}

    def __init__(self, name, prefix, brokers, judge):
        self.random, self.prefix = random.Random(name), prefix
        self._favoured = name.partition(":")[2]
        self.brokers, self._judge = brokers, judge
        self.ids = Ids()
        self.last = None
        # The widths of the topics that exist, and the ids of all that ever did.
        self.widths, self.topic_ids = {}, {}
        self._mistake, self._mistakes = "", frozenset()
        self._clients, self._held = {}, {}

    def run(self):
        try:
            self.begin()
            for step in self.random.choices(list(self.steps), list(self.steps.values()), k=STEPS):
                getattr(self, step)()
        except Parted:
            pass
        finally:
            self._clean_up()

    def begin(self):
        """Makes what the steps need."""

    def _clean_up(self):
        for connection in self.connections("cleaner"):
            listed = [one["name"] for one in connection.ask("Metadata", 4, topics=None)["topics"]]
            if own := [name for name in listed if self.prefix in name]:
                connection.ask("DeleteTopics", 5, topic_names=own, timeout_ms=TIMEOUT_MS)
        for connections in self._clients.values():
            for connection in connections:
                connection.close()

    # Choices.

    def chance(self, probability):
        return self.random.random() < probability

    def pick(self, *values):
        return self.random.choice(values)

    def some(self, values, most=3):
        values = list(values)
        return self.random.sample(values, self.random.randint(min(1, len(values)), min(most, len(values))))

    def wrong(self, mistake, chance=MISTAKE_CHANCE):
        """Whether the request that is being made has this mistake. It has one at most, which keeps known.py narrow."""
        if re.fullmatch(self._favoured, mistake):
            chance = max(chance, FAVOURED_CHANCE)
        if self._mistake or not self.chance(chance):
            return False
        self._mistake = mistake
        return True

    def note(self, circumstance):
        """Records something unusual that has come about by chance, as if it were an earlier mistake."""
        self._mistakes |= {circumstance}

    def spoil(self, right, **mistakes):
        """The right value, or now and then one of the wrong ones."""
        return next((value for name, value in mistakes.items() if self.wrong(name.replace("_", " "))), right)

    def version(self, api, oldest=0, newest=99):
        """Any version that the broker lists, the newest most often. Both list Produce 0 to 2 without serving them."""
        oldest = max(oldest, 3) if api == "Produce" else oldest
        versions = [one for one in self.brokers.versions[api] if oldest <= one <= newest]
        return versions[-1] if self.chance(0.25) else self.random.choice(versions)

    def name(self, suffix):
        return f"{self.prefix}{suffix}"

    def topic(self, name=None):
        right = name or self.pick(*self.widths or [self.name("none")])
        return self.spoil(right, unknown_topic=self.name("none"), illegal_topic=self.name("a b"), empty_topic="")

    def topic_id(self, name):
        return self.topic_ids.get(name, uuid.UUID(int=len(name) + 7))

    def partition(self, topic, index=None):
        width = self.widths.get(topic, 1)
        right = self.random.randrange(width) if index is None else index
        return self.spoil(right, unknown_partition=width, negative_partition=-1)

    def partitions(self, topic):
        chosen = self.some(range(self.widths.get(topic, 1)))
        chosen[0] = self.partition(topic, chosen[0])
        return self.spoil(chosen, partition_twice=[*chosen, chosen[0]], no_partitions=[])

    def topics(self, entry):
        """A list with `entry(name)` for some topics."""
        names = self.some(self.widths, 2) or [self.name("none")]
        names[0] = self.topic(names[0])
        return [entry(name) for name in self.spoil(names, topic_twice=[*names, names[0]], no_topics=[])]

    def create(self, suffix, width, configs=None):
        """Makes a topic, without mistakes."""
        name, configs = self.name(suffix), [{"name": key, "value": value} for key, value in (configs or {}).items()]
        topic = {"name": name, "num_partitions": width, "replication_factor": 1, "configs": configs}
        [made] = self.ask("CreateTopics", 7, topics=[topic], timeout_ms=TIMEOUT_MS)["topics"]
        if not made["error_code"]:
            self.widths[name], self.topic_ids[name] = width, made["topic_id"]

    # Requests.

    def connections(self, client="main"):
        """A client's connections to Apache Kafka and to ours."""
        if client not in self._clients:
            ports = self.brokers.sasl_ports if client.startswith("sasl") else self.brokers.ports
            self._clients[client] = [Connection(port) for port in ports]
        return self._clients[client]

    def ask(self, api, version=None, client="main", **fields):
        """Returns Apache Kafka's answer. Its fields are all None if it has closed the connection."""
        exchange = self._send(api, version, client, fields)
        self._receive(exchange, client)
        return exchange.kafka or dict.fromkeys(one.name for one in message(f"{api}Response", exchange.version).fields)

    def ask_and_go_on(self, api, version, client, on_answer, **fields):
        """Sends a request that may have to wait for later ones. `collect` passes its answer to `on_answer`."""
        self._held[client] = self._send(api, version, client, fields), on_answer
        for connection in self.connections(client):
            connection.has_answer(HELD_AFTER_S)
        self.collect()

    def is_waiting(self, client):
        return client in self._held

    def collect(self):
        """Takes the answers that have come for waiting requests."""
        if self._held:
            # Lets both coordinators catch up with what has been sent.
            for connection in self.connections():
                connection.ask("ListGroups", 4, states_filter=["Dead"])
        # The newest first: if it differs, that is why the others do.
        for client, (exchange, on_answer) in reversed(list(self._held.items())):
            if any(connection.has_answer() for connection in self.connections(client)):
                del self._held[client]
                kafka, ours = (connection.has_answer(ANSWER_TIMEOUT_S) for connection in self.connections(client))
                if kafka != ours:
                    code = self.connections(client)[ours].receive(exchange.api, exchange.version)["error_code"]
                    self._judge(
                        exchange, [Difference("error_code", *(("waits", code) if ours else (code, "waits")), {}, {})]
                    )
                    raise Parted
                self._receive(exchange, client)
                on_answer(exchange.kafka)

    def _send(self, api, version, client, fields):
        version = self.version(api) if version is None else version
        mistake, self._mistake = self._mistake, ""
        kafka, ours = self.connections(client)
        for connection, is_ours in (kafka, False), (ours, True):
            connection.send(api, version, self._translate(fields, is_ours))
        request = message(f"{api}Request", version).trim(self._translate(fields, False))
        self._mistakes |= {mistake}
        return Exchange(api, version, request, mistake, self._mistakes)

    def _translate(self, value, is_ours, name=""):
        if isinstance(value, ForEach):
            return value.ours if is_ours else value.kafka
        if isinstance(value, dict):
            return {key: self._translate(inner, is_ours, key) for key, inner in value.items()}
        if isinstance(value, list):
            return [self._translate(item, is_ours, name) for item in value]
        return self.ids.ours(name, value) if is_ours else value

    def _receive(self, exchange, client):
        api, version, request = exchange.api, exchange.version, exchange.request
        kafka, ours = self.connections(client)
        if request.get("acks") == 0:
            # It has no answer. The next request shows whether the connection is still open.
            exchange.kafka, exchange.ours = (one.ask("ApiVersions", 0) and {"responses": []} for one in (kafka, ours))
        else:
            exchange.kafka = kafka.receive(api, version)
            exchange.ours = ours.receive(api, version)
        self.brokers.kafka.settle(api, request)
        self.last, exchange.mistakes = exchange, self._mistakes
        if exchange.kafka is None or exchange.ours is None:
            states = ["closed" if answer is None else "open" for answer in (exchange.kafka, exchange.ours)]
            found = [Difference("connection", *states, {}, {})] if states[0] != states[1] else []
        else:
            found = list(differences(self.view(exchange, exchange.kafka), self.view(exchange, exchange.ours), self.ids))
        self._judge(exchange, found)

    def view(self, exchange, answer):
        """What is compared of an answer."""
        api, request = exchange.api, exchange.request
        if api in LISTINGS and not request.get("topics") and not request.get("topic_partitions"):
            field, name = LISTINGS[api]
            answer[field] = [one for one in answer[field] if self.prefix in one[name]]
        if api == "DescribeLogDirs" and request["topics"] is None:
            for directory in answer["results"]:
                directory["topics"] = [one for one in directory["topics"] if self.prefix in one["name"]]
        if api == "Fetch":
            for partition in (one for topic in answer["responses"] for one in topic["partitions"]):
                found, aborted = batches(partition["records"]), partition["aborted_transactions"]
                partition["next_offset"] = found and found[-1]["base_offset"] + found[-1]["last_offset_delta"] + 1
                partition["has_records_field"] = partition["records"] is not None
                partition["records"] = without_aborted(found, aborted) if request["isolation_level"] == 1 else found
                partition["aborted_transactions"] = aborted and []
        return answer
