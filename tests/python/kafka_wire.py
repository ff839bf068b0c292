"""A Kafka client that sends exactly what a test tells it to. kafka-python's classes do the encoding.

Fields have the names of Kafka's schemas, in snake case. A topic is a name or, where the version has them, a UUID.
"""

import collections
import contextlib
import select
import socket
import struct
import time
import uuid

from conftest import TIMEOUT_S, eventually
from kafka.protocol import admin, consumer, metadata, producer, sasl
from kafka_batches import batch, decode

TOPIC, GROUP = "orders", "orders-consumer"
LATEST, EARLIEST, LARGEST_TIME, EARLIEST_LOCAL, LAST_TIERED = -1, -2, -3, -4, -5
TOPIC_RESOURCE, BROKER_RESOURCE = 2, 4
# The broker ends every wait of a Fetch after 30 seconds, and closes a connection that sends nothing in its first 10.
FETCH_WAIT_MAX_S, FIRST_FRAME_S = 30, 10

MESSAGES = collections.ChainMap(*map(vars, (admin, consumer, metadata, producer, sasl)))

# The versions that the broker serves.
VERSIONS = {
    api: range(oldest, newest + 1)
    for api, oldest, newest in [
        ("Produce", 3, 13), ("Fetch", 4, 17), ("ListOffsets", 1, 10), ("Metadata", 0, 13), ("ApiVersions", 0, 4),
        ("SaslHandshake", 0, 1), ("SaslAuthenticate", 0, 2), ("InitProducerId", 0, 5), ("CreateTopics", 2, 7),
        ("DeleteTopics", 1, 6), ("DescribeConfigs", 1, 4), ("DescribeCluster", 0, 2), ("DescribeTopicPartitions", 0, 0),
        ("OffsetCommit", 2, 9), ("OffsetFetch", 1, 9), ("FindCoordinator", 0, 6), ("JoinGroup", 0, 9),
        ("Heartbeat", 0, 4), ("LeaveGroup", 0, 5), ("SyncGroup", 0, 5), ("DescribeGroups", 0, 6), ("ListGroups", 0, 5),
        ("DeleteGroups", 0, 2), ("OffsetDelete", 0, 0), ("CreatePartitions", 0, 3), ("AlterConfigs", 0, 2),
        ("IncrementalAlterConfigs", 0, 1), ("DescribeAcls", 1, 3), ("CreateAcls", 1, 3), ("DeleteAcls", 1, 3),
        ("DescribeLogDirs", 1, 4), ("OffsetForLeaderEpoch", 2, 4), ("ElectLeaders", 0, 2),
        ("ListPartitionReassignments", 0, 0), ("DeleteRecords", 0, 2), ("AddPartitionsToTxn", 0, 3),
        ("AddOffsetsToTxn", 0, 4), ("EndTxn", 0, 5), ("TxnOffsetCommit", 0, 5), ("DescribeProducers", 0, 0),
        ("DescribeTransactions", 0, 0), ("ListTransactions", 0, 1),
    ]
}


