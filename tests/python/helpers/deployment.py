"""The brokers that a test starts on one store."""

import contextlib
import sqlite3

from conftest import TIMEOUT_S, fresh_database

from perf.lib.harness.postgres import query


class Deployment(contextlib.ExitStack):
    """Brokers of the class `kind` with these settings, which end with `with`. The store is SQLite unless there is a `database`."""

    def __init__(self, kind, directory, database=None, **settings):
        super().__init__()
        self.kind, self.directory, self.database, self.nodes = kind, directory, database, []
        self.settings = ({"DATABASE_URL": database} if database else {}) | settings

    def start(self, *, kind=None, **settings):
        self.nodes.append(self.enter_context((kind or self.kind)(self.next_data_dir(), **self.settings | settings)))
        return self.nodes[-1]

    def next_data_dir(self):
        return self.directory / f"node-{len(self.nodes)}"

    def start_pair(self):
        """Two brokers on PostgreSQL, or twice the same one on SQLite."""
        first = self.start()
        return first, self.start() if self.database else first

    def sql(self, statements):
        """Runs statements, in which `@` stands for the schema. Returns the rows of a single one as psql prints them."""
        if self.database:
            return query(self.database, statements.replace("@", "queen."), timeout_s=None)
        with contextlib.closing(sqlite3.connect(self.nodes[0].data_dir / "queen.db", timeout=TIMEOUT_S, isolation_level=None)) as file:
            rows = (file.executescript if ";" in statements else file.execute)(statements.replace("@", ""))
            return "\n".join("|".join(map(str, row)) for row in rows)


@contextlib.contextmanager
def deployed(kind, store, tmp_path_factory, **settings):
    """A deployment for the tests of a module. `store` is "sqlite" or "postgres"."""
    with (
        fresh_database() if store == "postgres" else contextlib.nullcontext() as database,
        Deployment(kind, tmp_path_factory.mktemp(store), database, **settings) as deployment,
    ):
        yield deployment
