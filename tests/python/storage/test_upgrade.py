"""A store of a release, with all its features and data of every kind, opens whole, and still does there afterwards."""

import contextlib
import json
import os
import subprocess
import sys
import time
from pathlib import Path

import pytest
from cluster_views import LIVE, SLOW, output, view
from command import Cli
from conftest import TIMEOUT_S, Broker, eventually
from encrypted_queues import KEY, OLD_KEY, configure, messages
from homes import find_home, workers
from job_site import HOUR_MS, SWITCH, Jobs, ack_of, names
from kafka_batches import Record, batch
from kafka_compaction import EAGER, read
from kafka_configs import replace_configs
from kafka_node import HttpNode, Node, new_name
from kafka_retention import alter
from kafka_shares import ACCEPT, LIMIT, REJECT, RELEASE, ShareGroup, Worker, acquired
from kafka_transactions import Brokers, Producer
from kafka_wire import TOPIC, ok
from limited_memory import at_once
from lock_clients import Api
from message_leases import BOUND, Parallel
from shared_partitions import compete_with_pushes, push_for_offset, start_mesh
from storage_site import Store, values
from store_features import catch_up
from stream_queries import Query, upsert
from tier_direct import Writer, direct_site  # noqa: F401
from tier_site import NEVER_S, QUICK_ORPHANS, TierSite, digests, noise
from users import OPERATOR_KEY, USERS, Caller, Operator

from perf.lib.place import ROOT

pytestmark = [pytest.mark.full, pytest.mark.each_runs]

MOVED, APART = noise(3, seed=1), noise(3, seed=2)
HOUR_S = 3600
HEADERS = {"type": "paid"}


def replace(node, program=None, **changes):
    """Kills the broker, and starts `program` or this build in its place."""
    Node.restart(node, program, **changes)
    return node.connect(), Api(node.url)


def timer(key, delay_ms):
    return {"op": "schedule", "queue": "later", "timerKey": key, "delayMs": delay_ms, "txn": key, "payload": "MQ=="}


class Data:
    """Writes data of every kind with a broker of a release."""

    def __init__(self, site, older):
        self.node = node = site.start(program=older, **{KEY: OLD_KEY})
        assert {feature["enabled"] for feature in node.call("GET", "system/features")["features"]} == {True}
        node.fill(MOVED, "moved")
        site.wait_until_moved()
        wire, api = replace(node, older, QUEEN_TIER_AFTER_S=NEVER_S)
        node.fill(APART, "apart")
        # With the journal, rows follow the answer.
        eventually("the rows", lambda: site.number("SELECT count(*) FROM @segment WHERE holder > 0") == len(APART))
        node.fill([Record(b"%d" % number, b"key %d" % (number % 2)) for number in range(6)], "compacted", EAGER)
        eventually("compaction", lambda: list(read(wire, "compacted")) == [4, 5])
        for queue in "secret", "later":
            configure(node, queue)
        node.push("first", "second", queue="secret")
        assert len(api.payloads("secret", "done")) == 2
        api.call("POST", "configure", {"queue": "failing", "options": {"retryLimit": 0, "deadLetterQueue": True}})
        node.push("dead", queue="failing")
        [popped] = api.call("GET", "pop/queue/failing")["messages"]
        ids = {name: popped[name] for name in ("transactionId", "partitionId", "leaseId")}
        api.call("POST", "ack", {**ids, "status": "failed"})
        ok(wire.create("open", 1))
        self.producer = Producer(Brokers([node], "open")).start(timeout_ms=900_000)
        self.producer.send(b"aborted")
        self.producer.finish(commits=False)
        self.producer.send(b"open")
        self.group = self.producer.brokers.new_group()
        self.producer.send_offset(self.group, 7)
        self.idempotent = wire.new_producer()
        ok(wire.create("once", 1))
        self.repeat(wire)
        api.call("PUT", "kv/space/key", {"value": "kept", "forever": True})
        assert api.lock("acquire", "report", owner="first", ttlSeconds=HOUR_S)["acquired"]
        api.call("POST", "timers", {"operations": [timer("far", HOUR_S * 1000)]})
        api.call("POST", "system/maintenance", {"enabled": True})
        spooled = {"queue": "secret", "partition": "0", "payload": "spooled"}
        assert api.call("POST", "push", {"items": [spooled]})[0]["status"] == "buffered"
        assert self.is_spooling()

    def is_spooling(self):
        return any(self.node.data_dir.glob("spool/*.spool"))

    def repeat(self, wire):
        assert wire.append(batch(b"once", producer=self.idempotent, sequence=0), topic="once") == 0

    def check_what_never_changes(self, wire, api):
        assert digests(wire.values(topic="moved")) == digests(MOVED)
        assert digests(wire.values(topic="apart")) == digests(APART)
        assert {offset: record.value for offset, record in read(wire, "compacted").items()} == {4: b"4", 5: b"5"}
        assert messages(self.node, "secret")[:2] == [("first", True), ("second", True)]
        assert [letter["data"] for letter in api.call("GET", "dlq?queue=failing")["messages"]] == ["dead"]
        assert api.call("GET", "kv/space/key")["value"] == "kept"
        assert not api.lock("acquire", "report", owner="second", ttlSeconds=1)["acquired"]
        assert api.call("GET", "timers/later/far")["payload"] == "MQ=="
        self.repeat(wire)
        assert wire.values(topic="once") == [b"once"]

    def check_open_transaction_and_commit(self):
        brokers = self.producer.brokers
        brokers.reconnect()
        assert brokers.values() == []
        self.producer.send(b"after the upgrade")
        self.producer.finish()
        assert brokers.values() == [b"open", b"after the upgrade"]
        assert ok(brokers.stable_offset(self.group)).committed_offset == 7


