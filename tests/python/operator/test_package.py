"""The files of `./release`, and `cargo install`. package_release.py has the variables that these tests take.

QUEEN_INSTALL_ROOT names the root of a finished `cargo install --git`. Without it, the test builds the last commit.
"""

import os
import re
import subprocess
import tarfile
from pathlib import Path

import pytest
from conftest import Broker
from package_release import SYSTEM_ENVIRONMENT, check_readme, clean_debian, pack, run, shared_release

from perf.lib.place import ROOT

pytestmark = pytest.mark.full

PROGRAMS = ("queen", "loadgen")


@pytest.fixture(scope="module")
def release(tmp_path_factory):
    return shared_release(tmp_path_factory)


@pytest.fixture(scope="module")
def unpacked(release, tmp_path_factory):
    """The tar file and its symbols, outside of the checkout."""
    directory = tmp_path_factory.mktemp("unpacked")
    for archive in release.tar, release.symbols_tar:
        run("tar", "-xf", archive, "-C", directory, "--strip-components=1")
    return directory


def sections(program):
    return set(re.findall(r" (\.[\w.-]+)", run("readelf", "--wide", "--section-headers", program)))


def build_id(program):
    return re.search(r"Build ID: (\w+)", run("readelf", "--notes", program))[1]


def check_readme_with(program, directory):
    with Broker(directory / "data", program=program) as broker:
        check_readme(program, broker.url.rpartition(":")[2])


def test_the_checksums_are_those_of_all_four_files(release):
    assert len(run("sha256sum", "--check", "SHA256SUMS", cwd=release.directory).splitlines()) == 4


def test_lintian_has_no_error_and_no_warning(release, unpacked):
    # Only the profile `dist` has line tables.
    has_lines = ".debug_line" in sections(unpacked / "bin/.debug/queen.debug")
    allowed = [] if has_lines else ["--suppress-tags", "debug-file-with-no-debug-symbols"]
    run("lintian", "--allow-root", "--fail-on", "error,warning", *allowed, release.deb, release.symbols_deb)


def test_the_tar_file_serves_the_readme(unpacked, tmp_path):
    check_readme_with(unpacked / "bin/queen", tmp_path)
    for program in (*PROGRAMS, "queen-kafka"):
        assert run(unpacked / "bin" / program, "--version").startswith(f"{program} ")


def test_the_tar_file_is_one_directory_that_belongs_to_root(release):
    with tarfile.open(release.tar) as archive:
        facts = {(member.name.split("/")[0], member.uid, member.gid) for member in archive}
    assert facts == {(release.tar.name.removesuffix(".tar.gz"), 0, 0)}


@pytest.mark.parametrize("program", PROGRAMS)
def test_the_programs_are_stripped_and_their_symbols_belong_to_them(release, unpacked, tmp_path, program):
    for deb in release.deb, release.symbols_deb:
        run("dpkg-deb", "--extract", deb, tmp_path)
    identity = build_id(tmp_path / "usr/bin" / program)
    pairs = [
        (tmp_path / "usr/bin" / program, tmp_path / f"usr/lib/debug/.build-id/{identity[:2]}/{identity[2:]}.debug"),
        (unpacked / "bin" / program, unpacked / f"bin/.debug/{program}.debug"),
    ]
    for stripped, symbols in pairs:
        assert not {".symtab", ".debug_line"} & sections(stripped)
        assert ".symtab" in sections(symbols) and build_id(symbols) == build_id(stripped)
    assert f"{program}.debug" in run("readelf", "--string-dump=.gnu_debuglink", unpacked / "bin" / program, errors="replace")


def test_the_notices_have_the_licences_of_crates_and_of_what_is_embedded(unpacked):
    notices = (unpacked / "share/doc/queen/THIRD-PARTY.txt").read_text()
    for holder in "Leon Sorokin", "Daan Leijen", "rustls ", "Meta Platforms":
        assert holder in notices
    assert "object_store" in notices
    assert "criterion" not in notices and "aws-lc" not in notices


def test_the_same_programs_make_the_same_files(tmp_path):
    first, second = (pack(Path(os.environ["QUEEN_BIN"]).parent, tmp_path / name) for name in ("first", "second"))
    assert (first.directory / "SHA256SUMS").read_text() == (second.directory / "SHA256SUMS").read_text()


@pytest.mark.parametrize(("arguments", "fault"), [
    (["--quick"], "unknown argument --quick"),
    (["--programs"], "--programs takes a directory"),
    (["--programs", "."], "queen is no program"),
])
def test_a_wrong_call_is_named_and_leaves_nothing(tmp_path, arguments, fault):
    command = [ROOT / "release", "--output", "out", *arguments]
    done = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, check=False)
    assert done.returncode == 2 and fault in done.stderr
    assert list(tmp_path.glob("out/*")) == []


def test_the_deb_installs_where_no_systemd_runs(release, tmp_path):
    root = clean_debian(tmp_path / "root")
    run("cp", release.deb, root / "queen.deb")
    inside = ["unshare", "--net", "chroot", root]
    run(*inside, "dpkg", "--install", "/queen.deb", env=SYSTEM_ENVIRONMENT)
    owners = run(*inside, "stat", "--format=%U %a", "/var/lib/queen", "/etc/queen/queen.env", env=SYSTEM_ENVIRONMENT)
    assert owners.splitlines() == ["queen 750", "root 600"]
    for path in (
        "man/man1/queen.1.gz", "man/man1/queen-kafka.1.gz", "man/man1/loadgen.1.gz", "bash-completion/completions/queen",
        "zsh/vendor-completions/_queen", "fish/vendor_completions.d/queen.fish", "doc/queen/docs/operate/deploy.md",
        "doc/queen/deploy/haproxy/haproxy.cfg", "doc/queen/deploy/nginx/nginx.conf", "doc/queen/deploy/patroni/patroni.yml",
    ):
        assert (root / "usr/share" / path).stat().st_size > 100


@pytest.mark.timeout(3600)
def test_cargo_installs_from_git_a_broker_that_serves_the_readme(tmp_path):
    root = os.getenv("QUEEN_INSTALL_ROOT")
    if not root:
        root = tmp_path / "root"
        # As a user has it: without what ./test sets for its own builds.
        ours = ("CARGO_TARGET_DIR", "RUSTC_WRAPPER", "QUEEN_COMMIT")
        environment = {name: value for name, value in os.environ.items() if name not in ours}
        commit = run("git", "rev-parse", "HEAD", cwd=ROOT)
        run("cargo", "install", "--git", ROOT.as_uri(), "--rev", commit, "--locked", "--root", root, "queen",
            cwd=tmp_path, env=environment)
    check_readme_with(Path(root, "bin/queen"), tmp_path)
    assert run(Path(root, "bin/queen-kafka"), "--version").startswith("queen-kafka ")
