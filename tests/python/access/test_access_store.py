"""Users, rules and client quotas are kept in the store, reach every broker, and are never ignored."""

import asyncio
import contextlib
import os
import subprocess
import time
import uuid
from concurrent.futures import ThreadPoolExecutor

import pytest
import websockets
from backups import backed_up
from conftest import TIMEOUT_S, eventually, eventually_async, free_ports
from credentials import SECRET
from deployment import Deployment
from kafka_node import HttpNode
from kafka_wire import ok
from mesh_nodes import PATIENT
from outages import outage
from queen import Queen
from rembus_link import Link
from store_features import pooled  # noqa: F401
from users import OPERATOR_KEY, USERS, Caller, Operator

from perf.lib.harness.broker import mesh_settings

ACCESS = "/api/v1/access"
TENANT = str(uuid.UUID(int=7))
NO_KEY = {"QUEEN_USERS": "true"}
FULL = pytest.mark.full
# For what the database has little part in.
MOSTLY_SQLITE = pytest.mark.parametrize("store", ["sqlite", pytest.param("postgres", marks=FULL)], indirect=True)
MESSAGE = {"queue": "q", "messages": [{"payload": 1}]}


class UserDeployment(Deployment):
    """Brokers without a mesh. With SQLite they share the data directory, so only one runs at a time."""

    def __init__(self, tmp_path, settings):
        super().__init__(HttpNode, tmp_path, settings.get("DATABASE_URL"), **settings)
        self.data_dir = tmp_path / "data"

    def next_data_dir(self):
        return self.directory / f"data-{len(self.nodes)}" if self.database else self.data_dir

    def start(self, users=USERS, **settings):
        """The node's `admin` is an operator."""
        node = super().start(**users | settings)
        node.admin = Operator(node.url)
        return node

    def refusal(self, users):
        """The exit status and the log of a boot that fails."""
        environment = {"PORT": "0", "QUEEN_BIND_ADDR": "127.0.0.1", "QUEEN_DATA_DIR": self.data_dir, **self.settings, **users}
        ended = subprocess.run(
            os.environ["QUEEN_BIN"], env=environment, capture_output=True, text=True, timeout=TIMEOUT_S, check=False
        )
        assert "listening on" not in ended.stderr and "panicked" not in ended.stderr, ended.stderr
        return ended.returncode, ended.stderr


class UnreadyNode(HttpNode):
    """A broker that starts without its database."""

    def _is_healthy(self):
        return True


@pytest.fixture
def site(tmp_path, store):
    with UserDeployment(tmp_path, store) as site:
        yield site


@pytest.fixture
def cluster(tmp_path, database):
    with UserDeployment(tmp_path, {"DATABASE_URL": database}) as site:
        yield site


def status_at(node, user):
    """Whether a broker knows a user's key: 200 or 401."""
    return Caller(node.url, user.key).call("GET", "/auth/me")[0]


def everything(admin):
    return [admin.ok("GET", f"{ACCESS}/{kind}") for kind in ("users", "rules", "quotas")]


def user_names(node):
    return [user["name"] for user in node.admin.ok("GET", f"{ACCESS}/users")["users"]]


def rules(numbers, user="many"):
    return {"rules": [{"principal": f"User:{user}", "operation": "read", "name": f"queue-{n}"} for n in numbers]}


def rule_count(node):
    return node.admin.ok("GET", f"{ACCESS}/rules?limit=1")["total"]


def test_everything_outlives_a_crash_and_is_in_force_from_the_first_request(site):
    node = site.start(QUEEN_TENANCY_HEADER="true")
    admins, users = [node.admin, Operator(node.url, TENANT)], []
    for admin in admins:
        users += [admin.add_user("ann", password="pencil", subjects=[f"CN={admin.tenant}"]), admin.add_user("gone")]
        admin.remove_user("gone")
        admin.deny("ann", "write", "naïve \0 ☃")
        admin.allow("gone", "read", "orders")
        admin.remove_rules("gone")
        admin.set_quota("ann", producerByteRate=1000)
    node.admin.ok("POST", f"{ACCESS}/rules", rules(range(1100)))
    before = [everything(admin) for admin in admins]
    node.restart()
    assert [status_at(node, user) for user in users] == [200, 401, 200, 401]
    assert [everything(admin) for admin in admins] == before and rule_count(node) == 1101


