"""Episodes that write and read records, with idempotent producers and fetch sessions."""

import collections
import dataclasses
from typing import ClassVar

from kafka_batches import CONTROL, GZIP, ZSTD, Record, batch, encode_record
from kafka_wire import EARLIEST, EARLIEST_LOCAL, LARGEST_TIME, LAST_TIERED, LATEST

from .compare import STARTED_MS
from .episode import TIMEOUT_MS, Episode, ForEach

HOUR_MS = 3_600_000
# An attribute of a batch.
APPEND_TIME = 8
# Records are a little older than the run, so that their times cannot be taken for a broker's clock.
BASE_TIME_MS = STARTED_MS - HOUR_MS
MESSAGE_BYTES_MAX = 2000
# No record is old enough to be compacted.
COMPACTED = {"cleanup.policy": "compact", "min.compaction.lag.ms": str(24 * HOUR_MS)}


@dataclasses.dataclass
class Producer:
    id: int = -1
    epoch: int = -1
    # The next sequence number, by epoch, topic and partition.
    sequences: dict = dataclasses.field(default_factory=collections.Counter)


def zstd_frame(data):
    """A frame with one block that is stored as it is."""
    return b"\x28\xb5\x2f\xfd\x00\x58" + (len(data) << 3 | 1).to_bytes(3, "little") + data


