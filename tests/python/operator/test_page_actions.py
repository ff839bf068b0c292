"""The actions of the live page in Chromium, and a page of another origin that tries the same requests."""

import contextlib
import json

import pytest
from credentials import TENANTS, token
from dashboard import SCRIPT, TOKENS, audited, fail, pop, proxy, push
from job_site import Jobs, names

from perf.lib.harness.http_server import HttpServer

pytestmark = pytest.mark.full

# Browsers send no Fetch Metadata over plain HTTP to another machine.
PLAIN_HTTP = {"sec-fetch-site": None}
PROXIES = {
    "none": None,
    "unmarked": PLAIN_HTTP,
    "marked": {"x-forwarded-for": "127.0.0.1"},
    "password": PLAIN_HTTP | {"x-forwarded-for": "127.0.0.1", "authorization": "Basic YTpi"},
    "token-of-a-cookie": {"authorization": "Bearer any"},
}

SEND_ALL_WAYS = """async ([url, body]) => {
    const json = { "content-type": "application/json" };
    for (const way of [{}, { mode: "no-cors", headers: json }, { headers: json }, { headers: { "x-queen-page": "1" } }]) {
        await fetch(url, { method: "POST", body, credentials: "include", ...way }).catch(() => {});
    }
    const form = document.querySelector("form");
    form.action = url;
    // A form sends `name=value`, which this makes valid JSON.
    Object.assign(form.elements[0], { name: body.slice(0, -1) + ',"x":"', value: '"}' });
    await new Promise((resolve) => {
        document.querySelector("[name=answer]").onload = resolve;
        form.submit();
    });
}"""


@pytest.mark.parametrize("headers", PROXIES.values(), ids=PROXIES)
def test_another_origin_can_neither_frame_the_page_nor_act_but_the_page_can(node, browser, open_tab, headers):
    push(node, "durable", "orders", ["dead", "held"])
    fail(node, "orders", "workers", "timeout")
    pop(node, "orders", "workers")
    [lease] = node.call("GET", "resources/queues/orders/leases")["leases"]
    group = "consumer-groups/workers/queues/orders"
    with contextlib.ExitStack() as stack:
        url = stack.enter_context(proxy(lambda _: node, headers=headers)) if headers else node.url
        html = f"""<iframe name=page src="{url}/"></iframe><iframe name=answer></iframe>
            <form method=post enctype=text/plain target=answer><input></form>"""
        other = stack.enter_context(contextlib.closing(browser.new_page()))
        other.goto(stack.enter_context(HttpServer(lambda _: (200, {"content-type": "text/html"}, html.encode()))).url)
        assert other.frames[1].url.startswith("chrome-error:")
        for action, route, body in [
            ("dlq_redrive", "dlq/redrive", {"queue": "orders"}),
            ("lease_release", f"{group}/leases/{lease['id']}/release", {}),
            ("group_seek", f"{group}/seek", {"toEnd": True}),
        ]:
            other.evaluate(SEND_ALL_WAYS, [f"{url}/api/v1/{route}", json.dumps(body)])
            assert audited([node], action, 403)

        tab = open_tab(url, "#queue=orders")
        tab.propose("#queue-leases", "workers")
        tab.confirm("Released 1 message.")
        tab.propose("#queue-errors", "timeout")
        tab.confirm("Redrove 1 dead letter.")
        tab.page.close()


def test_a_tenants_group_is_moved_by_keyboard_and_only_after_consent(start_node, open_tab):
    node, group = start_node("http", **TOKENS, QUEEN_TENANCY_HEADER="true"), f"{SCRIPT}/?#%"
    jobs = Jobs(node.url, key=token(role="read-write", tenant_id=TENANTS[1]))
    jobs.push("a", "b", "c")
    jobs.pop(group, autoAck="true")
    tab = open_tab(node.url, f"#queue=jobs&tenant={TENANTS[1]}", timezone_id="Asia/Tokyo", color_scheme="dark")
    tab.expects_failures = tab.acts = True
    tab.give_token(token(role="admin", sub="olga"))

    def press(*keys):
        for key in keys:
            tab.page.keyboard.press(key)

    tab.sees("#queue-groups button", "Seek").focus()
    # The dialog opens on Cancel, and does not seek without a time.
    press("Enter", "Enter", "Enter", "Tab", "Enter", "Shift+Tab", "End")
    tab.sees("#action-effect", "skip all that it has not processed, now 2 messages")
    assert tab.posts() == []
    press("Tab", "Tab", "Enter", "Enter")
    tab.sees("#action-outcome", "Moved the group in 1 partition.")
    assert jobs.pop(group) == [] and audited([node], "group_seek", 200, "olga") == 1

    press("Escape", "Enter")
    tab.page.get_by_label("Local time").fill("2020-01-01T09:00")
    tab.sees("#action-effect", "from 2020-01-01T00:00:00.000Z on")
    tab.photograph("seek")
    tab.confirm("Moved the group")
    assert names(jobs.pop(group)) == ["a"] and len(tab.posts()) == 2


def test_a_late_confirmation_touches_only_what_the_dialog_showed(node, open_tab):
    jobs = Jobs(node.url)
    jobs.push("a", "b", "c")
    fail(node, "jobs", "workers", "timeout")
    fail(node, "jobs", "others", "timeout")
    [held] = jobs.pop()
    tab = open_tab(node.url, "#queue=jobs")
    tab.propose("#queue-leases", "workers")
    jobs.ack(held)
    [newer] = jobs.pop()
    tab.confirm("The lease had already ended")

    tab.propose("#queue-errors", "timeout")
    tab.page.get_by_role("combobox").select_option("workers")
    jobs.ack(newer, "dlq", error="timeout")
    tab.photograph("redrive")
    tab.confirm("Redrove 1 dead letter.")
    assert (names(jobs.pop(batch=10)), names(jobs.pop("others", batch=10))) == (["a"], ["b", "c"])


def test_a_redrive_goes_on_until_the_broker_has_no_more(node, open_tab):
    jobs = Jobs(node.url)
    jobs.push(*"abcdef")
    for error in "timeout", "other", "timeout", "timeout", "timeout", "timeout":
        fail(node, "jobs", "workers", error)
    tab = open_tab(node.url, "#queue=jobs")
    tab.page.route("**/dlq/redrive", lambda route: route.continue_(post_data=route.request.post_data_json | {"limit": 2}))
    tab.propose("#queue-errors", "timeout")
    tab.confirm("Redrove 5 dead letters.")
    assert (names(jobs.pop(batch=10)), len(tab.posts())) == (list("acdef"), 3)


def test_an_action_without_an_answer_is_not_sent_again(node, open_tab):
    push(node, "durable", "orders", [1])
    pop(node, "orders", "workers")
    with proxy(lambda _: node) as url:
        tab = open_tab(url, "#queue=orders")
        tab.expects_failures = True
        tab.propose("#queue-leases", "workers")
        node.kill()
        tab.confirm("may still have taken effect")
        assert len(tab.posts()) == 1
