"""Under a memory limit, any number of large groups are served or refused."""

import kafka_consumer_protocol as consumer
import pytest
from kafka_wire import Code, ok
from limited_memory import at_once, limited_program


@pytest.mark.parametrize(("mib", "width", "groups_per_client"), [(512, 1024, 20), (256, 100_000, 1)])
def test_many_groups_on_wide_topics_fit_a_memory_limit(start_node, tmp_path, mib, width, groups_per_client):
    node, topics = start_node(program=limited_program(tmp_path, mib)), ["a", "b"]
    for topic in topics:
        ok(node.connect().create(topic, width))

    def join_groups(client):
        wire = node.connect()
        joins = (consumer.encode_heartbeat(
            group_id=f"g{client}-{number}", member_id="m", member_epoch=0, rebalance_timeout_ms=60_000,
            subscribed_topic_names=topics, topic_partitions=[],
        ) for number in range(groups_per_client))
        return {consumer.ask(wire, join, consumer.HEARTBEAT_ANSWER).error_code for join in joins}

    assert set().union(*at_once(30, join_groups)) - {Code.COORDINATOR_NOT_AVAILABLE} == {0}
    assert node.connect().group_names()