def test_a_change_at_any_broker_reaches_the_others_without_a_mesh(cluster, time_factor):
    nodes = [cluster.start() for _ in range(3)]

    def reaches_all(user, status):
        since = time.monotonic()
        eventually(f"{status} everywhere", lambda: all(status_at(node, user) == status for node in nodes))
        assert time.monotonic() - since < 2 * time_factor

    ann = nodes[0].admin.add_user("ann")
    reaches_all(ann, 200)
    nodes[1].admin.remove_user("ann")
    assert {status_at(nodes[1], ann) for _ in range(10)} == {401}, "on every shard, once it is answered"
    reaches_all(ann, 401)


def test_edits_at_two_brokers_at_once_are_made_one_after_the_other(cluster):
    nodes = [cluster.start() for _ in range(2)]

    def at_once(count, route, body):
        with ThreadPoolExecutor(count) as pool:
            return list(pool.map(lambda n: nodes[n % 2].admin.call("POST", f"{ACCESS}/{route}", body(n)), range(count)))

    added = at_once(8, "users", lambda _: {"name": "ann"})
    assert sorted(status for status, _ in added) == [201] + [409] * 7
    keys = at_once(20, "users/ann/keys", lambda _: {})
    assert sorted(status for status, _ in keys) == [201] * 15 + [429] * 5, "a user may have 16"
    assert {status for status, _ in at_once(6, "rules", lambda n: rules(range(n * 300, n * 300 + 400)))} <= {200, 201}
    for node in nodes:
        eventually("all rules", lambda node=node: rule_count(node) == 1900)
        assert {status_at(node, Caller(None, body["apiKey"])) for status, body in added + keys if status == 201} == {200}


def test_a_change_is_read_without_the_rows_before_it(cluster):
    writer, reader = cluster.start(), cluster.start()
    writer.admin.deny("ann", "write", "orders")
    eventually("the rule", lambda: rule_count(reader) == 1)
    cluster.sql("UPDATE @access_entry SET change = 'would fail if it were read'")
    ann = writer.admin.add_user("ann")
    eventually("the user", lambda: status_at(reader, ann) == 200)


def test_in_an_outage_the_last_table_holds_and_a_new_broker_waits_for_its_first(cluster):
    node = cluster.start()
    ann = node.admin.add_user("ann", roles=["read-write"])
    with outage(cluster.database):
        status, refusal = node.admin.call("DELETE", f"{ACCESS}/users/ann")
        assert (status, refusal["code"]) == (503, "store_unavailable") and "Nothing was changed" in refusal["error"]
        late, lacking = cluster.start(kind=UnreadyNode), cluster.start({}, kind=UnreadyNode)
        ann.ok("POST", "/api/v1/ephemeral/push", MESSAGE)
        assert status_at(late, ann) == 503
        assert [broker.admin.call("GET", "/readyz")[0] for broker in (node, late)] == [200, 503]
        assert late.admin.call("POST", f"{ACCESS}/users", {"name": "ann"})[0] == 503
    eventually("the users", lambda: status_at(late, ann) == 200)
    lacking.logged("refusing all clients")
    eventually("an edit", lambda: node.admin.call("DELETE", f"{ACCESS}/users/ann")[0] == 200)
    eventually("the removal", lambda: status_at(late, ann) == 401)


@pytest.mark.parametrize("later", [pytest.param([], marks=FULL), ["cy"], ["cy", "di"]], ids=["behind", "level", "ahead"])
def test_a_broker_notices_a_restore_wherever_the_version_is_by_then(cluster, later):
    writer, reader = cluster.start(), cluster.start()
    writer.admin.add_user("ann")
    cluster.sql("CREATE TABLE head AS TABLE @access_head; CREATE TABLE entry AS TABLE @access_entry")
    lost = writer.admin.add_user("bob")
    eventually("bob", lambda: status_at(reader, lost) == 200)
    with reader.frozen():
        cluster.sql("""DELETE FROM @access_head; DELETE FROM @access_entry;
            INSERT INTO @access_head TABLE head; INSERT INTO @access_entry TABLE entry""")
        for name in later:
            writer.admin.add_user(name)
    for node in reader, writer:
        eventually("the restored users", lambda node=node: user_names(node) == ["ann", *later])


