"""The differences between the answers of Apache Kafka and ours, each with its reason.

An entry names the APIs, the place, both values, and the mistake or the circumstance that leads to it. Keep it that
narrow: whatever else it matches is a fault that nobody will see.
"""

import re

from kafka_wire import BROKER_RESOURCE, LARGEST_TIME, Code

from .codec import NO_ID
from .compare import HEADER, MISSING, NOW, PRESENT, STARTED_MS
from .consumer_groups import FENCED_MEMBER_EPOCH
from .entry import ANY, Known, OneOf, among, code

UNKNOWN_SERVER_ERROR, INVALID_REPLICATION_FACTOR, FENCED_LEADER_EPOCH, STALE_MEMBER_EPOCH = -1, 38, 74, 113
# What authorized operations say if they were not looked at.
NOT_GIVEN = -(2**31)


def sets(*pairs):
    """For requests that give one of these configs its value."""

    def check(exchange, _difference):
        owners = exchange.request.get("topics") or exchange.request["resources"]
        return any((config["name"], config["value"]) in pairs for owner in owners for config in owner["configs"])

    return check


def is_default(_exchange, difference):
    return difference.in_kafka["config_source"] == DEFAULT_SOURCE


def spelled_alike(_exchange, difference):
    kafka, ours = (str(value).replace(" ", "").lower() for value in (difference.kafka, difference.ours))
    return kafka == ours or (re.fullmatch(r"\d+(\.\d+)?", ours) and float(kafka) == float(ours))


def is_of_broker(*names):
    wanted = [(BROKER_RESOURCE, name) for name in names]
    return lambda exchange, _: all(
        (one["resource_type"], one["resource_name"]) in wanted for one in exchange.request["resources"]
    )


def finds_marker(_exchange, difference):
    """In these episodes, only markers have the broker's time."""
    return difference.in_kafka["timestamp"] >= STARTED_MS > difference.in_ours["timestamp"]


def asks_for_largest_time(exchange, difference):
    asked = {
        (topic["name"], one["partition_index"]): one["timestamp"]
        for topic in exchange.request["topics"]
        for one in topic["partitions"]
    }
    return any(
        time == LARGEST_TIME and f"[{name}].partitions[{index}]" in difference.place
        for (name, index), time in asked.items()
    )


def fills_small_answer(exchange, _difference):
    """Whether ours has batches of several partitions, or an error for one, within a small limit."""
    partitions = [one for topic in exchange.ours["responses"] for one in topic["partitions"]]
    sizes = [HEADER.size + len(batch["body"]) for one in partitions for batch in one["records"]]
    limit = exchange.request["max_bytes"]
    is_within = sum(sizes) <= limit or len(sizes) == 1 == sum(one["error_code"] != 0 for one in partitions)
    return len(partitions) > 1 and limit <= 200 and is_within


DEFAULT_SOURCE = 5
CONFIG_APIS = "CreateTopics|AlterConfigs|IncrementalAlterConfigs"
GROUP_APIS = (
    "JoinGroup|SyncGroup|Heartbeat|LeaveGroup|DescribeGroups|DeleteGroups|OffsetFetch|OffsetDelete|"
    "ConsumerGroupHeartbeat|ConsumerGroupDescribe"
)
# Reassignments, delegation tokens, quotas, SCRAM, the quorum, features, and what brokers send each other.
UNSERVED_KEYS = (27, 34, 38, 39, 40, 41, 45, 48, 49, 50, 51, 55, 57, 64, 80, 81, *range(83, 88))
UNSERVED_FEATURES = ("metadata.version", "kraft.version", "eligible.leader.replicas.version", "streams.version")
CONFIGS_WITHOUT_EFFECT = (
    "compression.gzip.level", "compression.lz4.level", "compression.zstd.level", "file.delete.delay.ms",
    "flush.messages", "flush.ms", "follower.replication.throttled.replicas", "index.interval.bytes",
    "leader.replication.throttled.replicas", "local.retention.bytes", "local.retention.ms",
    "message.timestamp.before.max.ms", "preallocate", "remote.log.copy.disable", "remote.log.delete.on.disable",
    "remote.storage.enable", "segment.bytes", "segment.index.bytes", "segment.jitter.ms", "segment.ms",
)
HARMLESS_VALUES = (
    ("compression.gzip.level", "0"), ("segment.bytes", "1000"), ("leader.replication.throttled.replicas", "all"),
    ("remote.storage.enable", "true"),
)