class DataWithUsers:
    """Writes what 0.3.0 has added: users, rules, headers, delays, redrives for one group, stream state and ephemeral options."""

    def __init__(self, url):
        self.admin, self.jobs = admin, jobs = Operator(url), Jobs(url, key=OPERATOR_KEY)
        assert {feature["enabled"] for feature in jobs.ok("GET", "system/features")["features"]} == {True}
        self.ann, self.removed = admin.add_user("ann", password="a long password"), admin.add_user("bob")
        admin.remove_user("bob")
        admin.allow("ann", "write", "pay", pattern="prefixed")
        admin.deny("ann", "write", "payroll")
        admin.set_quota("ann", producerByteRate=1_000_000)
        for queue in "payments", "payroll":
            jobs.of(queue).configure(maxSize=100)
        jobs.ok("POST", "push", {"items": [item | {"headers": HEADERS} for item in jobs.items("delayed")]})
        jobs.ack(jobs.pop()[0], "failed", retryAfterMs=HOUR_MS)
        jobs.ack(jobs.pop("billing")[0], "dlq")
        jobs.ok("POST", "dlq/redrive", {"queue": jobs.queue, "consumerGroup": "billing", "groupOnly": True})
        jobs.ok("POST", "timers", {"operations": [timer("far", HOUR_MS) | {"headers": HEADERS}]})
        jobs.ok("POST", "ephemeral/configure", {"queue": "wide", "options": {"sharded": True, "sla": "99% within 5ms"}})
        self.stream, self.checks = Query(admin, "sums"), 0
        self.partition = self.stream.partition()
        assert self.stream.cycle(self.partition, upsert("checks", 0))["success"]
        self.rules = jobs.ok("GET", "access/rules")["rules"]

    def check(self):
        jobs = self.jobs
        assert jobs.ok("GET", "access/rules")["rules"] == self.rules
        assert [quota["producerByteRate"] for quota in jobs.ok("GET", "access/quotas")["quotas"]] == [1_000_000]
        attempts = (self.ann, "payments"), (self.ann, "payroll"), (self.ann, "jobs"), (self.removed, "payments")
        assert [Jobs(jobs.url, queue, user.key).try_push("a").status for user, queue in attempts] == [201, 403, 403, 401]
        assert jobs.pop() == [], "the delay lasts"
        assert [(it["data"], it["headers"]) for it in jobs.pop(f"new-{self.checks}", batch=10)] == [("delayed", HEADERS)]
        assert jobs.ok("GET", "timers/later/far")["headers"] == HEADERS
        [wide] = jobs.ok("GET", "ephemeral/queues")["queues"]
        assert wide["options"]["sharded"] and wide["options"]["sla"]
        assert self.stream.state(self.partition) == {"checks": self.checks}
        self.checks += 1
        assert self.stream.cycle(self.partition, upsert("checks", self.checks))["success"]


