"""Queen on either database and Apache Kafka, behind one interface, for tests of groups that need only the protocol."""

import uuid

import pytest
from conftest import TIMEOUT_S, eventually
from kafka_groups import Group
from kafka_node import WIDTH, Oracle
from kafka_wire import Code

SESSION_MIN_MS = 100
COORDINATOR_LOAD_IN_PROGRESS = 14
RETRIED = (COORDINATOR_LOAD_IN_PROGRESS, Code.COORDINATOR_NOT_AVAILABLE, Code.NOT_COORDINATOR)
# Each node of the fixture `cluster` owns one of these.
GROUPS = ("returns", "shipping", "billing")


class GroupOracle(Oracle):
    """Apache Kafka that serves groups at once, and restarts as a node does."""

    def __init__(self):
        super().__init__({
            "offsets.topic.num.partitions": 1,
            "group.initial.rebalance.delay.ms": 0,
            "group.min.session.timeout.ms": SESSION_MIN_MS,
        })
        self._wait_for_groups()

    def restart(self):
        self.kill()
        self.start()
        self.wait_until_started()
        self._wait_for_groups()

    def terminate(self):
        self.process.terminate()
        self.process.wait(TIMEOUT_S)

    def _wait_for_groups(self):
        group = Group(self.connect())
        eventually("a coordinator", lambda: not group.coordinator().error_code)
        eventually("the groups", lambda: group.describe().error_code not in RETRIED)


def servers(postgres_marks=pytest.mark.full):
    """Runs a test with each kind of `server`."""
    kinds = ["sqlite", pytest.param("postgres", marks=postgres_marks), pytest.param("apache", marks=pytest.mark.full)]
    return pytest.mark.parametrize("server", kinds, indirect=True)


@pytest.fixture(scope="session")
def group_oracle():
    with GroupOracle() as oracle:
        yield oracle


@pytest.fixture
def server(request, start_node):
    """A server on which TOPIC exists. Tests share Apache Kafka, so each needs groups of its own: see `new_group`."""
    if request.param == "apache":
        server = request.getfixturevalue("group_oracle")
    else:
        store = {"DATABASE_URL": request.getfixturevalue("database")} if request.param == "postgres" else {}
        server = start_node(**store, QUEEN_KAFKA_GROUP_MIN_SESSION_TIMEOUT_MS=str(SESSION_MIN_MS))
    wire = server.connect()
    assert wire.create(width=WIDTH).error_code in (0, Code.TOPIC_ALREADY_EXISTS)
    eventually("the topic", lambda: wire.describe().error_code == 0)
    return server


def new_group(server, **options):
    return Group(server.connect(), f"group-{uuid.uuid4()}", **options)


def terminate(server):
    """Sends SIGTERM and waits for the exit."""
    if isinstance(server, GroupOracle):
        server.terminate()
    else:
        assert server.stop() == 0
