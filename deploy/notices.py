#!/usr/bin/env python3
"""Prints the licences of what is linked into these packages of the workspace. Run it in the repository.

usage: deploy/notices.py PACKAGE...
"""

import os
import re
import subprocess
import sys
from collections import defaultdict
from pathlib import Path
from typing import NamedTuple

LICENCE_FILE = re.compile(r"(?:licen[cs]e|copying|copyright|notice)(?!.*\.(?:rs|py|c|h)$)", re.IGNORECASE)
TREE_LINE = re.compile(r"(?P<name>\S+) v(?P<version>\S+)(?: \((?P<path>/.*)\))?\|(?P<licence>.*?)(?: \(\*\))?")
INTRODUCTION = """\
Queen's programs contain the following work of others. The sources of the crates are at https://crates.io.

Rust's standard library: MIT OR Apache-2.0
SQLite: public domain
uPlot: MIT"""


class Crate(NamedTuple):
    title: str
    licence: str
    directory: Path
    is_ours: bool


def downloaded(name: str, version: str) -> Path:
    """Where Cargo has unpacked a crate."""
    home = Path(os.environ.get("CARGO_HOME") or Path.home() / ".cargo")
    return next(home.glob(f"registry/src/*/{name}-{version}"), None) or sys.exit(f"no source of {name} in {home}")


def linked(packages: list[str]) -> list[Crate]:
    command = ["cargo", "tree", "--locked", "--edges=normal,no-proc-macro", "--prefix=none", "--format={p}|{l}"]
    command += ["--color=never", *(f"--package={package}" for package in packages)]
    if "queen" in packages:
        command.append("--features=queen/tier")
    crates = set()
    for line in filter(None, subprocess.check_output(command, text=True).splitlines()):
        found = TREE_LINE.fullmatch(line) or sys.exit(f"cannot read this line of cargo tree: {line}")
        name, version, path, licence = found.groups()
        directory = Path(path) / "src" if path else downloaded(name, version)
        crates.add(Crate(f"{name} {version}", licence, directory, is_ours=bool(path)))
    return sorted(crates)


def main(packages: list[str]) -> None:
    crates = linked(packages)
    print(INTRODUCTION)
    # Many crates have the same text. Ours have one only where they embed the work of others.
    users = defaultdict(list)
    for crate in crates:
        if not crate.is_ours:
            print(f"{crate.title}: {crate.licence}")
        for file in sorted(crate.directory.rglob("*")):
            if LICENCE_FILE.search(file.name) and file.is_file():
                text = file.read_text(encoding="utf-8", errors="replace").strip()
                users[text].append(f"{crate.title}, {file.relative_to(crate.directory)}")
    for text, names in users.items():
        print("", "=" * 80, *names, "-" * 80, text, sep="\n")


if __name__ == "__main__":
    main(sys.argv[1:] or sys.exit(__doc__))
