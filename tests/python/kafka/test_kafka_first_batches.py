"""Where a producer may begin in a partition, at the listener and at the facade."""

import pytest
from kafka_transactions import V1, V2, Brokers, Producer
from kafka_wire import TOPIC, Code, ok, produced


@pytest.mark.parametrize("way", ["shards", "facade"])
def test_only_a_transaction_of_kip_890_has_to_begin_each_partition_at_sequence_0(start_node, way):
    node = start_node(mode=way)
    wire = node.connect()
    ok(wire.create(width=2, configs={"max.message.bytes": "1000"}))
    newer, older = (Producer(Brokers([node], TOPIC), versions).start() for versions in (V2, V1))
    assert older.add_partitions(1) == [0]

    def codes(producer, partition):
        """Of a first batch that is too large, and of the one behind it."""
        first = producer.produce_request([bytes(600)] * 2, partition)
        wire.send(first, producer.produce_request([b"last"], partition, in_flight=2))
        return [produced(wire.receive())[partition].error_code for _ in range(2)]

    assert codes(older, 1) == [Code.MESSAGE_TOO_LARGE, 0]
    assert codes(newer, 0) == [Code.MESSAGE_TOO_LARGE, Code.OUT_OF_ORDER_SEQUENCE_NUMBER]
    values = [bytes(600), bytes(600), b"last"]
    for value in values:
        newer.send(value)
    newer.finish()
    assert newer.brokers.values() == values