@pytest.mark.parametrize("later", [[], ["bob", "cy"]], ids=["behind", "ahead"])
def test_a_broker_warns_of_a_user_whose_removal_the_store_has_lost(cluster, later):
    writer, reader = cluster.start(), cluster.start()
    ann = writer.admin.add_user("ann")
    eventually("ann", lambda: status_at(reader, ann) == 200)
    cluster.sql("CREATE TABLE head AS TABLE @access_head; CREATE TABLE entry AS TABLE @access_entry")
    writer.admin.remove_user("ann")
    eventually("the removal", lambda: status_at(reader, ann) == 401)
    with reader.frozen():
        cluster.sql("""DELETE FROM @access_head; DELETE FROM @access_entry;
            INSERT INTO @access_head TABLE head; INSERT INTO @access_entry TABLE entry""")
        for name in later:
            writer.admin.add_user(name)
    for node in reader, writer:
        [warning] = node.logged("has lost changes")
        assert "WARN" in warning and '"ann"' in warning


def test_a_user_is_removed_between_the_steps_of_another_tenants_edit(cluster):
    node = cluster.start(QUEEN_TENANCY_HEADER="true")
    other, is_open = Operator(node.url, TENANT), "SELECT count(*) FROM @access_head WHERE is_open"
    node.admin.add_user("ann")
    other.ok("POST", f"{ACCESS}/rules", rules(range(5000)))
    # Each step takes half a second while ann exists, and the log says what was open when she went.
    cluster.sql(f"""CREATE TABLE @log (open int8);
        CREATE FUNCTION slow() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
            IF NEW.tenant <> '{TENANT}' THEN INSERT INTO @log {is_open}; END IF;
            PERFORM pg_sleep(0.5) WHERE NOT EXISTS (TABLE @log);
            RETURN NEW; END $$;
        CREATE TRIGGER slow BEFORE UPDATE ON @access_head FOR EACH ROW EXECUTE FUNCTION slow()""")
    with ThreadPoolExecutor() as pool:
        removed = pool.submit(other.remove_rules, "many")
        eventually("the first step", lambda: cluster.sql(is_open) == "1")
        node.admin.remove_user("ann")
        assert (cluster.sql("TABLE @log"), len(removed.result())) == ("1", 5000)
    assert other.ok("GET", f"{ACCESS}/rules")["total"] == 0


def test_the_empty_tables_of_a_dump_that_is_being_restored_do_not_count(cluster):
    node = cluster.start()
    ann = node.admin.add_user("ann")
    cluster.sql("""CREATE TABLE head AS TABLE @access_head;
        ALTER TABLE @access_head DROP CONSTRAINT access_head_pkey; DELETE FROM @access_head""")
    node.logged("missing or incomplete")
    assert status_at(node, ann) == 200
    cluster.sql("INSERT INTO @access_head TABLE head; ALTER TABLE @access_head ADD PRIMARY KEY (tenant)")
    eventually("an edit", lambda: node.admin.call("DELETE", f"{ACCESS}/users/ann")[0] == 200)


def test_old_removals_are_dropped_and_a_broker_that_has_missed_one_catches_up(site):
    writer = site.start()
    ann = writer.admin.add_user("ann")
    reader = site.database and site.start()
    with reader.frozen() if reader else contextlib.nullcontext():
        writer.admin.add_user("bob")
        writer.admin.remove_user("ann")
        writer.admin.add_user("cy")
        writer.admin.remove_user("cy")
        # As if that many changes had been made since. The next ones are 50,000 versions after ann's and cy's removals.
        site.sql("UPDATE @access_head SET version = 50001")
        writer.admin.ok("POST", f"{ACCESS}/rules", rules(range(2)))
        assert site.sql("SELECT count(*) FROM @access_entry WHERE is_removal") == "1"
        writer.admin.ok("POST", f"{ACCESS}/rules", rules([2]))
        writer.admin.add_user("cy")
        assert site.sql("SELECT count(*) FROM @access_entry") == "5"
    eventually("the removal", lambda: status_at(reader or writer, ann) == 401)
    eventually("the others", lambda: user_names(reader or writer) == ["bob", "cy"])
    assert "has lost changes" not in "".join((reader or writer).log)


