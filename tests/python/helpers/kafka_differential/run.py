"""Runs episodes, and sorts their differences into those that known.py lists and the others."""

import collections
import contextlib
import itertools
import re
import uuid
from typing import NamedTuple

from kafka_node import SASL, Node

from .admin import Cluster, Configs, Topics
from .consumer_groups import ConsumerGroup
from .episode import Parted
from .groups import ClassicGroup, Offsets
from .known import KNOWN
from .records import Records
from .servers import SETTINGS, Reference, listed_versions
from .transactions import Transactions

# The kinds of episodes, and how many of each a run has.
EPISODES = {
    Cluster: 12, Topics: 20, Configs: 25, Records: 100, Offsets: 25, ClassicGroup: 50, ConsumerGroup: 50,
    Transactions: 80,
}
SEED = 1
SEARCH_EPISODES_MAX = 200
# Episodes in which the search has found a rare difference. They only save its time.
RARE_EPISODES = (
    "ClassicGroup-1-1007:other subscription",
    "ClassicGroup-1-1016:leave before joining",
    "Cluster-1-1005:illegal software name",
    "ConsumerGroup-1-1025:one of two has left",
    "ConsumerGroup-1-1034:older epoch",
    "ConsumerGroup-1-1073:older epoch",
    "ConsumerGroup-1-1096:static member away",
    "ConsumerGroup-1-1111:one of two has left",
    "ConsumerGroup-1-1148:one of two has left",
    "Records-1-1032:deleted records",
    "Transactions-1-1019:offsets overtaken",
    "Transactions-1-1070:empty transactional id",
    "Transactions-1-1163:gap",
    "Transactions-1-1163:offsets overtaken",
)


class Brokers(NamedTuple):
    kafka: Reference
    # Each has Apache Kafka's, then ours.
    ports: tuple
    sasl_ports: tuple
    # What our broker lists.
    versions: dict


@contextlib.contextmanager
def start_ours(kafka, directory, **store):
    """Starts a broker on this store, and one with SASL."""
    with Node(directory / "plain", **SETTINGS, **store) as plain, Node(directory / "sasl", **SETTINGS, **SASL) as sasl:
        yield Brokers(kafka, (kafka.port, plain.port), (kafka.sasl_port, sasl.port), listed_versions(plain.port))


class Run:
    def __init__(self, brokers, known=KNOWN, shows_requests=False):
        self._brokers, self._known, self._shows_requests = brokers, known, shows_requests
        self._episode = self._kind = None
        # The APIs that each kind of episode has used.
        self._apis = collections.defaultdict(set)
        self.sent, self.met = collections.Counter(), collections.Counter()
        # The episode, the exchange and the difference, by the kind of difference.
        self.unknown = collections.defaultdict(list)

    def all_episodes(self, seed=SEED, share=1):
        for kind, count in EPISODES.items():
            for number in range(round(count * share)):
                self.episode(f"{kind.__name__}-{seed}-{number}")

    def look_for_unmet_entries(self, seed=SEED):
        """Runs more episodes for each difference that has not occurred, with its mistakes made likely."""
        for name in RARE_EPISODES:
            self.episode(name)
        for entry in self._known:
            kinds = [kind for kind in EPISODES if any(re.fullmatch(entry.apis, api) for api in self._apis[kind])]
            favoured = "|".join(pattern for pattern in (entry.mistake, entry.after) if pattern != ".*")
            for number, kind in zip(range(SEARCH_EPISODES_MAX), itertools.cycle(kinds)):
                if self.met[entry]:
                    break
                self.episode(f"{kind.__name__}-{seed}-{1000 + number}:{favoured}")
                if self.met[entry]:
                    print(f"add to RARE_EPISODES: {self._episode}")

    def episode(self, name):
        """The name is the episode's seed. Names at the brokers are new each time, so that it can be repeated."""
        [kind] = [kind for kind in EPISODES if name.startswith(f"{kind.__name__}-")]
        self._episode, self._kind = name, kind
        try:
            kind(name, f"{uuid.uuid4().hex[:8]}-", self._brokers, self._judge).run()
        except Exception as error:
            raise AssertionError(f"the episode {name} has failed") from error

    def _judge(self, exchange, differences):
        self.sent[exchange.api, exchange.version] += 1
        self._apis[self._kind].add(exchange.api)
        if self._shows_requests:
            print(f"{exchange}\n    Kafka {exchange.kafka!r:.900}")
        has_parted = False
        for difference in differences:
            entry = next((entry for entry in self._known if entry.explains(exchange, difference)), None)
            if self._shows_requests and not entry:
                print(f"    DIFFERS {difference}")
            if entry:
                self.met[entry] += 1
            else:
                codes = (difference.kafka, difference.ours) if difference.place.endswith("error_code") else None
                kind = exchange.api, re.sub(r"\[.*?\]", "[]", difference.place), codes
                self.unknown[kind].append((self._episode, exchange, difference))
            has_parted |= entry is None or entry.ends_episode(exchange)
        if has_parted:
            raise Parted

    def unknown_differences(self):
        """One example of each kind."""
        return [
            f"{difference}\n    {len(found)} times, as in {episode}: {exchange}"
            for found in self.unknown.values()
            for episode, exchange, difference in found[:1]
        ]

    def unmet_entries(self):
        return [f"{entry.apis} {entry.place}: {entry.reason}" for entry in self._known if not self.met[entry]]

    def unsent_versions(self):
        listed = {(api, version) for api, versions in self._brokers.versions.items() for version in versions}
        # test_kafka_share_*.py compare these with a later Apache Kafka.
        listed = {(api, version) for api, version in listed if "Share" not in api and api != "ListConfigResources"}
        return sorted(listed - set(self.sent) - {("Produce", version) for version in range(3)})

    def summary(self):
        reasons = collections.Counter()
        for entry in self._known:
            reasons[entry.reason] += self.met[entry]
        lines = [f"{sum(self.sent.values()):,} requests in {len(self.sent)} versions of APIs. Known differences:"]
        return "\n".join(lines + [f"{count:>7}  {reason}" for reason, count in reasons.items()])