# Reasons that several entries share.
UNSERVED = "What the broker does not serve is not listed, and clients do without."
PREVIEW = "Share groups are only a preview in this version of Apache Kafka."
ONCE = "What a request names twice is answered once, so that a short request cannot ask for a huge answer."
EACH = "A partition that a request names twice gets an answer each time. Apache Kafka drops one of them."
LENIENT = "A field that makes no difference here is not checked."
OTHER_REFUSAL = "Both refuse, with different codes that clients treat alike."
FAILS = "Apache Kafka fails with an internal error."
NO_EFFECT = "A config without an effect is only reported if it is set, as it was spelled."
SETTINGS = "The broker's configs are its environment variables, and none is dynamic."
SPOILS_ALL = "A wrong part of a request fails alone. Apache Kafka fails the whole request."
UNUSED = "The field is of no use to a client beside this error."
SPOILED_BATCH = "A batch is stored as it came, so it has to be exactly right. Apache Kafka mends some."
AS_IT_CAME = "A producer's batch may say that it has a broker's time. No client's does."
OTHER_MISTAKE = "Of two mistakes, the other is reported."
WHOLE_BATCHES = "An answer has whole batches. Apache Kafka spends a part of its limit on cut ones."
GETS_BACK = "A member gets back at once what it has given up for one that has left."
MARKERS = "A search by time finds records. Apache Kafka also finds markers, which no consumer sees."
STRICTER = "Every request of a transaction is checked. Apache Kafka only checks the first one for a partition."
REJOINS = "A commit of a generation that is gone is told that its member is unknown, so that it joins again."

CLUSTER = (
    Known(UNSERVED, "ApiVersions", f"api_keys{among(UNSERVED_KEYS)}", PRESENT, MISSING),
    Known(UNSERVED, "ApiVersions", rf"(supported|finalized)_features{among(UNSERVED_FEATURES)}", PRESENT, MISSING),
    Known(UNSERVED, "ApiVersions", r"api_keys\[1\]\.max_version", 18, 17),
    Known(UNSERVED, "ApiVersions", r"api_keys\[24\]\.max_version", 5, 3),
    Known(UNSERVED, "ApiVersions", r"api_keys\[66\]\.max_version", 2, 1),
    Known(
        "Features cannot be turned down.", "ApiVersions",
        r"supported_features\[(transaction|group|share)\.version\]\.min_version", 0, OneOf(1, 2),
    ),
    Known("Features cannot be turned down.", "ApiVersions", "finalized_features_epoch", ANY, 3),
    Known(PREVIEW, "ApiVersions", r"api_keys\[(78|79|90)\]\.max_version", OneOf(0, 1), OneOf(1, 2)),
    Known(PREVIEW, "ApiVersions", r"(supported|finalized)_features\[share\.version\]", MISSING, PRESENT),
    Known(
        "Apache Kafka hides features from version 3 if they can be turned off.", "ApiVersions",
        r"supported_features\[(transaction|group)\.version\]", MISSING, PRESENT,
        when=lambda exchange, _: exchange.version == 3,
    ),
    Known(
        "A login without a handshake is told why before it is closed.", "SaslAuthenticate", "connection", "closed",
        "open", "no handshake",
    ),
    Known("Any other request during a login closes the connection.", "Metadata", "connection", "open", "closed", "no password"),
    code(LENIENT, "ElectLeaders", "unknown election", Code.INVALID_REQUEST, 0),
    code(LENIENT, "ApiVersions", "illegal software name", Code.INVALID_REQUEST, 0),
    code("A handshake starts the login again.", "SaslHandshake", "no password", Code.ILLEGAL_SASL_STATE, 0),
    Known(
        "The log is in a database, whose disk the broker does not see.", "DescribeLogDirs", "log_dir", ANY,
        OneOf("sqlite", "postgres"),
    ),
    Known(
        "The log is in a database, whose disk the broker does not see.", "DescribeLogDirs", "(total|usable)_bytes", ANY,
        -1,
    ),
    Known(SETTINGS, "DescribeConfigs", r"configs\[[a-z.]+\]", MISSING, PRESENT, when=is_of_broker("")),
    Known(SETTINGS, "DescribeConfigs", "config_source", OneOf(3, DEFAULT_SOURCE), 4, when=is_of_broker("0", "")),
    Known(SETTINGS, "DescribeConfigs", "read_only", False, True, when=is_of_broker("0", "")),
    code(SPOILS_ALL, "DescribeConfigs", "unknown resource type", Code.INVALID_REQUEST, 0),
)

