"""What the broker makes of a facade's keys: in its views, on its listener, for HTTP's consumers and for retention."""

import os
import urllib.error
import urllib.request
from urllib.parse import quote

import pytest
from conftest import TIMEOUT_S, eventually
from deployment import deployed
from kafka_facade import Facade
from kafka_groups import Group
from kafka_keys import NAMESPACE, keys, put
from kafka_node import Node, new_name
from kafka_wire import Code, ok


@pytest.fixture(scope="module", params=["sqlite", pytest.param("postgres", marks=pytest.mark.full)])
def shared(request, tmp_path_factory):
    """A broker with a listener and a facade in front of it. Each test has a topic and a group of its own there."""
    with deployed(Node, request.param, tmp_path_factory, RETENTION_INTERVAL_MS="200") as deployment:
        node = deployment.start()
        yield node, deployment.enter_context(Facade(node.url))
    assert not [line for line in node.log if "ERROR" in line]


class Team:
    """A group on a topic, both with names of their own. Each of the `partitions` gets `messages`, counted from 0."""

    def __init__(self, node, facade, partitions=(0, 1), messages=5, name=None):
        self.node, self.topic, self.name = node, new_name(), name or new_name()
        self.listener, self.facade = Group(node.connect(), self.name), Group(facade.connect(), self.name)
        self.id = node.call("POST", "configure", {"queue": self.topic, "options": {}})["queueId"]
        for partition in partitions:
            node.push(*range(messages), partition=partition, queue=self.topic)

    def key(self, index):
        return f"qk:group:{self.name}:{self.topic}:{index}"

    def put(self, index, offset, **members):
        put(self.node, self.key(index), {"offset": offset, "metadata": "", "ts": 1, **members})

    def put_live(self, **members):
        live = {"v": 1, "members": 2, "state": "Stable", "protocolType": "consumer", "freshMs": 3_600_000}
        put(self.node, f"qk:live:{self.name}", live | members)

    def stored_keys(self):
        return [key for key in keys(self.node, "qk:") if self.name in key]

    def commit(self, side, offsets, **fields):
        ok(side.commit(offsets, topic=self.topic, **fields))

    def rows(self):
        """Its rows in the list of groups."""
        return [row for row in self.node.call("GET", "consumer-groups") if row["name"] == self.name]

    def lags(self):
        """Its lag by partition."""
        details = self.admin("GET").get(self.topic, {"partitions": []})
        return {row["partition"]: row["offsetLag"] for row in details["partitions"]}

    def admin(self, method, path="", body=None):
        return self.node.call(method, f"consumer-groups/{quote(self.name, safe='')}{path}", body)

    def seek(self, offset):
        return self.admin("POST", f"/queues/{self.topic}/partitions/0/seek", {"offset": offset})

    def pop(self, batch=100, query=""):
        """Consumes from partition 0 over HTTP."""
        route = f"pop/queue/{self.topic}/partition/0?consumerGroup={self.name}&autoAck=true&batch={batch}{query}"
        return [message["data"] for message in (self.node.call("GET", route) or {"messages": []})["messages"]]

    def starts(self):
        partitions = self.node.call("GET", f"resources/queues/{self.topic}?view=topic")["partitions"]
        return {partition["name"]: partition["logStartOffset"] for partition in partitions}


@pytest.fixture
def team(shared):
    return Team(*shared)


def status_of(call):
    with pytest.raises(urllib.error.HTTPError) as refused:
        call()
    return refused.value.code


def test_the_views_show_keys_as_they_show_cursors(team):
    team.put(0, 3)
    twin = Group(team.listener.wire, new_name())
    team.commit(twin, {0: 3})
    rows = {row["name"]: row for row in team.node.call("GET", "consumer-groups")}
    for member in "kind", "queueName", "members", "state", "totalLag", "partitionsWithLag", "partitionCursors":
        assert rows[team.name][member] == rows[twin.name][member], member
    assert (rows[team.name]["kind"], rows[team.name]["totalLag"], team.lags()) == ("kafka", 7, {"0": 2, "1": 5})
    lagging = team.node.call("GET", "consumer-groups/lagging?minLagSeconds=-1")
    assert [(row["kind"], row["offset_lag"]) for row in lagging if row["consumer_group"] == team.name] == [
        ("kafka", 2), ("kafka", 5),
    ]
    team.node.call("POST", "kv", [{"op": "delete", "ns": NAMESPACE, "key": team.key(0)}])
    assert team.rows() == [], "a view has written nothing"


def test_members_count_while_their_key_is_fresh(team):
    team.put(0, 3)
    team.put_live()
    assert [(row["members"], row["state"]) for row in team.rows()] == [(2, "Stable")]
    assert (status_of(team.pop), status_of(lambda: team.seek(0))) == (409, 409)
    assert team.pop(1, "&takeover=true") == [3]
    team.put_live(freshMs=0)
    assert [(row["members"], row["state"]) for row in team.rows()] == [(0, "Empty")]
    assert team.pop() == [4]


