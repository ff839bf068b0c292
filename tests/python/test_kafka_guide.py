"""docs/kafka/clients.md and exactly-once.md are true: their commands print what they show."""

import pathlib
import re
import sys

import pytest

from kafka_clients import JARS

ROOT = pathlib.Path(__file__).resolve().parents[2]
sys.path.append(str(ROOT / "tests/docs"))

import console  # noqa: E402


@pytest.mark.parametrize("name, with_java", [
    ("clients.md", False), pytest.param("clients.md", True, marks=pytest.mark.full), ("exactly-once.md", False),
])
def test_the_commands_of_the_guide_print_what_it_shows(start_node, name, with_java):
    page = (ROOT / "docs/kafka" / name).read_text()
    node = start_node(flag_host=re.search(r"cargo run --release -- --kafka (\S+):9092", page)[1])
    page = page.replace("localhost:9092", node.address)
    if not with_java:
        page = re.sub(r"## A consumer group in Java.*?(?=\n## )", "", page, flags=re.DOTALL)
    console.run(page.replace("libs/*", f"{JARS}/*"), int(node.url.rsplit(":", 1)[1]), limit_s=120)
