"""Any broker says who holds a lease, and releases it. It also lists the members of Kafka's groups."""

import json
import uuid
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from http.client import HTTPConnection

import pytest
from command import IDS, Cli, three_brokers
from conftest import TIMEOUT_S, eventually
from kafka_groups import Group
from kafka_node import Node
from kafka_shares import ACCEPT, INVALID_RECORD_STATE, ShareGroup, Worker
from kafka_wire import GROUP, TOPIC, ok
from users import OPERATOR_KEY, USERS, Caller, Operator

MODES = pytest.mark.parametrize("mode", ["partition", "message"])


@pytest.fixture(scope="module")
def cluster():
    with three_brokers() as nodes:
        yield nodes


@pytest.fixture(scope="module")
def alone(tmp_path_factory):
    with Node(tmp_path_factory.mktemp("alone"), QUEEN_KAFKA_SASL="plain", **USERS) as node:
        yield node


@pytest.fixture(params=["postgres", "sqlite"])
def apis(request):
    """An operator at each of three brokers, which on SQLite are one and the same."""
    nodes = request.getfixturevalue("cluster") if request.param == "postgres" else [request.getfixturevalue("alone")] * 3
    return [Operator(node.url) for node in nodes]


def new_queue(api, partitions=("eu",), **options):
    """A queue with three messages in each partition."""
    queue = f"q{uuid.uuid4().hex[:8]}"
    api.ok("POST", "/api/v1/configure", {"queue": queue, "options": {"leaseTime": 3600, **options}})
    api.ok("POST", "/api/v1/push", {"items": [{"queue": queue, "partition": name, "payload": 1} for name in partitions] * 3})
    return queue


def pop_target(queue, query="batch=3", group="g"):
    return f"/api/v1/pop/queue/{queue}?group={group}&subscriptionMode=all&wait=true&timeout=60000&{query}"


def ack(api, message):
    ids = {name: message[name] for name in ("transactionId", "partitionId", "leaseId", "consumerGroup")}
    [result] = api.ok("POST", "/api/v1/ack", ids | {"status": "completed"})
    return result["success"]


def extend(api, popped, seconds):
    return api.ok("POST", f"/api/v1/lease/{popped['leaseId']}/extend", {"seconds": seconds})["renewed"]


def listing(api, queue, query=""):
    return api.ok("GET", f"/api/v1/resources/queues/{queue}/leases?{query}")


def leases(api, queue, query=""):
    """The leases, once all members answer in time."""
    return eventually("all members", lambda: not (found := listing(api, queue, query))["missing"] and found)["leases"]


def release_target(queue, lease):
    return f"/api/v1/consumer-groups/{lease['group']}/queues/{queue}/leases/{lease['id']}/release"


def release(api, queue, lease):
    return api.ok("POST", release_target(queue, lease))


def pop_on(connection, key, target):
    connection.request("GET", target, headers={"authorization": f"Bearer {key}"})
    return json.load(connection.getresponse())


def connect(api):
    return closing(HTTPConnection(api.url.removeprefix("http://"), timeout=TIMEOUT_S))


@MODES
def test_every_broker_names_the_holder_after_its_acks_extensions_and_disconnect(apis, mode):
    a, b, c = apis
    queue = new_queue(a, leaseMode=mode)
    with connect(a) as connection:
        popped, port = pop_on(connection, a.key, pop_target(queue)), connection.sock.getsockname()[1]
    [first] = leases(a, queue)
    assert ack(b, popped["messages"][0])
    assert [extend(api, popped, 7200) for api in (a, c, c)] == [1, 1, 1]
    for api in apis:
        [lease] = leases(api, queue)
        assert lease["partitions"] == [{"partition": "eu", "firstOffset": 1, "lastOffset": 2, "messages": 2}]
        assert (lease["id"], lease["takenAt"]) == (first["id"], first["takenAt"]) and lease["expiresInMs"] > 3_600_000
        assert lease["holder"] == first["holder"] | {"address": f"127.0.0.1:{port}", "protocol": "http"}


@MODES
def test_a_release_hands_the_messages_to_a_waiting_pop_and_shuts_out_only_the_old_holder(apis, mode):
    a, b, c = apis
    queue = new_queue(a, leaseMode=mode, deliveryLimit=1, retryLimit=0)
    hung = a.ok("GET", pop_target(queue))
    assert ack(a, hung["messages"][0])
    [lease] = leases(b, queue)
    with ThreadPoolExecutor() as pool:
        waiting = pool.submit(c.ok, "GET", pop_target(queue))
        assert any(answer["released"] for answer in list(pool.map(lambda api: release(api, queue, lease), (b, b))))
        again = waiting.result()["messages"]
    assert [message["transactionId"] for message in again] == [message["transactionId"] for message in hung["messages"][1:]]
    assert not extend(a, hung, 1) and not ack(a, hung["messages"][1])
    assert not release(a, queue, lease)["released"]
    assert all(ack(c, message) for message in again)
    assert leases(b, queue) == []


@MODES
def test_a_broker_with_an_outdated_cursor_releases_a_lease_whose_acks_then_fail(apis, mode):
    a, b, _ = apis
    queue = new_queue(a, leaseMode=mode)
    assert ack(b, b.ok("GET", pop_target(queue, "batch=1"))["messages"][0])
    hung = a.ok("GET", pop_target(queue))
    assert release(b, queue, *leases(b, queue))["messages"] == 2
    assert leases(b, queue) == [] and not ack(a, hung["messages"][0])


