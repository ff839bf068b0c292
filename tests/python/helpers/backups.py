"""`queen backup`, and the values that the tests of backups and restores use."""

import json
import os
import random
import subprocess

from conftest import TIMEOUT_S

# Large enough to go into a file.
VALUE_BYTES = 400_000


def value(number):
    return random.Random(number).randbytes(VALUE_BYTES)


def back_up(data_dir, to, **settings):
    environment = {"QUEEN_DATA_DIR": str(data_dir), **settings}
    command = [os.environ["QUEEN_BIN"], "backup", to]
    return subprocess.run(command, env=environment, capture_output=True, text=True, timeout=TIMEOUT_S, check=False)


def backed_up(data_dir, to):
    done = back_up(data_dir, to)
    assert done.returncode == 0, done.stderr
    return json.loads(done.stdout)


def files(directory):
    return sorted(path.name for path in directory.glob("bodies/*"))
