"""Episodes about topics, their configs, the cluster, and logging in."""

import itertools
from typing import ClassVar

from kafka_wire import BROKER_RESOURCE, TOPIC_RESOURCE

from .episode import TIMEOUT_MS, Episode
from .servers import DEFAULT_WIDTH, PASSWORD

SET, DELETE, APPEND, SUBTRACT = range(4)
DAY_MS = "86400000"

# For each config: values that Apache Kafka takes, and values that it refuses.
CONFIGS = {
    "cleanup.policy": (["delete", "compact", "compact,delete", "delete, compact"], ["shred", "Compact"]),
    "retention.ms": (["-1", DAY_MS, " 7200000 ", "1500"], ["-2", "soon", "1.5", ""]),
    "retention.bytes": (["-1", "1000000000"], ["much", "9223372036854775808"]),
    "max.message.bytes": (["1000", "2000000"], ["-1", "2147483648"]),
    "message.timestamp.type": (["CreateTime", "LogAppendTime"], ["createtime", ""]),
    "message.timestamp.after.max.ms": (["0", DAY_MS], ["-1"]),
    "message.timestamp.before.max.ms": ([DAY_MS], ["-1"]),
    "min.insync.replicas": (["1", "2"], ["0"]),
    "compression.type": (["producer", "zstd", "uncompressed"], ["none", "brotli"]),
    "compression.gzip.level": (["-1", "9"], ["0", "10"]),
    "compression.lz4.level": (["1", "17"], ["18"]),
    "compression.zstd.level": (["-5", "22"], ["23"]),
    "segment.bytes": (["1048576", "52428800"], ["1000", "-1"]),
    "segment.ms": ([DAY_MS], ["0"]),
    "segment.jitter.ms": (["0", "1000"], ["-1"]),
    "segment.index.bytes": (["1048576"], ["3"]),
    "index.interval.bytes": (["8192"], ["-1"]),
    "delete.retention.ms": (["0", DAY_MS], ["-1"]),
    "min.compaction.lag.ms": (["0", "60000", DAY_MS], ["-1"]),
    "max.compaction.lag.ms": (["3600000", "9223372036854775807"], ["0"]),
    "min.cleanable.dirty.ratio": (["0.01", "1", "0.50"], ["1.5", "-0.1", "half"]),
    "file.delete.delay.ms": (["0", "1000"], ["-1"]),
    "flush.messages": (["1", "1000"], ["0"]),
    "flush.ms": (["0", "1000"], ["-1"]),
    "preallocate": (["false", "FALSE"], ["no"]),
    "unclean.leader.election.enable": (["false", "true"], ["1"]),
    "leader.replication.throttled.replicas": (["", "*", "0:0"], ["all"]),
    "local.retention.ms": (["-2"], ["-3"]),
    "remote.storage.enable": (["false"], ["true"]),
}
# Those that do something here come more often.
CONFIG_NAMES = [*CONFIGS, *4 * ["cleanup.policy", "retention.ms", "min.compaction.lag.ms", "max.compaction.lag.ms"]]


