"""The live page in Chromium. test_page_cluster.py and test_page_actions.py have more."""

import contextlib
import json
import time
import urllib.error
import urllib.parse
import urllib.request

import pytest
from confluent_kafka import Consumer
from conftest import TIMEOUT_S
from credentials import TENANTS, token
from dashboard import SCRIPT, TOKENS, fail, pop, proxy, push
from job_site import HOUR_MS, Jobs
from kafka_batches import Record, batch
from kafka_node import OPERATOR
from kafka_wire import TOPIC
from tier_direct import DirectSite, Writer
from tier_s3 import MemoryBucket, error

from perf.lib.harness.postgres import query

pytestmark = pytest.mark.full


@pytest.mark.parametrize("kind", ["ephemeral", "durable"])
def test_a_hundred_pushed_messages_show_within_two_seconds(node, open_tab, kind, time_factor):
    tab = open_tab(node.url)
    tab.sees("#first-steps", f"curl -X POST '{node.url}/api/v1/ephemeral/push'")
    # The worst moment is just after a poll.
    tab.wait_for_polls(1)
    push(node, kind, "jobs", range(100))
    pushed_s = time.monotonic()
    tab.sees("#queues tr", f"jobs{kind}100")
    assert time.monotonic() - pushed_s < 2 * time_factor
    tab.sees("#totals", "Pushed100")
    assert tab.page.locator("#first-steps").is_hidden()
    tab.sees("#requests .peak", "Peak: p99")
    tab.sees("#cores tr", "data 0")
    assert "sinceMs=" in tab.polls()[-1].url


def test_without_scripts_the_first_steps_show(node, open_tab):
    open_tab(node.url, java_script_enabled=False).sees("#first-steps", "curl -X POST")


def test_markup_and_odd_characters_stay_text_and_keep_to_a_narrow_window(node, open_tab):
    name = f"{SCRIPT}/#?&%+ \u202e" + "w" * 150
    shown = name.replace("\u202e", "\\u202e")
    push(node, "durable", name, [{SCRIPT: SCRIPT + "\u202e\x1b" + "w" * 50_000}, 2])
    push(node, "ephemeral", name, [1])
    fail(node, name, SCRIPT, SCRIPT + "w" * 500)
    tab = open_tab(node.url, width=360)
    tab.sees("#groups td", SCRIPT)
    tab.sees("#queues a[href*=ephemeral]", shown).click()
    tab.sees("#queue-totals", "Pending1")
    tab.page.go_back()
    assert tab.sees("#queues a[href*=durable]").text_content() == shown and tab.fits()
    tab.sees("#queues a[href*=durable]").click()
    tab.sees("#queue-groups td", SCRIPT)
    for panel in "#queue-messages", "#queue-letters":
        tab.sees(f"{panel} summary", SCRIPT).click()
        text = tab.sees(f"{panel} pre").text_content()
        assert f'"{SCRIPT}": "{SCRIPT}\\u202e\\u001bwww' in text and text.endswith("more characters)")
    tab.sees("#queue-letters dd", SCRIPT + "www")
    assert tab.page.locator("#queue-name").text_content() == shown and tab.fits()
    assert tab.page.evaluate("window.broken") is None and tab.page.locator("main script, main img").count() == 0


def test_numbers_keep_their_digits_and_kafka_records_are_decoded(node, wire, open_tab):
    node.call("POST", "push", b'{"items":[{"queue":"%s","payload":[18446744073709551615,1.50]}]}' % TOPIC.encode())
    wire.append(batch(Record(b"\x00\xff\x10", b"key-7", (("trace", b"abc"),)), b'{"id":9007199254740993}'))
    tab = open_tab(node.url, f"#queue={TOPIC}")
    tab.sees("#queue-messages summary", "[ 18446744073709551615, 1.50 ]")
    tab.sees("#queue-messages summary", '"id": 9007199254740993')
    tab.sees("#queue-messages summary", "3 B, binary: 00 ff 10").click()
    tab.sees("#queue-messages dl", "Kafka keykey-7Header traceabc")


