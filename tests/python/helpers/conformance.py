"""Runs the drivers of tests/conformance."""

import contextlib
import fcntl
import functools
import itertools
import json
import os
import shlex
import subprocess
import sys
import threading
from concurrent.futures import Future

import pytest
from conftest import TIMEOUT_S, Broker, eventually

from perf.lib.place import ROOT

DRIVERS = ROOT / "tests/conformance"
# Tests of a cluster run all at once. The variable chooses some of them.
LANGUAGES = os.environ.get("QUEEN_TEST_CLIENTS", "").split() or sorted(path.parent.name for path in DRIVERS.glob("*/build"))
LONG_MS = 1000 * TIMEOUT_S


@functools.cache
def command_of(language):
    with (DRIVERS / language / "build").open() as script:
        fcntl.flock(script, fcntl.LOCK_EX)
        built = subprocess.run([script.name], env=os.environ | {"PYTHON": sys.executable}, stdout=subprocess.PIPE, text=True, check=True)
    return shlex.split(built.stdout.splitlines()[-1])


class Failure(Exception):
    """The error of a command."""

    def __init__(self, error):
        super().__init__(error)
        self.code, self.message, self.reason, self.worker_code = map(error.get, ("code", "message", "reason", "workerCode"))


class Driver(contextlib.AbstractContextManager):
    """Each command is a method that waits for its result. `start` does not wait."""

    def __init__(self, language, urls, **options):
        self.language, self.events, self._open, self._numbers = language, [], {}, itertools.count()
        options = {"urls": [urls] if isinstance(urls, str) else urls, "timeoutMs": LONG_MS} | options
        options = json.dumps({name: value for name, value in options.items() if value is not None}, default=str)
        self.process = subprocess.Popen([*command_of(language), options], stdin=subprocess.PIPE, stdout=subprocess.PIPE)
        self._writing, self._reader = threading.Lock(), threading.Thread(target=self._read)
        self._reader.start()

    def __exit__(self, *_):
        self.process.kill()
        self._reader.join()
        with contextlib.suppress(BrokenPipeError), self.process:
            print(self.language, *(event["text"] for event in self.of("log")[-20:]), sep="\n")

    def _read(self):
        for line in map(json.loads, self.process.stdout):
            if "event" in line:
                self.events.append(line)
            elif "error" in line:
                self._open.pop(line["id"]).set_exception(Failure(line["error"]))
            else:
                self._open.pop(line["id"]).set_result(line["ok"])
        while self._open:
            self._open.popitem()[1].set_exception(EOFError("the driver has ended"))

    def start_all(self, op, commands):
        """Sends the commands in one write, and returns their futures."""
        with self._writing:
            numbered = [members | {"id": next(self._numbers), "op": op} for members in commands]
            futures = [self._open.setdefault(command["id"], Future()) for command in numbered]
            self.process.stdin.write("".join(f"{json.dumps(command)}\n" for command in numbered).encode())
            self.process.stdin.flush()
        return futures

    def start(self, op, **members):
        return self.start_all(op, [members])[0]

    def all(self, op, commands):
        """The result or the `Failure` of each."""
        return [future.exception(TIMEOUT_S) or future.result() for future in self.start_all(op, commands)]

    def __getattr__(self, op):
        return lambda **members: self.start(op, **members).result(2 * TIMEOUT_S)

    def failure(self, op, **members):
        with pytest.raises(Failure) as raised:
            getattr(self, op)(**members)
        return raised.value

    def of(self, kind):
        return [event for event in self.events if event["event"] == kind]

    def await_events(self, kind, count=1):
        eventually(f"{count} of {kind}", lambda: len(self.of(kind)) >= count)
        return self.of(kind)

    def await_log(self, text):
        eventually(f"{text} in the log", lambda: any(text in event["text"] for event in self.of("log")))


def payloads(items):
    return [item["payload"] for item in items]


@pytest.fixture(params=LANGUAGES)
def language(request):
    return request.param


@pytest.fixture
def drive(language):
    """Starts drivers of one language, which end with the test."""
    with contextlib.ExitStack() as running:
        yield lambda urls, **options: running.enter_context(Driver(language, urls, **options))


@pytest.fixture(scope="module")
def common_broker(tmp_path_factory):
    with Broker(tmp_path_factory.mktemp("broker")) as broker:
        yield broker


@pytest.fixture
def driven(drive, common_broker):
    return drive(common_broker.url)
