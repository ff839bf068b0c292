"""The option for direct writes: how it is set, where it is ignored, and what operators see of it."""

import json

import pytest
from conftest import eventually
from kafka_configs import change_config, replace_configs
from kafka_wire import TOPIC, Code, ok
from raw_http import send
from tier_direct import DIRECT, Writer, direct_site, figures  # noqa: F401 (a fixture)
from tier_s3 import error
from tier_site import TierSite, noise

SET, DELETE = 0, 1


def configure(node, **options):
    return send(node, "configure", {"queue": TOPIC, "options": options})


def documentation(wire):
    return next(it.documentation for it in ok(wire.describe_configs(TOPIC)).configs if it.name == "direct.writes")


@pytest.mark.parametrize("listener", ["shards", "facade"])
def test_the_topic_config_and_the_option_are_one_setting(start_node, listener):
    node = start_node(listener)
    wire = node.connect()

    def both():
        return wire.configs()["direct.writes"], node.call("POST", "configure", {"queue": TOPIC})["options"].get("directWrites", False)

    for change, is_on in [
        (lambda: ok(wire.create(TOPIC, 1, DIRECT)), True),
        (lambda: ok(change_config(wire, DELETE, "direct.writes")), False),
        (lambda: ok(replace_configs(wire, "direct.writes", "TRUE")), True),
        (lambda: node.configure(directWrites=False), False),
        (lambda: node.configure(directWrites=True), True),
        (lambda: node.call("POST", "configure", {"queue": TOPIC, "mode": "replace"}), False),
    ]:
        change()
        eventually("the change", lambda is_on=is_on: both() == (str(is_on).lower(), is_on))
    assert change_config(wire, SET, "direct.writes", "yes").error_code == Code.INVALID_CONFIG
    refused = configure(node, directWrites="yes")
    assert refused.status == 400 and "directWrites" in refused.json["error"]


@pytest.mark.parametrize(("settings", "reason"), [
    ({"DATABASE_URL": None}, "PostgreSQL"),
    ({"QUEEN_TIER_URL": None, "QUEEN_TIER_AFTER_S": None, "QUEEN_TIER_DELETE_AFTER_S": None}, "QUEEN_TIER_URL"),
    ({"QUEEN_TIER_MODE": "hold"}, "QUEEN_TIER_MODE=move"),
])
def test_a_broker_that_ignores_the_option_says_why_and_writes_as_usual(tmp_path, database, settings, reason):
    with TierSite(tmp_path, database) as site:
        node, values = site.start(**settings), noise(1)
        wire = node.fill(values, configs=DIRECT)
        node.logged("direct.writes", "ignored", reason)
        assert reason in documentation(wire) and "no effect" in documentation(wire)
        assert node.metric("queen_tier_direct_") == 0
        ignored = configure(node, directWrites=True).ignored
        assert ignored.startswith("directWrites (") and reason in ignored
        ended = node.run("queue", "set", TOPIC, "directWrites=true", "--url", node.url, "-o", "json")
        assert json.loads(ended.stdout)["options"]["directWrites"] and reason in ended.stderr
        assert configure(node, directWrites=False).ignored == ""


def test_compaction_overrules_the_option_whichever_is_set_first(direct_site):  # noqa: F811
    node = direct_site.start()
    assert configure(node, directWrites=True).ignored == ""
    expected = "directWrites (it has no effect on a compacted topic)"
    assert configure(node, kafkaConfigs={"cleanup.policy": "compact"}).ignored == expected
    assert configure(node, directWrites=True).ignored == expected
    assert "no effect on a compacted" in documentation(node.connect())
    assert configure(node, kafkaConfigs={"cleanup.policy": "delete"}).ignored == ""


def test_the_reports_show_uploads_and_a_fallback(direct_site):  # noqa: F811
    node = direct_site.start()
    writer = Writer(direct_site, node)
    writer.write_direct()
    direct_site.bucket.intercept = lambda _: (403, error("AccessDenied"))
    assert not writer.write()
    seen = figures(node)
    assert seen["fallingBack"] and min(seen["bytes"], seen["fallbackBytes"]) > len(writer.values[0])
    for name, field in {
        "uploads_total": "uploads", "bytes_total": "bytes", "repeated_uploads_total": "repeatedUploads",
        "fallbacks_total": "fallbacks", "fallback_bytes_total": "fallbackBytes", "falling_back": "fallingBack",
    }.items():
        assert node.metric(f"queen_tier_direct_{name}") == seen[field]
    eventually("the live report", lambda: node.get("/api/v1/live")["tier"]["directWrites"]["reason"])
    status = node.run("status", "--url", node.url, "-o", "table")
    assert "direct writes fall back to the database" in status.stdout + status.stderr
