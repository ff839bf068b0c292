"""Downloads Debian's packages through apt, without changing what the system has installed or lists."""

import re
import subprocess
from pathlib import Path


class PackageError(Exception):
    """A package cannot be had, or is not what it should be."""


class Packages:
    """A directory of downloads, which later runs use again."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        directory.mkdir(parents=True, exist_ok=True)

    def fetch(self, wanted: str) -> Path:
        """The file of PACKAGE, PACKAGE/SUITE or FILE.deb. A metapackage stands for its kernel."""
        if wanted.endswith(".deb"):
            return Path(wanted).resolve(strict=True)
        name, _, suite = wanted.partition("/")
        options = self._options_for(suite) if suite else []
        if image := re.search(r"Depends: (linux-image-\S+)", self._run("apt-cache", *options, "depends", name)):
            name = image[1]
        if not any(self._directory.glob(f"{name}_*.deb")):
            partial = self._directory / "partial"
            self._run("apt-get", *options, "download", name)
            for file in partial.glob(f"{name}_*.deb"):
                file.rename(self._directory / file.name)
        return max(self._directory.glob(f"{name}_*.deb"))

    def _options_for(self, suite: str) -> list[str]:
        """Fetches the list of another suite from this system's mirror, and returns the options for apt to use it."""
        mirrors = self._run("apt-get", "indextargets", "--format", "$(REPO_URI)", "Label: Debian").split()
        if not mirrors:
            raise PackageError("apt knows no mirror of Debian: run apt-get update, or name a .deb file")
        state = self._directory / suite
        (state / "lists/partial").mkdir(parents=True, exist_ok=True)
        (state / "sources.list").write_text(f"deb [target=Packages] {mirrors[0]} {suite} main\n")
        options = [
            f"-oDir::Etc::sourcelist={state}/sources.list", "-oDir::Etc::sourceparts=-",
            f"-oDir::State::lists={state}/lists", f"-oDir::Cache={state}",
        ]
        self._run("apt-get", *options, "update")
        return options

    def _run(self, *command: str) -> str:
        partial = self._directory / "partial"
        partial.mkdir(exist_ok=True)
        ended = subprocess.run(["env", "LC_ALL=C", *command], cwd=partial, capture_output=True, text=True, check=False)
        if ended.returncode != 0:
            raise PackageError(f"{' '.join(command)}: {ended.stderr.strip()}\nIf apt's lists are old: apt-get update")
        return ended.stdout