def test_a_list_has_the_oldest_leases_and_a_release_covers_all_partitions(apis):
    a, b, c = apis
    queue = new_queue(a, [f"p{number}" for number in range(20)])
    width = a.ok("GET", pop_target(queue, "batch=60&partitions=20"))["partitionsClaimed"]
    b.ok("GET", pop_target(f"{queue}/partition/p19", group="h"))
    both = leases(c, queue)
    assert both[0]["takenAt"] <= both[1]["takenAt"]
    first = listing(c, queue, "limit=1")
    assert ([lease["id"] for lease in first["leases"]], first["more"]) == ([both[0]["id"]], True)
    [wide] = leases(c, queue, "group=g")
    assert (wide["partitionCount"], len(wide["partitions"])) == (width, min(width, 16))
    assert not release(c, queue, wide | {"group": "h"})["released"]
    assert release(c, queue, wide)["partitions"] == width
    assert [lease["group"] for lease in leases(c, queue)] == ["h"]


def test_a_viewer_sees_the_users_of_its_groups_only_and_cannot_release(alone):
    operator = Operator(alone.url)
    queue, viewer = new_queue(operator), operator.add_user("viewer", roles=["read-only"])
    operator.deny("viewer", "all", "secret", "group")
    workers = {group: operator.add_user(f"of-{group}", roles=["read-write"]) for group in ("secret", "g")}
    with connect(operator) as proxy:
        _, popped = (pop_on(proxy, worker.key, pop_target(queue, group=group)) for group, worker in workers.items())
    seen = listing(viewer, queue, "limit=1")
    [lease] = seen["leases"]
    assert (lease["holder"]["user"], seen["more"]) == ("of-g", False)
    assert "secret" not in json.dumps(seen) and popped["leaseId"][-12:] not in json.dumps(seen)
    assert viewer.call("POST", release_target(queue, lease))[0] == 403
    assert not ack(operator, popped["messages"][0] | {"leaseId": str(uuid.UUID(lease["id"]))})
    assert release(workers["g"], queue, lease)["released"]
    eventually("the audit line", lambda: any("lease_release" in line and "of-g" in line for line in alone.log))


def test_a_wrong_request_is_told_why(alone):
    api = Operator(alone.url)
    api.ok("POST", "/api/v1/ephemeral/push", {"queue": "signals", "messages": [{"payload": 1}]})
    for method, target, expected, words in (
        ("GET", "/api/v1/resources/queues/signals/leases", 404, "Only durable queues"),
        ("GET", "/api/v1/resources/queues/q/leases?after=-1", 400, "`after`"),
        ("POST", release_target("q", {"group": "g", "id": uuid.uuid4()}), 400, "`leaseId`"),
    ):
        status, answer = api.call(method, target)
        assert status == expected and words in answer["error"]


def test_one_claim_of_a_share_member_is_released_and_its_later_one_stays(alone):
    api, group = Operator(alone.url), ShareGroup(alone, wire=alone.connect(OPERATOR_KEY)).append(3)
    worker = Worker(group, alone.connect(OPERATOR_KEY)).join().open()
    worker.take(2)
    [lease] = leases(api, group.topic)
    assert (lease["holder"]["protocol"], lease["holder"]["address"]) == ("kafka", f"127.0.0.1:{worker.wire.socket.getsockname()[1]}")
    worker.take(1)
    assert release(api, group.topic, lease)["messages"] == 2
    assert (worker.ack((0, 0, ACCEPT)), worker.ack((2, 2, ACCEPT))) == (INVALID_RECORD_STATE, 0)
    assert worker.take(2) == {0: 1, 1: 1}
    assert not release(api, group.topic, lease)["released"]

    stranger = api.add_user("stranger")
    api.allow("stranger", "describe", group.name, "group")
    for caller, assignment in (api, [{"queue": group.topic, "partitions": [0]}]), (stranger, []):
        [member] = caller.ok("GET", f"/api/v1/consumer-groups/{group.name}/members")["members"]
        assert member["assignment"] == assignment


def test_every_broker_lists_kafka_members_even_before_their_first_commit(cluster):
    instance = "a\x1b[2J"

    def join():
        groups = (Group(node.connect(), instance_id=instance) for node in cluster)
        return any(group.join().error_code == 0 and group.sync().error_code == 0 for group in groups)

    ok(cluster[0].connect().create())
    eventually("a coordinator", join)
    for node in cluster:
        [member] = Cli(node.url).json("group", "show", GROUP)["kafkaMembers"]
        assert member.items() >= {"host": "127.0.0.1", "instanceId": instance}.items()
        assert member["assignment"] == [{"queue": TOPIC, "partitions": [0]}]
    screen = Cli(cluster[0].url).terminal("group", "show", GROUP)
    assert f"{TOPIC}:0" in screen and "a\\u001b[2J" in screen


def test_the_lease_of_a_hung_broker_is_listed_without_its_holder_and_released(cluster):
    a, b, _ = (Caller(node.url, None) for node in cluster)
    queue = new_queue(a)
    a.ok("GET", pop_target(queue))
    assert leases(b, queue)[0]["holder"]["broker"] == IDS[0]
    with cluster[0].frozen():
        found, (_, notes) = listing(b, queue), Cli(b.url).run("group", "show", "g", "-q", queue)
        released = release(b, queue, *found["leases"])["released"]
    assert IDS[0] in [member["id"] for member in found["missing"]] and f"{IDS[0]} is missing" in notes
    assert found["leases"][0]["holder"] is None and released