@pytest.mark.parametrize(("damage", "cause"), [
    ("UPDATE @access_entry SET change = '{' WHERE version = 1", "version 1 cannot be decoded"),
    ("UPDATE @access_entry SET change = replace(change, 'deny', 'allow')", "missing or was changed"),
    ("DELETE FROM @access_entry WHERE version = 1", "missing or was changed"),
], ids=["garbled", "changed", "missing"])
@MOSTLY_SQLITE
def test_a_damaged_rule_stops_the_boot_until_an_operator_accepts_the_loss(site, damage, cause):
    node = site.start()
    node.admin.deny("ann", "write", "orders")
    ann = node.admin.add_user("ann")
    node.stop()
    site.sql(damage)
    status, log = site.refusal(USERS)
    assert status == 1 and cause in log and "set the tenant's checksum in access_head to null" in log
    site.sql("DELETE FROM @access_entry WHERE version = 1")
    site.sql("UPDATE @access_head SET checksum = NULL")
    node.restart()
    node.admin.add_user("bob")
    assert (status_at(node, ann), site.sql("SELECT count(checksum) FROM @access_head")) == (200, "1")


def test_damage_leaves_a_running_broker_its_table_and_other_tenants_their_changes(cluster):
    writer, reader = (cluster.start(QUEEN_TENANCY_HEADER="true") for _ in range(2))
    ann = writer.admin.add_user("ann")
    eventually("ann", lambda: status_at(reader, ann) == 200)
    with reader.frozen():
        writer.admin.deny("ann", "write", "orders")
        cluster.sql("UPDATE @access_entry SET change = '{' WHERE version = 2")
    reader.logged("the row of version 2 cannot be decoded")
    eventually("the health to say so", lambda: "damaged" in str(reader.get("/health").get("degraded")))
    status, refusal = reader.admin.call("POST", f"{ACCESS}/users", {"name": "bob"})
    assert status == 503 and "damaged" in refusal["error"]
    other = Operator(writer.url, TENANT).add_user("other")
    eventually("the other tenant", lambda: status_at(reader, other) == 200)
    assert status_at(reader, ann) == 200
    cluster.sql("DELETE FROM @access_entry WHERE version = 2; UPDATE @access_head SET checksum = NULL")
    eventually("a healthy broker", lambda: reader.get("/health")["status"] == "healthy")
    reader.admin.add_user("bob")


@FULL
def test_a_large_edit_that_was_given_up_holds_others_back_only_for_a_while(site):
    node = site.start()
    node.admin.add_user("ann")
    site.sql("UPDATE @access_head SET is_open = true")
    since = time.monotonic()
    node.admin.add_user("bob")
    assert time.monotonic() - since >= 5 and site.sql("SELECT count(*) FROM @access_head WHERE is_open") == "0"


@pytest.mark.parametrize("settings", [
    {}, {"QUEEN_ENCRYPTION_KEY": "ab" * 32, "QUEEN_ENCRYPTION_REQUIRED": "true"},
], ids=["plain", "encrypted"])
async def test_a_producer_may_repeat_the_options_that_a_queue_has(site, settings):
    node = site.start(**settings)
    ann, bob = node.admin.add_user("ann"), node.admin.add_user("bob")
    node.admin.allow("ann", "create", "*")
    async with Queen({"url": node.url, "bearer_token": ann.key}) as client:
        answers = await asyncio.gather(*(client.queue("a.b").create() for _ in range(4)))
        assert all(answer.get("configured") for answer in answers), answers
    same = {"queue": "a.b", "options": {"retryLimit": 3}}
    calls = (ann, {}), (bob, {}), (ann, {"options": {"retryLimit": 4}}), (ann, {"task": "t"})
    assert [user.call("POST", "/api/v1/configure", same | more)[0] for user, more in calls] == [200, 403, 403, 403]

    target, same = "/api/v1/ephemeral/configure", {"queue": "e", "options": {"maxLength": 5, "ttlSeconds": 9}}
    assert ann.call("POST", target, same)[0] == 403
    assert node.admin.call("POST", target, same) == ann.call("POST", target, same)
    for user, options in (bob, same["options"]), (ann, {"maxLength": 5}), (ann, {"maxLength": 5, "ttlSeconds": 1}):
        assert user.call("POST", target, same | {"options": options})[0] == 403