class Code:
    """Kafka's error codes. 0 is success."""

    OFFSET_OUT_OF_RANGE = 1
    CORRUPT_MESSAGE = 2
    UNKNOWN_TOPIC_OR_PARTITION = 3
    LEADER_NOT_AVAILABLE = 5
    NOT_LEADER_OR_FOLLOWER = 6
    REQUEST_TIMED_OUT = 7
    MESSAGE_TOO_LARGE = 10
    OFFSET_METADATA_TOO_LARGE = 12
    COORDINATOR_LOAD_IN_PROGRESS = 14
    COORDINATOR_NOT_AVAILABLE = 15
    NOT_COORDINATOR = 16
    INVALID_TOPIC = 17
    NOT_ENOUGH_REPLICAS = 19
    NOT_ENOUGH_REPLICAS_AFTER_APPEND = 20
    INVALID_REQUIRED_ACKS = 21
    ILLEGAL_GENERATION = 22
    INCONSISTENT_GROUP_PROTOCOL = 23
    INVALID_GROUP_ID = 24
    UNKNOWN_MEMBER_ID = 25
    INVALID_SESSION_TIMEOUT = 26
    REBALANCE_IN_PROGRESS = 27
    INVALID_COMMIT_OFFSET_SIZE = 28
    TOPIC_AUTHORIZATION_FAILED = 29
    GROUP_AUTHORIZATION_FAILED = 30
    INVALID_TIMESTAMP = 32
    UNSUPPORTED_SASL_MECHANISM = 33
    ILLEGAL_SASL_STATE = 34
    UNSUPPORTED_VERSION = 35
    TOPIC_ALREADY_EXISTS = 36
    INVALID_PARTITIONS = 37
    INVALID_REPLICA_ASSIGNMENT = 39
    INVALID_CONFIG = 40
    INVALID_REQUEST = 42
    OUT_OF_ORDER_SEQUENCE_NUMBER = 45
    INVALID_PRODUCER_EPOCH = 47
    INVALID_TXN_STATE = 48
    INVALID_PRODUCER_ID_MAPPING = 49
    INVALID_TRANSACTION_TIMEOUT = 50
    CONCURRENT_TRANSACTIONS = 51
    TRANSACTIONAL_ID_AUTHORIZATION_FAILED = 53
    SECURITY_DISABLED = 54
    OPERATION_NOT_ATTEMPTED = 55
    SASL_AUTHENTICATION_FAILED = 58
    UNKNOWN_PRODUCER_ID = 59
    NON_EMPTY_GROUP = 68
    GROUP_ID_NOT_FOUND = 69
    FETCH_SESSION_ID_NOT_FOUND = 70
    INVALID_FETCH_SESSION_EPOCH = 71
    UNKNOWN_LEADER_EPOCH = 75
    UNSUPPORTED_COMPRESSION_TYPE = 76
    MEMBER_ID_REQUIRED = 79
    GROUP_MAX_SIZE_REACHED = 81
    FENCED_INSTANCE_ID = 82
    ELECTION_NOT_NEEDED = 84
    GROUP_SUBSCRIBED_TO_TOPIC = 86
    INVALID_RECORD = 87
    UNSTABLE_OFFSET_COMMIT = 88
    THROTTLING_QUOTA_EXCEEDED = 89
    PRODUCER_FENCED = 90
    UNKNOWN_TOPIC_ID = 100
    TRANSACTIONAL_ID_NOT_FOUND = 105
    FETCH_SESSION_TOPIC_ID_ERROR = 106
    FENCED_MEMBER_EPOCH = 110
    UNRELEASED_INSTANCE_ID = 111
    UNSUPPORTED_ASSIGNOR = 112
    STALE_MEMBER_EPOCH = 113
    TRANSACTION_ABORTABLE = 120
    INVALID_REGULAR_EXPRESSION = 128


# The codes of a coordinator after which a client sends its request again.
RETRIED = (
    Code.COORDINATOR_LOAD_IN_PROGRESS, Code.COORDINATOR_NOT_AVAILABLE, Code.NOT_COORDINATOR,
    Code.CONCURRENT_TRANSACTIONS,
)


def request(api, version=None, **fields):
    """A request, in the newest version by default. Nested structures are given as dictionaries."""

    def convert(kind, value):
        return {name: convert_field(kind.fields[name], inner) for name, inner in value.items()}

    def convert_field(field, value):
        if field.is_struct_array() and value:
            return [field.data_class(**convert(field, item)) for item in value]
        return value

    kind = MESSAGES[f"{api}Request"]
    return kind(version=VERSIONS[api][-1] if version is None else version, **convert(kind, fields))


def topic_field(topic, name="name"):
    return {name: None, "topic_id": topic} if isinstance(topic, uuid.UUID) else {name: topic}


def produce_request(batches, topic=TOPIC, version=12, acks=-1):
    """`batches` maps partitions to their bytes."""
    data = [{"index": index, "records": records} for index, records in batches.items()]
    topics = [{**topic_field(topic), "partition_data": data}]
    return request("Produce", version, acks=acks, timeout_ms=TIMEOUT_S * 1000, topic_data=topics)


def fetch_request(offsets, topic=TOPIC, version=12, partition_max_bytes=1 << 20, min_bytes=1, forget=(), **fields):
    """`offsets` maps partitions to where they are read from."""

    def topics(listed):
        return [{**topic_field(topic, "topic"), "partitions": listed}] if listed else []

    fields["topics"] = topics([
        {"partition": partition, "fetch_offset": offset, "partition_max_bytes": partition_max_bytes}
        for partition, offset in offsets.items()
    ])
    return request("Fetch", version, min_bytes=min_bytes, forgotten_topics_data=topics(forget), **fields)