class Unfinished:
    """Leaves jobs with leases per message, and records of a share group, in every state. `finish` takes another broker."""

    def __init__(self, node):
        self.jobs = jobs = Parallel(node.url, new_name()).create(retryLimit=1, deadLetterQueue=True)
        self.leased, done, delayed, dead, failed = jobs.take("leased", "done", "delayed", "dead", "failed")
        jobs.push("new")
        jobs.ack(done)
        jobs.delay(delayed)
        jobs.ack(dead, "dlq")
        jobs.ack(failed, "failed")
        self.holder = Worker(ShareGroup(node, {LIMIT: "2"}).append(5))
        self.holder.take(4)
        assert self.holder.ack((1, 3, ACCEPT, RELEASE, REJECT)) == 0

    def finish(self, node):
        jobs, group = Parallel(node.url, self.jobs.queue), self.holder.group
        assert jobs.unfinished() == (1, 1, 1)
        failed, new = jobs.await_pop() + jobs.await_pop()
        assert [(it["data"], it["deliveryAttempt"]) for it in (failed, new)] == [("failed", 2), ("new", 1)]
        assert jobs.pop() == [], "the lease and the delay last"
        jobs.ack_all([self.leased, new])
        jobs.ack(failed, "failed")
        assert (jobs.letters(), jobs.unfinished()) == (["dead", "failed"], (0, 1, 0))

        # The holder's first connection stays open, or its broker would release the record.
        group.wire, holder, other = node.connect(), Worker(group, node.connect()), Worker(group, node.connect())
        holder.id = self.holder.id
        eventually("the topic", lambda: group.wire.describe(group.topic).error_code == 0)
        assert (other.take(2), other.values[2], acquired(other.fetch())) == ({2: 2, 4: 1}, b"2", {})
        assert (holder.open().ack((0, 0, ACCEPT)), other.ack((2, 2, RELEASE), (4, 4, ACCEPT))) == (0, 0)
        assert len(jobs.ok("GET", f"dlq?queue={group.topic}")["messages"]) == 2, "one rejected, one at the limit"
        assert acquired(other.fetch()) == {}


@contextlib.contextmanager
def serving_users(data_dir, store):
    """The operator of a broker of this build."""
    node = HttpNode(data_dir, **store, **USERS)
    try:
        yield Operator(node.url)
    finally:
        node.kill()
        print("".join(node.log))


@pytest.fixture
def older(request):
    return os.environ[f"QUEEN_{request.param}_BIN"]


def releases(*names):
    """Runs a test with each of these as `older`. The name is in the test's id, so that `-k` can choose releases."""
    return pytest.mark.parametrize("older", names, indirect=True)


@releases("BEFORE_USERS", "BEFORE_LEASES", "LAST_RELEASE")
def test_data_of_every_kind_opens_after_an_upgrade_and_after_going_back(store, older, tmp_path):
    with TierSite(tmp_path, store.get("DATABASE_URL")) as site:
        data = Data(site, older)
        wire, api = replace(data.node)
        api.call("POST", "system/maintenance", {"enabled": False})
        eventually("the spool", lambda: api.call("GET", "system/maintenance")["bufferedMessages"] == 0)
        assert api.payloads("secret", "done") == ["spooled"]
        data.check_what_never_changes(wire, api)
        data.check_open_transaction_and_commit()
        api.call("POST", "timers", {"operations": [timer("soon", 1)]})
        assert eventually("the timer", lambda: api.payloads("later")) == [1]
        data.node.push("by the newer", queue="secret")
        data.node.fill(APART, "newer")
        eventually("an empty spool", lambda: not data.is_spooling())

        wire, api = replace(data.node, older)
        data.check_what_never_changes(wire, api)
        assert api.payloads("secret", "done") == ["by the newer"]
        assert digests(wire.values(topic="newer")) == digests(APART)

        wire, api = replace(data.node)
        features = [feature["name"] for feature in api.call("GET", "system/features")["features"]]
        eventually("all features", lambda: api.send("PUT", "system/features", {"enable": features})[0] == 200)
        data.check_what_never_changes(wire, api)


