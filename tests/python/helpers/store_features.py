"""What the tests of a store's features share: their route and setting, and PgBouncer."""


import pytest

from perf.lib.harness.postgres import pooler, with_port

ROUTE = "system/features"
OFF = {"QUEEN_STORE_FEATURES": "none"}


def catch_up(node):
    """Returns once queen.db has all commits of the journal, as every read waits for that. So does a clean stop."""
    broker = getattr(node, "broker", node)
    if broker.is_running():
        broker.call("GET", "resources/queues")


@pytest.fixture
def pooled(database):
    """The URL of PgBouncer in transaction mode, in front of `database`."""
    with pooler(database, ignore_startup_parameters="options", default_pool_size=1) as port:
        yield with_port(database, port)