TOPICS = (
    code(
        "A topic is made at once. Apache Kafka has the client ask again.", "Metadata", ".*",
        Code.UNKNOWN_TOPIC_OR_PARTITION, 0, when=lambda _, difference: "-new" in difference.place,
    ),
    Known(
        "Topics are found by id in every version that has the field.", "Metadata", ".*", ANY, ANY,
        "id before version 12",
    ),
    code(FAILS, "DescribeTopicPartitions", "empty topic", UNKNOWN_SERVER_ERROR, ANY),
    Known(
        UNUSED, "Metadata|DescribeTopicPartitions", "topic_authorized_operations", ANY, NOT_GIVEN,
        when=lambda _, difference: difference.in_ours["error_code"] != 0,
    ),
    code(
        "Replication is up to the database, so any factor is taken.", "CreateTopics", "(zero|negative|three) replicas",
        INVALID_REPLICATION_FACTOR, 0, parts=True,
    ),
    code(
        "There are no internal topics, and their names are reserved.", "CreateTopics", "internal topic",
        Code.TOPIC_ALREADY_EXISTS, Code.INVALID_TOPIC,
    ),
    Known(
        "A topic that is only validated gets no id.", "CreateTopics", "topic_id", ANY, NO_ID,
        when=lambda exchange, _: exchange.request["validate_only"],
    ),
    code(
        "Some clients send an empty list for none.", "CreatePartitions", "empty assignments",
        Code.INVALID_REPLICA_ASSIGNMENT, 0, parts=True,
    ),
    Known(
        "A cursor is any place in the order of names.", "DescribeTopicPartitions",
        r"error_code|next_cursor|topics\[[^]]*\]",
        ANY, ANY, "cursor elsewhere|negative partition",
        when=lambda exchange, _: all(one["error_code"] == Code.INVALID_REQUEST for one in exchange.kafka["topics"]),
    ),
    code(
        "A topic with an illegal name does not exist.", "AlterConfigs|IncrementalAlterConfigs|DescribeProducers",
        "(illegal|empty) topic", OneOf(Code.INVALID_TOPIC, Code.INVALID_REQUEST), Code.UNKNOWN_TOPIC_OR_PARTITION,
    ),
)

