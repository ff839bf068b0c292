"""Runs `queen COMMAND` as its users do, in a pipe or on a terminal, and the cluster that it is run against."""

import contextlib
import functools
import json
import os
import pty
import subprocess
import tempfile
from pathlib import Path

from conftest import TIMEOUT_S, eventually, fresh_database
from deployment import Deployment
from kafka_node import Node
from mesh_nodes import PATIENT, is_meshed
from users import Operator

from perf.lib.harness import http_server
from perf.lib.harness.broker import mesh_settings
from perf.lib.harness.http_server import HttpServer

IDS = ["a", "b", "c"]


class Cli:
    """The command, with nothing in its environment but a broker's URL and these variables."""

    def __init__(self, url, **variables):
        self.url = url
        self.environment = {"QUEEN_URL": url, **{name: str(value) for name, value in variables.items()}}

    def start(self, *arguments, **streams):
        streams = {"stdin": subprocess.DEVNULL, "stdout": subprocess.PIPE, "stderr": subprocess.PIPE, **streams}
        return subprocess.Popen([os.environ["QUEEN_BIN"], *map(str, arguments)], env=self.environment, **streams)

    def run(self, *arguments, code=0, stdin=b""):
        """Returns stdout and stderr, and checks the exit code."""
        with self.running(*arguments, stdin=subprocess.PIPE) as process:
            out, err = process.communicate(stdin, TIMEOUT_S)
        assert process.returncode == code, (arguments, process.returncode, out, err)
        return out.decode(), err.decode()

    @contextlib.contextmanager
    def running(self, *arguments, **streams):
        with self.start(*arguments, **streams) as process:
            try:
                yield process
            finally:
                process.kill()

    def json(self, *arguments, **options):
        return json.loads(self.run(*arguments, **options)[0])

    def messages(self, *arguments):
        return [json.loads(line) for line in self.run(*arguments)[0].splitlines()]

    def payloads(self, *arguments):
        return [message["payload"] for message in self.messages(*arguments)]

    def error(self, *arguments, code=1, **options):
        out, err = self.run(*arguments, code=code, **options)
        assert not out and err.startswith("queen: "), (out, err)
        return err

    def terminal(self, *arguments, typed="", code=0, stdin=None):
        """Returns all that a terminal is sent."""
        ours, theirs = pty.openpty()
        with self.running(*arguments, stdin=stdin or theirs, stdout=theirs, stderr=theirs) as process:
            os.close(theirs)
            os.write(ours, typed.encode())
            screen = b""
            # Linux reports the end as an error.
            with contextlib.suppress(OSError):
                while chunk := os.read(ours, 65536):
                    screen += chunk
            os.close(ours)
            assert process.wait(TIMEOUT_S) == code, screen
        return screen.decode().replace("\r\n", "\n")


def lines(values):
    return "".join(f"{json.dumps(value)}\n" for value in values).encode()


@contextlib.contextmanager
def three_brokers(**settings):
    """Three members of a cluster on one PostgreSQL."""
    with tempfile.TemporaryDirectory() as parent, fresh_database() as url, Deployment(Node, Path(parent), url, **settings) as cluster:
        nodes = [
            # With so rare a refresh, a switch reaches the others through the mesh, or not at all.
            cluster.start(**mesh, **PATIENT, QUEEN_KAFKA_NODE_ID=str(number), QUEEN_CACHE_REFRESH_INTERVAL_MS="3600000")
            for number, mesh in enumerate(mesh_settings(IDS, lists_itself=True), 1)
        ]
        eventually("all members", lambda: all(map(reaches_all, nodes)))
        yield nodes


def reaches_all(node):
    # A broker without users ignores the key.
    return is_meshed(functools.partial(Operator(node.url).ok, "GET"), IDS)


@contextlib.contextmanager
def server(answer):
    """The URL of a server. `answer(request, body)` returns status, headers and body, or None to hang up."""
    with HttpServer(lambda request: answer(request, request.body), keeps_alive=False) as listener:
        yield listener.url


def forward(url, path, body):
    """What a proxy gets from a broker."""
    return http_server.forward(url, "POST" if body else "GET", path, body, only="link")
