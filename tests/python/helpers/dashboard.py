"""Tabs with the live page, and proxies in front of it. A tab must ask nothing but the broker, and log no error."""

import contextlib
import os
import urllib.parse

import chromium
import pytest
from conftest import TIMEOUT_S, eventually
from credentials import SECRET

from perf.lib.harness.http_server import HttpServer, forward

TOKENS = {"JWT_ENABLED": "true", "JWT_SECRET": SECRET}
SCRIPT = "<script>window.broken=1</script><img src=x onerror=window.broken=1>"


class Tab:
    """A page, and what it has asked for and logged."""

    def __init__(self, page, url):
        self.page, self.url = page, url
        self.requests, self.errors = [], []
        # Chromium logs every request that fails.
        self.expects_failures = False
        self.acts = False
        page.set_default_timeout(TIMEOUT_S * 1000)
        page.on("request", lambda request: self.requests.append(request))
        page.on("pageerror", lambda error: self.errors.append(error.stack))
        page.on("console", lambda line: line.type in ("error", "warning") and self.errors.append(line.text))

    def sees(self, selector, text=""):
        found = self.page.locator(selector, has_text=text).locator("visible=true").first
        found.wait_for()
        return found

    def open_queue(self, name):
        self.page.get_by_label("Queue name").fill(name)
        self.page.keyboard.press("Enter")

    def give_token(self, text):
        self.page.get_by_label("Token", exact=True).fill(text)
        self.page.keyboard.press("Enter")

    def polls(self):
        return [request for request in self.requests if "/api/v1/live" in request.url]

    def wait_for_polls(self, count):
        for _ in range(count):
            self.page.wait_for_event("requestfinished", lambda request: "/api/v1/live" in request.url)

    def fits(self):
        return self.page.evaluate("document.documentElement.scrollWidth <= innerWidth")

    def posts(self):
        return [request for request in self.requests if request.method != "GET"]

    def propose(self, panel, text):
        """Opens the dialog of the action in the row with this text."""
        self.acts = True
        self.sees(f"{panel} tr", text).get_by_role("button").dblclick()

    def confirm(self, outcome):
        self.sees("#action-confirm").dblclick()
        self.sees("#action-outcome", outcome)
        self.sees("#action-close", "Close").click()

    def photograph(self, name):
        """Checks that the view fits a narrow and a wide window. QUEEN_SCREENSHOTS names a directory for pictures."""
        for width in 360, 1400:
            self.page.set_viewport_size({"width": width, "height": 900})
            assert self.fits(), width
            if directory := os.environ.get("QUEEN_SCREENSHOTS"):
                self.page.screenshot(path=f"{directory}/{name}-{width}.png", full_page=True)

    def check(self):
        assert [request for request in self.requests if not request.url.startswith(self.url + "/")] == []
        assert self.acts or self.posts() == []
        expected = ("Failed to load resource", "Refused to apply style") if self.expects_failures else ()
        assert [line for line in self.errors if not line.startswith(expected)] == []


@pytest.fixture(scope="module")
def browser():
    with chromium.launch() as browser:
        yield browser


@pytest.fixture
def open_tab(browser, start_node):
    """Opens pages. It names `start_node` so that they are checked while the brokers still run."""
    tabs = []

    def open_tab(url, fragment="", width=1400, **options):
        tabs.append(Tab(browser.new_page(viewport={"width": width, "height": 900}, **options), url))
        tabs[-1].page.goto(f"{url}/{fragment}")
        return tabs[-1]

    yield open_tab
    for tab in tabs:
        tab.page.close()
        tab.check()


@contextlib.contextmanager
def proxy(choose, prefix="", headers=None):
    """A reverse proxy to the broker that `choose` returns for a path. It rewrites Host and `headers`: None drops one."""

    def respond(request):
        path = request.path.removeprefix(prefix)
        passed = {name.lower(): value for name, value in request.headers.items()} | {"host": None} | (headers or {})
        return forward(choose(path).url, request.command, path, request.body, {name: it for name, it in passed.items() if it})

    with HttpServer(respond, keeps_alive=False) as server:
        yield server.url + prefix


def push(node, kind, queue, payloads):
    if kind == "durable":
        node.push(*payloads, queue=queue)
    else:
        node.call("POST", "ephemeral/push", {"queue": queue, "messages": [{"payload": each} for each in payloads]})


def pop(node, queue, group):
    query = urllib.parse.urlencode({"consumerGroup": group, "subscriptionMode": "all", "batch": 1})
    return node.call("GET", f"pop/queue/{urllib.parse.quote(queue, safe='')}?{query}")["messages"][0]


def fail(node, queue, group, error):
    """Makes a dead letter of the next message."""
    message = pop(node, queue, group)
    ack = {name: message[name] for name in ("transactionId", "partitionId", "leaseId", "consumerGroup")}
    assert node.call("POST", "ack", {**ack, "status": "dlq", "error": error})[0]["dlq"]


def audited(nodes, action, status, user=""):
    """Waits for such a line in the audit log of a node, and returns how many there are."""
    words = f'action="{action}"', f'outcome="{status}"', user
    return eventually(words, lambda: sum(all(word in line for word in words) for node in nodes for line in node.log))