CONFIGS = (
    Known(
        NO_EFFECT, "CreateTopics|DescribeConfigs", f"configs{among(CONFIGS_WITHOUT_EFFECT)}", PRESENT, MISSING,
        when=is_default,
    ),
    Known(
        NO_EFFECT, "DescribeConfigs", rf"configs{among(CONFIGS_WITHOUT_EFFECT)}\.synonyms\[[a-z0-9.]+\]", PRESENT,
        MISSING, when=lambda _, difference: difference.in_kafka["source"] == DEFAULT_SOURCE,
    ),
    Known(
        "A value is reported as it was spelled, without spaces around it.", "CreateTopics|DescribeConfigs", "value",
        ANY, ANY, when=spelled_alike,
    ),
    Known(
        "Apache Kafka always has write caching.", "CreateTopics|DescribeConfigs", r"configs\[write\.caching\]", MISSING,
        PRESENT,
    ),
    Known(
        "Apache Kafka has no direct writes.", "CreateTopics|DescribeConfigs", r"configs\[direct\.writes\]", MISSING, PRESENT,
    ),
    Known(
        "Records are kept for ever by default.", "CreateTopics|DescribeConfigs", r"configs\[retention\.ms\]\.value",
        "604800000", "-1", when=is_default,
    ),
    Known(
        SETTINGS, "CreateTopics|DescribeConfigs",
        r"configs\[min\.insync\.replicas\]\.(config_source|synonyms\[[a-z.]+\]\.source)", 3, DEFAULT_SOURCE,
    ),
    Known(SETTINGS, "DescribeConfigs", r"configs\[min\.insync\.replicas\]\.synonyms\[[a-z.]+\]", PRESENT, MISSING),
    code(
        OTHER_REFUSAL, "AlterConfigs|IncrementalAlterConfigs", "null value", Code.INVALID_REQUEST, Code.INVALID_CONFIG
    ),
    code(FAILS, "IncrementalAlterConfigs", "unknown operation", UNKNOWN_SERVER_ERROR, ANY, parts=True),
    code(LENIENT, CONFIG_APIS, "wrong value", Code.INVALID_CONFIG, 0, when=sets(*HARMLESS_VALUES), parts=True),
    Known(
        ONCE, "DescribeConfigs|IncrementalAlterConfigs",
        r"(results|responses)\[[^]]*\]",
        PRESENT, MISSING, "topic twice",
    ),
)

RECORDS = (
    Known(
        UNUSED, "Produce", "log_start_offset", ANY, -1, when=lambda _, difference: difference.in_ours["error_code"] != 0
    ),
    Known(
        "For a batch that it already has, Apache Kafka gives the producer's time as its own.", "Produce",
        "log_append_time_ms", ANY, -1,
        when=lambda _, difference: 0 < difference.in_kafka["log_append_time_ms"] < STARTED_MS,
    ),
    Known(EACH, "Produce", r"partition_responses\[\d\]", MISSING, PRESENT, "(topic|partition) twice", parts=True),
    Known(EACH, "Fetch", r"partitions\[\d\]", MISSING, PRESENT, "(topic|partition) twice", parts=True),
    Known(EACH, "ListOffsets", r"partitions\[\d\]", MISSING, PRESENT, "(topic|partition) twice"),
    Known(EACH, "Fetch", r"next_offset|records\[\d+\](\.\w+)?", ANY, ANY, "(topic|partition) twice", parts=True),
    Known(
        "The latest time is that of a record which is not deleted.", "ListOffsets", "offset|timestamp|leader_epoch",
        ANY, ANY, after="deleted records", when=asks_for_largest_time,
    ),
    Known(ONCE, "DescribeProducers|OffsetFetch", r"partitions\[-?\d\]", PRESENT, MISSING, "(topic|partition) twice"),
    code(
        SPOILS_ALL, "Produce", "unknown (codec|magic)", OneOf(UNKNOWN_SERVER_ERROR, Code.CORRUPT_MESSAGE), ANY,
        parts=True,
    ),
    code(FAILS, "Produce", "not compressed", UNKNOWN_SERVER_ERROR, Code.INVALID_RECORD),
    code(SPOILED_BATCH, "Produce", "bytes behind the batch", 0, Code.CORRUPT_MESSAGE, parts=True),
    code(SPOILED_BATCH, "Produce", "wrong delta", 0, Code.INVALID_RECORD, parts=True),
    code(
        "A producer's epoch is never negative.", "Produce", "negative epoch", OneOf(0, Code.INVALID_PRODUCER_EPOCH),
        Code.INVALID_RECORD, parts=True,
    ),
    code(OTHER_REFUSAL, "Produce", "cut (batch|header)", Code.INVALID_RECORD, Code.CORRUPT_MESSAGE),
    code("The broker sets a batch's offset.", "Produce", "base offset", Code.INVALID_RECORD, 0, parts=True),
    code(AS_IT_CAME, "Produce", "append time flag", Code.INVALID_TIMESTAMP, 0, parts=True),
    Known(AS_IT_CAME, "Fetch", "attributes", 0, 8, after="append time flag"),
    Known("A list that may be null is empty, which all clients take.", "Fetch", "aborted_transactions", None, []),
    Known(
        "A session without partitions is not kept.", "Fetch", "session_id", ANY, 0, "no (topics|partitions)", parts=True
    ),
    code(
        "A session belongs to its connection, and the client starts a new one.", "Fetch", ".*", ANY,
        Code.FETCH_SESSION_ID_NOT_FOUND, after="new connection", parts=True,
    ),
    Known(WHOLE_BATCHES, "Fetch", r"records\[\d+\]", MISSING, PRESENT, when=fills_small_answer),
    Known(
        WHOLE_BATCHES, "Fetch", "next_offset", ANY, ANY,
        when=lambda exchange, found: (found.kafka or 0) < (found.ours or 0) and fills_small_answer(exchange, found),
    ),
    code(FAILS, "Fetch|ListOffsets", "unknown isolation|negative size", UNKNOWN_SERVER_ERROR, ANY),
    code(
        "Only -1 stands for no leader epoch.", "Fetch", ".*", ANY, FENCED_LEADER_EPOCH, after="negative leader epoch",
        parts=True,
    ),
    code(
        "Every version may ask for every kind of offset.", "ListOffsets", "time of a later version",
        Code.UNSUPPORTED_VERSION, 0,
    ),
    Known(
        "A producer is remembered by the broker's time, in seconds.", "DescribeProducers", "last_timestamp", ANY, NOW
    ),
    Known("Coordinators have no epochs.", "DescribeProducers", "coordinator_epoch", 0, -1),
)

