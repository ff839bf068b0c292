"""The command line and the variables of `queen-kafka`, and what a broker makes of them. No Queen runs here."""

import json
import os
import re
import socket
import subprocess

import pytest
from conftest import TIMEOUT_S
from credentials import certify
from kafka_facade import facade_program
from kafka_wire import metadata_request

ADVERTISED = {"QUEEN_KAFKA_ADVERTISED_ADDR": "kafka.example:9092"}
CLUSTER = {"QUEEN_KAFKA_NODE_ID": "1", "QUEEN_TOKEN": "a-token"}
MARKER = "s3cr3tM4rker"

# The default of each variable as `--check-config` prints it, values that it takes, and values that it refuses.
VARIABLES = {
    "QUEEN_URL": (None, ["http://[::1]:1", "https://proxy.example/queen"], ["queen:6632", "ftp://a", "http://a:65536"]),
    "QUEEN_TOKEN": (None, [], ["Bearer abc", "é"]),
    "QUEEN_KAFKA_ADDR": ("0.0.0.0:9092", ["127.0.0.1:1", "[::]:9093"], ["9092", "127.0.0.1:70000", "::1:9092"]),
    "QUEEN_KAFKA_DEFAULT_PARTITIONS": ("1024", ["1", "100000"], ["0", "100001", "many"]),
    "QUEEN_KAFKA_MAX_CONNECTIONS": ("4096", ["16", "1000000"], ["15", "1000001"]),
    "QUEEN_KAFKA_TLS_CERT": (None, [], ["without-a-key.pem"]),
    "QUEEN_KAFKA_TLS_KEY": (None, [], ["without-a-certificate.pem"]),
    "QUEEN_KAFKA_SASL": (None, ["plain"], ["true", "gssapi"]),
    "QUEEN_KAFKA_FORWARD_SNI_HOST": ("false", ["false"], ["true", "perhaps"]),
    "QUEEN_KAFKA_GROUP_JOIN_DELAY_MS": ("3000", ["0", "3600000"], ["-1", "3600001"]),
    "QUEEN_KAFKA_GROUP_MIN_SESSION_TIMEOUT_MS": ("6000", ["1", "300000"], ["0", "300001"]),
    "QUEEN_KAFKA_GROUP_MAX_SESSION_TIMEOUT_MS": ("300000", ["6000", "3600000"], ["5999", "3600001"]),
    "QUEEN_KAFKA_TXN_MAX_BYTES": ("8388608", ["1", "134217728"], ["0", "8 megs", "134217729"]),
    "QUEEN_KAFKA_TXN_MAX_RECORDS": ("50000", ["1"], ["0", "-1"]),
    "QUEEN_KAFKA_TXN_MAX_STAGED_BYTES": ("134217728", ["8388608"], ["8388607", "1.5"]),
    "QUEEN_KAFKA_TXN_MAX_OPEN": ("1024", ["1"], ["0"]),
    "QUEEN_KAFKA_TXN_MAX_TIMEOUT_MS": ("900000", ["1", "3600000"], ["0"]),
    "QUEEN_KAFKA_NODE_ID": (None, [], ["0", "65", "1"]),
    "QUEEN_KAFKA_CLUSTER": (None, [], ["without-a-node-id"]),
    "QUEEN_KAFKA_CLUSTER_HEARTBEAT_MS": ("2000", ["500", "30000"], []),
    "QUEEN_KAFKA_CLUSTER_TTL_MS": ("10000", ["3000", "120000"], []),
    "LOG_LEVEL": ("info", ["debug", "off", "warn,queen_data=debug", "info,[call{id=1}]=trace"], ["loud", "queen=loud"]),
    "RUST_LOG": (None, ["debug", "queen[call]=debug"], ["a=b=c"]),
    "QUEEN_LOG_JSON": ("false", ["true"], []),
    "QUEEN_DATA_CPUS": (None, [], ["2-1", "8000"]),
}


def run(*arguments, program=None, **settings):
    """Runs a command that ends by itself. Returns its exit code and all of its output."""
    ended = subprocess.run(
        [program or facade_program(), *arguments], env=settings, timeout=TIMEOUT_S, text=True, check=False,
        stdout=subprocess.PIPE, stderr=subprocess.STDOUT,
    )
    return ended.returncode, ended.stdout


def effective(program=None, **settings):
    status, output = run("--check-config", program=program, **ADVERTISED | settings)
    assert status == 0, output
    return dict(re.findall(r"(?m)^(\w+)=(.*)$", output))


