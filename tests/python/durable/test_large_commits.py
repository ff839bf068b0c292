"""Large bodies reach PostgreSQL past its client library."""

from base64 import b64encode
from random import Random

import pytest
from kafka_wire import TOPIC

from perf.lib.harness.postgres import query


@pytest.mark.parametrize("ssl_mode", ["disable", "require"])
def test_large_pushes_and_transactions_are_stored_unchanged(start_node, database, ssl_mode):
    node = start_node(DATABASE_URL=database, PG_SSLMODE=ssl_mode)
    payloads = [b64encode(Random(n).randbytes(size)).decode() for n, size in enumerate([3_000, 700_000, 3, 40_000, 40_000])]
    items = [{"queue": TOPIC, "partition": str(n), "payload": payload} for n, payload in enumerate(payloads)]
    node.call("POST", "push", {"items": items})
    assert node.call("POST", "transaction", {"operations": [{"type": "push", "items": items}]})["success"]
    assert int(query(database, "SELECT count(*) FROM queen.body WHERE length(data) > 500000")) == 2
    node.restart()
    for n, payload in enumerate(payloads):
        read = node.call("POST", "fetch", {"entries": [{"queue": TOPIC, "partition": str(n), "offset": 0, "maxBytes": 1 << 22}]})
        assert [record["payload"] for record in read["entries"][0]["records"]] == [payload] * 2