GROUPS = (
    Known(
        "Of two offsets that one commit has for an empty partition, either may win.", "OffsetFetch",
        "committed_offset|committed_leader_epoch|metadata", ANY, ANY, after="two offsets for a partition", parts=True,
        when=lambda _, difference: difference.in_kafka["committed_offset"] == 0,
    ),
    code("A group id has 1 to 255 characters.", GROUP_APIS, "(long|empty) group", ANY, Code.INVALID_GROUP_ID),
    code(
        "A group id has 1 to 255 characters.", "AddOffsetsToTxn|TxnOffsetCommit|OffsetCommit", "(long|empty) group",
        ANY, Code.INVALID_GROUP_ID, parts=True,
    ),
    Known(
        ONCE, "DescribeGroups|OffsetFetch|ConsumerGroupDescribe", r"groups\[[^]]*\]", PRESENT, MISSING, "group twice"
    ),
    Known(
        "A group that does not exist has no operations.", "DescribeGroups", "authorized_operations", ANY, NOT_GIVEN,
        when=lambda _, difference: difference.in_ours["group_state"] == "Dead",
    ),
    code(
        REJOINS, "OffsetCommit|TxnOffsetCommit", ".*", OneOf(Code.ILLEGAL_GENERATION, Code.GROUP_ID_NOT_FOUND),
        Code.UNKNOWN_MEMBER_ID,
        when=lambda exchange, _: (
            exchange.request.get("generation_id_or_member_epoch", exchange.request.get("generation_id")) >= 0
        ),
    ),
    code(
        OTHER_MISTAKE, "OffsetCommit|TxnOffsetCommit", "long metadata", ANY, Code.OFFSET_METADATA_TOO_LARGE,
        when=lambda _, difference: difference.kafka != 0,
    ),
    code(
        "A subscription counts from its JoinGroup on, and not from the next generation.", "OffsetDelete", ".*",
        OneOf(0, Code.GROUP_SUBSCRIBED_TO_TOPIC), OneOf(0, Code.GROUP_SUBSCRIBED_TO_TOPIC), after="other subscription",
        parts=True,
    ),
    Known(
        "One who leaves with nothing but a member id causes no rebalance.", "DescribeGroups",
        r"group_state|protocol_data|member_metadata", OneOf("PreparingRebalance", "", b""), ANY,
        after="leave before joining", parts=True,
    ),
    Known(
        "Offsets 0 of empty partitions are stored together, without their epochs.", "OffsetFetch",
        "committed_leader_epoch", OneOf(0, 5), -1,
        when=lambda _, difference: (difference.in_ours["committed_offset"], difference.in_ours["metadata"]) == (0, ""),
    ),
    Known(
        "Assignments are dropped when a rebalance begins.", "DescribeGroups", "member_assignment", ANY, b"",
        when=lambda exchange, _: "Stable" not in [one["group_state"] for one in exchange.ours["groups"]],
    ),
    code(
        "The longest session is five minutes by default.", "JoinGroup", "long session", ANY,
        Code.INVALID_SESSION_TIMEOUT, parts=True,
    ),
    code(
        "A SyncGroup need not repeat the protocol.", "SyncGroup", "no protocol", Code.INCONSISTENT_GROUP_PROTOCOL, ANY,
        parts=True,
    ),
    code(
        "A member's protocols have to fit those of the others, not its own earlier ones.", "JoinGroup", ".*",
        Code.INCONSISTENT_GROUP_PROTOCOL, OneOf(0, "waits"), after="other protocol", parts=True,
    ),
    code(
        OTHER_MISTAKE, "JoinGroup", ".*", Code.INCONSISTENT_GROUP_PROTOCOL,
        OneOf(Code.UNKNOWN_MEMBER_ID, Code.FENCED_INSTANCE_ID),
    ),
    Known(
        "A static member that comes back with other topics causes a rebalance, so that it gets them.", "JoinGroup",
        r"error_code|generation_id|leader|skip_assignment|members\[.*",
        ANY, ANY, after="other subscription", parts=True,
        when=lambda exchange, _: exchange.request.get("group_instance_id") and not exchange.request["member_id"],
    ),
)

