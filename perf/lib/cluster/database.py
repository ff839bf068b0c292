"""A private PostgreSQL on a TCP port, which can be restarted and can have a standby."""

# mypy: allow-untyped-calls

from __future__ import annotations

import pathlib
import shutil
import signal
import subprocess
import tempfile

from ..children import HOST, Child, Failed
from ..peers import as_user, postgres_programs, postgres_user
from ..secured import reserved_port, wait_for_output
from .row import Bench


def url_at(port: int) -> str:
    return f"postgres://postgres@{HOST}:{port}/postgres"


class Database:
    """It syncs each commit. With `primary`, it is a standby of that."""

    def __init__(self, bench: Bench, *settings: str, primary: Database | None = None) -> None:
        self.port = reserved_port(bench.running)
        self.url = url_at(self.port)
        self._running = bench.running
        # PostgreSQL's user may not enter the bench's directory.
        self._data = pathlib.Path(bench.running.enter_context(tempfile.TemporaryDirectory(prefix="queen-cluster.", dir="/tmp")))
        self._settings = [f"listen_addresses={HOST}", f"port={self.port}", "unix_socket_directories=", "max_connections=300", *settings]
        if user := postgres_user():
            shutil.chown(self._data, user)
        if primary:
            run("pg_basebackup", "-D", self._data, "-d", primary.url, "-R", "--checkpoint=fast", "--no-sync")
        else:
            run("initdb", "-D", self._data, "-U", "postgres", "-A", "trust", "-E", "UTF8", "--no-locale", "--no-sync")
        self.start()

    def start(self) -> None:
        command = [postgres_programs() / "postgres", "-D", self._data, *(f"--{setting}" for setting in self._settings)]
        self._server = Child("PostgreSQL", command, user=postgres_user())
        self._running.callback(self._server.stop, signal.SIGQUIT)
        wait_for_output([self._server], "ready to accept")

    @property
    def pid(self) -> int:
        return int(self._server.pid)

    def stop(self, with_signal: signal.Signals) -> None:
        self._server.process.send_signal(with_signal)
        self._server.process.wait(60)

    def query(self, statement: str) -> str:
        return run("psql", "-qXAt", "-d", self.url, "-c", statement)


def run(program: str, *arguments: object) -> str:
    command = [str(word) for word in (postgres_programs() / program, *arguments)]
    done = subprocess.run(command, capture_output=True, text=True, cwd="/", check=False, **as_user(postgres_user()))
    if done.returncode:
        raise Failed(f"{program} failed: {done.stderr}")
    return str(done.stdout).strip()