def refusal(program=None, **settings):
    status, output = run("--check-config", program=program, **ADVERTISED | settings)
    assert status == 2, output
    return output


@pytest.fixture
def away():
    """The URL of a Queen that is not there: a port that this test holds, and on which nothing listens."""
    with socket.socket() as held:
        held.bind(("127.0.0.1", 0))
        yield f"http://127.0.0.1:{held.getsockname()[1]}"


@pytest.fixture
def tls(tmp_path):
    certify(tmp_path)
    return {"QUEEN_KAFKA_TLS_CERT": tmp_path / "broker.pem", "QUEEN_KAFKA_TLS_KEY": tmp_path / "key.pem"}


@pytest.mark.parametrize("blank", [None, "", " \t"])
def test_a_variable_that_is_unset_or_blank_has_its_default(blank):
    found = effective(**({} if blank is None else dict.fromkeys(VARIABLES, blank)))
    assert {name: found.get(name) for name in VARIABLES} == {name: row[0] for name, row in VARIABLES.items()}


@pytest.mark.parametrize("name", VARIABLES)
def test_a_variable_takes_its_range_and_is_named_when_it_is_wrong(name):
    _, taken, refused = VARIABLES[name]
    for value in taken:
        assert effective(**{name: value})[name] == value
    for value in refused:
        assert name in refusal(**{name: value}), value


def test_values_are_brought_into_their_usual_form():
    found = effective(QUEEN_URL=" http://queen:6632/\n", QUEEN_KAFKA_SASL="PLAIN", QUEEN_KAFKA_ADDR="localhost:1")
    assert found["QUEEN_URL"] == "http://queen:6632"
    assert (found["QUEEN_KAFKA_SASL"], found["QUEEN_KAFKA_ADDR"]) == ("plain", "127.0.0.1:1")
    assert {effective(QUEEN_LOG_JSON=value)["QUEEN_LOG_JSON"] for value in ("1", "yes", "perhaps")} == {"false"}


@pytest.mark.parametrize(("value", "hint"), [
    ("", "QUEEN_KAFKA_ADDR is another thing"),
    ("0.0.0.0:9092", "belongs in QUEEN_KAFKA_ADDR"),
    ("[::]:9092", "belongs in QUEEN_KAFKA_ADDR"),
    ("host", "port is missing"),
    (":9092", "host is missing"),
    ("host:0", "1 to 65535"),
    ("host:70000", "1 to 65535"),
    ("::1:9092", "brackets, as in [::1]:9092"),
])
def test_an_advertised_address_that_clients_cannot_dial_is_explained(value, hint):
    output = refusal(QUEEN_KAFKA_ADVERTISED_ADDR=value)
    assert "QUEEN_KAFKA_ADVERTISED_ADDR" in output and hint in output


def test_a_cluster_needs_a_token_and_a_plain_name_but_no_database():
    assert "QUEEN_TOKEN" in refusal(QUEEN_KAFKA_NODE_ID="1")
    found = effective(**CLUSTER | {"QUEEN_KAFKA_NODE_ID": "64"}, QUEEN_KAFKA_CLUSTER="a._-" * 16)
    assert (found["QUEEN_KAFKA_NODE_ID"], found["QUEEN_KAFKA_CLUSTER"]) == ("64", "a._-" * 16)
    for name in "a b", "a:b", "a" * 65:
        assert "QUEEN_KAFKA_CLUSTER" in refusal(**CLUSTER, QUEEN_KAFKA_CLUSTER=name)


@pytest.mark.parametrize(("name", "values"), [
    ("QUEEN_KAFKA_CLUSTER_HEARTBEAT_MS", ["499", "3334", "30001", "often"]),
    ("QUEEN_KAFKA_CLUSTER_TTL_MS", ["2999", "5999", "120001"]),
])
def test_the_timing_of_a_cluster_only_has_to_be_right_with_a_node_id(name, values):
    for value in values:
        assert name in refusal(**CLUSTER, **{name: value})
        status, output = run("--check-config", **ADVERTISED, **{name: value})
        assert status == 0 and f'{name}="{value}" has no effect without QUEEN_KAFKA_NODE_ID' in output