def test_a_queue_has_its_own_address_and_looking_at_it_takes_nothing(store, start_node, open_tab):
    node = start_node(**store)
    for queue in "a", "b", "c":
        push(node, "durable", queue, [f"{queue}-first", f"{queue}-second"])
    fail(node, "a", "group-of-a", "no such customer")
    fail(node, "c", "group-of-c", "no")
    tab = open_tab(node.url)
    tab.sees("#queues a[href*='queue=a&']").click()
    tab.page.reload()
    tab.sees("#queue-groups tr", "group-of-a1")
    tab.sees("#queue-letters summary", "no such customer")
    tab.sees("#queue-messages summary", "a-second")
    assert tab.page.locator("#queue-groups tbody tr").count() == 1
    tab.open_queue("b")
    tab.sees("#queue-groups", "No group has read this queue")
    tab.sees("#queue-letters", "There are no dead letters")
    push(node, "durable", "b", ["b-third"])
    tab.sees("#queue-totals", "Pending3")
    tab.sees("#queue-messages button", "Refresh").click()
    tab.sees("#queue-messages summary", "b-third")
    tab.page.go_back()
    tab.sees("#queue-groups tr", "group-of-a")
    tab.page.go_back()
    tab.sees("#queues")
    assert (pop(node, "a", "group-of-a")["data"], pop(node, "b", "new")["data"]) == ("a-second", "b-first")


def test_a_queue_shows_its_unfinished_messages_and_the_group_that_is_full(node, open_tab):
    jobs = Jobs(node.url)
    jobs.configure(leaseMode="message", leaseTime=3600)
    jobs.push(*map(str, range(2000)))
    first, second, *_ = jobs.pop(batch=2000)
    jobs.ack(first, "retry", retryAfterMs=HOUR_MS)
    jobs.ack(second, "retry")
    tab = open_tab(node.url)
    tab.open_queue(jobs.queue)
    tab.sees("#queue-totals", "Delayed1Due1")
    tab.sees("#queue-problem", "only retries to: workers")


def test_a_queue_that_is_not_listed_opens_by_name(node, open_tab):
    node.call("POST", "push", {"items": [{"queue": f"old-{n}", "payload": n} for n in range(110)]})
    node.call("POST", "ephemeral/configure", {"queue": "idle"})
    tab = open_tab(node.url)
    tab.expects_failures = True
    tab.sees("#queues .remark", "100 of 111")
    tab.sees("#queues button", "Show 92 more").click()
    assert tab.page.locator("#queues tbody tr").count() == 100
    tab.open_queue("idle")
    tab.sees("#queue-kind", "ephemeral queue")
    tab.open_queue("nothing")
    tab.sees("#queue-problem", "There is no such queue")


def test_a_refresh_keeps_the_focus_and_the_selection(node, open_tab):
    for queue in "first", "second", "third":
        push(node, "ephemeral", queue, [1])
        time.sleep(0.05)
    tab = open_tab(node.url)
    tab.sees("#queues a", "third").focus()
    for queue in "first", "second":
        node.call("GET", f"ephemeral/pop?queue={queue}&autoAck=true")
        push(node, "ephemeral", queue, [1, 2])
    tab.sees("#queues tbody tr:first-child", "third")
    assert tab.page.evaluate("document.activeElement.textContent") == "third"

    tab.sees("#queues tbody tr:first-child td:last-child").evaluate("cell => getSelection().selectAllChildren(cell)")
    selected = tab.page.evaluate("String(getSelection())")
    push(node, "ephemeral", "third", range(10))
    tab.sees("#totals", "Pushed17")
    tab.sees("#state", "selection paused")
    assert tab.page.evaluate("String(getSelection())") == selected != ""
    tab.page.evaluate("getSelection().removeAllRanges()")
    tab.sees("#queues tr", "thirdephemeral11")


def test_it_asks_for_a_token_says_what_is_wrong_and_keeps_it_in_the_tab(start_node, open_tab):
    node = start_node("http", **TOKENS)
    push(node, "durable", "orders", [1])
    tab = open_tab(node.url)
    tab.expects_failures = True
    tab.sees("#token-problem", "read-only")
    for wrong, said in [
        ("two wörds", "That is not a token"),
        ("nonsense", "The broker refused the token"),
        (token(role="read-only", exp=1), "has expired"),
        (token(role="write-only"), "this needs"),
    ]:
        tab.give_token(wrong)
        tab.sees("#token-problem", said)
    reader = token(role="read-only")
    tab.give_token(f"Bearer {reader} ")
    tab.sees("#queues a", "orders").click()
    tab.page.reload()
    tab.sees("#queue-messages summary")
    assert not [url for url in [tab.page.url, *(request.url for request in tab.requests)] if reader in url]
    assert tab.page.evaluate("[localStorage.length, document.cookie]") == [0, ""]
    tab.sees("#forget-token").click()
    tab.sees("#token-form")
    assert tab.page.locator("#queue-messages summary").count() == 0


