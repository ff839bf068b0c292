"""pip installs clients/python beside queen-mq. The dependencies are those of the tests, so no registry is asked."""

import shutil
import subprocess
import sysconfig
import venv
from pathlib import Path

import pytest

SOURCE = Path(__file__).parents[3] / "clients/python"


@pytest.mark.parametrize(
    "form", ["{}/clients/python", "git+file://{}#subdirectory=clients/python"], ids=["path", "git"]
)
def test_it_installs_beside_the_published_client(tmp_path, form):
    clone, python = tmp_path / "clone", tmp_path / "venv/bin/python"
    shutil.copytree(SOURCE, clone / "clients/python")
    git = [
        "git",
        "-C",
        clone,
        "-c",
        "user.name=test",
        "-c",
        "user.email=test@example.com",
        "-c",
        "commit.gpgsign=false",
    ]
    for arguments in ["init", "-q"], ["add", "."], ["commit", "-qm", "Add the client"]:
        subprocess.run([*git, *arguments], check=True)
    venv.create(tmp_path / "venv", symlinks=True)
    [packages] = tmp_path.glob("venv/lib/*/site-packages")
    (packages / "tests.pth").write_text(sysconfig.get_path("purelib"))

    subprocess.run(
        [python, "-I", "-m", "pip", "install", "--no-index", "--no-build-isolation", form.format(clone)], check=True
    )

    assert {path.name.partition("-")[0] for path in packages.iterdir()} == {"queen_client", "tests.pth"}
    assert (packages / "queen_client/py.typed").exists()
    subprocess.run([python, "-I", "-c", "from queen import Queen; from queen_client import Client"], check=True)
