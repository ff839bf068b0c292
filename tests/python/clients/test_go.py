"""clients/go installs outside the checkout as its README says, runs the example there, and passes its own tests."""

import os
import re
import shutil
import subprocess

import pytest

from perf.lib.place import ROOT

SOURCE = ROOT / "clients/go"
README = (SOURCE / "README.md").read_text()


def blocks(language):
    return re.findall(f"```{language}\n(.*?)```", README, re.DOTALL)


@pytest.mark.parametrize("way", [0, 1], ids=["path", "git"])
def test_it_installs_and_runs_the_example_of_its_readme(tmp_path, broker, way):
    clone, program = tmp_path / "clone", tmp_path / "program"
    shutil.copytree(SOURCE, clone / "clients/go")
    program.mkdir()
    [example] = blocks("go")
    (program / "main.go").write_text(example.replace("http://localhost:6632", broker.url))
    # Neither a registry nor any other host is asked, and nothing stays in the user's cache of modules.
    (tmp_path / "gitconfig").write_text('[user]\nname = test\nemail = test@example.com\n[protocol]\nallow = never\n[protocol "file"]\nallow = always\n')
    settings = {"GOPROXY": "off", "GOMODCACHE": tmp_path / "modules", "GOFLAGS": "-modcacherw"}
    environment = os.environ | settings | {"QUEEN": clone, "GIT_CONFIG_GLOBAL": tmp_path / "gitconfig"}

    def run(script, directory):
        return subprocess.run(["sh", "-ec", script], cwd=directory, env=environment, stdout=subprocess.PIPE, text=True, check=True).stdout

    run("git init -q; git add .; git commit -qm 'Add the client'", clone)
    assert run(f"go mod init example\n{blocks('sh')[way]}go run .", program) == '144\n{"order":7} map[type:paid]\n'


def test_its_own_tests_pass(broker):
    done = subprocess.run(["go", "test", "-count=1", "-v"], cwd=SOURCE, env=os.environ | {"QUEEN_URL": broker.url}, capture_output=True, text=True, check=False)
    assert done.returncode == 0 and "--- SKIP" not in done.stdout, done.stdout + done.stderr
