#!/usr/bin/env python3
"""Runs the commands of Markdown pages and compares what they print with what the pages show.

usage: QUEEN_BIN=target/debug/queen tests/docs/console.py PAGE...

Each page has a fresh broker, an empty folder and one bash session. Only ```console blocks are run:

- A line that begins with `$ ` is a command. It continues while it ends in `\\` or leaves a quote, a here-document or a
  compound command open.
- All other lines are output. Ids, times, durations, versions and the numbers after FREE_KEYS may differ, and `…` stands
  for anything within a line.
- A command that ends in ` &` runs in the background. Its output may be shown later, also in a later block. What follows the
  last line that is shown does not matter.

A ```python block that begins with `# NAME.py` is written to that file, and so is a ```java block with `// NAME.java`.
`localhost:6632` is the page's own broker.
"""

import contextlib
import os
import pathlib
import re
import select
import signal
import subprocess
import sys
import tempfile
import time
from typing import NamedTuple

import markdown_page

sys.path.append(str(pathlib.Path(__file__).resolve().parents[2]))

from perf.lib.broker import launch
from perf.lib.harness.broker import local_settings

ADDRESS = "localhost:6632"
LIMIT_S = 60
OPEN = re.compile(r"unexpected EOF|unexpected end of file|delimited by end-of-file")
FILE_NAME = re.compile(r"(?:#|//) (\w[\w.-]*\.(?:py|java))")

FREE_KEYS = "connections|deadlineMs|foreignWakes|memoryBytes|pid|port|requests|sleeps|stalls|uptimeSeconds"
# What may differ, and what it has to look like all the same. The first that fits counts.
VARIABLE = {
    # An id may be cut short.
    "anything": (r"(?:\b[0-9a-f]{4,}[0-9a-f-]*)?…", r".*"),
    "ephemeral_id": (r"e:[0-9a-f]+:[^\s\":]+:\d+", None),
    "inbox": (r"_inbox\.[0-9a-f.]+", r"_inbox\.[0-9a-f.]+"),
    "uuid": (r"\b[0-9a-f]{8}(?:-[0-9a-f]{4}){3}-[0-9a-f]{12}\b", r"[0-9a-f]{8}(?:-[0-9a-f]{4}){3}-[0-9a-f]{12}"),
    "epoch": (r"\b[0-9a-f]{16}\b", r"[0-9a-f]{16}"),
    "time": (r"\d{4}-\d\d-\d\d[T ]\d\d:\d\d:\d\d(?:\.\d+)?", r"\d{4}-\d\d-\d\d[T ]\d\d:\d\d:\d\d(?:\.\d+)?"),
    "version": (r"\b\d+\.\d+\.\d+\b", r"\d+\.\d+\.\d+"),
    "duration": (r"\b\d+(?:\.\d+)? ?(?:ns|µs|ms|s|min|h)\b", r"\d+(?:\.\d+)? ?(?:ns|µs|ms|s|min|h)"),
    "number": (rf"(?<=\")(?:{FREE_KEYS})\":\d+", None),
}
VARIABLES = re.compile("|".join(f"(?P<{name}>{found})" for name, (found, _) in VARIABLE.items()))


class Difference(AssertionError):
    """A page that does not show what happens."""


class Command(NamedTuple):
    """A command of a page with the output that is shown below it, as pairs of line number and text."""

    # None for output at the beginning of a block, which belongs to commands in the background.
    text: str
    line: int
    output: list


def pattern(shown):
    """The regular expression of the lines that may be printed where a page shows this one."""

    def accepted(found):
        if found.lastgroup == "ephemeral_id":
            _, _, partition, _ = found[0].split(":")
            return rf"e:[0-9a-f]+:{re.escape(partition)}:\d+"
        if found.lastgroup == "number":
            return found[0].rstrip("0123456789") + r"\d+"
        return VARIABLE[found.lastgroup][1]

    parts, end = [], 0
    for found in VARIABLES.finditer(shown):
        parts += re.escape(shown[end:found.start()]), accepted(found)
        end = found.end()
    return re.compile("".join(parts) + re.escape(shown[end:]))


