"""Runs `queen COMMAND` as its users do, in a pipe or on a terminal, and the cluster that it is run against."""

import contextlib
import functools
import http.server
import json
import os
import pty
import subprocess
import tempfile
import threading
import urllib.request
from pathlib import Path

from conftest import TIMEOUT_S, eventually, free_ports, fresh_database
from kafka_node import Node
from mesh_nodes import PATIENT
from users import Operator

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
    with tempfile.TemporaryDirectory() as parent, contextlib.ExitStack() as stack:
        database = stack.enter_context(fresh_database())
        ports, nodes = free_ports(3), []
        for number, (name, port) in enumerate(zip(IDS, ports, strict=True), 1):
            nodes.append(Node(
                Path(parent) / name, DATABASE_URL=database, QUEEN_SERVER_ID=name, QUEEN_KAFKA_NODE_ID=str(number),
                QUEEN_MESH_PORT=str(port), QUEEN_MESH_BIND_ADDR="127.0.0.1", QUEEN_SYNC_SECRET="what all of them know",
                # As in Kubernetes, each finds itself among its peers.
                QUEEN_MESH_PEERS=",".join(f"127.0.0.1:{peer}" for peer in ports),
                # So a switch reaches the others through the mesh, or not at all.
                QUEEN_CACHE_REFRESH_INTERVAL_MS="3600000", **PATIENT, **settings,
            ))
            stack.callback(nodes[-1].kill)
        eventually("all members", lambda: all(map(reaches_all, nodes)))
        yield nodes


def reaches_all(node):
    # A broker without users ignores the key.
    get = functools.partial(Operator(node.url).ok, "GET")
    status = get("/status")
    versions = {shard["membersVersion"] for shard in status["shards"] if shard["role"] == "data"}
    has_all = len(status["mesh"]["members"]) == len(IDS) and versions == {status["mesh"]["membersVersion"]}
    return has_all and not any(get("/api/v1/ephemeral/queues?cluster=true")["failed"] for _ in range(16))


@contextlib.contextmanager
def server(answer):
    """The URL of a server. `answer(request, body)` returns status, headers and body, or None to hang up."""

    class Handler(http.server.BaseHTTPRequestHandler):
        def do_GET(self):
            if answered := answer(self, self.rfile.read(int(self.headers.get("content-length", 0)))):
                status, headers, body = answered
                self.send_response(status)
                for name, value in {**headers, "content-length": len(body)}.items():
                    self.send_header(name, str(value))
                self.end_headers()
                self.wfile.write(body)

        do_POST = do_GET

        def log_message(self, *_):
            pass

    with http.server.ThreadingHTTPServer(("127.0.0.1", 0), Handler) as listener:
        threading.Thread(target=listener.serve_forever, args=(0.01,), daemon=True).start()
        try:
            yield f"http://127.0.0.1:{listener.server_port}"
        finally:
            listener.shutdown()


def forward(url, path, body):
    """What a proxy gets from a broker."""
    try:
        response = urllib.request.urlopen(url + path, body or None, TIMEOUT_S)
    except urllib.error.HTTPError as refusal:
        response = refusal
    with response:
        return response.status, {"link": link} if (link := response.headers["link"]) else {}, response.read()
