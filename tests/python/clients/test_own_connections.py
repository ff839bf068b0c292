"""Transports, retries and bounds of clients/python."""

import asyncio
import ssl
import time
import types

import pytest
from conftest import eventually, eventually_async, free_ports
from credentials import SECRET, certify, token
from faulty_proxy import Fate, FaultyProxy
from own_client import LONG_S, echo, failure, held, mock_broker, patient, response, running, started
from queen_client import Client, _brokers, _calls, _connection, _pushes, _queues

STOPPING = b'"error":"stopping","code":"ephemeral_unavailable"'


async def tour(client):
    async with client, running(client.serve("q", echo)):
        payloads = ["x" * 2_000_000, *range(20)]
        assert await asyncio.gather(*(client.call("q", payload) for payload in payloads)) == payloads
        await client.push("q", 7)
        assert [message.payload for message in await client.pop("q")] == [7]


async def test_tls_and_the_unix_socket_work_with_a_valid_token_only(tmp_path, monkeypatch, tmp_path_factory):
    certify(tmp_path)
    monkeypatch.setenv("SSL_CERT_FILE", str(tmp_path / "ca.pem"))
    path = tmp_path_factory.mktemp("s") / "s"
    files = {"QUEEN_TLS_CERT": str(tmp_path / "broker.pem"), "QUEEN_TLS_KEY": str(tmp_path / "key.pem")}
    with started(
        tmp_path / "data", "https", **files, QUEEN_UNIX_SOCKET=str(path), JWT_ENABLED="true", JWT_SECRET=SECRET
    ) as broker:
        monkeypatch.delenv("SSL_CERT_FILE")
        tls, valid = (
            ssl.create_default_context(cafile=tmp_path / "ca.pem"),
            token(role="admin", exp=int(time.time()) + 3600),
        )
        await tour(patient(broker.url, token=valid, tls=tls))
        async with patient(f"unix://{path}", token=valid) as client, running(client.serve("other", echo)):
            assert await client.call("other", 1) == 1
        for code, options in {
            "tls": {"token": valid},
            "auth_required": {"tls": tls},
            "token_expired": {"tls": tls, "token": token(role="admin", exp=1)},
            "forbidden": {"tls": tls, "token": token(role="read-only")},
        }.items():
            async with patient(broker.url, **options) as client:
                for operation in (
                    client.call("q", 1),
                    client.push("q", 1),
                    client.serve("q", echo),
                    client.work("q", echo),
                ):
                    assert (await failure(operation)).code == code


async def test_a_broker_that_is_down_is_passed_over(broker):
    down = f"http://127.0.0.1:{free_ports(1)[0]}"
    await tour(patient([down, broker.url]))
    async with Client(down, timeout=0.1) as client:
        for operation in client.call("q", 1), client.push("q", 1):
            assert (await failure(operation)).code == "unreachable"


async def test_a_call_that_was_refused_goes_to_the_next_broker(broker):
    async with patient(broker.url) as worker, running(worker.serve("q", echo)):
        for refusal in (
            response(b"{%b}" % STOPPING, 503),
            response(b'{"id":0,"status":503,%b}\n' % STOPPING),
            response(b'{"error":"Not Found","code":"no_such_route"}', 404),
        ):
            async with mock_broker(lambda _, it=refusal: it) as url, patient([url, broker.url]) as client:
                assert await client.call("q", 7) == 7


async def test_a_call_that_the_only_broker_refused_is_retried():
    answers = [response(b'{"id":0,"reply":7}\n'), *[response(b'{"id":0,"status":503,%b}\n' % STOPPING)] * 2]
    async with mock_broker(lambda _: answers.pop()) as url, patient(url) as client:
        assert await client.call("q", 1) == 7


@pytest.fixture
def clock(monkeypatch):
    """The client's time, which only the test moves."""
    clock = types.SimpleNamespace(now=0, monotonic=lambda: clock.now, time_ns=time.time_ns)
    monkeypatch.setattr(_queues, "time", clock)
    for module in _brokers, _connection:
        monkeypatch.setattr(module, "monotonic", clock.monotonic)
    return clock


async def test_a_retried_pop_waits_only_for_the_rest_of_its_time(clock):
    waits = []

    def answer(query):
        waits.append(query.get("timeout"))
        clock.now += 60
        return response(b"", 204) if len(waits) == 3 else None

    async with mock_broker(answer) as url, patient(url) as client:
        assert await client.pop("q", wait=100) == []
    assert waits == ["100000", "40000", None]