def offset_request(time_ms, partition=0, topic=TOPIC, version=None, **fields):
    topics = [{"name": topic, "partitions": [{"partition_index": partition, "timestamp": time_ms}]}]
    return request("ListOffsets", version, replica_id=-1, topics=topics, **fields)


def metadata_request(topics, version=None, create=False, **fields):
    listed = topics and [topic_field(topic) for topic in topics]
    return request("Metadata", version, topics=listed, allow_auto_topic_creation=create, **fields)


def delete_request(topic, version=None):
    return request("DeleteTopics", version, topics=[topic_field(topic)], timeout_ms=TIMEOUT_S * 1000)


def configs_request(name=TOPIC, keys=None, kind=TOPIC_RESOURCE, version=None):
    resources = [{"resource_type": kind, "resource_name": name, "configuration_keys": keys}]
    return request("DescribeConfigs", version, resources=resources, include_documentation=True)


def new_topic(name=TOPIC, width=1, configs=None, **fields):
    """An entry of a CreateTopics request."""
    configs = [{"name": key, "value": value} for key, value in (configs or {}).items()]
    return {"name": name, "num_partitions": width, "replication_factor": -1, "configs": configs, **fields}


def encode(message, correlation_id=0):
    message.with_header(correlation_id, "test")
    return bytes(message.encode(header=True))


def header(api_key, version):
    """A request header without tagged fields, for requests that are written by hand."""
    return struct.pack(">hhih", api_key, version, 0, -1)


def frame(payload):
    return struct.pack(">i", len(payload)) + payload


def produced(answer):
    """The partitions of a Produce answer, by number."""
    return {one.index: one for topic in answer.responses for one in topic.partition_responses}


def fetched(answer):
    """The partitions of a Fetch answer, by number."""
    return {one.partition_index: one for topic in answer.responses for one in topic.partitions}


def ok(answer):
    assert answer.error_code == 0, answer
    return answer


def retried(ask):
    """The first answer for which a client would not send its request again."""
    return eventually("an answer", lambda: [answer] if (answer := ask()).error_code not in RETRIED else None)[0]