def is_open(command):
    """Whether bash would read another line before it runs this."""
    if re.search(r"(?<!\\)(?:\\\\)*\\$", command):
        return True
    checked = subprocess.run(
        ["bash", "-n"], input=command + "\n", env={**os.environ, "LC_ALL": "C"}, stderr=subprocess.PIPE, text=True, check=False
    )
    return OPEN.search(checked.stderr) is not None


def commands(block):
    """The commands of a block in their order."""
    found = []
    lines = iter(enumerate(block.lines, block.line))
    for number, line in lines:
        if line.startswith("$ "):
            text = line[2:]
            while is_open(text):
                _, more = next(lines, (None, None))
                if more is None:
                    raise Difference(f"line {number}: the command has no end: {line}")
                text += "\n" + more
            found.append(Command(text, number, []))
        else:
            if not found:
                found.append(Command(None, number, []))
            found[-1].output.append((number, line.rstrip()))
    for command in found:
        while command.output and not command.output[-1][1]:
            command.output.pop()
    return found


class Output:
    """What a command prints, line by line."""

    def __init__(self, command, path, port, process=None):
        self.command = command
        self._path, self._port, self._process = path, port, process
        self._taken = 0

    def is_running(self):
        """Whether a command in the background may print more."""
        if self._process is None:
            return False
        try:
            os.kill(self._process, 0)
        except ProcessLookupError:
            return False
        return True

    def rest(self):
        """The lines that no page line has been compared with yet."""
        running = self.is_running()
        text = self._path.read_text(errors="replace").replace(f":{self._port}", ":" + ADDRESS.split(":")[1])
        if running:
            text = text[:text.rfind("\n") + 1]
        lines = [line.rstrip() for line in text.splitlines()]
        while lines and not lines[-1]:
            lines.pop()
        return lines[self._taken:]

    def take(self, wanted):
        """Takes the next line if it is like this."""
        rest = self.rest()
        if not rest or not wanted.fullmatch(rest[0]):
            return False
        self._taken += 1
        return True