CONSUMER_GROUPS = (
    code(OTHER_MISTAKE, "ConsumerGroupHeartbeat", "empty member", Code.FENCED_INSTANCE_ID, Code.INVALID_REQUEST),
    Known(
        "A static member that is away has nothing to give up, so a newcomer gets its share at once.",
        "ConsumerGroupHeartbeat", r"topic_partitions\[[^]]*\]", MISSING, PRESENT, after="static member away", parts=True,
    ),
    code(
        "The previous epoch stands for a lost answer, also while the member gives up partitions.",
        "ConsumerGroupHeartbeat", "older epoch", FENCED_MEMBER_EPOCH, 0, parts=True,
    ),
    code(
        "A commit has to name the member's own instance id, if any.", "OffsetCommit", "unknown instance",
        OneOf(0, STALE_MEMBER_EPOCH), Code.UNKNOWN_MEMBER_ID, when=lambda exchange, _: exchange.version == 9, parts=True,
    ),
    Known(
        "A member that has missed an answer is told its assignment again.", "ConsumerGroupHeartbeat", "assignment",
        None, ANY, "older epoch", parts=True,
    ),
    code(
        "A member of a group that is gone is told to join again. Java's consumer would stop.", "ConsumerGroupHeartbeat",
        "unknown group", Code.GROUP_ID_NOT_FOUND, Code.UNKNOWN_MEMBER_ID,
    ),
    code(
        "Members may commit in every version.", "OffsetCommit", "older version", Code.UNSUPPORTED_VERSION,
        OneOf(0, STALE_MEMBER_EPOCH), parts=True,
    ),
    code(
        OTHER_MISTAKE, "OffsetCommit", ".*", Code.UNKNOWN_MEMBER_ID, Code.FENCED_INSTANCE_ID,
        after="consumer protocol", when=lambda exchange, _: exchange.request["member_id"] in ("", "nobody"),
    ),
    Known(
        "The target assignment follows a leave at once, and not with the next heartbeat.", "ConsumerGroupDescribe",
        "assignment_epoch", ANY, ANY,
        when=lambda _, difference: difference.kafka < difference.ours == difference.in_kafka["group_epoch"], parts=True,
    ),
    Known(
        GETS_BACK, "ConsumerGroupHeartbeat", "assignment", None, ANY, after="one of two has left", parts=True,
    ),
)

