"""A private PostgreSQL on a TCP port, which can be restarted and can have a standby."""

# mypy: allow-untyped-calls

from __future__ import annotations

import signal

from ..children import HOST
from ..peers import Postgres
from ..secured import reserved_port
from .row import Bench


def url_at(port: int) -> str:
    return f"postgres://postgres@{HOST}:{port}/postgres"


class Database:
    """It syncs each commit. With `primary`, it is a standby of that."""

    def __init__(self, bench: Bench, *settings: str, primary: Database | None = None) -> None:
        self.port = reserved_port(bench.running)
        self.url = url_at(self.port)
        self._postgres = Postgres(*settings, port=self.port, primary=primary.url if primary else None)
        bench.running.callback(self._postgres.stop)

    def start(self) -> None:
        self._postgres.start()

    @property
    def pid(self) -> int:
        return int(self._postgres.server.pid)

    def stop(self, with_signal: signal.Signals) -> None:
        self._postgres.server.process.send_signal(with_signal)
        self._postgres.server.process.wait(60)

    def query(self, statement: str) -> str:
        return str(self._postgres.run(statement))
