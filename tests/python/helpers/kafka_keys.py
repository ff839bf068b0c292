"""The keys that facades keep in a broker."""

NAMESPACE = "queen-kafka"


def keys(broker, prefix):
    """The rows with this prefix, by key."""
    rows, after = {}, {}
    while True:
        operation = {"op": "getPrefix", "ns": NAMESPACE, "prefix": prefix, "limit": 1000, **after}
        [page] = broker.call("POST", "kv", [operation])["results"]
        rows |= {row["key"]: row for row in page["rows"]}
        if not page["truncated"]:
            return rows
        after = {"after": page["nextAfter"]}


def put(broker, key, value):
    broker.call("POST", "kv", [{"op": "put", "ns": NAMESPACE, "key": key, "value": value, "forever": True}])
