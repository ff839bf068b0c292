"""A release and a clean Debian, for the tests of packages. They need root.

| variable | |
|---|---|
| QUEEN_RELEASE_DIR | the files of a finished `./release`. Without it, the programs beside QUEEN_BIN are packed |
| QUEEN_DEBIAN_MIRROR | where Debian comes from. Without it, from where apt gets it |
"""

import os
import platform
import shutil
import subprocess
import sys
from pathlib import Path

from perf.lib.place import ROOT

CACHE = Path(os.getenv("CARGO_TARGET_DIR", ROOT / "target")).resolve() / "package"
SYSTEM_ENVIRONMENT = {"PATH": "/usr/sbin:/usr/bin:/sbin:/bin", "DEBIAN_FRONTEND": "noninteractive", "LC_ALL": "C.UTF-8"}


def run(*command, **options):
    """Runs a command that has to succeed, and returns its output."""
    done = subprocess.run(command, capture_output=True, text=True, check=False, **options)
    assert done.returncode == 0, f"{command} ended with {done.returncode}:\n{done.stdout}{done.stderr}"
    return done.stdout.strip()


class Release:
    def __init__(self, directory):
        self.directory = Path(directory)
        [self.deb] = self.directory.glob("queen_*.deb")
        [self.symbols_deb] = self.directory.glob("queen-dbgsym_*deb")
        [self.symbols_tar] = self.directory.glob("queen-*-symbols.tar.gz")
        self.tar = self.symbols_tar.with_name(self.symbols_tar.name.replace("-symbols", ""))


def pack(programs, directory):
    run(ROOT / "release", "--programs", programs, "--output", directory, "--fast")
    return Release(directory)


_releases = []


def shared_release(tmp_path_factory):
    """The release that all tests of this run share."""
    if not _releases:
        finished, programs = os.getenv("QUEEN_RELEASE_DIR"), Path(os.environ["QUEEN_BIN"]).parent
        _releases.append(Release(finished) if finished else pack(programs, tmp_path_factory.mktemp("release")))
    return _releases[0]


def debian_mirror(suite):
    sources = ["apt-get", "indextargets", "--format", "$(REPO_URI)", "Origin: Debian", f"Codename: {suite}"]
    mirrors = os.getenv("QUEEN_DEBIAN_MIRROR", "").split() or run(*sources).split()
    assert mirrors, f"apt knows no mirror of Debian {suite}: run apt-get update, or set QUEEN_DEBIAN_MIRROR"
    return mirrors[0]


def clean_debian(directory):
    """Puts the least Debian that boots into a new directory. It is this machine's release, for its C library."""
    assert os.geteuid() == 0, "the tests of packages need root"
    suite = platform.freedesktop_os_release()["VERSION_CODENAME"]
    cached = CACHE / suite
    if not cached.exists():
        unfinished = cached.with_suffix(".new")
        shutil.rmtree(unfinished, ignore_errors=True)
        unfinished.mkdir(parents=True)
        # What it mounts is gone with it, however it ends.
        run("unshare", "--mount", "debootstrap", "--variant=minbase", "--include=systemd-sysv", suite, unfinished,
            debian_mirror(suite))
        unfinished.rename(cached)
    run("cp", "-a", "--reflink=auto", cached, directory)
    # An installer or a container's runtime writes this file, and debootstrap does not.
    (directory / "etc/hosts").write_text("127.0.0.1 localhost\n")
    return directory


def check_readme(program, port, enter=()):
    """Runs the README's examples against the broker on this port. `enter` is a command that leads into its network."""
    code = f"import console, pathlib; console.run(pathlib.Path('../../README.md').read_text(), {port})"
    run(*enter, sys.executable, "-c", code, cwd=ROOT / "tests/docs", env={**os.environ, "QUEEN_BIN": str(program)})
