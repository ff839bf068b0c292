"""A clean Debian that is booted with its own systemd, and with a network that has only loopback."""

import contextlib
import json
import subprocess
import sys
import uuid
from pathlib import Path

from conftest import TIMEOUT_S, eventually
from package_release import SYSTEM_ENVIRONMENT, run


@contextlib.contextmanager
def own_control_group():
    """Yields a command that runs its arguments in a new control group, which the machine's systemd may manage."""
    if Path("/run/systemd/system").exists():
        yield ["systemd-run", "--quiet", "--scope", "--property=Delegate=yes"]
        return
    top, name = Path("/sys/fs/cgroup"), f"queen-test-{uuid.uuid4().hex}"
    groups = [tree / name for tree in (top, top / "unified", top / "systemd") if (tree / "cgroup.procs").exists()]
    for group in groups:
        group.mkdir()
    try:
        yield ["sh", "-ec", "".join(f"echo $$ >{group}/cgroup.procs; " for group in groups) + 'exec "$@"', "sh"]
    finally:
        for group in groups:
            for directory in sorted((procs.parent for procs in group.rglob("cgroup.procs")), reverse=True):
                directory.rmdir()


class Machine:
    def __init__(self, root, init):
        self.root, self._init = root, init
        self.into_network = ["nsenter", f"--target={init}", "--net"]

    def run(self, script):
        """Runs a script as the machine's root. It has to succeed."""
        return run("nsenter", f"--target={self._init}", "--all", "sh", "-ec", script, env=SYSTEM_ENVIRONMENT)

    def show(self, name, unit="queen"):
        return self.run(f"systemctl show --value --property={name} {unit}")

    def python(self, code):
        """Runs code with the packages of the tests, in the machine's network."""
        return run(*self.into_network, sys.executable, "-c", code)

    def curl(self, target, *options, base="http://localhost:6632"):
        return json.loads(run(*self.into_network, "curl", "--fail-with-body", "-sS", base + target, *options) or "null")

    def configure(self, **settings):
        """Adds settings as an administrator does."""
        with (self.root / "etc/queen/queen.env").open("a") as file:
            file.writelines(f"{name}={value}\n" for name, value in settings.items())


@contextlib.contextmanager
def booted(root, *options):
    command = ["systemd-nspawn", "--boot", "--private-network", "--register=no", "--keep-unit", "--console=passive"]
    command += ["--link-journal=no", "--rlimit=MEMLOCK=8388608", f"--machine=queen-{uuid.uuid4().hex[:8]}"]
    command += [f"--directory={root}", *options, "systemd.show_status=false"]
    with own_control_group() as enter, subprocess.Popen([*enter, *command]) as nspawn:

        def init():
            assert nspawn.poll() is None, "the machine does not boot"
            children = Path(f"/proc/{nspawn.pid}/task/{nspawn.pid}/children").read_text().split()
            return next((pid for pid in children if Path(f"/proc/{pid}/root/run/systemd/private").exists()), None)

        try:
            machine = Machine(root, eventually("systemd", init))
            machine.run("systemctl is-system-running --wait || true")
            yield machine
            # pytest shows this only for tests that fail.
            print(machine.run("journalctl --no-pager --lines=80 --unit='queen*'"))
        finally:
            nspawn.terminate()
            nspawn.wait(TIMEOUT_S)
