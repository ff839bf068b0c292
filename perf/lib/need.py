"""Provides the programs of a comparison: builds them, installs them, or says how to install them."""

import functools
import os
import pathlib
import re
import shutil
import subprocess
import sys
import tempfile

from .harness.children import Failed
from .place import ROOT

JAVA_MIN = 25


def need_commands(packages):
    """Installs the Debian packages (values) whose commands (keys) are missing."""
    missing = sorted({package for command, package in packages.items() if not shutil.which(command)})
    if missing:
        install_debian(missing)


@functools.cache
def need_java():
    """Debian's JDK is too old, and its Maven would install that, so both are the user's to install."""
    said = subprocess.run(["javac", "-version"], capture_output=True, text=True).stdout if shutil.which("javac") else ""
    found = re.search(r"javac (\d+)", said)
    if not found or int(found[1]) < JAVA_MIN:
        raise Failed(f"a JDK {JAVA_MIN} or newer is needed, found {said.strip() or 'none'}; install one from https://adoptium.net")
    if not shutil.which("mvn"):
        raise Failed("mvn is missing; install Maven 3.10 or newer from https://maven.apache.org")


def install_debian(packages):
    """Installs Debian packages as root or with `sudo -n`. If neither works, the error says what to run."""
    by_hand = f"run: apt-get install {' '.join(packages)}"
    print(f"installing {' '.join(packages)}", flush=True)
    as_root = [] if os.geteuid() == 0 else ["sudo", "-n"]
    install = [*as_root, "apt-get", "install", "-y", "--no-install-recommends", *packages]
    quietly = {
        "stdin": subprocess.DEVNULL,
        "stdout": subprocess.DEVNULL,
        "env": os.environ | {"DEBIAN_FRONTEND": "noninteractive"},
    }
    try:
        if subprocess.run(install, **quietly).returncode != 0:
            # The package lists may be outdated or, in an image, missing.
            subprocess.run([*as_root, "apt-get", "update"], check=True, **quietly)
            subprocess.run(install, check=True, **quietly)
    except (OSError, subprocess.CalledProcessError) as error:
        raise Failed(f"{', '.join(packages)} is missing and could not be installed; {by_hand}") from error


def target_dir():
    """The target directory of cargo."""
    return ROOT / pathlib.Path(os.environ.get("CARGO_TARGET_DIR", "target"))


def results_dir():
    """Where the scripts write their reports unless --output names another directory."""
    return target_dir() / "perf"


def built(given):
    """The paths of fully optimised binaries by package. Those that are not given are built."""
    executables = {"queen": "queen", "loadgen": "loadgen", "queen-floor": "floor"}
    missing = [package for package, path in given.items() if path is None]
    if missing:
        command = ["cargo", "build", "--profile", "dist", *(word for package in missing for word in ("-p", package))]
        if "queen" in missing:
            command += ["--features", "queen/tier"]
        try:
            subprocess.run(command, cwd=ROOT, check=True)
        except (OSError, subprocess.CalledProcessError) as error:
            raise Failed(f"{' '.join(command)} failed: {error}") from error
    paths = {
        package: pathlib.Path(path).resolve() if path else target_dir() / "dist" / executables[package]
        for package, path in given.items()
    }
    for package, path in paths.items():
        if not os.access(path, os.X_OK):
            raise Failed(f"{package}: {path} is not an executable file")
    return paths


def installed_crate(crate, version, executable, root):
    """The path of a crate's executable below `root`. Installs this version of the crate if it is missing."""
    path = root / "bin" / executable
    record = root / ".crates.toml"
    if path.exists() and record.exists() and f"{crate} {version} " in record.read_text():
        return path
    print(f"installing {crate} {version} below {root} (takes minutes)", flush=True)
    command = ["cargo", "install", crate, "--version", version, "--root", str(root)]
    try:
        subprocess.run(command, check=True, stdin=subprocess.DEVNULL)
    except (OSError, subprocess.CalledProcessError) as error:
        raise Failed(f"{crate} could not be installed; run: {' '.join(command)}") from error
    return path


def installed_python(packages, root):
    """The interpreter of an environment with these packages. Makes the environment if it is missing."""
    python = root / "bin" / "python"
    record = root / "packages"
    wanted = "\n".join([sys.version, *packages])
    if record.exists() and record.read_text() == wanted:
        return python
    print(f"installing {' '.join(packages)} below {root}", flush=True)
    commands = [sys.executable, "-m", "venv", "--clear", root], [python, "-m", "pip", "install", "--quiet", *packages]
    for command in commands:
        if subprocess.run([str(word) for word in command], stdin=subprocess.DEVNULL).returncode != 0:
            raise Failed(f"{' '.join(map(str, command))} failed")
    record.write_text(wanted)
    return python


def installed_go_program(module, version, executable, root):
    """The path of a Go program below `root`. Builds this version if it is missing. None if that is not possible."""
    path = root / f"{executable}-{version}"
    if path.exists():
        return path
    if not shutil.which("go"):
        print(f"cannot build {executable} {version}: Go is missing", flush=True)
        return None
    print(f"building {executable} {version} below {root} (takes minutes)", flush=True)
    root.mkdir(parents=True, exist_ok=True)
    with tempfile.TemporaryDirectory(prefix="go-", dir=root) as scratch:
        # Without the flag, downloaded modules are read-only and hard to delete.
        settings = {"GOBIN": scratch, "GOPATH": scratch, "GOCACHE": f"{scratch}/cache", "GOFLAGS": "-modcacherw"}
        command = ["go", "install", f"{module}@{version}"]
        if subprocess.run(command, stdin=subprocess.DEVNULL, env=os.environ | settings).returncode != 0:
            print(f"cannot build {executable} {version}: {' '.join(command)} failed", flush=True)
            return None
        pathlib.Path(scratch, executable).replace(path)
    return path