class Session:
    """The bash session of a page."""

    def __init__(self, folder, port, limit_s):
        self._port, self._limit_s = port, limit_s
        self._private = pathlib.Path(tempfile.mkdtemp(dir=folder))
        self.folder = pathlib.Path(tempfile.mkdtemp(dir=folder))
        self._count = 0
        self._background = []
        # Without a terminal curl would show its progress.
        (self._private / ".curlrc").write_text("no-progress-meter\n")
        environment = {
            "CURL_HOME": str(self._private),
            "HOME": str(self._private),
            "LANG": "C.UTF-8",
            "NO_COLOR": "1",
            "PATH": os.pathsep.join([
                os.path.dirname(sys.executable), os.path.dirname(os.path.abspath(os.environ["QUEEN_BIN"])), os.environ["PATH"],
            ]),
            "PYTHONPATH": str(pathlib.Path(__file__).resolve().parents[2] / "clients/python"),
            "PYTHONUNBUFFERED": "1",
            "QUEEN_URL": f"http://localhost:{port}",
        }
        self._shell = subprocess.Popen(
            ["bash", "--noprofile", "--norc"], cwd=self.folder, env=environment, start_new_session=True,
            stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL,
        )

    def end(self):
        """Kills the shell and all that it started."""
        os.killpg(self._shell.pid, signal.SIGKILL)
        self._shell.communicate()

    def write(self, name, lines):
        """Writes a file that the page shows."""
        (self.folder / name).write_text(self._here("\n".join(lines) + "\n"))

    def run(self, command):
        """Runs a command and compares its output."""
        deadline = time.monotonic() + self._limit_s
        own = self._start(command) if command.text is not None else None
        if own is not None and re.search(r"\s&$", command.text):
            self._background.append(own)
            own = None
        for line, shown in command.output:
            self._compare(line, shown, own, deadline)
        if own is not None and own.rest():
            raise self._difference(command.line, "it prints more than the page shows", command, "", own.rest())

    def _compare(self, line, shown, own, deadline):
        wanted = pattern(shown)
        outputs = ([own] if own is not None else []) + self._background
        while True:
            # Asked first: what a command prints at its end is read then.
            may_come = any(output.is_running() for output in outputs) and time.monotonic() < deadline
            if any(output.take(wanted) for output in outputs):
                return
            if not may_come:
                printed = [text for output in outputs for text in output.rest()]
                command = own.command if own is not None else None
                raise self._difference(line, "the output differs", command, shown, printed)
            time.sleep(0.02)

    def _start(self, command):
        self._count += 1
        script, printed = (self._private / f"{self._count}.{kind}" for kind in ("sh", "out"))
        printed.touch()
        script.write_text(self._here(command.text) + "\n")
        self._shell.stdin.write(f". '{script}' >'{printed}' 2>&1 </dev/null; echo \"${{!-}}\"\n".encode())
        self._shell.stdin.flush()
        if not select.select([self._shell.stdout], [], [], self._limit_s)[0]:
            shown = "\n".join(text for _, text in command.output)
            printed = printed.read_text(errors="replace").splitlines()
            raise self._difference(command.line, f"it has not ended after {self._limit_s} s", command, shown, printed)
        last_in_background = self._shell.stdout.readline().strip()
        if not last_in_background and self._shell.poll() is not None:
            raise self._difference(command.line, "it ended the shell", command, "", [])
        return Output(command, printed, self._port, int(last_in_background) if command.text.endswith(" &") else None)

    def _here(self, text):
        return text.replace(ADDRESS, f"localhost:{self._port}")

    @staticmethod
    def _difference(line, what, command, shown, printed):
        rows = [f"line {line}: {what}"]
        if command is not None:
            rows.append(f"  command   $ {command.text}")
        rows.append(f"  expected  {shown or '(nothing)'}")
        rows.append("  actual    " + ("\n            ".join(printed) or "(nothing)"))
        return Difference("\n".join(rows))


@contextlib.contextmanager
def broker(folder):
    """A fresh broker on a port that the kernel chooses. The value is that port."""
    settings = local_settings(pathlib.Path(folder, "data"))
    with launch("the broker", os.path.abspath(os.environ["QUEEN_BIN"]), settings) as started:
        yield started.port
        started.kill()


def run(text, port, limit_s=LIMIT_S):
    """Runs the blocks of a page against the broker on this port."""
    blocks, _ = markdown_page.split(text)
    if not any(block.language == "console" for block in blocks):
        raise Difference("the page has no console block")
    with tempfile.TemporaryDirectory() as folder:
        session = Session(folder, port, limit_s)
        try:
            for block in blocks:
                name = FILE_NAME.fullmatch(block.lines[0]) if block.language in ("python", "java") and block.lines else None
                if name is not None:
                    session.write(name[1], block.lines)
                elif block.language == "console":
                    for command in commands(block):
                        session.run(command)
        finally:
            session.end()


def check(path):
    """Runs a page against a fresh broker, and returns what is wrong with it, or None."""
    with tempfile.TemporaryDirectory() as folder, broker(folder) as port:
        try:
            run(pathlib.Path(path).read_text(), port)
        except AssertionError as wrong:
            return f"{path}, {wrong}"
    return None


if __name__ == "__main__":
    if len(sys.argv) < 2 or "QUEEN_BIN" not in os.environ:
        sys.exit(__doc__)
    found = [problem for problem in map(check, sys.argv[1:]) if problem is not None]
    sys.exit("\n\n".join(found) or None)