TRANSACTIONS = (
    code(
        OTHER_MISTAKE, "Produce", "batch outside the transaction", Code.OUT_OF_ORDER_SEQUENCE_NUMBER,
        Code.INVALID_TXN_STATE,
    ),
    code(
        "InitProducerId waits for the abort of an open transaction.", "InitProducerId", ".*",
        Code.CONCURRENT_TRANSACTIONS, 0,
    ),
    code(
        "Some clients send an empty transactional id for none.", "InitProducerId", "empty transactional id",
        Code.INVALID_REQUEST, 0, parts=True,
    ),
    code(
        "Some clients send an empty transactional id for none.", "Produce", "empty transactional id", ANY,
        Code.TRANSACTIONAL_ID_AUTHORIZATION_FAILED, parts=True,
    ),
    code(
        "A fenced producer cannot abort its successor's transaction.", "InitProducerId", "(older|later) epoch",
        Code.CONCURRENT_TRANSACTIONS, OneOf(Code.INVALID_PRODUCER_EPOCH, Code.PRODUCER_FENCED), parts=True,
    ),
    code(
        OTHER_REFUSAL, "DescribeTransactions", "empty transactional id", Code.INVALID_REQUEST,
        Code.TRANSACTIONAL_ID_NOT_FOUND,
    ),
    Known(ONCE, "DescribeTransactions", r"transaction_states\[[^]]*\]", PRESENT, MISSING, "id twice"),
    Known(
        "A TxnOffsetCommit opens its transaction even if it has no offset to commit.", "DescribeTransactions",
        "transaction_state|transaction_start_time_ms", ANY, OneOf("Ongoing", NOW), after="no offset to commit",
        parts=True,
    ),
    Known("Offsets are in no topic.", "DescribeTransactions", r"topics\[__consumer_offsets\]", PRESENT, MISSING),
    code(
        STRICTER, "Produce|TxnOffsetCommit", "unknown transactional id", 0, Code.INVALID_PRODUCER_ID_MAPPING, parts=True
    ),
    code(STRICTER, "TxnOffsetCommit", "empty transactional id", 0, Code.INVALID_REQUEST, parts=True),
    code(
        STRICTER, "TxnOffsetCommit", "unknown group|not added", 0,
        OneOf(Code.INVALID_TXN_STATE, Code.TRANSACTION_ABORTABLE), parts=True,
    ),
    code(
        "After a batch that is not in its transaction, Apache Kafka may refuse right ones too.", "Produce", "",
        Code.OUT_OF_ORDER_SEQUENCE_NUMBER, 0, after="(later|older) epoch|not added", parts=True,
    ),
    code(
        "Apache Kafka remembers the sequence of a refused first batch. Here the next one may begin anywhere.", "Produce",
        "gap", Code.OUT_OF_ORDER_SEQUENCE_NUMBER, 0, after="not added", parts=True,
    ),
    code(
        "An offset is stable once a later commit has overtaken that of a transaction.", "OffsetFetch", ".*",
        Code.UNSTABLE_OFFSET_COMMIT, 0, after="offsets overtaken",
    ),
    Known(MARKERS, "ListOffsets", "offset|timestamp|leader_epoch", ANY, ANY, when=finds_marker),
)

KNOWN = CLUSTER + TOPICS + CONFIGS + RECORDS + GROUPS + CONSUMER_GROUPS + TRANSACTIONS