def test_the_metrics_count_the_later_of_key_and_cursor_once(shared):
    # More partitions than a page of the survey has.
    team = Team(*shared, partitions=())
    items = [{"queue": team.topic, "partition": str(index), "payload": 0} for index in range(110)]
    team.node.call("POST", "push", {"items": items})
    team.commit(team.listener, {0: 1, 1: 1, 109: 0})
    team.put(1, 0)
    team.put(2, 1)
    team.put(109, 1)
    put(team.node, f"qk:group:only-keys:{team.topic}:5", {"offset": 1})

    def pending():
        with urllib.request.urlopen(f"{team.node.url}/metrics/prometheus", timeout=TIMEOUT_S) as response:
            start = f'queen_durable_pending_messages{{queue="{team.topic}",group="'
            samples = [line.removeprefix(start) for line in response.read().decode().splitlines() if start in line]
        return sorted((sample.split('"')[0], float(sample.split()[-1])) for sample in samples)

    assert eventually("a survey", pending) == [(team.name, 107), ("only-keys", 109)]


def test_partitions_with_other_names_count_by_rank(shared):
    team = Team(*shared, partitions=["b", "a"])
    team.put(1, 4)
    assert team.lags() == {"b": 5, "a": 1}
    assert team.listener.offsets() == {1: 4}


def test_a_key_without_a_queue_id_does_not_outlive_its_topic(team):
    team.put(0, 3)
    assert team.facade.offsets() == {0: 3}
    team.node.call("DELETE", f"resources/queues/{team.topic}")
    team.node.push(*range(5), queue=team.topic)
    assert (team.rows(), team.facade.offsets(), team.listener.offsets()) == ([], {}, {})


def test_bad_keys_and_those_of_a_deleted_topic_count_for_nothing(team):
    values = [None, "5", [5], {}, {"offset": "5"}, {"offset": 1e30}, {"offset": 1, "qid": 7}]
    values.append({"offset": 1, "qid": "00000000-0000-0000-0000-000000000001"})
    for index, value in enumerate(values):
        put(team.node, team.key(index), value)
    for key in team.key("01"), team.key("~é"), team.key(0)[:-2], f"qk:group:%00:{team.topic}:0", "qk:group:", "qk:live:":
        put(team.node, key, {"offset": 1})
    put(team.node, f"qk:groups:{team.name}", 1)
    team.put_live(members=-1)
    assert (team.rows(), team.lags(), team.listener.offsets()) == ([], {}, {})
    assert team.name not in team.listener.wire.group_names()
    team.put(1, 2**63 - 1, qid=team.id, metadata="m" * 40_000)
    assert (team.lags(), team.listener.offsets()) == ({"0": 5, "1": 0}, {1: 2**63 - 1})


def test_the_listener_takes_offsets_over_and_leaves_the_keys(team):
    team.put(0, 3, metadata="é\0", leaderEpoch=0)
    team.put(7, 9, metadata="no row")
    assert team.name in team.listener.wire.group_names()
    assert ok(team.listener.describe()).group_state == "Empty"
    [topic] = ok(team.listener.fetch_offsets()).topics
    assert [(one.committed_offset, one.metadata) for one in topic.partitions] == [(3, "é\0"), (9, "no row")]
    assert team.stored_keys() == [team.key(0), team.key(7)]
    team.node.call("POST", "kv", [{"op": "delete", "ns": NAMESPACE, "key": key} for key in team.stored_keys()])
    assert team.listener.offsets() == {0: 3}


def test_the_listener_takes_the_width_of_this_very_topic_over(shared):
    teams = [Team(*shared) for _ in range(3)]
    teams[2].node.call("POST", "configure", {"queue": teams[2].topic, "options": {"kafkaWidth": 4}})
    for team, pinned_to in zip(teams, (teams[0], teams[0], teams[2]), strict=True):
        put(team.node, f"qk:topiccfg:{team.topic}", {"qid": pinned_to.id, "set": {}, "at": 1, "partitions": 6})
    assert [team.listener.wire.width(team.topic) for team in teams] == [6, 1024, 6]


@pytest.mark.parametrize("name", [None, "🦀" * 120], ids=["short", "hashed"])
def test_the_later_commit_counts_on_both_sides_also_after_a_rewind(shared, name):
    team = Team(*shared, name=name)
    listener, facade = team.listener, team.facade
    # The third and the fourth repeat what their own side has stored. Partition 7 has no row.
    for side, offset in (listener, 1), (facade, 4), (listener, 1), (facade, 4), (facade, 2), (listener, 0), (facade, 5):
        team.commit(side, {0: offset, 7: 0})
        assert (team.lags()["0"], len(team.rows()), facade.offsets()) == (5 - offset, 1, {0: offset, 7: 0})
        depth = team.node.call("GET", f"resources/queues/{team.topic}/depth?group={quote(team.name)}")
        assert depth["pending"] == 10 - offset
    assert listener.offsets() == {0: 5, 7: 0}


