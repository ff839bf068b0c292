"""What a guest boots: a kernel, and archives of its modules and of the programs, which together are the initramfs."""

import lzma
import re
import shutil
import subprocess
import tempfile
from dataclasses import dataclass
from pathlib import Path

from .packages import PackageError

HERE = Path(__file__).resolve().parent

# Those that a package lacks are taken to be built in.
MODULES = ["virtio_pci", "virtio_blk", "crc32c_generic", "ext4", "xfs"]


@dataclass(frozen=True)
class Kernel:
    release: str
    image: bytes
    modules: bytes

    @staticmethod
    def read(package: Path) -> Kernel:
        with tempfile.TemporaryDirectory() as unpacked, tempfile.TemporaryDirectory() as root:
            subprocess.run(["dpkg", "--extract", package, unpacked], check=True)
            image = next(Path(unpacked).glob("boot/vmlinuz-*"), None)
            if image is None:
                raise PackageError(f"{package} has no kernel in /boot")
            files = {file.name.split(".")[0].replace("-", "_"): file for file in Path(unpacked).rglob("*.ko*")}
            for number, module in enumerate(in_load_order(MODULES, files)):
                Path(root, f"{number:02}.ko").write_bytes(module)
            return Kernel(image.name.removeprefix("vmlinuz-"), image.read_bytes(), archive(Path(root)))


def in_load_order(names: list[str], files: dict[str, Path]) -> list[bytes]:
    """Takes these modules out of `files`, each after those that it depends on."""
    modules = []
    for name in names:
        if file := files.pop(name.replace("-", "_"), None):
            module = lzma.decompress(file.read_bytes()) if file.suffix == ".xz" else file.read_bytes()
            depends = re.search(rb"depends=([\w,-]*)\0", module)
            if depends is None:
                raise PackageError(f"{file.name} is neither a plain module nor one compressed with xz")
            modules += [*in_load_order(depends[1].decode().split(","), files), module]
    return modules


def pack_programs(broker: Path, busybox: Path) -> bytes:
    """The broker, the client and busybox, with their libraries."""
    with tempfile.TemporaryDirectory() as unpacked, tempfile.TemporaryDirectory() as root:

        def run(*command: str | Path) -> str:
            return subprocess.check_output(command, cwd=root, text=True)

        run("mkdir", "bin", "data", "dev", "lib", "proc", "sys", "tmp")
        run("dpkg", "--extract", busybox, unpacked)
        shutil.copy(next(Path(unpacked).rglob("bin/busybox")), Path(root, "bin"))
        shutil.copy(HERE / "init.sh", Path(root, "init"))
        run("strip", "-o", "bin/queen", broker.resolve(strict=True))
        run("cc", "-O2", "-Wall", "-Wextra", "-Werror", "-o", "bin/client", HERE / "client.c")
        needed = run("ldd", "bin/queen", "bin/client")
        # The guest has no ld.so.cache, so it would not find a library in a directory such as /usr/local/lib64.
        run("cp", "--dereference", *set(re.findall(r"=> (/\S+)", needed)), "lib")
        run("cp", "--parents", "--dereference", *set(re.findall(r"\t(/\S+)", needed)), ".")
        return archive(Path(root))


def archive(root: Path) -> bytes:
    names = "\n".join(str(path.relative_to(root)) for path in sorted(root.rglob("*")))
    command = ["cpio", "--quiet", "--create", "--format=newc", "--owner=0:0"]
    return subprocess.check_output(command, cwd=root, input=names.encode())
