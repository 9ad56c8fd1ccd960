"""
Debian 14's Python for ARM64, with the wheels for that processor, under QEMU's user mode.

It needs a Debian on which apt can download, and micromamba.  The kernel, and with it the size of a page and
of the address space, remains this machine's.
"""

import re
import shlex
from pathlib import Path

from tests.deploy.apt import Apt, unpack
from tests.deploy.artifacts import cached
from tests.platforms.clones import Clone
from tests.platforms.pythons import install_python
from tests.platforms.runner import BUILD, SetUpError, Workspace

PYTHON_RELEASE, PYTHON_VERSION, GLIBC_MINOR = "forky", "3.14", 43
PYTHON_PACKAGES = (f"python{PYTHON_VERSION}", "libstdc++6")
QEMU_RELEASE = "trixie"
"""Debian 13's QEMU is linked statically.  Unlike Debian 12's, it grants LMDB's full map."""
WHEEL_PLATFORMS = (
    *(f"manylinux_2_{minor}_aarch64" for minor in range(GLIBC_MINOR, 16, -1)),
    "manylinux2014_aarch64",
)


def qemu() -> Path:
    """Return the emulator."""

    def build(directory: Path) -> None:
        with Apt(directory / "apt", release=QEMU_RELEASE) as apt:
            unpack(apt.download("qemu-user"), directory / "apt/root")
            (directory / "apt/root/usr/bin/qemu-aarch64").rename(directory / "qemu-aarch64")

    return cached("qemu", QEMU_RELEASE, build, BUILD) / "qemu-aarch64"


def root_file_system() -> Path:
    """Return the unpacked packages of Python and of the libraries that it needs."""

    def build(directory: Path) -> None:
        with Apt(directory / "apt", release=PYTHON_RELEASE, architecture="arm64", status="") as apt:
            unpack(apt.download_with_dependencies(*PYTHON_PACKAGES), directory)

    return cached("arm64", (PYTHON_RELEASE, PYTHON_PACKAGES), build, BUILD)


def create_environment(directory: Path, emulator: Path, root: Path) -> Path:
    """Create an empty virtual environment, and return its interpreter."""
    python = directory / "bin/python"
    python.parent.mkdir(parents=True)
    (directory / "pyvenv.cfg").write_text(f"home = {root}/usr/bin\ninclude-system-site-packages = false\n")
    # -0 makes this script sys.executable, so child processes are emulated without the kernel's binfmt_misc.
    command = (emulator, "-L", root, "-0", python, root / f"usr/bin/python{PYTHON_VERSION}")
    python.write_text(f'#!/bin/sh\nexec {shlex.join(map(str, command))} "$@"\n')
    python.chmod(0o755)
    return python


def install(workspace: Workspace) -> tuple[Path, Path]:
    """Install the last commit, and return the interpreter and the directory of the scripts to run with it."""
    try:
        emulator, root = qemu(), root_file_system()
    except (AssertionError, OSError) as error:
        raise SetUpError(f"cannot download Debian's packages: {error}") from error
    environment = workspace.directory / "environment"
    packages = environment / f"lib/python{PYTHON_VERSION}/site-packages"
    python = create_environment(environment, emulator, root)
    workspace.set_up([python, "-c", "import platform; assert platform.machine() == 'aarch64'"])

    # Emulation is slow, so a native Python of the same version runs pip, and compiles the bytecode.
    clone = Clone.create(workspace, install_python(workspace, PYTHON_VERSION))
    workspace.set_up([clone.python, "-m", "compileall", "-q", root / f"usr/lib/python{PYTHON_VERSION}"])
    options = [f"--target={packages}", "--constraint=constraints.txt", "--only-binary=:all:"]
    options += [f"--platform={platform}" for platform in WHEEL_PLATFORMS]
    workspace.run([clone.python, "-m", "pip", "--quiet", "install", *options, "."], clone.directory)
    return python, packages / "bin"


def check_conformance(workspace: Workspace) -> str:
    python, scripts = install(workspace)
    output = workspace.run([python, scripts / "trial", "twistedetcd"])
    [counts] = re.findall(r"^PASSED \((.*)\)$", output, re.MULTILINE)
    return f"trial twistedetcd ({counts}), under QEMU"