class Wire:
    """One connection. `tls` is an SSL context."""

    def __init__(self, port, tls=None):
        self._port, self._tls = port, tls
        self._connect()
        self._correlation_id = 0
        self._unanswered = collections.deque()

    def _connect(self):
        self._connected_s = time.monotonic()
        self.socket = socket.create_connection(("127.0.0.1", self._port), TIMEOUT_S)
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        if self._tls:
            self.socket = self._tls.wrap_socket(self.socket, server_hostname="localhost")
        self._unused_socket = self.socket

    def send(self, *messages):
        """Sends requests in one write, without waiting for their answers."""
        # The broker may be about to close it for its silence. A client would connect again.
        if self.socket is self._unused_socket and time.monotonic() - self._connected_s > FIRST_FRAME_S / 2:
            self.socket.close()
            self._connect()
        self._unused_socket, self._sent_s = None, time.monotonic()
        frames = []
        for message in messages:
            self._correlation_id += 1
            frames.append(frame(encode(message, self._correlation_id)))
            if message.expect_response():
                self._unanswered.append((self._correlation_id, message))
        self.socket.sendall(b"".join(frames))

    def receive(self):
        """The next answer, which has to belong to the oldest unanswered request and to fill its frame."""
        correlation_id, message = self._unanswered.popleft()
        payload = self.receive_frame()
        answer = MESSAGES[message.name.replace("Request", "Response")].decode(payload, message.version, header=True)
        assert answer.header.correlation_id == correlation_id
        assert len(answer.encode(header=True)) == len(payload)
        return answer

    def receive_frame(self):
        return self._read(int.from_bytes(self._read(4), "big"))

    def _read(self, size):
        self._unused_socket = None
        data = bytearray()
        while len(data) < size:
            part = self.socket.recv(min(size - len(data), 1 << 16))
            if not part:
                raise ConnectionError("the broker closed the connection")
            data += part
        return bytes(data)

    def ask(self, message):
        self.send(message)
        return self.receive()

    def stays_silent(self, seconds=0.1):
        return not select.select([self.socket], [], [], seconds)[0]

    def start_waiting(self, offsets, **options):
        """Sends a Fetch that may wait for as long as the broker allows, and checks that it does wait."""
        # Both are read together, so the first answer shows that the Fetch has arrived.
        self.send(request("ApiVersions", 0), fetch_request(offsets, max_wait_ms=FETCH_WAIT_MAX_S * 1000, **options))
        ok(self.receive())
        assert self.stays_silent()

    def receive_soon(self):
        """The answer to such a Fetch, which must not come from the end of its wait."""
        self.stays_silent(FETCH_WAIT_MAX_S)
        assert time.monotonic() - self._sent_s < FETCH_WAIT_MAX_S - 0.5, "the Fetch has waited to its end"
        return self.receive()

    def gets_closed(self, within_s=25):
        """Whether the broker closes without sending more. The default is below its timeouts for a frame and a login.

        It is above FIRST_FRAME_S, so this says little of a connection that has never had an answer.
        """
        self.socket.settimeout(within_s)
        with contextlib.suppress(ConnectionResetError):
            return self.socket.recv(1) == b""
        return True

    def log_in(self, password, username="test", authzid="", version=None):
        ok(self.ask(request("SaslHandshake", mechanism="PLAIN")))
        return self.ask(request("SaslAuthenticate", version, auth_bytes=f"{authzid}\0{username}\0{password}".encode()))

    # Requests about one topic or partition. Each returns that part of the answer.

    def create(self, *arguments, version=None, validate_only=False, **fields):
        topics = [new_topic(*arguments, **fields)]
        return self.ask(request("CreateTopics", version, topics=topics, validate_only=validate_only)).topics[0]

    def delete(self, topic=TOPIC, **options):
        return self.ask(delete_request(topic, **options)).responses[0]

    def describe(self, topic=TOPIC, **options):
        return self.ask(metadata_request([topic], **options)).topics[0]

    def describe_configs(self, name=TOPIC, **options):
        return self.ask(configs_request(name, **options)).results[0]

    def grow(self, count, topic=TOPIC, assignments=None, **options):
        topics = [{"name": topic, "count": count, "assignments": assignments}]
        return self.ask(request("CreatePartitions", topics=topics, timeout_ms=TIMEOUT_S * 1000, **options)).results[0]

    def produce(self, records, partition=0, **options):
        return produced(self.ask(produce_request({partition: records}, **options)))[partition]

    def fetch(self, offset=0, partition=0, **options):
        return fetched(ok(self.ask(fetch_request({partition: offset}, **options))))[partition]

    def offset(self, time_ms, partition=0, **options):
        return self.ask(offset_request(time_ms, partition, **options)).topics[0].partitions[0]

    def codes_for(self, topic):
        """The error codes that Metadata, Fetch, Produce and DeleteTopics answer for a topic."""
        where = {"topic": topic, "version": 13 if isinstance(topic, uuid.UUID) else 12}
        answers = self.describe(topic), self.fetch(**where), self.produce(batch(b"a"), **where), self.delete(topic)
        return {answer.error_code for answer in answers}

    # Calls that have to succeed.

    def append(self, records, partition=0, **options):
        """Produces a batch and returns its offset."""
        return ok(self.produce(records, partition, **options)).base_offset

    def new_producer(self):
        return ok(retried(lambda: self.ask(request("InitProducerId", transactional_id=None)))).producer_id

    def topic_names(self, **options):
        return sorted(topic.name for topic in self.ask(metadata_request(None, **options)).topics)

    def group_names(self, **options):
        return sorted(group.group_id for group in ok(self.ask(request("ListGroups", **options))).groups)

    def broker_ids(self):
        return sorted(broker.node_id for broker in self.ask(metadata_request([])).brokers)

    def ends(self):
        """The high watermarks of TOPIC, by partition."""
        return {partition: ok(self.offset(LATEST, partition)).offset for partition in range(self.width())}

    def width(self, topic=TOPIC):
        return len(ok(self.describe(topic)).partitions)

    def configs(self, name=TOPIC, **options):
        return {config.name: config.value for config in ok(self.describe_configs(name, **options)).configs}

    def records(self, partition=0, **options):
        """All records of a partition. Their offsets have to count from 0."""
        records = []
        while (answer := ok(self.fetch(len(records), partition, **options))).high_watermark > len(records):
            assert answer.records
            for offset, record in decode(answer.records):
                assert offset == len(records)
                records.append(record)
        return records

    def values(self, partition=0, **options):
        return [record.value for record in self.records(partition, **options)]
