"""A web page gets nothing, unless its origin is allowed."""

import contextlib
import http.client
import json

import pytest
from conftest import TIMEOUT_S, Broker
from credentials import SECRET, token

APP, FOREIGN = "https://app.example", "https://other.example"
PUSH, POP = "/api/v1/ephemeral/push", "/api/v1/ephemeral/pop?queue=q&autoAck=true"
BODY = json.dumps({"queue": "q", "messages": [{"payload": 1}]})
UPGRADE = {
    "Connection": "Upgrade", "Upgrade": "websocket",
    "Sec-WebSocket-Version": "13", "Sec-WebSocket-Key": "dGhlIHNhbXBsZSBub25jZQ==",
}
FROM_A_PAGE = [
    {"Origin": FOREIGN, "Content-Type": "text/plain"},
    {"Origin": "null"},
    {"Origin": "http://127.0.0.1:1"},
    {"Origin": FOREIGN, "Authorization": "Basic YTpi"},
    {"Sec-Fetch-Site": "cross-site", "Sec-Fetch-Dest": "image"},
    {"Sec-Fetch-Site": "cross-site", "Sec-Fetch-Mode": "navigate", "Sec-Fetch-Dest": "document"},
    {"Sec-Fetch-Site": "same-site"},
]


def started(directory, **settings):
    with Broker(directory, settings=settings) as broker:
        yield broker


@pytest.fixture(scope="module")
def default(tmp_path_factory):
    yield from started(tmp_path_factory.mktemp("default"))


@pytest.fixture(scope="module")
def listing(tmp_path_factory):
    yield from started(
        tmp_path_factory.mktemp("listing"), JWT_ENABLED="true", JWT_SECRET=SECRET,
        QUEEN_ALLOWED_ORIGINS=f"http://localhost:5173, {APP.upper()}/", QUEEN_ALLOWED_HOSTS="queen.example",
    )


def send(broker, method, target, headers, body=None):
    """The response, with its body as `text`."""
    with contextlib.closing(http.client.HTTPConnection(broker.url.removeprefix("http://"), timeout=TIMEOUT_S)) as connection:
        connection.request(method, target, body, headers)
        response = connection.getresponse()
        response.text = response.read().decode()
        return response


def is_refused(response, setting="QUEEN_ALLOWED_ORIGINS"):
    return response.status == 403 and setting in response.text and not response.getheader("access-control-allow-origin")


@pytest.mark.parametrize("headers", FROM_A_PAGE, ids=str)
def test_a_page_of_another_origin_neither_pushes_nor_pops_nor_reads(default, headers):
    assert send(default, "POST", PUSH, {}, BODY).status == 201
    for method, target, body in ("POST", PUSH, BODY), ("GET", POP, None), ("GET", "/status", None), ("OPTIONS", PUSH, None):
        assert is_refused(send(default, method, target, headers, body)), target
    assert len(default.get(f"{POP}&batch=10")["messages"]) == 1


def test_programs_the_live_page_tokens_and_proxies_are_served_as_ever(default):
    for headers in [
        {"Sec-Fetch-Mode": "cors"},
        {"Sec-Fetch-Site": "none"},
        {"Sec-Fetch-Site": "same-origin", "Origin": "https://name-at-the-proxy.example"},
        {"Origin": default.url},
        {"Origin": FOREIGN, "Authorization": "Bearer any"},
        {"Origin": FOREIGN, "X-Forwarded-For": "192.0.2.1"},
        {"Sec-Fetch-Site": "cross-site", "Forwarded": "for=192.0.2.1"},
        {"Host": "any.example"},
    ]:
        response = send(default, "GET", "/status", headers)
        assert (response.status, response.getheader("access-control-allow-origin")) == (200, None), headers
    assert send(default, "GET", "/", {"Sec-Fetch-Site": "cross-site", "Sec-Fetch-Mode": "navigate"}).status == 200