class Topics(Episode):
    steps: ClassVar = {
        "create_topics": 4, "delete_topics": 2, "create_partitions": 3, "metadata": 6, "describe_topic_partitions": 3,
        "describe_log_dirs": 1, "elect_leaders": 1, "list_reassignments": 1,
    }

    def begin(self):
        self._numbers = itertools.count()
        self.create("a", 3)

    def configs(self):
        names = dict.fromkeys(self.some(CONFIG_NAMES))
        configs = [{"name": name, "value": self.pick(*CONFIGS[name][0])} for name in names]
        first = configs[0]
        if self.wrong("wrong value", 0.2):
            first["value"] = self.pick(*CONFIGS[first["name"]][1])
        first["name"] = self.spoil(first["name"], unknown_config="no.such.config")
        first["value"] = self.spoil(first["value"], null_value=None)
        return self.spoil(configs, config_twice=[*configs, first], no_configs=[])

    def new_topic(self):
        name = self.spoil(
            self.name(self.pick("a", "b", "c", "D-d", "e.e")), illegal_topic=self.name("a b"), empty_topic="",
            dots="..", long_topic=self.prefix.ljust(250, "x"), longest_topic=self.prefix.ljust(249, "x"),
            internal_topic="__consumer_offsets", underscores=f"__{self.prefix}",
        )
        topic = {
            "name": name, "num_partitions": self.spoil(self.pick(1, 2, 3, -1), zero_partitions=0, negative_width=-2),
            "replication_factor": self.spoil(self.pick(1, -1), zero_replicas=0, negative_replicas=-2, three_replicas=3),
            "configs": self.configs() if self.chance(0.4) else [],
        }
        on_this_node = [{"partition_index": 0, "broker_ids": [0]}]
        return topic | self.spoil(
            {}, assignments={"num_partitions": -1, "replication_factor": -1, "assignments": on_this_node},
            assignments_and_width={"num_partitions": 1, "assignments": on_this_node},
        )

    def create_topics(self):
        topics = list({one["name"]: one for one in [self.new_topic() for _ in range(self.pick(1, 1, 2))]}.values())
        topics = self.spoil(topics, topic_twice=[*topics, topics[0]], no_topics=[])
        self.ask("CreateTopics", topics=topics, timeout_ms=TIMEOUT_MS, validate_only=self.chance(0.2))
        self.look()

    def look(self):
        """Learns which topics there are."""
        listed = self.ask("Metadata", self.version("Metadata", 10), topics=None, allow_auto_topic_creation=False)[
            "topics"
        ]
        listed.sort(key=lambda topic: topic["name"])
        self.widths = {topic["name"]: len(topic["partitions"]) for topic in listed}
        self.topic_ids |= {topic["name"]: topic["topic_id"] for topic in listed}

    def delete_topics(self):
        version, by_id = self.version("DeleteTopics"), self.chance(0.5)
        names = self.topics(lambda name: name)
        topics = [{"name": None, "topic_id": self.topic_id(name)} if by_id else {"name": name} for name in names]
        if version >= 6 and topics:
            both = {"name": names[0], "topic_id": self.topic_id(names[0])}
            topics[0] = self.spoil(topics[0], name_and_id=both, neither_name_nor_id={"name": None})
        self.ask("DeleteTopics", version, topics=topics, topic_names=names, timeout_ms=TIMEOUT_MS)
        self.look()

    def create_partitions(self):
        def entry(name):
            width = self.widths.get(name, 1)
            count = self.spoil(width + 1, same_width=width, fewer_partitions=width - 1, negative_width=-1)
            assignments = self.spoil(
                None, assignments=[{"broker_ids": [0]}], unknown_broker=[{"broker_ids": [7]}], empty_assignments=[]
            )
            return {"name": name, "count": count, "assignments": assignments}

        self.ask("CreatePartitions", topics=self.topics(entry), timeout_ms=TIMEOUT_MS, validate_only=self.chance(0.2))
        self.look()

    def metadata(self):
        version = self.version("Metadata")
        topics = self.topics(lambda name: {"name": name})
        creates = version < 4 or self.chance(0.3)
        if (version >= 12 and self.chance(0.3)) or (version in (10, 11) and self.wrong("id before version 12", 0.2)):
            topics = [{"name": None, "topic_id": self.topic_id(one["name"])} for one in topics]
        elif version >= 1 and self.chance(0.1):
            topics = None
        elif creates:
            # It is made under a name of its own, so that the name of the unknown topic stays unknown.
            fresh = self.name(f"new{next(self._numbers)}")
            topics = [{"name": fresh} if one["name"] == self.name("none") else one for one in topics]
        answer = self.ask(
            "Metadata", version, topics=topics, allow_auto_topic_creation=creates,
            include_cluster_authorized_operations=self.chance(0.3),
            include_topic_authorized_operations=self.chance(0.3),
        )
        for name in (one["name"] for one in answer["topics"] or () if "new" in (one["name"] or "")):
            # Apache Kafka makes it in the background.
            self.brokers.kafka.wait_for_topic(name)
            self.widths.setdefault(name, DEFAULT_WIDTH)

    def describe_topic_partitions(self):
        topics = self.topics(lambda name: {"name": name})
        # Without names it pages through Apache Kafka's internal topics too.
        limit = self.spoil(self.pick(1, 2, 3, 2000), zero_limit=0, negative_limit=-1) if topics else 2000
        cursor = None
        if topics and self.chance(0.4):
            name = self.spoil(self.pick(*topics)["name"], cursor_elsewhere=self.name("other"))
            cursor = {"topic_name": name, "partition_index": self.partition(name)}
        self.ask("DescribeTopicPartitions", topics=topics, response_partition_limit=limit, cursor=cursor)

    def some_or_all(self, name, partitions):
        return (
            None if self.chance(0.2) else self.topics(lambda topic: {name: topic, partitions: self.partitions(topic)})
        )

    def describe_log_dirs(self):
        self.ask("DescribeLogDirs", topics=self.some_or_all("topic", "partitions"))

    def elect_leaders(self):
        version = self.version("ElectLeaders")
        kind = self.spoil(self.pick(0, 1), unknown_election=2) if version else 0
        topics = self.some_or_all("topic", "partitions")
        self.ask("ElectLeaders", version, election_type=kind, topic_partitions=topics, timeout_ms=TIMEOUT_MS)

    def list_reassignments(self):
        self.ask(
            "ListPartitionReassignments", topics=self.some_or_all("name", "partition_indexes"), timeout_ms=TIMEOUT_MS
        )