def test_configure_shows_no_details_to_a_creator_and_lets_no_writer_hide_partitions(site):
    node = site.start()
    creator, writer = node.admin.add_user("creator"), node.admin.add_user("writer")
    node.admin.allow("creator", "create", "q")
    node.admin.allow("writer", "write", "q")
    node.admin.ok("POST", "/api/v1/push", {"items": [{"queue": "q", "partition": "eu", "payload": 1}]})
    stored = writer.ok("POST", "/api/v1/configure", {"queue": "q", "options": {"kafkaPartitions": "numbered"}})
    repeated = creator.ok("POST", "/api/v1/configure", {"queue": "q"})
    assert (stored["options"]["kafkaPartitions"], repeated["options"]) == ("ranked", {})


def test_an_edit_needs_the_store_feature_and_names_the_remedy(site):
    node = site.start(QUEEN_STORE_FEATURES="none")
    status, refusal = node.admin.call("POST", f"{ACCESS}/users", {"name": "ann"})
    assert status == 409 and "store feature access" in refusal["error"] and '{"enable":["access"]}' in refusal["error"]
    node.admin.ok("PUT", "/api/v1/system/features", {"enable": ["access"]})
    assert status_at(node, node.admin.add_user("ann")) == 200
    assert node.admin.call("PUT", "/api/v1/system/features", {"disable": ["access"]})[0] == 400


@MOSTLY_SQLITE
def test_the_boot_needs_a_key_a_jwt_or_a_stored_operator(site):
    node = site.start()
    node.admin.add_user("reader", roles=["read-write"])
    node.admin.add_user("locked-out", roles=["admin"], apiKey=False)
    node.stop()
    status, log = site.refusal(NO_KEY)
    assert status == 2 and "QUEEN_USERS needs an operator" in log and "QUEEN_OPERATOR_KEY" in log
    site.start(NO_KEY, JWT_ENABLED="true", JWT_SECRET=SECRET).stop()
    node.restart()
    root = node.admin.add_user("root", roles=["admin"])
    node.stop()
    node = site.start(NO_KEY)
    Caller(node.url, root.key).ok("POST", f"{ACCESS}/users", {"name": "next"})


@pytest.mark.parametrize(("add", "remove"), [
    (lambda admin: admin.add_user("ann"), lambda admin: admin.remove_user("ann")),
    (lambda admin: admin.deny("ann", "all", "*"), lambda admin: admin.remove_rules("ann")),
    (lambda admin: admin.set_quota("ann", producerByteRate=1), lambda admin: admin.set_quota("ann")),
], ids=["user", "rule", "quota"])
@MOSTLY_SQLITE
def test_a_broker_without_users_starts_only_once_the_store_has_none(site, add, remove):
    node = site.start(QUEEN_TENANCY_HEADER="true")
    admin = Operator(node.url, TENANT)
    add(admin)
    node.stop()
    status, log = site.refusal({})
    assert status == 2 and "set QUEEN_USERS=true" in log
    node.restart()
    remove(admin)
    node.stop()
    Caller(site.start({}).url, None).ok("POST", "/api/v1/ephemeral/push", MESSAGE)


def test_a_broker_without_users_that_starts_in_an_outage_delivers_nothing_while_the_store_has_any(cluster):
    admin = cluster.start().admin
    admin.add_user("ann")
    admin.ok("POST", "/api/v1/push", {"items": [{"queue": "private", "payload": 1}]})
    with outage(cluster.database):
        anybody = Caller(cluster.start({}, kind=UnreadyNode).url, None)

    def is_refused_for_good():
        status, answer = anybody.call("GET", "/api/v1/pop/queue/private")
        assert status == 503, answer
        return answer["code"] == "auth_unavailable"

    eventually("the refusal", is_refused_for_good)
    eventually("the removal", lambda: admin.call("DELETE", f"{ACCESS}/users/ann")[0] == 200)
    eventually("the message", lambda: anybody.call("GET", "/api/v1/pop/queue/private")[0] == 200)