@pytest.mark.parametrize(("name", "applies", "is_capped", "others"), [
    ("QUEEN_KAFKA_TXN_MAX_RECORDS", 50_000, 60_000, {"QUEEN_KAFKA_EMBEDDED": "true"}),
    ("QUEEN_KAFKA_TXN_MAX_BYTES", 31 << 20, 64 << 20, {"QUEEN_KAFKA_EMBEDDED": "true"}),
    ("QUEEN_KAFKA_SHUTDOWN_GRACE_MS", 100, 99, {"QUEEN_KAFKA_EMBEDDED": "true"}),
    ("QUEEN_KAFKA_MAX_BUFFERED_BYTES", 64 << 20, 65 << 20, {"QUEEN_KAFKA": "true", "QUEEN_HTTP_MAX_BUFFERED_BYTES": "67108864"}),
    ("QUEEN_HTTP_MAX_ANSWER_BYTES", 8 << 20, 9 << 20, {"QUEEN_HTTP_MAX_UNSENT_BYTES": "16777216"}),
])
def test_a_setting_applies_or_the_broker_warns(tmp_path, name, applies, is_capped, others):
    for value in applies, is_capped:
        settings = {**ADVERTISED, **others, "QUEEN_DATA_DIR": tmp_path, name: str(value)}
        status, output = run("--check-config", program=os.environ["QUEEN_BIN"], **settings)
        assert (status, f'warning: {name}="{value}"' in output) == (0, value == is_capped), output


def test_the_boot_warns_of_more_records_than_a_transaction_can_have(start_facade, away):
    assert "WARN" in start_facade(away, QUEEN_KAFKA_TXN_MAX_RECORDS="60000").wait_for_log("counts as 50000")


def test_a_boot_fails_on_a_bad_value_or_key_before_it_tries_the_port(away, tls, tmp_path):
    taken = {"QUEEN_URL": away, "QUEEN_KAFKA_ADDR": away.removeprefix("http://"), **ADVERTISED}
    status, output = run(**taken, QUEEN_KAFKA_DEFAULT_PARTITIONS="0", QUEEN_KAFKA_SASL="gssapi")
    assert status == 2 and re.findall(r"(?m)^queen-kafka: (\w+)=", output) == [
        "QUEEN_KAFKA_DEFAULT_PARTITIONS", "QUEEN_KAFKA_SASL"
    ]
    status, output = run(**taken, **tls | {"QUEEN_KAFKA_TLS_KEY": tmp_path / "ca.key"}, LOG_LEVEL="off")
    assert status == 2 and "QUEEN_KAFKA_TLS_" in output and "cannot listen" not in output


def test_the_facade_ignores_the_variables_of_the_broker():
    broker = {"JWT_ENABLED": "true", "PORT": "none", "DATABASE_URL": "?", "PG_USER": "ann", "QUEEN_MESH_CPU": "8000"}
    embedded = {"QUEEN_KAFKA": "true", "QUEEN_KAFKA_EMBEDDED": "true", "QUEEN_KAFKA_BIN": "no-such-file"}
    assert effective(**broker, **embedded) == effective()


def test_a_broker_checks_the_variables_of_the_facade_only_for_a_child():
    queen, embedded = os.environ["QUEEN_BIN"], {"QUEEN_KAFKA_EMBEDDED": "true"}
    for name, value in ("QUEEN_URL", "queen:6632"), ("QUEEN_TOKEN", "a b"), ("QUEEN_KAFKA_TXN_MAX_RECORDS", "0"):
        effective(queen, **{name: value})
        assert name in refusal(queen, **embedded, **{name: value})
    assert "QUEEN_KAFKA_EMBEDDED" in refusal(queen, **embedded, QUEEN_KAFKA="true")
    assert "QUEEN_KAFKA_EMBEDDED" in refusal(queen, QUEEN_KAFKA_EMBEDDED="perhaps")
    assert "QUEEN_KAFKA_ADVERTISED_ADDR" in refusal(queen, **embedded, QUEEN_KAFKA_ADVERTISED_ADDR="")
    effective(queen, **embedded, **CLUSTER, QUEEN_KAFKA_SASL="plain", LOG_LEVEL="warn,queen_data=debug")
    for grace, expected in ("", "5000"), ("0", "100"), ("101", "101"):
        found = effective(queen, **embedded, QUEEN_KAFKA_SHUTDOWN_GRACE_MS=grace)
        assert found["QUEEN_KAFKA_SHUTDOWN_GRACE_MS"] == expected


