"""Keys for encryption at rest, and what tests ask of a broker with encrypted queues."""

import urllib.error

import pytest
from conftest import eventually
from kafka_wire import TOPIC

OLD_KEY, NEW_KEY = "01" * 32, "02" * 32
OLD_ID = "992a1954"
KEY, PREVIOUS = "QUEEN_ENCRYPTION_KEY", "QUEEN_ENCRYPTION_KEY_PREVIOUS"


def configure(node, queue=TOPIC, **options):
    return node.call("POST", "configure", {"queue": queue, "options": {"encryptionEnabled": True, **options}})


def refusal(call, *arguments, **options):
    """The text of the 503 that a call gets."""
    with pytest.raises(urllib.error.HTTPError) as refused:
        call(*arguments, **options)
    assert refused.value.code == 503
    return refused.value.read().decode()


def keys(node):
    return eventually("the list of keys", lambda: (it := node.get("/status")["encryption"])["keysInUse"] is not None and it)


def ids_in_use(node):
    return [key["id"] for key in keys(node)["keysInUse"]]


def messages(node, queue=TOPIC):
    """The payloads of a queue with whether each is encrypted, oldest first."""
    rows = node.call("GET", f"messages?queue={queue}")["messages"]
    return [(row["data"], row["isEncrypted"]) for row in reversed(rows)]