def test_a_broker_that_has_seen_users_stays_closed_if_it_starts_without_the_setting_in_an_outage(cluster):
    other, node = cluster.start(), cluster.start()
    node.admin.add_user("ann")

    def restart_in_outage():
        node.stop()
        with outage(cluster.database):
            restarted = cluster.enter_context(UnreadyNode(node.data_dir, DATABASE_URL=cluster.database))
            anybody = Caller(restarted.url, None)
            # Long enough for its first look at the store.
            statuses = {anybody.call("POST", "/api/v1/ephemeral/push", MESSAGE)[0] for _ in range(15) if not time.sleep(0.1)}
        return restarted, anybody, statuses

    node, anybody, statuses = restart_in_outage()
    assert statuses == {503}
    eventually("the removal", lambda: other.admin.call("DELETE", f"{ACCESS}/users/ann")[0] == 200)
    eventually("service", lambda: anybody.call("POST", "/api/v1/ephemeral/push", MESSAGE)[0] == 201)
    eventually("the note", lambda: not (node.data_dir / "store-has-users").exists())
    assert restart_in_outage()[2] == {201}


async def test_a_running_broker_without_users_refuses_all_clients_while_the_store_has_any(cluster, start_node):
    admin, node = cluster.start().admin, start_node(**cluster.settings)
    anybody, wire, link = Caller(node.url, None), node.connect(), await Link.open(node, "early")
    ok(wire.create("kept", 1))
    with ThreadPoolExecutor() as pool:
        targets = ["ephemeral/pop?queue=q&wait=true&timeout=80000", "pop/queue/kept?wait=true&timeout=80000"]
        pops = [pool.submit(anybody.call, "GET", f"/api/v1/{target}") for target in targets]
        await eventually_async("both pops", lambda: node.parked() == 2)
        admin.add_user("ann")
        assert all(pop.result(TIMEOUT_S)[0] in (200, 204) for pop in pops)
    status, refusal = anybody.call("POST", "/api/v1/ephemeral/push", MESSAGE)
    assert status == 503 and "QUEEN_USERS" in refusal["error"]
    status, readiness = anybody.call("GET", "/readyz")
    assert status == 503 and "QUEEN_USERS" in readiness["degraded"][0]
    assert anybody.call("GET", "/livez")[0] == 200
    node.logged("refusing all clients")
    for connect in lambda: wire, node.connect:
        with pytest.raises(ConnectionError):
            connect().create("refused", 1)
    with pytest.raises(websockets.ConnectionClosed):
        await link.receive()
    with pytest.raises(websockets.InvalidHandshake, match="503"):
        await Link.open(node, "late")

    admin.remove_user("ann")
    await eventually_async("readiness", lambda: anybody.call("GET", "/readyz")[0] == 200)
    anybody.ok("POST", "/api/v1/ephemeral/push", MESSAGE)
    ok(node.connect().create("served", 1))
    await (await Link.open(node, "again")).socket.close()


def test_no_secret_is_in_the_store_a_backup_the_log_or_the_audit_file(site, tmp_path):
    node = site.start(QUEEN_AUDIT_LOG=str(tmp_path / "audit"), LOG_LEVEL="trace")
    passwords = ["the-first-password", "the-second-password", "a-password-that-is-refused"]
    ann = node.admin.add_user("marker-of-ann", password=passwords[0])
    node.admin.ok("PUT", f"{ACCESS}/users/marker-of-ann", {"password": passwords[1]})
    assert node.admin.call("POST", f"{ACCESS}/users", {"name": "marker-of-ann", "password": passwords[2]})[0] == 409
    second_key = node.admin.ok("POST", f"{ACCESS}/users/marker-of-ann/keys", {})["apiKey"]
    assert status_at(node, ann) == 200
    if site.database:
        subprocess.run(["pg_dump", site.database, "-f", tmp_path / "backup"], check=True, timeout=TIMEOUT_S)
    else:
        backed_up(site.data_dir, tmp_path / "backup")
    node.stop()
    (tmp_path / "log").write_text("".join(node.log))
    # The end of an API key is its secret.
    secrets = [*passwords, OPERATOR_KEY, ann.key[-32:], second_key[-32:]]
    with_name = set()
    for path in filter(lambda path: path.is_file(), tmp_path.rglob("*")):
        content = path.read_bytes()
        assert not [secret for secret in secrets if secret.encode() in content], path
        with_name |= {path.relative_to(tmp_path).parts[0]} if b"marker-of-ann" in content else set()
    assert with_name >= {"audit", "backup"} | (set() if site.database else {"data"}), "the search would find a secret"