def test_an_operator_sees_each_tenants_queue_and_a_tenant_only_its_own(start_node, open_tab):
    node = start_node("http", **TOKENS, QUEEN_TENANCY_HEADER="true")
    for tenant in TENANTS:
        body = json.dumps({"items": [{"queue": "orders", "payload": f"of {tenant}"}]}).encode()
        headers = {"authorization": f"Bearer {OPERATOR}", "x-queen-tenant": tenant}
        urllib.request.urlopen(urllib.request.Request(f"{node.url}/api/v1/push", body, headers)).close()
    tab = open_tab(node.url)
    tab.expects_failures = True
    tab.give_token(token(role="read-only", tenant_id=TENANTS[0]))
    tab.sees("#token-problem", "may not see the overview")
    tab.open_queue("orders")
    tab.sees("#queue-messages summary", f"of {TENANTS[0]}")
    tab.give_token(OPERATOR)
    tab.page.go_back()
    tab.sees(f"#queues a[href*='{TENANTS[1]}']").click()
    tab.sees("#queue-messages summary", f"of {TENANTS[1]}")


def test_it_says_that_the_broker_is_away_and_recovers_by_itself(start_node, open_tab):
    node = start_node("http")
    push(node, "durable", "orders", [1])
    tab = open_tab(node.url)
    tab.expects_failures = True
    tab.sees("#queues a", "orders")
    with node.frozen():
        tab.sees("#notices", "The figures are stale")
        tab.page.wait_for_event("request")
        asked = len(tab.requests)
        tab.page.wait_for_timeout(1500)
        assert len(tab.requests) == asked, "no second poll while one is under way"
    tab.sees("#state", "Healthy")
    node.kill()
    tab.sees("#notices", "The broker does not answer. The connection failed")
    assert tab.page.title().startswith("No answer")
    node.restart()
    tab.sees("#notices", "The broker restarted at")
    tab.sees("#totals", "Pushed0")
    assert tab.page.locator(".stale, .notice.bad").count() == 0


def test_it_says_that_the_database_is_away(start_node, open_tab, database):
    address = urllib.parse.urlsplit(database)
    server = f"{address.scheme}://{address.netloc}/template1"
    node = start_node(DATABASE_URL=database)
    push(node, "durable", "orders", [1])
    tab = open_tab(node.url)
    tab.sees("#totals", "DatabasePostgreSQL")
    allow = f'ALTER DATABASE "{address.path[1:]}" ALLOW_CONNECTIONS '
    query(server, allow + "false")
    query(server, f"SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE datname = '{address.path[1:]}'")
    tab.sees("#notices", "The database cannot be reached")
    tab.sees("#queues .remark", "stale")
    query(server, allow + "true")
    tab.sees("#state", "Healthy")


def test_refusals_and_a_slow_request_show_with_their_reasons(node, open_tab):
    node.call("POST", "ephemeral/configure", {"queue": "small", "options": {"maxLength": 1}})
    push(node, "ephemeral", "small", [1])
    with pytest.raises(urllib.error.HTTPError):
        push(node, "ephemeral", "small", [2])
    push(node, "durable", "large", [list(range(1_000_000))])
    tab = open_tab(node.url)
    tab.sees("#refusals tr", "queue_full")
    row = tab.sees("#slow tr", "durable_push")
    assert "work" in row.get_by_role("img").get_attribute("aria-label")


def test_a_hidden_tab_does_not_poll(node, open_tab):
    tab = open_tab(node.url)
    tab.sees("#state", "Healthy")
    # Headless Chromium has no tab in the background.
    hide = """hidden => {
        Object.defineProperty(document, "hidden", { value: hidden, configurable: true });
        document.dispatchEvent(new Event("visibilitychange"));
    }"""
    tab.page.evaluate(hide, True)
    tab.page.wait_for_timeout(200)
    polls = len(tab.polls())
    push(node, "ephemeral", "jobs", [1])
    tab.page.wait_for_timeout(2500)
    assert len(tab.polls()) == polls
    tab.page.evaluate(hide, False)
    tab.sees("#queues a", "jobs")


def test_behind_a_balancer_with_a_path_prefix_it_stays_with_one_broker_until_that_fails(start_node, open_tab):
    one, other = (start_node(QUEEN_SERVER_ID=name) for name in ("one", "other"))
    push(one, "durable", "of-one", ["hello"])
    brokers = [one, other]
    with proxy(lambda _: brokers[0], "/tools/queen") as url:
        tab = open_tab(url)
        tab.expects_failures = True
        tab.sees("#queues a", "of-one")
        brokers.reverse()
        tab.sees("#notices", "These figures are from one")
        brokers.reverse()
        one.kill()
        tab.sees("#notices", "does not answer. The answer has the status 502")
        brokers.reverse()
        tab.sees("#server", "other")
        tab.sees("#first-steps", f"'{url}/api/v1/ephemeral/pop?queue=hello&autoAck=true'")


