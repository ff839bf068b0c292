"""The command follows HTTP_PROXY and NO_PROXY."""

import base64
import socket
from concurrent.futures import ThreadPoolExecutor

import pytest
from command import Cli
from conftest import TIMEOUT_S


@pytest.fixture
def proxy():
    with socket.create_server(("127.0.0.1", 0)) as listener:
        listener.settimeout(TIMEOUT_S)
        yield listener


def command(broker, proxy, **variables):
    # The command does not take this form for loopback, which never goes through a proxy.
    url = broker.url.replace("127.0.0.1", "127.1")
    return Cli(url, HTTP_PROXY=f"http://ann:p%40ss@127.0.0.1:{proxy.getsockname()[1]}", **variables)


def test_a_proxy_gets_a_tunnel_without_the_token_and_its_refusal_is_named(broker, proxy):
    def refuse():
        with proxy, proxy.accept()[0] as client, client.makefile("rb") as lines:
            head = b"".join(iter(lines.readline, b"\r\n"))
            client.sendall(b"HTTP/1.1 403 Forbidden\r\ncontent-length: 0\r\n\r\n")
        return head

    cli = command(broker, proxy, QUEEN_TOKEN="secret")
    with ThreadPoolExecutor() as pool:
        head = pool.submit(refuse)
        assert "which NO_PROXY avoids" in cli.error("queue", "list")
    assert head.result().startswith(b"CONNECT 127.1:") and b"secret" not in head.result()
    assert base64.b64encode(b"ann:p@ss") in head.result()


@pytest.mark.parametrize("exempt", ["127.1", "127.*", "example.org, 127."])
def test_no_proxy_takes_hosts_and_prefixes(broker, proxy, exempt):
    command(broker, proxy, NO_PROXY=exempt).run("queue", "list")
    proxy.setblocking(False)
    with pytest.raises(BlockingIOError):
        proxy.accept()