async def test_the_wait_for_a_connection_counts_towards_the_timeout_of_a_push(clock, monkeypatch):
    def answer(body):
        clock.now += LONG_S * 0.6
        return response(b'[{"status":"queued"}]') if body["items"][0]["payload"] == "first" else None

    for name in "LANES", "BATCH_ITEMS_MAX":
        monkeypatch.setattr(_pushes, name, 1)
    monkeypatch.setattr(_pushes, "monotonic", lambda: clock.now)
    async with mock_broker(answer) as url, patient(url) as client:
        await asyncio.gather(client.push("q", "first"), failure(client.push("q", "second")))
    assert clock.now == 2 * LONG_S * 0.6


@pytest.mark.parametrize("written", [None, response(b"Bad Gateway", 502), b"no HTTP\r\n", response(b"[]\n")])
async def test_what_may_have_had_its_effect_is_not_repeated(written):
    bodies = []
    async with mock_broker(lambda body: bodies.append(body) or written) as url, patient([url, url]) as client:
        for operation in client.call("q", 1), client.pop_ephemeral("q", auto_ack=True), client.push_ephemeral("q", 1):
            assert (await failure(operation)).code == ("bad_response" if written else "connection_lost")
    assert len(bodies) == 3


async def test_a_durable_push_whose_response_is_lost_is_stored_once(broker):
    with FaultyProxy(broker.url, is_chunked=True) as proxy:
        proxy.next_pushes = [Fate.FAILED, Fate.ANSWER_LOST]
        async with patient(proxy.url) as client:
            await client.push("q", 7)
            assert [message.payload for message in await client.pop("q", batch=9)] == [7]
        assert not proxy.next_pushes


async def test_a_silent_broker_fails_a_call_and_the_next_goes_elsewhere(broker, monkeypatch):
    monkeypatch.setattr(_calls, "GRACE_S", 0)
    answers = [b"", response(b'{"id":0,"reply":"mock"}\n')]
    async with mock_broker(lambda _: answers.pop()) as url, patient([url, broker.url]) as client:
        assert await client.call("q", 1) == "mock"
        assert (await failure(client.call("q", 1, timeout=0.05))).code == "timeout"
        async with running(client.serve("q", echo)):
            assert await client.call("q", 7) == 7
        assert held(client) == 0


async def test_a_push_passes_over_a_silent_broker(monkeypatch):
    monkeypatch.setattr(_brokers, "ATTEMPT_SHARE", 0.001)
    storing = mock_broker(lambda _: response(b'[{"status":"queued"}]'))
    async with mock_broker(lambda _: b"") as silent, storing as url, patient([silent, url]) as client:
        await client.push("q", 1)


async def test_idle_connections_that_closed_while_the_loop_was_blocked_cost_nothing(tmp_path):
    port = str(*free_ports(1))
    async with patient(f"http://127.0.0.1:{port}") as client:
        for _ in range(2):
            with started(tmp_path, PORT=port):
                since = time.monotonic()
                eventually("idleness", lambda since=since: time.monotonic() - since > _connection.IDLE_UNCHECKED_S)
                assert (await failure(client.call("", 1))).status == 400
                await client.push_ephemeral("q", 1)
                client._caller._small._is_alone = True


async def test_a_broker_that_does_not_read_fills_no_buffer():
    async with mock_broker(lambda _: b"") as url, patient(url) as client:
        payload, connections = "x" * 50_000, client._brokers._connections
        calls = asyncio.gather(*(client.call("q", payload) for _ in range(2000)), return_exceptions=True)
        await eventually_async("backpressure", lambda: any(not it.is_writable for it in list(connections)))
        for _ in range(100):
            await asyncio.sleep(0)
        assert sum(it._transport.get_write_buffer_size() for it in connections) < 200_000
    assert {error.code for error in await calls} == {"closed"}


@pytest.mark.parametrize("start", [b"HTTP/1.1 200 \r\nname: ", b"HTTP/1.1 200 \r\n\r\n"])
async def test_an_endless_response_is_refused(start, monkeypatch):
    monkeypatch.setattr(_connection, "RESPONSE_BYTES_MAX", 100_000)
    async with mock_broker(lambda _: start + b"x" * 200_000) as url, patient(url) as client:
        for operation in client.call("q", 1), client.pop("q"):
            assert "larger than" in (await failure(operation)).message


async def test_retry_after_and_ignored_options_reach_the_user(caplog):
    refusal = response(
        b'{"error":"slow down","code":"rate_limited"}', 429, b"Retry-After: 7\r\nX-Queen-Ignored: headers\r\n"
    )
    line = response(b'{"id":0,"status":429,"error":"slow down","code":"rate_limited","retryAfterMs":7000}\n')
    async with mock_broker(lambda body: line if "requests" in body else refusal) as url, patient(url) as client:
        for operation in client.call("q", 1), client.push("q", 1):
            error = await failure(operation)
            assert (str(error), error.status, error.retry_after) == ("rate_limited: slow down", 429, 7)
    assert "has ignored: headers" in caplog.text
