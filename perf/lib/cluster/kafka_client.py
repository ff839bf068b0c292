"""librdkafka, through confluent_kafka, which is installed below target/ if this Python lacks it."""

# mypy: allow-untyped-calls

import functools
import importlib
import importlib.util
import sys
import time
import uuid
from typing import Any

from ..harness.children import HOST, Failed
from ..need import installed_python, target_dir

TIMEOUT_S = 60
Config = dict[str, object]


@functools.cache
def library() -> Any:
    if not importlib.util.find_spec("confluent_kafka"):
        root = target_dir() / "peers" / f"confluent-{sys.implementation.cache_tag}"
        installed_python(["confluent-kafka==2.16.*"], root)
        sys.path += map(str, root.glob("lib/*/site-packages"))
    importlib.import_module("confluent_kafka.admin")
    return sys.modules["confluent_kafka"]


def config_for(*ports: int) -> Config:
    return {"bootstrap.servers": ",".join(f"{HOST}:{port}" for port in ports), "log_level": 0}


def new_topic(config: Config, partitions: int, brokers: int) -> str:
    """Creates a topic once that many brokers are listed, and waits until each of them leads a part of it."""
    admin, name = library().admin.AdminClient(config), f"t-{uuid.uuid4()}"
    deadline = time.monotonic() + TIMEOUT_S

    def pause() -> None:
        if time.monotonic() > deadline:
            raise Failed(f"fewer than {brokers} Kafka brokers lead partitions after {TIMEOUT_S} s")
        time.sleep(0.1)

    while len(admin.list_topics(timeout=TIMEOUT_S).brokers) < brokers:
        pause()
    admin.create_topics([library().admin.NewTopic(name, partitions, brokers)])[name].result()
    while True:
        topic = admin.list_topics(timeout=TIMEOUT_S).topics.get(name)
        if topic and len({partition.leader for partition in topic.partitions.values()} - {-1}) == brokers:
            return name
        pause()


def group_elsewhere(config: Config) -> str:
    """The name of a new group whose coordinator is none of the bootstrap servers."""
    admin = library().admin.AdminClient(config)
    for name in (f"g-{uuid.uuid4()}" for _ in range(100)):
        coordinator = admin.describe_consumer_groups([name], request_timeout=TIMEOUT_S)[name].result().coordinator
        if f"{coordinator.host}:{coordinator.port}" not in str(config["bootstrap.servers"]).split(","):
            return name
    raise Failed("the third Kafka broker coordinates no group")