class Configs(Topics):
    steps: ClassVar = {"create_topics": 1, "alter_configs": 2, "alter_incrementally": 5, "describe_configs": 5}

    def resources(self, entry):
        def resource(name):
            kind = self.spoil(TOPIC_RESOURCE, unknown_resource_type=99)
            return {"resource_type": kind, "resource_name": name, **entry()}

        return self.topics(resource)

    def alter_configs(self):
        resources = self.resources(lambda: {"configs": self.configs()})
        # Apache Kafka never answers if it has one of them twice.
        resources = list({one["resource_name"]: one for one in resources}.values())
        self.ask("AlterConfigs", resources=resources, validate_only=self.chance(0.2))

    def alter_incrementally(self):
        def change(config):
            is_list = config["name"] == "cleanup.policy"
            operation = self.pick(SET, SET, DELETE, *(APPEND, SUBTRACT) * is_list)
            operation = self.spoil(operation, unknown_operation=4, append=APPEND)
            if operation in (APPEND, SUBTRACT) and config["value"]:
                # Apache Kafka takes spaces for a part of an item here.
                config = {**config, "value": config["value"].replace(" ", "")}
            return {**config, "config_operation": operation}

        resources = self.resources(lambda: {"configs": [change(config) for config in self.configs()]})
        self.ask("IncrementalAlterConfigs", resources=resources, validate_only=self.chance(0.2))

    def describe_configs(self):
        def keys():
            chosen = self.pick(None, None, self.some(CONFIGS, 6))
            return {"configuration_keys": self.spoil(chosen, unknown_config=["no.such.config"], no_configs=[])}

        self.ask(
            "DescribeConfigs", resources=self.resources(keys), include_synonyms=self.chance(0.3),
            include_documentation=self.chance(0.2),
        )


class Cluster(Episode):
    steps: ClassVar = {
        "api_versions": 1, "describe_cluster": 2, "find_coordinator": 4, "describe_broker": 1, "acls": 4, "log_in": 3,
        "log_in_without_sasl": 1,
    }

    def begin(self):
        self._logins = itertools.count()

    def api_versions(self):
        version = self.version("ApiVersions")
        name = self.spoil("test", illegal_software_name="a b") if version >= 3 else ""
        self.ask("ApiVersions", version, client_software_name=name, client_software_version="1.0")

    def describe_cluster(self):
        self.ask(
            "DescribeCluster", include_cluster_authorized_operations=self.chance(0.5),
            endpoint_type=self.spoil(1, controllers=2, unknown_endpoint=3), include_fenced_brokers=self.chance(0.5),
        )

    def find_coordinator(self):
        keys = [self.spoil(self.name("g"), empty_key="", long_key=self.prefix.ljust(300, "x")), self.name("h")]
        keys = self.spoil(keys, key_twice=[keys[0]] * 2)
        kind = self.spoil(self.pick(0, 1), share_key=2, unknown_key_type=9)
        self.ask("FindCoordinator", key=keys[0], key_type=kind, coordinator_keys=self.spoil(keys, no_keys=[]))

    def describe_broker(self):
        name = self.spoil(self.pick("0", ""), unknown_broker="7", illegal_broker="x")
        keys = ["num.partitions", "auto.create.topics.enable", "message.max.bytes", "default.replication.factor"]
        keys += ["log.cleanup.policy", "min.insync.replicas", "compression.type", "log.message.timestamp.type"]
        resource = {"resource_type": BROKER_RESOURCE, "resource_name": name, "configuration_keys": keys}
        self.ask("DescribeConfigs", resources=[resource])

    def acls(self):
        acl = {
            "resource_type": TOPIC_RESOURCE, "resource_name": self.name("a"), "resource_pattern_type": 3,
            "principal": "User:test", "host": "*", "operation": 3, "permission_type": 3,
        }
        matching = {f"{name}_filter": value for name, value in acl.items()} | acl | {"pattern_type_filter": 3}
        count = self.pick(0, 1, 2)
        self.ask(
            self.pick("DescribeAcls", "CreateAcls", "DeleteAcls"), **matching, creations=[acl] * count,
            filters=[matching] * count,
        )

    def log_in_without_sasl(self):
        api, client = self.pick("SaslHandshake", "SaslAuthenticate"), f"plain-{next(self._logins)}"
        self.ask(api, client=client, mechanism="PLAIN", auth_bytes=b"\0test\0secret")

    def log_in(self):
        """On a connection of its own, to the ports that ask for it. Ends at the first refusal."""
        client = f"sasl-{next(self._logins)}"
        if self.wrong("no handshake"):
            self.ask(self.pick("Metadata", "SaslAuthenticate"), client=client)
            return
        version, mechanism = self.version("SaslHandshake"), self.spoil("PLAIN", unknown_mechanism="GSSAPI")
        # After version 0 the password comes without a request around it.
        if self.ask("SaslHandshake", version, client, mechanism=mechanism)["error_code"] != 0 or version == 0:
            return
        if self.wrong("no password"):
            self.ask(self.pick("Metadata", "SaslHandshake"), 1, client, mechanism="PLAIN")
            return
        text = self.spoil(
            f"{self.pick('', 'test')}\0test\0{PASSWORD}", wrong_password="\0test\0wrong", empty_password="\0test\0",
            no_separators="test", other_identity=f"other\0test\0{PASSWORD}",
        )
        if self.ask("SaslAuthenticate", client=client, auth_bytes=text.encode())["error_code"] == 0:
            again = self.spoil("ListPartitionReassignments", second_login="SaslAuthenticate")
            self.ask(again, client=client, auth_bytes=text.encode(), timeout_ms=TIMEOUT_MS)
