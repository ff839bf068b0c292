"""Large batches stay in the buffer that their request was read into. Nothing of that may show."""

import random

from kafka_batches import batch
from kafka_wire import ok, produce_request, produced

SMALL, MEDIUM, LARGE = (batch(random.Random(size).randbytes(size)) for size in (10, 9000, 200_000))


def test_pipelined_requests_with_batches_of_all_sizes_are_read_back_from_the_cache_and_from_the_store(start_node):
    node = start_node(QUEEN_LOG_CACHE_BYTES=str(16 << 20))
    wire, chance, logs = node.connect(), random.Random(1), [[], [], []]
    ok(wire.create(width=3))
    damaged = LARGE[:-1] + b"\1"
    requests = [{number: chance.choice([SMALL, MEDIUM, LARGE, LARGE, damaged]) for number in range(3)} for _ in range(60)]
    wire.send(*map(produce_request, requests))
    for batches in requests:
        for number, answer in produced(wire.receive()).items():
            sent, log = batches[number], logs[number]
            assert answer.base_offset == (-1 if sent is damaged else len(log))
            if sent is not damaged:
                log.append(len(log).to_bytes(8, "big") + sent[8:12] + bytes(4) + sent[16:])

    def check(wire):
        for number, log in enumerate(logs):
            offset = 0
            while offset < len(log):
                records = ok(wire.fetch(offset, number)).records
                assert records
                while records:
                    is_same = records.startswith(log[offset])
                    assert is_same, f"offset {offset} of partition {number}"
                    records, offset = records[len(log[offset]) :], offset + 1

    check(wire)
    node.restart()
    check(node.connect())
