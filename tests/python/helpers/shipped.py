"""Helps tests to run the files of deploy/ and the manual's commands on this machine."""

import os
import re
import shutil

from perf.lib.place import ROOT

DEPLOY = ROOT / "deploy"
_TOOLS = ROOT / os.getenv("CARGO_TARGET_DIR", "target") / "tools"


def program(name):
    """One that tests/run/install.sh installs."""
    folders = [_TOOLS / "debian/usr/bin", _TOOLS / "debian/usr/sbin", _TOOLS / "kubernetes/bin", os.environ["PATH"], "/usr/sbin"]
    found = shutil.which(name, path=":".join(map(str, folders)))
    assert found, f"{name} is missing: `./test --full durable cluster` installs it"
    return found


def replaced(text, replacements):
    """Each key has to occur, so that a test notices when a file changes. No replacement is replaced again."""
    assert not [old for old in replacements if old not in text]
    return re.sub("|".join(map(re.escape, replacements)), lambda old: str(replacements[old[0]]), text)


def code_block(page, word):
    """The one block of a page in docs/operate that has this word."""
    blocks = re.findall(r"(?ms)^```\w*\n(.*?)^```", (ROOT / "docs/operate" / page).read_text())
    [block] = [block for block in blocks if word in block]
    return block