@pytest.mark.parametrize("route", [
    "dlq/redrive", "consumer-groups/g/queues/q/seek", "consumer-groups/g/queues/q/partitions/p/seek",
    "consumer-groups/g/queues/q/leases/1/release", "consumer-groups/g/queues/q/pause", "consumer-groups/g/queues/q/resume",
])
def test_a_proxy_opens_the_dashboards_actions_only_to_requests_that_need_a_preflight(default, route):
    def refuses(headers):
        return is_refused(send(default, "POST", f"/api/v1/{route}", headers, "{}"))

    for added in {"X-Forwarded-For": "192.0.2.1"}, {"Authorization": "Bearer of-a-cookie"}:
        for page in *FROM_A_PAGE, {"Origin": FOREIGN, "Content-Type": "text/plain; application/json"}:
            assert refuses(page | added), page
        assert not refuses(added)
        assert not refuses(added | {"Origin": APP, "Content-Type": "Application/JSON; charset=utf-8"})
    assert refuses({"Origin": FOREIGN, "Content-Type": "application/json"})
    assert refuses({"Origin": FOREIGN, "Sec-Fetch-Site": "cross-site", "X-Queen-Page": "1"})
    assert not refuses({"Origin": "http://name-at-the-proxy.example", "X-Queen-Page": "1"})


def test_an_allowed_origin_gets_its_preflight_and_can_read_answers_and_errors(listing):
    preflight = send(listing, "OPTIONS", PUSH, {"Origin": APP, "Access-Control-Request-Method": "POST"})
    assert preflight.status == 204 and "authorization" in preflight.getheader("access-control-allow-headers")
    page, bearer = {"Origin": APP, "Sec-Fetch-Site": "cross-site"}, {"Authorization": f"Bearer {token(role='admin')}"}
    for status, response in [
        (204, preflight),
        (201, send(listing, "POST", "/api/v1/push", page | bearer, '{"items":[{"queue":"q","payload":1}]}')),
        (401, send(listing, "POST", PUSH, page, BODY)),
        (401, send(listing, "POST", PUSH, page | {"Content-Length": "1000000"})),
        (404, send(listing, "GET", "/nothing", page | bearer)),
    ]:
        assert (response.status, response.getheader("access-control-allow-origin")) == (status, APP)


def test_with_the_setting_a_proxy_opens_nothing(listing):
    for origin in FOREIGN, f"{APP}.other.example", "http://app.example", "null":
        assert is_refused(send(listing, "GET", "/health", {"Origin": origin, "X-Forwarded-For": "192.0.2.1"})), origin


def test_only_an_allowed_origin_opens_a_link(default, listing):
    for more in {"Origin": FOREIGN}, {"Origin": default.url}, {"Origin": FOREIGN, "X-Forwarded-For": "192.0.2.1"}:
        assert is_refused(send(default, "GET", "/", UPGRADE | more)), more
    assert is_refused(send(listing, "GET", "/", UPGRADE | {"Origin": FOREIGN}))
    assert send(listing, "GET", "/", UPGRADE | {"Origin": APP}).status == 101


def test_a_name_that_is_not_listed_is_refused_whatever_else_the_request_has(listing):
    for more in {}, {"Sec-Fetch-Site": "same-origin", "Authorization": "Bearer any", "X-Forwarded-For": "192.0.2.1"}, UPGRADE:
        assert is_refused(send(listing, "GET", "/", {"Host": "rebound.example:6632"} | more), "QUEEN_ALLOWED_HOSTS")
    for host in "Queen.example:6632", "localhost", "192.0.2.1:6632":
        assert send(listing, "GET", "/health", {"Host": host}).status == 200


@pytest.mark.parametrize(("settings", "warnings"), [
    ({"QUEEN_BIND_ADDR": "0.0.0.0", "QUEEN_REMBUS_ADDR": "0.0.0.0:0"}, 1),
    ({"QUEEN_BIND_ADDR": "0.0.0.0", "JWT_ENABLED": "true", "JWT_SECRET": SECRET}, 0),
    ({}, 0),
])
def test_a_start_on_a_public_address_without_tokens_warns_once(tmp_path, settings, warnings):
    broker = Broker(tmp_path, settings=settings)
    broker.kill()
    assert len([line for line in broker.log if "WARN" in line and "JWT_ENABLED is off" in line]) == warnings
