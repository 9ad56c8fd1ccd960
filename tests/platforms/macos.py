"""
An imitation of macOS on Linux, which needs root, glibc and a C compiler.

It has the standard library's names of macOS, no ``/proc``, LMDB pages of 16 KiB and a soft limit of 256
descriptors.  The kernel, the file system, the C library, the wheels and the shell's tools remain Linux's.
"""

import shutil
import sys
from dataclasses import replace
from pathlib import Path

from tests.platforms.clones import Clone
from tests.platforms.runner import Command, Workspace

SOURCES = Path(__file__).parent
DESCRIPTOR_SOFT_LIMIT = 256
SELF_CHECK = """
import os, sys, tempfile, lmdb
with tempfile.TemporaryDirectory() as directory, lmdb.open(directory) as environment:
    found = sys.platform, os.listdir("/proc"), environment.stat()["psize"]
assert found == ("darwin", [], 16384), found
"""


def imitate(workspace: Workspace, venv: Path) -> Command:
    """
    Make a virtual environment imitate macOS for good, and return the wrapper to run its commands with.

    Install everything first, because pip would now choose the dependencies of macOS.
    """
    [packages] = venv.glob("lib/*/site-packages")
    shutil.copy(SOURCES / "macos_stdlib.py", packages)
    (packages / "macos_stdlib.pth").write_text("import macos_stdlib; macos_stdlib.install()\n")
    pages = venv / "macos_pages.so"
    workspace.set_up(["cc", "-shared", "-fPIC", "-o", pages, SOURCES / "macos_pages.c"])
    script = f'mount -t tmpfs none /proc && ulimit -Sn {DESCRIPTOR_SOFT_LIMIT} && exec "$@"'
    wrapper = ["unshare", "--mount", "sh", "-c", script, "sh", "env", f"LD_PRELOAD={pages}"]
    workspace.set_up([*wrapper, venv / "bin/python", "-c", SELF_CHECK])
    return wrapper


def check_readme(workspace: Workspace) -> str:
    clone = Clone.create(workspace, Path(sys.executable).resolve())
    workspace.run(clone.make_command("berkeleydb"), clone.directory)  # all that `make test` installs
    clone = replace(clone, wrapper=imitate(workspace, clone.directory / ".venv"))
    clone.serve_put()
    return f"make run, make test ({clone.run_tests()}), after an installation for Linux"
