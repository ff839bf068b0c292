"""Private PostgreSQL servers, which tests/postgres makes, and PgBouncer in front of one."""

# mypy: allow-untyped-calls

import contextlib
import os
import pathlib
import shutil
import signal
import subprocess
import tempfile
import urllib.parse
from collections.abc import Iterator
from typing import Self

from ..need import install_debian
from ..place import ROOT
from .children import HOST, TIMEOUT_S, Child, Failed, answers, free_port

SCRIPT = ROOT / "tests/postgres"
# PostgreSQL and PgBouncer refuse to run as root.
USER = "postgres" if os.geteuid() == 0 else None


def postgres_programs() -> pathlib.Path:
    """The directory of PostgreSQL's programs. Installs them if there are none."""
    for attempt in range(2):
        if found := subprocess.run([SCRIPT, "bin"], capture_output=True, text=True, check=False).stdout.strip():
            return pathlib.Path(found)
        if attempt == 0:
            install_debian(["postgresql"])
    raise Failed("cannot find PostgreSQL's initdb; run: apt-get install postgresql")


def query(database: str, statements: str, *, may_fail: bool = False, timeout_s: float | None = TIMEOUT_S) -> str:
    """What psql prints, without headings. `database` is a URL or a connection string."""
    command = ["psql", "-qXAt", database, "-c", statements]
    ran = subprocess.run(command, capture_output=True, text=True, cwd="/", timeout=timeout_s, check=False)
    if ran.returncode and not may_fail:
        raise Failed(f"{statements}: {ran.stderr.strip()}")
    return ran.stdout.strip()


def url_at(port: int) -> str:
    """The URL of a `Postgres`, or of a proxy in front of it."""
    return f"postgres://postgres@{HOST}:{port}/postgres"


def with_port(url: str, port: int) -> str:
    return url.replace(f":{urllib.parse.urlsplit(url).port}/", f":{port}/")


@contextlib.contextmanager
def server_directory(parent: str | None = None) -> Iterator[pathlib.Path]:
    """A temporary directory that `USER` may enter."""
    with tempfile.TemporaryDirectory(prefix="queen-", dir=parent, ignore_cleanup_errors=True) as directory:
        os.chmod(directory, 0o755)
        yield pathlib.Path(directory)


@contextlib.contextmanager
def secured_server(below: str | None = None) -> Iterator[str]:
    """The URL of a server for tests, with a password and TLS. Its port stays reserved over restarts."""
    with server_directory(below) as parent, contextlib.ExitStack() as running:
        directory, port = parent / "server", free_port(running)
        running.callback(subprocess.check_call, [SCRIPT, "stop", directory])
        yield subprocess.check_output([SCRIPT, "start", directory, str(port)], text=True).strip()


class Postgres:
    """A server for measurements, without a password or TLS. It syncs each commit, and `close` deletes it.

    It listens on a socket in its own directory, and with `port` also at `url`. With `primary`, a URL, it is a standby of that.
    """

    def __init__(self, *settings: str, port: int | None = None, primary: str | None = None) -> None:
        self.port, self._databases = port or 5432, 0
        self.url = url_at(self.port)
        postgres_programs()
        with contextlib.ExitStack() as undo:
            # Not below TMPDIR, which may exceed the length limit of socket paths.
            self.scratch = undo.enter_context(server_directory("/tmp"))
            data, self.sockets = self.scratch / "data", self.scratch / "sockets"
            create: list[str | pathlib.Path] = [SCRIPT, "create", data, *([primary] if primary else [])]
            made = subprocess.run(create, capture_output=True, text=True, check=False)
            if made.returncode != 0:
                raise Failed(f"tests/postgres create failed:\n{made.stdout}{made.stderr}")
            self.sockets.mkdir(0o755)
            shutil.chown(self.sockets, data.stat().st_uid)
            own = [f"listen_addresses={HOST if port else ''}", f"port={self.port}", "max_connections=300"]
            own.append(f"unix_socket_directories={self.sockets}")
            flags = (f"--{setting}" for setting in (*own, *settings))
            self.server = Child("PostgreSQL", [SCRIPT, "exec", "postgres", "-D", data, *flags])
            # Its data is deleted next, so it needs no checkpoint.
            undo.callback(self.server.close, signal.SIGQUIT)
            self.server.wait_for_output("ready to accept")
            self.close = undo.pop_all().close

    def restart(self) -> None:
        self.server.stop(signal.SIGINT)
        self.server.start()
        self.server.wait_for_output("ready to accept")

    def settings(self, database: str) -> dict[str, str]:
        """The settings that make a broker use this database."""
        return {"PG_HOST": str(self.sockets), "PG_PORT": str(self.port), "PG_USER": "postgres", "PG_DATABASE": database}

    @contextlib.contextmanager
    def database(self) -> Iterator[str]:
        """Creates a database, yields its name, and drops it afterwards.

        The checkpoint writes what earlier databases have left, so that this does not slow down the measurement.
        """
        self._databases += 1
        name = f"run_{self._databases}"
        self.run(f"CREATE DATABASE {name}")
        self.run("CHECKPOINT")
        try:
            yield name
        finally:
            self.run(f"DROP DATABASE {name} WITH (FORCE)")

    def run(self, statements: str, database: str = "postgres") -> str:
        return query(f"host={self.sockets} port={self.port} user=postgres dbname={database}", statements, timeout_s=None)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()


@contextlib.contextmanager
def pooler(url: str, **options: object) -> Iterator[int]:
    """The port of PgBouncer in transaction mode, in front of this database."""
    with server_directory() as directory, contextlib.ExitStack() as running:
        port, server = free_port(running), urllib.parse.urlsplit(url)
        login = f"user={server.username}" + (f" password={server.password}" if server.password else "")
        options |= {"listen_addr": HOST, "listen_port": port, "unix_socket_dir": "", "auth_type": "any", "pool_mode": "transaction"}
        lines = ["[databases]", f"{server.path[1:]} = host={HOST} port={server.port} {login}", "[pgbouncer]"]
        (directory / "pgbouncer.ini").write_text("\n".join([*lines, *(f"{name} = {value}" for name, value in options.items()), ""]))
        child = Child("PgBouncer", [shutil.which("pgbouncer") or "/usr/sbin/pgbouncer", directory / "pgbouncer.ini"], user=USER)
        running.callback(child.kill)
        child.wait_until(lambda: answers(port))
        yield port