@pytest.mark.full
def test_keys_count_in_the_depth_of_more_partitions_than_are_read_at_a_time(team):
    team.commit(team.facade, {0: 2})
    items = [{"queue": team.topic, "partition": str(number), "payload": 1} for number in range(2, 10_052)]
    for start in range(0, len(items), 500):
        team.node.call("POST", "push", {"items": items[start:start + 500]})
    depth = team.node.call("GET", f"resources/queues/{team.topic}/depth?group={quote(team.name)}")
    assert (depth["pending"], len(depth["partitions"])) == (10 - 2 + 10_050, 10_052)
    team.node.call("DELETE", f"resources/queues/{team.topic}")


def test_an_http_consumer_and_a_facade_go_on_where_the_other_has_stopped(team):
    team.commit(team.facade, {0: 1})
    assert (team.pop(1), team.facade.offsets()) == ([1], {0: 2})
    team.commit(team.facade, {0: 4})
    assert (team.pop(), team.facade.offsets(), team.lags()["0"]) == ([4], {0: 5}, 0)
    team.commit(team.facade, {0: 3})
    assert team.pop() == [3, 4]
    team.seek(1)
    assert (team.facade.offsets(), team.lags()["0"]) == ({0: 1}, 4)


@pytest.mark.parametrize("deleter", ["listener", "facade", "http"])
def test_what_is_deleted_does_not_come_back(team, deleter):
    team.commit(team.listener, {0: 1, 1: 1, 7: 0})
    team.commit(team.facade, {0: 2, 1: 2, 8: 0})
    if deleter == "http":
        assert team.admin("DELETE")["metadataDeleted"]
    else:
        side = getattr(team, deleter)
        for index in 0, 7, 8:
            ok(side.delete_offset(index, team.topic))
        assert (team.lags(), team.facade.offsets()) == ({"0": 5, "1": 3}, {1: 2})
        ok(side.delete())
    for _before_and_after_the_listener_has_read in range(2):
        assert (team.rows(), team.facade.offsets()) == ([], {})
        assert team.name not in team.listener.wire.group_names() + team.facade.wire.group_names()
        assert team.listener.offsets() == {}
    assert (team.stored_keys(), team.listener.delete().error_code) == ([], Code.GROUP_ID_NOT_FOUND)


def test_http_deletes_a_group_from_one_queue(team):
    other = Team(team.node, team.node, name=team.name)
    team.put(0, 1)
    other.put(0, 1)
    assert team.admin("DELETE", f"/queues/{team.topic}")["deletedPartitions"] == 1
    assert [row["queueName"] for row in team.rows()] == [other.topic]


def test_retention_of_consumed_messages_waits_for_the_later_of_key_and_cursor(shared):
    team, partitions = Team(*shared, partitions=()), ["0", "1", "2", "3"]
    for offset in range(3):
        items = [{"queue": team.topic, "partition": name, "payload": offset} for name in partitions]
        team.node.call("POST", "push", {"items": items})
    team.commit(Group(team.listener.wire, new_name()), dict.fromkeys(range(4), 3))
    team.put(2, 0)
    team.commit(team.listener, {0: 0, 1: 3, 2: 2})
    team.put(0, 2)
    team.put(1, 1)
    for index in range(3):
        put(team.node, f"qk:group:only-keys:{team.topic}:{index}", {"offset": 3})
    team.commit(team.listener, {3: 3})
    options = {"retentionEnabled": True, "completedRetentionSeconds": 1}
    team.node.call("POST", "configure", {"queue": team.topic, "options": options})
    eventually("retention", lambda: sum(team.starts().values()) >= 5)
    assert team.starts() == {"0": 2, "1": 1, "2": 2, "3": 0}
    put(team.node, f"qk:group:only-keys:{team.topic}:3", {"offset": 3})
    eventually("retention", lambda: team.starts()["3"] == 3)
    assert team.starts() == {"0": 2, "1": 1, "2": 2, "3": 3}


@pytest.mark.full
def test_a_commit_through_one_broker_reaches_the_consumers_of_another(start_node, database):
    one, other = (start_node(mode="http", DATABASE_URL=database) for _ in range(2))
    one.push(*range(5))
    assert len(one.pop("autoAck=true&batch=100")) == 5
    [row] = one.call("GET", "consumer-groups")
    put(other, f"qk:group:{row['name']}:{row['queueName']}:0", {"offset": 3})
    popped = eventually("the rewind", lambda: one.pop("autoAck=true&batch=100"))
    assert [message["data"] for message in popped] == [3, 4]


@pytest.mark.full
def test_keys_from_before_an_upgrade_go_before_older_cursors(start_node, store):
    node = start_node(mode="http", program=os.environ["QUEEN_BEFORE_FACADE_BIN"], **store)
    node.push(*range(5))
    assert len(node.pop("autoAck=true&batch=1")) == 1
    [row] = node.call("GET", "consumer-groups")
    put(node, f"qk:group:{row['name']}:{row['queueName']}:0", {"offset": 3})
    node.restart()
    assert [message["data"] for message in node.pop("autoAck=true&batch=100")] == [3, 4]
