"""Reads the views of a whole cluster. On a busy machine any member may miss its deadline, so these wait for the expected ones."""

from conftest import eventually
from users import Operator

LIVE, SLOW = "/api/v1/live?cluster=true", "/api/v1/slow?cluster=true"


def view(node, path=LIVE, holds=lambda _: True, missing=None):
    """The first answer that lacks exactly the `missing` members, by id and reason, and of which something holds."""
    last = None

    def probe():
        nonlocal last
        status, last = Operator(node.url).call("GET", path)
        assert status in (200, 503), last
        return status == 200 and {of["id"]: of["reason"] for of in last.get("missing", [])} == (missing or {}) and holds(last)

    try:
        eventually(path, probe)
    except AssertionError:
        print("the last answer:", last)
        raise
    return last


def output(cli, *arguments, code=0, says=""):
    """The stdout of the first run that exits with `code` and `says` something on stderr."""

    def probe():
        with cli.running(*arguments) as process:
            out, err = process.communicate()
        return process.returncode == code and says in err.decode() and out.decode()

    return eventually(f"{arguments} to exit with {code}", probe)