@releases("BEFORE_USERS", "BEFORE_LEASES", "LAST_RELEASE")
def test_a_backup_of_a_release_is_restored_and_replaced(older, tmp_path):
    with TierSite(tmp_path) as site:
        data, backup = Data(site, older), tmp_path / "backup"
        environment = {"QUEEN_DATA_DIR": data.node.data_dir}
        subprocess.run([older, "backup", backup], env=environment, check=True, timeout=TIMEOUT_S)
        data.node.stop()
        for command in ["restore", backup, "--yes"], ["tier", "adopt"], ["backup", backup]:
            done = data.node.run(*command)
            assert done.returncode == 0, done.stderr
        wire, api = replace(data.node)
        api.call("POST", "system/maintenance", {"enabled": False})
        data.check_what_never_changes(wire, api)
        data.check_open_transaction_and_commit()


@releases("BEFORE_USERS")
def test_users_wait_for_their_feature_which_then_keeps_older_releases_out(older, store, tmp_path):
    def run_older():
        node = HttpNode(tmp_path, older, **store)
        assert node.stop() == 0

    run_older()
    with serving_users(tmp_path, store) as admin:
        status, refusal = admin.call("POST", "/api/v1/access/users", {"name": "ann"})
        assert status == 409 and "store feature access" in refusal["error"]
    run_older()
    with serving_users(tmp_path, store) as admin:
        eventually("the feature", lambda: admin.call("PUT", "/api/v1/system/features", {"enable": ["access"]})[0] == 200)
        ann = admin.add_user("ann")
    environment = {"PORT": "0", "QUEEN_BIND_ADDR": "127.0.0.1", "QUEEN_DATA_DIR": tmp_path, **store}
    refused = subprocess.run(older, env=environment, capture_output=True, text=True, timeout=TIMEOUT_S, check=False)
    assert refused.returncode == 2 and '"access"' in refused.stderr
    with serving_users(tmp_path, store) as admin:
        Caller(admin.url, ann.key).ok("GET", "/auth/me")


@releases("BEFORE_LEASES")
def test_a_release_without_direct_writes_keeps_their_option_and_refuses_to_set_it(older, tmp_path, database):
    with TierSite(tmp_path, database) as site:
        node = site.start(QUEEN_STORE_FEATURES="bodiesApart")
        node.fill([], configs={"direct.writes": "true"})
        replace(node, older)
        node.configure(leaseTime=7)
        ok(replace_configs(node.connect(), "segment.ms", "5"))
        assert "Unknown topic config" in replace_configs(node.connect(), "direct.writes", "false").error_message
        ended = node.run("queue", "set", "other", "directWrites=true", "--url", node.url)
        assert ended.returncode == 1 and "older release" in ended.stderr
        replace(node)
        assert node.connect().configs()["direct.writes"] == "true"


@releases("BEFORE_LEASES", "LAST_RELEASE")
def test_users_jobs_and_streams_open_after_an_upgrade_and_after_going_back(older, store, tmp_path):
    node = HttpNode(tmp_path, older, **store, **USERS, **SWITCH)
    try:
        data = DataWithUsers(node.url)
        for program in None, older, None:
            node.kill()
            node.start(program)
            data.check()
        assert names(data.jobs.pop("billing")) == ["delayed"]
    finally:
        node.kill()
        print("".join(node.log))


@pytest.mark.parametrize("is_upgrade", [True, False], ids=["upgrade", "back"])
@releases("BEFORE_LEASES", "LAST_RELEASE")
def test_frames_that_are_not_applied_are_replayed_by_the_other_version(older, tmp_path, faults, is_upgrade):
    writer, reader = [older, None][::1 if is_upgrade else -1]
    embedded = Store(tmp_path / "data", QUEEN_BODY_FILE_BYTES=str(4 << 20), QUEEN_STORE_FEATURES="bodiesApart,journal", **SWITCH)
    try:
        embedded.start(program=writer, **faults.settings)
        embedded.append(0)
        jobs = Jobs(embedded.node.url)
        jobs.push("delayed")
        [delayed], [done], [dead] = jobs.pop(), jobs.pop("done"), jobs.pop("dead")
        catch_up(embedded.node)
        applied = embedded.query("SELECT last_frame FROM journal")
        with faults.during("wal", "wait"):
            embedded.append(1, 2)
            jobs.ok("POST", "push", {"items": [item | {"headers": HEADERS} for item in jobs.items("next")]})
            jobs.ack(delayed, "failed", retryAfterMs=HOUR_MS)
            jobs.ack(done)
            jobs.ack(dead, "dlq")
            [leased] = jobs.ok("GET", "pop/queue/jobs?consumerGroup=dead")["messages"]
            embedded.kill()
        assert embedded.query("SELECT last_frame FROM journal") == applied
        embedded.start(program=reader)
        jobs = Jobs(embedded.node.url)
        assert embedded.wire.values() == values(3) and jobs.pop() == []
        assert [(it["data"], it["headers"]) for it in jobs.pop("done", batch=10)] == [("next", HEADERS)]
        assert names(jobs.ok("GET", "dlq?queue=jobs")["messages"]) == ["delayed"]
        jobs.ack(leased)
    finally:
        embedded.kill()


