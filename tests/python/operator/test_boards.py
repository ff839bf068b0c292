"""The Grafana board and the alert rules in deploy/monitoring, against the manual and against a running broker."""

import json
import re
import subprocess
import urllib.error
import urllib.parse
import urllib.request

import pytest
import yaml
from conftest import TIMEOUT_S, eventually, free_ports
from credentials import certify
from kafka_batches import batch
from kafka_groups import Group
from kafka_wire import Wire, ok
from tls_brokers import TlsBroker

from perf.lib.harness.broker import kafka_settings
from perf.lib.place import ROOT

FILES = ROOT / "deploy/monitoring"
BOARD = json.loads((FILES / "grafana.json").read_text())
VARIABLES = {variable["name"]: variable for variable in BOARD["templating"]["list"]}
QUERIES = [target["expr"] for panel in BOARD["panels"] for target in panel.get("targets", [])]
ALL_RULES = [rule for group in yaml.safe_load((FILES / "rules.yml").read_text())["groups"] for rule in group["rules"]]
RULES = {rule["alert"]: rule for rule in ALL_RULES if "alert" in rule}
RECORDS = {rule["record"]: rule["expr"] for rule in ALL_RULES if "record" in rule}
SELECTOR = re.compile(r"\b(queen_\w+|up)\b(?:\{([^}]*)\})?")
MATCHER = re.compile(r'(\w+)(=~?)"([^"]*)"')
# Prometheus adds these.
TARGET_LABELS = {"job", "instance"}


class Scraped(TlsBroker):
    """A broker with all that has series of its own: TLS, tenants, Kafka, SQLite and a bucket."""

    def __init__(self, directory):
        certify(directory)
        [port] = free_ports(1)
        (directory / "bucket").mkdir()
        super().__init__(directory, **{
            "QUEEN_TENANCY_HEADER": "true", "QUEEN_EPHEMERAL_REQUIRE_GRANT": "false", **kafka_settings(port),
            "QUEEN_TIER_URL": (directory / "bucket").as_uri(), "QUEEN_TIER_LOCAL_BYTES": str(1 << 30),
        })
        self._wire = Wire(port)
        ok(self._wire.create())
        self.send("/api/v1/configure", {"queue": "bills", "options": {"sla": "99% within 1s"}})

    def work(self):
        """Sends a little of every kind of traffic."""
        self.send("/api/v1/ephemeral/push", {"queue": "jobs", "messages": [{"payload": 1}]})
        self.send("/api/v1/ephemeral/pop?queue=jobs&autoAck=true")
        self.send("/api/v1/push", {"items": [{"queue": "bills", "payload": 1}]})
        self.send("/api/v1/pop/queue/bills?consumerGroup=billing&subscriptionMode=all&autoAck=true")
        self.send("/api/v1/configure", {"queue": "thumbnails", "options": {"leaseMode": "message"}})
        self.send("/api/v1/push", {"items": [{"queue": "thumbnails", "payload": 1}]})
        self.send("/api/v1/pop/queue/thumbnails")
        self._wire.append(batch(b"1"))
        Group(self._wire).commit({0: 1})
        with pytest.raises(urllib.error.HTTPError):
            self.send("/no-such-route")

    def scrape(self):
        """The labels of all samples, by the name of their series."""
        series = {}
        for name, labels in re.findall(r"^(\w+)(?:\{(.*)\})? ", self.send("/metrics/prometheus"), re.MULTILINE):
            series.setdefault(name, []).append({label: value for label, _, value in MATCHER.findall(labels)})
        return series


@pytest.fixture
def scraped(tmp_path):
    with Scraped(tmp_path) as broker:
        yield broker


def expanded(query):
    """A query with the expressions of recording rules in place of their names."""
    return re.sub(r"queen:\w+", lambda name: f"({expanded(RECORDS[name[0]])})", query)


def series_in(text):
    return {name.removesuffix("_bucket") for name, _ in SELECTOR.findall(expanded(text))}


def filled(query, sla=VARIABLES["sla"]["current"]["value"]):
    """A query as Grafana sends it."""
    values = {"job": "queen", "instance": ".*", "sla": sla, "__rate_interval": "1m", "__range": "1h"}
    return re.sub(r"\$(\w+)", lambda variable: values[variable[1]], query)


def test_every_row_of_the_manual_has_its_rules_and_a_panel():
    section = (ROOT / "docs/operate/monitor.md").read_text().split("## What to alert on")[1].split("\n## ")[0]
    rows = [line.split(" | ") for line in section.splitlines() if line.startswith("| `")]
    on_board, named = series_in(" ".join(QUERIES)), set()
    for series, _, alerts in rows:
        alerts = re.findall(r"`(\w+)`", alerts)
        assert alerts and series_in(series) and series_in(series) <= on_board, series
        for alert in alerts:
            assert series_in(series) <= series_in(RULES[alert]["expr"]), alert
        named.update(alerts)
    assert named == set(RULES)


def test_every_rule_says_what_to_do_and_has_a_case_that_fires_and_one_that_does_not():
    cases = [case for test in yaml.safe_load((FILES / "rules.test.yml").read_text())["tests"] for case in test["promql_expr_test"]]
    for alert, rule in RULES.items():
        assert rule["annotations"]["summary"] and rule["annotations"]["description"], alert
        assert {bool(case["exp_samples"]) for case in cases if f'"{alert}"' in case["expr"]} == {True, False}, alert


