"""Starts the other brokers of a comparison, each on a free port, in memory only, and otherwise with its defaults."""

import contextlib
import json
import os
import subprocess
import tempfile

from .broker import LIMITS
from .harness.broker import environment
from .harness.children import HOST, Child, answers, free_port
from .harness.postgres import Postgres, postgres_programs
from .need import (
    installed_crate, installed_go_program, installed_python, need_commands, target_dir,
)
from .place import ROOT

ENGINE_VERSION = "1.3.0"

# What queen-engine limits by a rate and a burst for each tenant.
RATES = ("EPHEMERAL", "KV_READ", "KV_WRITE")

# With what the broker keeps its tables in, which it would download otherwise. It does not work with DuckDB 2.
REMBUS_PACKAGES = ("rembus==0.8.23", "duckdb==1.5.5", "duckdb-extension-ducklake==1.5.5")

NATS_VERSION = "v2.15.4"


class Peers:
    """Starts peers. The PostgreSQL that queen-engine needs runs until this is closed."""

    def __init__(self, wanted, engine=None):
        """Installs the wanted peers if they are missing. `engine` is the path of a built queen-engine."""
        self.engine = engine and os.path.abspath(engine)
        self.nats = None
        self.rembus = None
        self.postgres = None
        self.has_schema = False
        if "redis" in wanted:
            need_commands({"redis-server": "redis-server"})
        if "nats" in wanted:
            self.nats = nats_server()
        if "rembus" in wanted:
            self.rembus = installed_python(REMBUS_PACKAGES, target_dir() / "peers" / "rembus")
        if "queen-engine" in wanted:
            if engine is None:
                self.engine = installed_crate("queen-engine", ENGINE_VERSION, "queen", target_dir() / "peers")
            postgres_programs()

    def start(self, peer, cpu, database=None):
        """Starts a peer and waits until it is ready. `cpu` confines it to a core. `database` is for durable queues."""
        if peer == "queen-engine":
            return self.start_engine(cpu, database)
        if peer == "rembus":
            return start_rembus(self.rembus, cpu)
        return start_nats(self.nats, cpu) if peer == "nats" else start_redis(cpu)

    @contextlib.contextmanager
    def database(self):
        """Creates a new database and yields its settings. Drops it afterwards."""
        with self.cluster().database() as name:
            yield self.cluster().settings(name)

    def cluster(self):
        """The PostgreSQL cluster that all peers share, started at its first use."""
        if self.postgres is None:
            self.postgres = Postgres()
        return self.postgres

    def versions(self, wanted):
        """The version of each peer, as the peer prints it."""
        commands = {"redis": ["redis-server", "--version"], "nats": [self.nats, "--version"]}
        versions = {peer: first_line(commands[peer]) for peer in wanted if peer in commands}
        if "rembus" in wanted:
            versions["rembus"] = f"the broker of the Python package {REMBUS_PACKAGES[0]}"
        if "queen-engine" in wanted:
            postgres = first_line([postgres_programs() / "postgres", "--version"])
            versions["queen-engine"] = f"queen-engine {ENGINE_VERSION} with {postgres}"
        return versions

    def start_engine(self, cpu, database=None):
        """Starts queen-engine. Its ephemeral queues need no database, but it does not start without one."""
        # The schema is applied once per database.
        is_first = database is not None or not self.has_schema
        self.has_schema |= database is None
        cluster = self.cluster()
        port = free_port()
        settings = {
            "PORT": str(port),
            "QUEEN_BIND_ADDR": HOST,
            **(database or cluster.settings("postgres")),
            "FILE_BUFFER_DIR": str(cluster.scratch / "buffers"),
            # The defaults are a few thousand messages and some hundred keys a second, and the comparison must not
            # measure these limits.
            **{f"QUEEN_{name}_RATE": "1000000000" for name in RATES},
            **{f"QUEEN_{name}_BURST": "2000000000" for name in RATES},
            "QUEEN_KV_CELL_RATE": "1000000000",
            "QUEEN_APPLY_SCHEMA": "true" if is_first else "false",
        }
        engine = Child("the queen-engine", [self.engine], environment(**LIMITS, **settings), cpu)
        return ready(engine, port, b"GET /health HTTP/1.1\r\nHost: q\r\n\r\n", b"HTTP/1.1 200")

    def close(self):
        if self.postgres:
            self.postgres.close()

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.close()


def start_redis(cpu):
    port = free_port()
    command = ["redis-server", "--bind", HOST, "--port", port, "--save", "", "--appendonly", "no"]
    return ready(Child("redis", command, cpu=cpu), port, b"PING\r\n", b"+PONG")


def nats_server():
    """The nats-server to compare with: the pinned release, or Debian's if Go cannot build that here."""
    module = "github.com/nats-io/nats-server/v2"
    built = installed_go_program(module, NATS_VERSION, "nats-server", target_dir() / "peers")
    if built:
        return built
    print("using nats-server from Debian instead", flush=True)
    need_commands({"nats-server": "nats-server"})
    return "nats-server"


def start_nats(program, cpu):
    port = free_port()
    return ready(Child("nats", [program, "-a", HOST, "-p", port], cpu=cpu), port, b"", b"INFO")


def start_jetstream(program, cpu, directory):
    """Starts NATS with streams in `directory`, which it syncs after each write."""
    port, config = free_port(), directory / "nats.conf"
    directory.mkdir()
    config.write_text(json.dumps({"jetstream": {"store_dir": str(directory), "sync_interval": "always"}}, indent=1))
    return ready(Child("nats", [program, "-a", HOST, "-p", port, "-c", config], cpu=cpu), port, b"", b"INFO")


def start_rembus(python, cpu):
    port = free_port()
    home = tempfile.mkdtemp(prefix="queen-compare.", dir="/tmp")
    command = [python, ROOT / "tests" / "python" / "rembus_broker.py", "broker", port]
    server = Child("rembus", command, environment(HOME=home, PATH=os.environ["PATH"]), cpu)
    return ready(server, port, b"GET / HTTP/1.1\r\nHost: r\r\n\r\n", b"HTTP/1.1")


def ready(server, port, question, answer):
    """Waits until the server answers, and stores its port."""
    server.wait_until_ready(lambda: answers(port, question, answer))
    server.port = port
    return server


def first_line(command):
    return subprocess.run(command, capture_output=True, text=True).stdout.partition("\n")[0].strip()