@releases("BEFORE_LEASES")
def test_the_sla_check_says_what_it_lacks_beside_a_release_without_cluster_views(older, start_node, database):
    older, newer, _ = start_mesh(start_node, database, [older, None, None])
    older.configure(sla="99% within 1h")

    def ok_at_older():
        with Cli(older.url).running("check", "sla") as process:
            summary = process.communicate(timeout=TIMEOUT_S)[0].decode()
        return process.returncode == 0 and summary

    # The verdict is unknown until that release has counted the overdue messages, which it does every 2 to 30 s.
    assert "counts only its own deliveries" in eventually("OK at the older broker", ok_at_older)
    eventually("its name", lambda: "is missing: it runs an older release" in Cli(newer.url).run("check", "sla", code=3)[0])
    assert newer.stop() == 0


@releases("BEFORE_LEASES", "LAST_RELEASE")
def test_a_release_writes_the_same_partition(older, start_node, database):
    nodes = start_mesh(start_node, database, [older, None, None])
    # A push to 0.3 can lose every race until the others have finished, which has to be before it times out.
    assert all(compete_with_pushes(nodes, 1500))
    # The older broker may have lost all those races, and then no append has had to move behind one of its own.
    offsets = [push_for_offset(Jobs(node.url), f"turn-{turn}")[0] for turn, node in enumerate(nodes * 3)]
    assert offsets == list(range(offsets[0], offsets[0] + 9))
    assert any(node.metric("queen_store_moved_appends_total") for node in nodes[1:])