def test_panels_use_the_chosen_data_source_and_do_not_overlap():
    cells = []
    for panel in BOARD["panels"]:
        at = panel["gridPos"]
        cells += [(at["x"] + x, at["y"] + y) for x in range(at["w"]) for y in range(at["h"])]
        if panel["type"] != "row":
            assert panel["datasource"]["uid"] == "${datasource}" and panel["fieldConfig"]["defaults"]["unit"]
    assert len(cells) == len(set(cells)) and max(x for x, _ in cells) == 23
    for query in QUERIES:
        assert {'job="$job", instance=~"$instance"' in matchers for _, matchers in SELECTOR.findall(query)} == {True}, query


def test_every_series_and_label_of_the_board_and_the_rules_is_in_a_live_scrape(scraped, start_node, database):
    scraped.work()
    eventually("counted backlogs", lambda: "queen_durable_pending_messages" in scraped.scrape())
    eventually("counted overdue messages", lambda: "queen_queue_sla_overdue_messages" in scraped.scrape())
    assert start_node("http", database=database).metric("queen_store_replicated") == 0, "only PostgreSQL has it"
    live = scraped.scrape() | {"up": [{}], "queen_store_replicated": [{}]}
    # Each query with the text that shows its labels.
    uses = [(expanded(rule["expr"]), rule["annotations"]["summary"]) for rule in RULES.values()]
    uses += [(filled(VARIABLES[name]["query"]), "") for name in TARGET_LABELS]
    for target in (target for panel in BOARD["panels"] for target in panel.get("targets", [])):
        uses += [(filled(target["expr"], sla["value"]), target["legendFormat"]) for sla in VARIABLES["sla"]["options"]]
    for query, text in set(uses):
        labels = set(TARGET_LABELS)
        assert SELECTOR.search(query), query
        for name, matchers in SELECTOR.findall(query):
            samples = live.get(name, [])
            for label, operator, value in MATCHER.findall(matchers):
                if label not in TARGET_LABELS:
                    pattern = value if operator == "=~" else re.escape(value)
                    samples = [sample for sample in samples if re.fullmatch(pattern, sample.get(label, ""))]
            assert samples, f"no sample of {name}{{{matchers}}}"
            labels.update(*samples)
        grouped = {label for by in re.findall(r"\bby \(([^)]*)\)", query) for label in by.split(", ")}
        shown = set(re.findall(r"\{\{(?: \$labels\.)?(\w+) ?\}\}", text))
        kept = grouped if grouped and "group_left" not in query else labels
        assert grouped <= labels and shown <= kept, query


@pytest.mark.full
def test_promtool_accepts_the_rules_and_their_cases():
    subprocess.run(["promtool", "check", "rules", "rules.yml"], cwd=FILES, check=True)
    subprocess.run(["promtool", "test", "rules", "rules.test.yml"], cwd=FILES, check=True)


@pytest.fixture
def prometheus(scraped, tmp_path):
    """A function that calls the API of a Prometheus which scrapes the broker and has the rules."""
    job = {
        "job_name": "queen", "metrics_path": "/metrics/prometheus", "scheme": "https",
        "tls_config": {"ca_file": str(scraped.ca)}, "static_configs": [{"targets": [scraped.url.split("//")[1]]}],
    }
    intervals = {"scrape_interval": "1s", "evaluation_interval": "1s"}
    config = {"global": intervals, "rule_files": [str(FILES / "rules.yml")], "scrape_configs": [job]}
    (tmp_path / "prometheus.yml").write_text(yaml.safe_dump(config))
    address = f"127.0.0.1:{free_ports(1)[0]}"

    def ask(route, **parameters):
        url = f"http://{address}/api/v1/{route}?{urllib.parse.urlencode(parameters)}"
        with urllib.request.urlopen(url, timeout=TIMEOUT_S) as response:
            return json.load(response)["data"]

    def is_ready():
        try:
            return ask("query", query="up == 1")["result"]
        except OSError:
            return False

    options = ["--config.file=prometheus.yml", "--storage.tsdb.path=tsdb", f"--web.listen-address={address}"]
    with subprocess.Popen(["prometheus", *options], cwd=tmp_path) as process:
        try:
            eventually("a first scrape", is_ready)
            yield ask
        finally:
            process.kill()


@pytest.mark.full
def test_prometheus_answers_every_query_of_the_board_and_evaluates_every_rule(scraped, prometheus):
    def has_a_number(query):
        scraped.work()
        return any(series["value"][1] != "NaN" for series in prometheus("query", query=filled(query))["result"])

    def rules():
        return {rule["name"]: rule for group in prometheus("rules")["groups"] for rule in group["rules"]}

    [down] = [query for query in QUERIES if query.startswith("up{")]
    # Only a broker on PostgreSQL has this series.
    [replicated] = [query for query in QUERIES if "queen_store_replicated" in query]
    assert prometheus("query", query=filled(replicated))["result"] == []
    for query in {*QUERIES, *RECORDS} - {down, replicated}:
        eventually(query, lambda query=query: has_a_number(query))
    # The certificate lasts for two days.
    eventually("an alert", lambda: rules()["QueenCertificateExpires"]["state"] == "firing")
    assert {name: rule["health"] for name, rule in rules().items()} == dict.fromkeys(RULES | RECORDS, "ok")
    assert rules()["QueenDown"]["state"] == rules()["QueenMembersDiffer"]["state"] == "inactive"
    scraped.kill()
    eventually("the broker to be missed", lambda: rules()["QueenDown"]["state"] == "pending")
    assert prometheus("query", query=filled(down))["result"]