def test_a_restore_brings_back_the_users_of_the_backup(tmp_path):
    with UserDeployment(tmp_path, {}) as site:
        node = site.start()
        ann = node.admin.add_user("ann")
        backed_up(site.data_dir, tmp_path / "backup")
        bob = node.admin.add_user("bob")
        node.stop()
        command = [os.environ["QUEEN_BIN"], "restore", tmp_path / "backup", "--yes"]
        subprocess.run(command, env={"QUEEN_DATA_DIR": site.data_dir}, check=True, timeout=TIMEOUT_S)
        node.restart()
        assert [status_at(node, user) for user in (ann, bob)] == [200, 401]


def test_users_are_kept_through_a_pooler(cluster, pooled):  # noqa: F811
    direct, behind = cluster.start(), cluster.start(DATABASE_URL=pooled)
    ann = behind.admin.add_user("ann")
    direct.admin.remove_user("ann")
    eventually("the removal", lambda: status_at(behind, ann) == 401)


def test_a_mesh_without_postgres_says_that_its_brokers_share_no_users(tmp_path):
    [own, peer] = free_ports(2)
    mesh = {"QUEEN_MESH_PEERS": f"127.0.0.1:{peer}", "QUEEN_MESH_PORT": str(own), "QUEEN_MESH_BIND_ADDR": "127.0.0.1"}
    with UserDeployment(tmp_path, mesh) as site:
        node = site.start(QUEEN_TENANCY_HEADER="true")
        node.logged("each broker has its own users and rules")
        assert not [line for line in node.log if "anyone who reaches the port can act for any tenant" in line]


def test_a_member_without_users_holds_and_gets_no_message_while_another_has_a_user(tmp_path):
    with UserDeployment(tmp_path, PATIENT) as site:
        for name, mesh in zip("abc", mesh_settings("abc", lists_itself=True), strict=True):
            site.data_dir = tmp_path / name
            site.start({} if name == "c" else USERS, **mesh)
        first, _, lacking = site.nodes

        def until_members(count):
            eventually("the members", lambda: all(
                len(node.admin.ok("GET", "/status")["mesh"]["members"]) == count for node in site.nodes
            ))

        def pop(node, number):
            return node.admin.call("GET", f"/api/v1/ephemeral/pop?queue=q{number}&autoAck=true")

        until_members(3)
        for number in range(24):
            body = MESSAGE | {"queue": f"q{number}"}
            eventually("a push", lambda body=body: first.admin.call("POST", "/api/v1/ephemeral/push", body)[0] == 201)
        first.admin.add_user("ann")
        until_members(2)
        lacking.logged("restart this one with QUEEN_USERS=true")
        assert {pop(lacking, number)[0] for number in range(24)} == {503}
        assert lacking.admin.call("GET", "/readyz")[0] == 503
        for number in range(24):
            eventually("the message", lambda number=number: pop(first, number)[1].get("messages"))
        for node in first, lacking:
            node.restart()
        until_members(2)
        eventually("the refusal", lambda: "QUEEN_USERS" in str(pop(lacking, 0)))
        first.admin.remove_user("ann")
        until_members(3)
        eventually("service", lambda: pop(lacking, 0)[0] == 200)


@FULL
def test_a_tenant_with_10_000_users_and_100_000_rules_is_loaded_followed_and_emptied(site):
    node = site.start()
    node.admin.add_user("first", password="pencil", apiKey=False)
    # A request for each user would take minutes.
    entry = "sha256(n::text::bytea)" if site.database else "randomblob(32)"
    site.sql(f"""WITH RECURSIVE numbers(n) AS (SELECT 2 UNION ALL SELECT n + 1 FROM numbers WHERE n < 9999)
        INSERT INTO @access_entry SELECT tenant, n, {entry}, false, replace(change, '"first"', '"user-' || n || '"')
        FROM numbers, @access_entry""")
    site.sql("UPDATE @access_head SET version = 9999, checksum = NULL")
    last = node.admin.add_user("last")
    for first in range(0, 100_000, 10_000):
        node.admin.ok("POST", f"{ACCESS}/rules", rules(range(first, first + 10_000)))
    node.restart()
    other = site.start() if site.database else node
    assert (rule_count(other), status_at(other, last)) == (100_000, 200)
    node.admin.remove_rules("many")
    eventually("no rules", lambda: rule_count(other) == 0)
    assert site.sql("SELECT count(*) FROM @access_entry") == "60000", "the users, and the removals that are kept"