class Records(Episode):
    steps: ClassVar = {
        "produce": 8, "produce_idempotently": 6, "fetch": 6, "fetch_in_session": 6, "list_offsets": 4,
        "delete_records": 1, "offset_for_leader_epoch": 1, "describe_producers": 1, "init_producer": 0.5,
    }

    def begin(self):
        self.create("a", 2, {"max.message.bytes": str(MESSAGE_BYTES_MAX)})
        self.create("b", 1, self.pick({}, COMPACTED, {"message.timestamp.type": "LogAppendTime"}))
        self.ends = collections.Counter()
        self.producer, self.sent = Producer(), []
        self.session = {"id": 0, "epoch": 0, "version": self.version("Fetch", 7)}
        self.init_producer()

    def init_producer(self):
        known = {"producer_id": self.producer.id, "producer_epoch": self.producer.epoch}
        timeout_ms = self.spoil(60_000, zero_timeout=0)
        answer = self.ask("InitProducerId", transactional_id=None, transaction_timeout_ms=timeout_ms, **known)
        self.producer = Producer(answer["producer_id"], answer["producer_epoch"])

    def records(self):
        return [
            Record(
                self.pick(None, b"", self.random.randbytes(self.random.randrange(100))), self.pick(b"", b"k", b"key"),
                self.pick((), (), (("h", b"1"), ("h", None))), BASE_TIME_MS + self.random.randrange(1000),
            )
            for _ in range(self.pick(1, 1, 2, 5))
        ]

    def plain_batch(self, version):
        records = self.records()
        right, first = batch(*records, attributes=self.pick(0, 0, GZIP)), records[0]
        encoded = encode_record(first, 0, first.time_ms)
        if self.chance(0.1 if version >= 7 else 0) or self.wrong("zstd"):
            return batch(first, attributes=ZSTD, body=zstd_frame(encoded))
        if self.wrong("append time flag"):
            return batch(first, attributes=APPEND_TIME)
        if self.chance(0.6):
            return right
        return self.spoil(
            right, no_batch=b"", two_batches=right * 2, cut_batch=right[:-1], cut_header=right[:30],
            bytes_behind_the_batch=right + b"\0", wrong_checksum=right[:-1] + bytes([right[-1] ^ 1]),
            base_offset=(5).to_bytes(8, "big") + right[8:], unknown_magic=batch(first, magic=3), no_records=batch(),
            wrong_count=batch(first, count=2), wrong_last_delta=batch(first, last_delta=3),
            wrong_delta=batch(first, body=encode_record(first, 1, first.time_ms)),
            cut_record=batch(first, body=encoded[:-1]), control_batch=batch(first, attributes=CONTROL),
            unknown_codec=batch(first, attributes=5), not_compressed=batch(first, attributes=GZIP, body=encoded),
            no_key=batch(first, first._replace(key=None)),
            large_batch=batch(first._replace(value=bytes(MESSAGE_BYTES_MAX))),
            no_time=batch(first._replace(time_ms=-1)),
            future_time=batch(first._replace(time_ms=STARTED_MS + 3 * HOUR_MS)),
            sequence_without_producer=batch(first, sequence=3),
        )

    def send(self, version, topics, acks=-1, **fields):
        """Returns the answers for the partitions."""
        answer = self.ask("Produce", version, acks=acks, timeout_ms=TIMEOUT_MS, topic_data=topics, **fields)
        results = []
        for topic in answer["responses"] or ():
            name = topic.get("name") or next(
                (name for name in self.widths if self.topic_id(name) == topic.get("topic_id")), ""
            )
            for one in topic["partition_responses"]:
                self.ends[name, one["index"]] = max(self.ends[name, one["index"]], one["base_offset"] + 1)
                results.append(one)
        return results

    def topic_data(self, name, batches):
        data = [{"index": index, "records": records} for index, records in batches]
        return {"name": name, "topic_id": self.topic_id(name), "partition_data": data}

    def produce(self):
        version = self.version("Produce")
        acks = self.spoil(self.pick(-1, 1), wrong_acks=2)
        if acks == 1 and self.chance(0.2):
            name, data = self.topic(), batch(*self.records())
            self.send(version, [self.topic_data(name, [(0, self.spoil(data, cut_batch=data[:-1]))])], acks=0)
            if self.last.kafka is None:
                self.note("new connection")
            # Neither broker says when it has written that. It has when it acknowledges the next one.
            self.send(12, [self.topic_data(name, [(0, batch(*self.records()))])])
            return

        def entry(name):
            return self.topic_data(name, [(index, self.plain_batch(version)) for index in self.partitions(name)])

        self.send(version, self.topics(entry), acks)

    def batch_of(self, producer, records, **fields):
        ids = producer, self.ids.ours("producer_id", producer)
        return ForEach(*(batch(*records, producer=one, **fields) for one in ids))

    def produce_idempotently(self):
        if self.sent and self.chance(0.2):
            self.send(self.version("Produce"), self.pick(*self.sent[-8:]))
            return
        producer, name, records = self.producer, self.pick(*self.widths), self.records()
        index = self.random.randrange(self.widths[name])
        epoch = self.spoil(
            producer.epoch + self.chance(0.05), older_epoch=max(producer.epoch - 1, 0), negative_epoch=-1
        )
        right = producer.sequences[epoch, name, index]
        sequence = self.spoil(right, gap=right + 2, negative_sequence=-1, first_sequence=0, last_sequence=2**31 - 1)
        topics = [self.topic_data(name, [(index, self.batch_of(producer.id, records, epoch=epoch, sequence=sequence))])]
        if [one["error_code"] for one in self.send(self.version("Produce"), topics)] == [0]:
            producer.epoch = max(epoch, producer.epoch)
            producer.sequences[epoch, name, index] = (sequence + len(records)) % 2**31
            self.sent.append(topics)

    def leader_epoch(self):
        return self.spoil(self.pick(-1, 0), later_leader_epoch=1, negative_leader_epoch=-2)

    def isolation(self):
        return self.spoil(self.pick(0, 1), unknown_isolation=2)

    def offset(self, name, index):
        return self.spoil(
            self.random.randint(0, self.ends[name, index]), offset_behind_the_end=1000, negative_offset=-2
        )

    def fetched_topic(self, name, sizes):
        partitions = [
            {
                "partition": index, "current_leader_epoch": self.leader_epoch(),
                "fetch_offset": self.offset(name, index), "partition_max_bytes": self.pick(*sizes),
            }
            for index in self.partitions(name)
        ]
        return {"topic": name, "topic_id": self.topic_id(name), "partitions": partitions}

    def fetch(self, sizes=(0, 200, 1 << 20, 1 << 20)):
        sizes = self.spoil(sizes, negative_size=[-1])
        fields = {
            "topics": self.topics(lambda name: self.fetched_topic(name, sizes)), "isolation_level": self.isolation(),
            "max_wait_ms": self.spoil(self.pick(0, 1), negative_wait=-1), "min_bytes": self.pick(0, 1),
            "max_bytes": self.pick(*sizes),
        }
        # One that may wait reads what our shard has been told so far. One that may not brings the shard up to date.
        self.ask("Fetch", **fields | {"max_wait_ms": min(fields["max_wait_ms"], 0)})
        if fields["max_wait_ms"] > 0 and not self.last.mistake:
            self.ask("Fetch", self.last.version, **fields)

    def fetch_in_session(self):
        session = self.session
        epoch = self.pick(0, -1) if self.chance(0.1) else session["epoch"]
        topics = self.topics(lambda name: self.fetched_topic(name, [1 << 20])) if epoch <= 0 or self.chance(0.5) else []
        forgotten = []
        if epoch > 0 and not topics and self.chance(0.4):
            name = self.pick(*self.widths)
            forgotten = [{"topic": name, "topic_id": self.topic_id(name), "partitions": self.partitions(name)}]
        epoch = self.spoil(epoch, wrong_session_epoch=epoch + 5)
        version = self.spoil(session["version"], other_kind_of_names=12 if session["version"] > 12 else 13)
        answer = self.ask(
            "Fetch", version, session_id=self.spoil(session["id"], unknown_session=12345), session_epoch=epoch,
            topics=topics, forgotten_topics_data=forgotten,
        )
        if answer["error_code"] == 0 and answer["session_id"]:
            session.update(id=answer["session_id"], epoch=epoch + 1, version=version)
        else:
            session.update(id=0, epoch=0)

    def list_offsets(self):
        version = self.version("ListOffsets")
        newer = {LARGEST_TIME: 7, EARLIEST_LOCAL: 8, LAST_TIERED: 9}
        named = [LATEST, EARLIEST, *(time for time, since in newer.items() if version >= since)]

        def partition(index):
            time_ms = self.pick(*named, 0, *(BASE_TIME_MS + self.random.randrange(1100) for _ in range(3)))
            time_ms = self.spoil(time_ms, unknown_negative_time=-9, time_of_a_later_version=self.pick(*newer))
            return {"partition_index": index, "current_leader_epoch": self.leader_epoch(), "timestamp": time_ms}

        topics = self.topics(
            lambda name: {"name": name, "partitions": [partition(one) for one in self.partitions(name)]}
        )
        self.ask(
            "ListOffsets", version, replica_id=-1, isolation_level=self.isolation(), topics=topics,
            timeout_ms=TIMEOUT_MS,
        )

    def delete_records(self):
        def entry(name):
            indexes = self.partitions(name)
            offsets = [-1 if self.chance(0.2) else self.offset(name, index) for index in indexes]
            return {
                "name": name, "partitions": [{"partition_index": n, "offset": at} for n, at in zip(indexes, offsets)],
            }

        self.note("deleted records")
        self.ask("DeleteRecords", topics=self.topics(entry), timeout_ms=TIMEOUT_MS)

    def offset_for_leader_epoch(self):
        def partition(index):
            return {
                "partition": index, "current_leader_epoch": self.leader_epoch(), "leader_epoch": self.pick(0, 0, 1, -1),
            }

        topics = self.topics(
            lambda name: {"topic": name, "partitions": [partition(one) for one in self.partitions(name)]}
        )
        self.ask("OffsetForLeaderEpoch", replica_id=-1, topics=topics)

    def describe_producers(self):
        self.ask(
            "DescribeProducers",
            topics=self.topics(lambda name: {"name": name, "partition_indexes": self.partitions(name)}),
        )