def test_the_broker_is_the_facade_by_a_word_or_by_a_link(tmp_path):
    queen, link = os.environ["QUEEN_BIN"], tmp_path / "queen-kafka"
    link.symlink_to(os.path.abspath(queen))
    _, version = run("--version")
    assert version.startswith("queen-kafka ") and run("--version", program=queen)[1].startswith("queen ")
    for output in run("kafka", "--version", program=queen)[1], run("--version", program=link)[1]:
        assert output.split()[:2] == version.split()[:2]
    assert run("--kafka", "localhost:1")[0] == run("serve")[0] == 2


def test_help_says_which_program_reads_a_variable():
    status, own = run("--help")
    assert status == 0 and all(f"  {name} " in own for name in VARIABLES) and "  DATABASE_URL " not in own
    _, broker = run("--help", program=os.environ["QUEEN_BIN"])
    readers = dict(re.findall(r"(?m)^  (\w+) .*\(queen-kafka (\w+)\)$", broker))
    assert [readers.get(name) for name in ("QUEEN_URL", "LOG_LEVEL", "QUEEN_KAFKA_BIN")] == ["only", "too", None]


def test_no_token_and_no_password_is_shown(away, start_facade):
    for settings in (
        {"QUEEN_TOKEN": MARKER}, {"QUEEN_TOKEN": f"Bearer {MARKER}"}, {"QUEEN_TOKEN": f'"{MARKER}"'},
        {"QUEEN_URL": f"http://ann:{MARKER}@queen"}, {"QUEEN_URL": f"ann:p@{MARKER}@queen"},
        {"QUEEN_URL": f"http://queen/?token={MARKER}"}, {"QUEEN_URL": f"http://queen QUEEN_TOKEN={MARKER}"},
    ):
        assert MARKER not in run("--check-config", **ADVERTISED, **settings)[1]
    facade = start_facade(away, RUST_LOG="trace", **CLUSTER | {"QUEEN_TOKEN": MARKER})
    facade.connect().ask(metadata_request(["orders"]))
    assert facade.stop() == 0
    assert "authenticated=true" in facade.wait_for_log("queen-kafka starting") and MARKER not in "".join(facade.log)


def test_the_boot_line_has_what_clients_must_agree_with(away, start_facade, tls):
    def boot_line(facade):
        return facade.wait_for_log("queen-kafka starting").split("queen-kafka starting ")[1].strip()

    plain = start_facade(away + "/", QUEEN_KAFKA_GROUP_JOIN_DELAY_MS=None, **ADVERTISED)
    assert boot_line(plain) == (
        f"queen_url={away} authenticated=false listen={plain.address} advertised=kafka.example:9092 "
        "default_partitions=1024 group_join_delay_ms=3000 tls=false sasl=none forward_sni_host=false node_id=0 "
        "cluster=queen"
    )
    secure = start_facade(
        away, **tls, **CLUSTER, QUEEN_KAFKA_CLUSTER="blue", QUEEN_KAFKA_SASL="Plain", QUEEN_KAFKA_FORWARD_SNI_HOST="true"
    )
    assert boot_line(secure).endswith("tls=true sasl=plain forward_sni_host=true node_id=1 cluster=blue")
    secure.wait_for_log("serving clients")
    assert "unencrypted" not in "".join(secure.log)


def test_sasl_without_tls_is_warned_about(away, start_facade):
    assert "WARN" in start_facade(away, QUEEN_KAFKA_SASL="plain").wait_for_log("unencrypted")


@pytest.mark.parametrize(("settings", "has_boot_line"), [
    ({"LOG_LEVEL": "warn"}, False),
    ({"LOG_LEVEL": "warn,queen_kafka=info"}, True),
    ({"LOG_LEVEL": "info,queen::serve=off"}, False),
    ({"LOG_LEVEL": "warn", "RUST_LOG": "info"}, True),
    ({"LOG_LEVEL": "info", "RUST_LOG": "warn"}, False),
])
def test_the_log_level_is_a_filter_and_rust_log_wins(away, start_facade, settings, has_boot_line):
    facade = start_facade(away, **settings)
    assert facade.stop() == 0
    assert ("queen-kafka starting" in "".join(facade.log)) == has_boot_line


def test_the_log_can_be_json(away, start_facade):
    facade = start_facade(away, QUEEN_LOG_JSON="true")
    assert facade.stop() == 0
    [line] = [line for line in map(json.loads, facade.log) if line["message"] == "queen-kafka starting"]
    assert (line["queen_url"], line["authenticated"], line["node_id"]) == (away, False, 0)
