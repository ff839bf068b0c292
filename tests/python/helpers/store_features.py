"""What the tests of a store's features share: their route and setting, a broker's log, and PgBouncer."""

import os
import shutil
import socket
import subprocess
import tempfile
import urllib.parse
from pathlib import Path

import pytest
from conftest import eventually, free_ports

ROUTE = "system/features"
OFF = {"QUEEN_STORE_FEATURES": "none"}


def logged(node, text):
    return eventually(f"{text!r} in the log", lambda: [line for line in node.log if text in line])


def catch_up(node):
    """Returns once queen.db has all commits of the journal, as every read waits for that. So does a clean stop."""
    broker = getattr(node, "broker", node)
    if broker._process.poll() is None:
        broker.call("GET", "resources/queues")


@pytest.fixture
def pooled(database):
    """The URL of PgBouncer in transaction mode, in front of `database`."""
    [port], server = free_ports(1), urllib.parse.urlsplit(database)
    with tempfile.TemporaryDirectory() as directory:
        Path(directory).chmod(0o755)
        config = Path(directory, "pgbouncer.ini")
        config.write_text(
            f"[databases]\n{server.path[1:]} = host=127.0.0.1 port={server.port} user=queen password=secret\n"
            f"[pgbouncer]\nlisten_addr = 127.0.0.1\nlisten_port = {port}\nunix_socket_dir =\nauth_type = any\n"
            "pool_mode = transaction\nignore_startup_parameters = options\ndefault_pool_size = 1\n"
        )
        # PgBouncer refuses to run as root.
        user = ["-u", "postgres"] if os.geteuid() == 0 else []
        program = shutil.which("pgbouncer") or "/usr/sbin/pgbouncer"
        with subprocess.Popen([program, *user, config], stderr=subprocess.DEVNULL) as pooler:

            def listens():
                with socket.socket() as probe:
                    return probe.connect_ex(("127.0.0.1", port)) == 0

            eventually("the pooler", listens)
            yield f"postgres://queen:secret@127.0.0.1:{port}{server.path}"
            pooler.kill()