@releases("LAST_RELEASE")
@pytest.mark.parametrize("lease_mode", ["partition", "message"])
def test_a_release_serves_a_queue_that_has_a_home_among_the_others(older, start_node, database, lease_mode):
    nodes = start_mesh(start_node, database, [older, None, None])
    brokers = [Jobs(node.url) for node in nodes]
    brokers[0].configure(leaseMode=lease_mode)
    find_home(nodes[1:])
    pushed = [f"job-{number}" for number in range(900)]
    for at in range(0, 900, 30):
        brokers[at // 30 % 3].push(*pushed[at : at + 30], partition=str(at))
    with workers(nodes, 3) as done:
        eventually("all jobs", lambda: len(done) >= 900)
    assert sorted(name for name, _ in done) == sorted(pushed) and {at for _, at in done} == {0, 1, 2}


@releases("BEFORE_LEASES")
def test_a_release_without_cluster_views_is_named_in_them_and_keeps_its_links(older, start_node, database):
    older, newer, _ = start_mesh(start_node, database, [older, None, None])
    logged = len(newer.log)
    for path in LIVE, SLOW:
        view(newer, path, missing={"queen-1": "olderRelease"})
    output(Cli(newer.url), "status", "--cluster", code=1, says="queen-1 is missing: it runs an older release")
    assert "older release" in Cli(older.url).error("status", "--cluster")
    for node in older, newer:
        assert len(json.loads(output(Cli(node.url), "slow", "--cluster"))["brokers"]) == 3
    assert not [line for line in newer.log[logged:] if "is down" in line]


@releases("BEFORE_LEASES")
def test_a_release_without_leases_per_message_shares_cursors_until_they_are_on(older, store, tmp_path):
    nodes, enable = {}, ("PUT", "system/features", {"enable": ["shared-leases"]})

    def at(program):
        """On PostgreSQL both run side by side. On SQLite they take turns."""
        if program not in nodes:
            if nodes and not store:
                nodes.popitem()[1].kill()
            nodes[program] = HttpNode(tmp_path / str(len(nodes)), program, **store)
        return Jobs(nodes[program].url)

    try:
        at(older).configure(leaseTime=HOUR_S)
        at(older).push(*"abcdef")
        [first] = at(older).pop()
        assert "shared-leases" in at(None).configure(leaseMode="message").ignored
        assert at(None).pop() == []
        at(None).ack(first)
        [second] = at(None).await_pop()
        at(older).ack(second)
        third, fourth = at(older).await_pop(batch=2)
        assert at(older).pending() == at(None).pending() == 4
        if store:
            assert at(None).send(*enable).status == 409
            assert nodes.pop(older).stop() == 0
        jobs = at(None)
        eventually("the feature", lambda: jobs.send(*enable).status == 200)
        assert not jobs.configure(leaseMode="message").ignored
        assert names(jobs.await_pop()) == ["e"], "the older broker's lease lasts, and no longer holds the partition"
        jobs.ack(fourth)
        assert jobs.pending() == 3
        jobs.ack(third)
    finally:
        for node in nodes.values():
            node.kill()
            print("".join(node.log))
    environment = {"PORT": "0", "QUEEN_BIND_ADDR": "127.0.0.1", "QUEEN_DATA_DIR": tmp_path / "0", **store}
    refused = subprocess.run(older, env=environment, capture_output=True, text=True, timeout=TIMEOUT_S, check=False)
    assert refused.returncode == 2 and '"shared-leases"' in refused.stderr


@releases("BEFORE_LEASES")
def test_a_release_without_redrives_by_error_refuses_them(older, tmp_path, request):
    older = Broker(tmp_path, program=older)
    request.addfinalizer(older.kill)
    jobs = Jobs(older.url)
    jobs.push("a")
    jobs.ack(*jobs.await_pop(), "dlq")
    for error in {"error": "timeout"}, {"errorId": "0" * 32}:
        assert jobs.send("POST", "dlq/redrive", {"queue": jobs.queue} | error).status == 400
    assert "older release" in Cli(jobs.url).error("dlq", "redrive", jobs.queue, "--error", "timeout", "-y")
    assert Cli(jobs.url).json("dlq", "redrive", jobs.queue, "-y")["redriven"] == 1


@releases("LAST_RELEASE")
def test_leases_per_message_and_share_groups_go_on_after_an_upgrade_and_after_going_back(older, start_node, store):
    node = start_node(program=older, **store, **SWITCH)
    for program in None, older:
        work = Unfinished(node)
        member = Worker(work.holder.group).join()
        node.restart(program)
        member.wire = node.connect()
        assert (ok(member.beat()).assignment, member.member_epoch) == (None, 1)
        work.finish(node)
        assert work.holder.group.lag() == 0


@releases("LAST_RELEASE")
def test_a_target_on_replies_waits_for_its_store_feature(older, start_node, store):
    node, body = start_node(program=older, **store), {"queue": "calls", "options": {"sla": "99% replied within 20ms"}}
    node.restart(None)
    status, refusal = Caller(node.url, None).call("POST", "/api/v1/ephemeral/configure", body)
    assert status == 400 and "reply-sla" in refusal["error"]
    node.call("PUT", "system/features", {"enable": ["reply-sla"]})
    assert node.call("POST", "ephemeral/configure", body)["options"] == body["options"]


@releases("LAST_RELEASE")
def test_full_partitions_of_a_release_get_room_under_load_and_deliver_each_job_when_it_is_due(older, start_node, store):
    node, due, done, partitions = start_node(program=older, **store), {}, [], ["0", "1"]
    jobs = Parallel(node.url).create()
    for partition in partitions:
        jobs.push_many(BOUND + 10, partition)
        held, began = jobs.pop(route=f"pop/queue/{jobs.queue}/partition/{partition}", batch=BOUND), time.monotonic()
        delays_ms = [10_000 + 4 * job["data"] for job in held]
        jobs.ack_batch([ack_of(job, "failed", retryAfterMs=delay_ms) for job, delay_ms in zip(held, delays_ms, strict=True)])
        due |= {job["transactionId"]: (began + delay_ms / 1000) for job, delay_ms in zip(held, delays_ms, strict=True)}
    node.restart(None)
    jobs = Parallel(node.url)
    assert jobs.pop() == []

    def work(number):
        if number == 0:
            node.call("PUT", "system/features", {"enable": ["job-control"]})
        while len(done) < len(partitions) * (BOUND + 10):
            batch = jobs.pop(batch=50, wait="true", timeout=200)
            done.extend((job["transactionId"], time.monotonic()) for job in batch)
            if batch:
                jobs.ack_all(batch)

    at_once(4, work)
    assert len(dict(done)) == len(done) and jobs.pending() == 0
    assert not any(name in due for name, _ in done[:20]), "the healthy jobs come first"
    assert all(at >= due[name] for name, at in done[20:])


@releases("LAST_RELEASE")
def test_each_version_finishes_the_jobs_and_shared_records_of_the_other_in_one_cluster(older, start_node, database):
    old, new, _ = start_mesh(start_node, database, [older, None, None], **SWITCH)
    Unfinished(old).finish(new)
    Unfinished(new).finish(old)


@pytest.mark.parametrize("is_upgrade", [True, False], ids=["upgrade", "back"])
@releases("LAST_RELEASE")
def test_direct_writes_are_read_continued_and_reaped_by_the_other_version(older, direct_site, is_upgrade):  # noqa: F811
    first, second = [older, None][:: 1 if is_upgrade else -1]
    # A new store gets all features of the broker that makes it.
    assert direct_site.start(program=older, **QUICK_ORPHANS).stop() == 0
    writer = Writer(direct_site, direct_site.start(program=first, **QUICK_ORPHANS))
    writer.write_direct()
    assert writer.node.stop() == 0
    mover = direct_site.start(program=second, **QUICK_ORPHANS)
    mover.wait_for(phase="moving")
    for node in mover, direct_site.start(program=first, **QUICK_ORPHANS), mover:
        writer.node, writer.wire = node, node.connect()
        eventually("the other's writes", lambda: digests(writer.wire.values()) == digests(writer.values))
        writer.write_direct()
    direct_site.wait_until_settled()
    alter(writer.wire, TOPIC, "retention.ms", "1")
    eventually("an empty bucket", lambda: not direct_site.objects() and not direct_site.index())


@pytest.mark.parametrize("is_upgrade", [True, False], ids=["older client", "older broker"])
@releases("LAST_RELEASE")
def test_the_python_client_passes_its_tests_with_the_broker_of_the_other_version(older, tmp_path, is_upgrade):
    if is_upgrade:
        # The release's directory is named after its commit.
        archive = ["git", "-C", ROOT, "archive", Path(older).parent.name, "clients/python", "tests/python", "perf/lib"]
        subprocess.run(["tar", "-xC", tmp_path], input=subprocess.check_output(archive), check=True)
    source, broker = (tmp_path, os.environ["QUEEN_BIN"]) if is_upgrade else (ROOT, older)
    tests = [source / f"tests/python/clients/test_own_{name}.py" for name in ("calls", "queues", "workers")]
    command = [sys.executable, "-m", "pytest", "-q", "-p", "no:cacheprovider", *tests]
    subprocess.run(command, env=os.environ | {"QUEEN_BIN": broker}, check=True)


@pytest.mark.parametrize("is_upgrade", [True, False], ids=["older client", "older broker"])
@releases("LAST_RELEASE")
def test_the_rust_client_passes_its_tests_with_the_broker_of_the_other_version(older, is_upgrade):
    """Beside each broker is `client-tests`, the program of its tests/client."""
    own, other = [older, os.environ["QUEEN_BIN"]][:: 1 if is_upgrade else -1]
    command = [Path(own).with_name("client-tests"), "thin::", "message_leases::our_client"]
    # It counts the requests of a route that 0.4 does not have.
    skipped = ["--skip", "uneven_handlers_take_one_connection"]
    ended = subprocess.run(command + skipped, env=os.environ | {"QUEEN_BIN": other}, stdout=subprocess.PIPE, text=True, check=False)
    assert ended.returncode == 0 and all(f"test {name}" in ended.stdout for name in command[1:]), ended.stdout