def test_the_spool_timers_and_locks_appear_once_they_are_used(open_tab, node):
    tab = open_tab(node.url)
    tab.sees("#state", "Healthy")
    assert not tab.page.locator(".part").locator("visible=true").count()
    timer = {"op": "schedule", "queue": "later", "timerKey": SCRIPT, "delayMs": 600_000, "txn": "t", "payload": "e30="}
    node.call("POST", "timers", [timer])
    node.call("POST", "locks", [{"op": "acquire", "name": "report", "owner": SCRIPT, "ttlSeconds": 600}])
    node.call("POST", "system/kv-timers", {"timersFire": False})
    tab.sees("#notices", "Timers are paused")
    node.call("POST", "system/maintenance", {"enabled": True})
    node.call("POST", "push", {"items": [{"queue": "held", "payload": 1}]})
    tab.sees("#spool div", "Waiting1")
    tab.sees("#timers div", "Pending1")
    tab.sees("#locks td", SCRIPT)

    tab.expects_failures = True
    tab.open_queue("later")
    tab.sees("#queue-problem", "does not exist yet")
    tab.sees("#queue-timers td", SCRIPT)
    assert tab.page.evaluate("window.broken") is None and tab.fits()


@pytest.mark.parametrize("width", [1400, 360])
def test_the_page_shows_whether_each_sla_is_kept(node, open_tab, width):
    tab = open_tab(node.url, width=width)
    for queue, target in ("orders", "99.9% within 1h"), (SCRIPT, "99% within 1us"):
        node.call("POST", "ephemeral/configure", {"queue": queue, "options": {"sla": target}})
        push(node, "ephemeral", queue, [1])
    node.call("GET", "ephemeral/pop?queue=orders")
    assert "missed" in tab.sees("#slas tr", SCRIPT).inner_text()
    assert "orders" in tab.sees("#slas tr", "kept").inner_text()
    tab.sees("#notices", "misses its SLA")
    assert tab.fits()
    tab.sees("#notices a").click()
    tab.sees("#queue-traffic", "SLAmissed")
    tab.sees("#queue-options", "sla99% within 1")
    assert tab.page.locator("#queue-leases").is_hidden()


@pytest.mark.parametrize("width", [1400, 360])
def test_a_queue_has_charts_of_its_rate_latency_and_failures(node, open_tab, width):
    push(node, "ephemeral", "calls", [1])
    tab = open_tab(node.url, width=width)
    tab.sees("#queues a", "calls").click()
    tab.sees("#queue-failures .peak", "None")
    with pytest.raises(urllib.error.HTTPError):
        node.call("POST", "ephemeral/request", {"queue": "calls", "payload": 1, "deadline": 1})
    node.call("GET", "ephemeral/pop?queue=calls")
    for chart, line in ("rate", ""), ("latency", "Delivery p99"), ("failures", "Failed calls"):
        tab.sees(f"#queue-{chart} .peak", f"Peak: {line}")
    tab.photograph("trends")
    assert tab.fits()


def test_a_queue_shows_the_members_of_its_kafka_groups(node, wire, open_tab):
    wire.append(batch(b"1"))
    settings = {"bootstrap.servers": node.address, "group.id": "billing", "auto.offset.reset": "earliest"}
    with contextlib.closing(Consumer(settings | {"client.id": SCRIPT})) as consumer:
        consumer.subscribe([TOPIC])
        consumer.commit(consumer.poll(TIMEOUT_S), asynchronous=False)
        tab = open_tab(node.url, f"#queue={TOPIC}")
        assert "127.0.0.10, 1, 2" in tab.sees("#queue-members tr", f"billing{SCRIPT}").text_content()
        tab.photograph("kafka")


def test_it_warns_while_direct_writes_fall_back_to_the_database(tmp_path, database, open_tab):
    with MemoryBucket() as bucket, DirectSite(tmp_path, database, bucket) as site:
        writer = Writer(site, site.start())
        writer.write_direct()
        bucket.intercept = lambda _: (403, error("AccessDenied"))
        assert not writer.write()
        tab = open_tab(writer.node.url)
        tab.sees("#notices", "Direct writes fall back to the database: ")
        tab.sees("#direct dd.warning")
        tab.photograph("direct")
        tab.page.close()
