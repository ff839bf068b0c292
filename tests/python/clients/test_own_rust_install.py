"""Cargo adds clients/rust to a project outside the checkout. The dependencies are those of the workspace, so no registry is asked."""

import os
import re
import shlex
import shutil
import subprocess

import pytest
from conftest import TIMEOUT_S

from perf.lib.place import ROOT

README = ROOT / "clients/rust/README.md"


@pytest.mark.full
@pytest.mark.timeout(900)
def test_the_programs_of_its_readme_run_in_a_new_project(tmp_path, broker):
    text, project = README.read_text().replace("http://localhost:6632", broker.url), tmp_path / "shop"
    environment = os.environ | {"CARGO_NET_OFFLINE": "true", "CARGO_TARGET_DIR": str(tmp_path / "target"), "CARGO_PROFILE_DEV_DEBUG": "false"}
    subprocess.run(["cargo", "new", "--vcs", "none", project], env=environment, check=True)
    shutil.copy(ROOT / "Cargo.lock", project)
    for line in re.findall("^cargo add .*", text, re.MULTILINE):
        command = [word.replace("QUEEN", str(ROOT)) for word in shlex.split(line, comments=True)]
        subprocess.run(command, cwd=project, env=environment, check=True)

    printed = []
    for program in re.findall("```rust,no_run\n(.*?)```", text, re.DOTALL):
        (project / "src/main.rs").write_text(program)
        subprocess.run(["cargo", "build", "--quiet"], cwd=project, env=environment, check=True)
        with subprocess.Popen([tmp_path / "target/debug/shop"], stdout=subprocess.PIPE, text=True) as running:
            try:
                printed.append(running.stdout.readline())
                if "close_on_signal" in program:
                    running.terminate()
                assert running.wait(TIMEOUT_S) == 0
            finally:
                running.kill()
    assert printed == ["144\n", "order 7\n"]
