"""docs/operate/users.md is true: its commands print what it shows."""

import pathlib
import shlex
import sys

from conftest import free_ports

ROOT = pathlib.Path(__file__).resolve().parents[3]
sys.path.append(str(ROOT / "tests/docs"))

import console


def test_the_commands_that_secure_a_cluster_print_what_the_page_shows(database):
    page, ports = (ROOT / "docs/operate/users.md").read_text(), free_ports(3)
    for shown, port in zip(("6632", "6633", "9092"), ports, strict=True):
        page = page.replace(shown, str(port))
    console.run(f"```console\n$ export DATABASE_URL={shlex.quote(database)}\n```\n{page}", ports[0])
