"""Each supported version of CPython, from conda-forge."""

import os
from pathlib import Path

from tests.platforms.clones import Clone
from tests.platforms.runner import Command, Workspace

NEWEST = "3.15"
NOBODY = 65534


def install_python(workspace: Workspace, version: str) -> Path:
    """Install a version of Python into the workspace, and return its interpreter."""
    prefix = workspace.directory / f"python{version}"
    create = ["micromamba", "create", "--quiet", "--yes", "--override-channels", "--channel=conda-forge"]
    # Copies, because a change of the owner of hard links would reach micromamba's cache.
    workspace.set_up([*create, "--always-copy", f"--prefix={prefix}", f"python={version}"])
    return prefix / "bin/python"


def as_nobody(workspace: Workspace) -> Command:
    """Return a command that runs another without root's privileges, with the workspace as its home."""
    user = (f"--reuid={NOBODY}", f"--regid={NOBODY}", "--clear-groups")
    return ["setpriv", *user, "env", f"HOME={workspace.directory}", "USER=nobody", "LOGNAME=nobody"]


def check_newest_libraries(workspace: Workspace) -> str:
    Clone.create(workspace, install_python(workspace, NEWEST)).serve_put("CONSTRAINTS=")
    return f"make run on Python {NEWEST}, with the newest libraries"


def check_readme(workspace: Workspace, version: str, is_unprivileged: bool = False) -> str:
    """Run both commands; with ``is_unprivileged``, never as root."""
    wrapper = as_nobody(workspace) if is_unprivileged and os.getuid() == 0 else ()
    clone = Clone.create(workspace, install_python(workspace, version), wrapper)
    if wrapper:
        workspace.set_up(["chown", "-R", f"{NOBODY}:{NOBODY}", workspace.directory])
        workspace.set_up([*wrapper, clone.python, "--version"])
    clone.serve_put()
    counts = clone.run_tests()
    return f"make run, make test ({counts}), {'not ' if wrapper or os.getuid() else ''}as root"
