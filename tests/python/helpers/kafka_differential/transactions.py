"""Episodes of two transactional producers, in the older protocol or in that of KIP-890, and of their readers."""

import collections
import dataclasses
from typing import ClassVar

from kafka_transactions import TRANSACTIONAL
from kafka_wire import Code

from .groups import Member, Offsets
from .records import Producer, Records


@dataclasses.dataclass
class Transactional(Producer):
    name: str = ""
    # Whether it speaks the protocol of KIP-890, which adds partitions by itself and raises the epoch with every end.
    is_v2: bool = False
    # The partitions and the groups of its open transaction.
    added: set = dataclasses.field(default_factory=set)
    has_offsets: bool = False


class Transactions(Records, Offsets):
    steps: ClassVar = {
        "init": 1.5, "write": 10, "add_partitions": 1, "add_offsets": 0.5, "commit_in_transaction": 3, "end": 6,
        "produce": 1, "read": 4, "list_offsets": 2, "fetch_offsets": 3, "describe_producers": 1,
        "describe_transactions": 2, "list_transactions": 1.5, "commit": 1.5,
    }

    def begin(self):
        self.create("a", 2)
        self.create("b", 1)
        self.ends, self.members = collections.Counter(), []
        self.producers = [
            Transactional(name=self.name(f"t{n}"), is_v2=self.chance(0.5)) for n in range(self.pick(1, 2))
        ]
        for producer in self.producers:
            self.init(producer)

    def version_for(self, producer, api, first_of_v2):
        return self.version(api, oldest=first_of_v2) if producer.is_v2 else self.version(api, newest=first_of_v2 - 1)

    def transactional_id(self, producer):
        return self.spoil(producer.name, unknown_transactional_id=self.name("none"), empty_transactional_id="")

    def epoch(self, producer):
        return self.spoil(producer.epoch, older_epoch=max(producer.epoch - 1, 0), later_epoch=producer.epoch + 1)

    def of(self, producer):
        return {
            "transactional_id": self.transactional_id(producer), "producer_epoch": self.epoch(producer),
            "producer_id": self.spoil(producer.id, unknown_producer=1 << 40),
        }

    def init(self, producer=None):
        producer = producer or self.pick(*self.producers)
        version = self.version("InitProducerId")
        fields = {"transactional_id": self.spoil(producer.name, empty_transactional_id="")}
        if version >= 3 and producer.id >= 0 and self.chance(0.5):
            fields |= {
                "producer_id": self.spoil(producer.id, unknown_producer=1 << 40, epoch_without_producer=-1),
                "producer_epoch": max(producer.epoch - 1, 0) if self.wrong("older epoch", 0.2) else self.epoch(producer),
            }
        timeout_ms = self.spoil(self.pick(120_000, 900_000), zero_timeout=0, long_timeout=900_001)
        answer = self.ask("InitProducerId", version, transaction_timeout_ms=timeout_ms, **fields)
        if answer["error_code"] == Code.CONCURRENT_TRANSACTIONS:
            # Apache Kafka has aborted the open transaction, and every client asks again.
            answer = self.ask("InitProducerId", version, transaction_timeout_ms=timeout_ms, **fields)
        if answer["error_code"] == 0:
            producer.id, producer.epoch, producer.added = answer["producer_id"], answer["producer_epoch"], set()

    def add_partitions(self, producer=None, topics=None):
        producer = producer or self.pick(*self.producers)
        if producer.is_v2:
            return
        topics = topics or self.topics(lambda name: {"name": name, "partitions": self.partitions(name)})
        fields = {f"v3_and_below_{name}": value for name, value in {**self.of(producer), "topics": topics}.items()}
        for topic in self.ask("AddPartitionsToTxn", **fields)["results_by_topic_v3_and_below"] or ():
            results = topic["results_by_partition"]
            producer.added |= {
                (topic["name"], one["partition_index"]) for one in results if not one["partition_error_code"]
            }

    def write(self):
        producer, name, records = self.pick(*self.producers), self.pick(*self.widths), self.records()
        index = self.random.randrange(self.widths[name])
        if producer.id < 0:
            self.init(producer)
            return
        if not producer.is_v2 and (name, index) not in producer.added and not self.wrong("not added"):
            self.add_partitions(producer, [{"name": name, "partitions": [index]}])
        epoch = self.epoch(producer)
        right = producer.sequences[epoch, name, index]
        sequence = self.spoil(right, gap=right + 2)
        attributes = self.spoil(TRANSACTIONAL, batch_outside_the_transaction=0)
        data = self.batch_of(producer.id, records, epoch=epoch, sequence=sequence, attributes=attributes)
        topics, version = [self.topic_data(name, [(index, data)])], self.version_for(producer, "Produce", 12)
        transactional_id = self.spoil(self.transactional_id(producer), no_transactional_id=None)
        if [one["error_code"] for one in self.send(version, topics, transactional_id=transactional_id)] == [0]:
            producer.sequences[epoch, name, index] = sequence + len(records)
            if self.chance(0.1):
                self.send(version, topics, transactional_id=transactional_id)

    def add_offsets(self, producer=None):
        producer = producer or self.pick(*self.producers)
        if not producer.is_v2:
            group = self.group()
            if not self.ask("AddOffsetsToTxn", **self.of(producer), group_id=group)["error_code"]:
                producer.added.add(group)

    def commit_in_transaction(self):
        producer = self.pick(*self.producers)
        while not producer.is_v2 and self.name("g") not in producer.added and not self.wrong("not added", 0.1):
            self.add_offsets(producer)
        version = self.version_for(producer, "TxnOffsetCommit", 5)
        member = self.identity(Member("outsider")) if version >= 3 else {"group_id": self.group()}
        self.note_overtaking(producer)
        producer.has_offsets = True
        answer = self.ask("TxnOffsetCommit", version, **self.of(producer), **member, topics=self.committed_topics())
        codes = {one["error_code"] for topic in answer["topics"] or () for one in topic["partitions"]}
        if producer.is_v2 and codes <= {Code.UNKNOWN_TOPIC_OR_PARTITION}:
            self.note("no offset to commit")
            self.ask("DescribeTransactions", transactional_ids=[producer.name])

    def commit(self):
        self.note_overtaking(None)
        super().commit()

    def note_overtaking(self, producer):
        if any(other.has_offsets for other in self.producers if other is not producer):
            self.note("offsets overtaken")

    def end(self):
        producer = self.pick(*self.producers)
        version, fields = self.version_for(producer, "EndTxn", 5), {**self.of(producer), "committed": self.chance(0.6)}
        answer = self.ask("EndTxn", version, **fields)
        if answer["error_code"] == 0:
            producer.added, producer.has_offsets = set(), False
            producer.id, producer.epoch = (
                answer.get("producer_id", producer.id), answer.get("producer_epoch", producer.epoch),
            )
            if self.chance(0.2):
                fields["committed"] ^= self.wrong("other end")
                self.ask("EndTxn", version, **fields)

    def read(self):
        """Without limits of size, because aborted batches only count towards those at Apache Kafka."""
        self.fetch(sizes=[1 << 20])

    def describe_transactions(self):
        names = [self.transactional_id(one) for one in self.some(self.producers)]
        self.ask("DescribeTransactions", transactional_ids=self.spoil(names, id_twice=names * 2, no_ids=[]))

    def list_transactions(self):
        states = self.some(
            ["Empty", "Ongoing", "CompleteCommit", "CompleteAbort", "PrepareCommit", "Dead", "ongoing", "Odd"]
        )
        self.ask(
            "ListTransactions", state_filters=self.pick([], states), duration_filter=self.pick(-1, -1, 3_600_000),
            producer_id_filters=self.pick([], [], [self.pick(*self.producers).id]),
        )
