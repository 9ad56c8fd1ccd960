"""One cluster, with TLS, of the newest Python, emulated ARM64 and the imitation of macOS."""

import sys
from collections.abc import Callable, Mapping
from dataclasses import replace
from functools import partial
from pathlib import Path

from twisted.trial.unittest import SynchronousTestCase

from tests.interop.clusters import Load
from tests.interop.mixed_cluster import MixedMembers
from tests.interop.servers import READY, Server, open_channel, wait_until
from tests.platforms import arm64, macos, pythons
from tests.platforms.clones import Clone
from tests.platforms.runner import Command, Workspace

SNAPSHOT_ENTRIES = 20
FLAGS = (
    f"--snapshot-count={SNAPSHOT_ENTRIES}",
    "--snapshot-catchup-entries=5",
    "--election-timeout=3000",  # An emulated member pauses for longer than the default.
)
WAIT_SECONDS_MAX = 600.0


def install_natively(workspace: Workspace, python: Path) -> Path:
    """Install what ``make run`` installs, and return the virtual environment."""
    clone = Clone.create(workspace, python)
    workspace.run(clone.make_command(".venv/run.stamp"), clone.directory)
    return clone.directory / ".venv"


def newest_python_server(workspace: Workspace) -> Command:
    venv = install_natively(workspace, pythons.install_python(workspace, pythons.NEWEST))
    return [venv / "bin/twistedetcd"]


def arm64_server(workspace: Workspace) -> Command:
    python, scripts = arm64.install(workspace)
    return [python, scripts / "twistedetcd"]


def macos_server(workspace: Workspace) -> Command:
    venv = install_natively(workspace, Path(sys.executable).resolve())
    return [*macos.imitate(workspace, venv), venv / "bin/twistedetcd"]


INSTALLERS: Mapping[str, Callable[[Workspace], Command]] = {
    f"python{pythons.NEWEST}": newest_python_server,
    "arm64": arm64_server,
    "macos": macos_server,
}
"""By the name of a member, the function that installs its platform and returns the server's command."""


class PlatformMembers(MixedMembers):
    """A cluster with mutual TLS for peers and clients, in which each member has a command of its own."""

    def __init__(self, directory: Path, commands: Mapping[str, Command]) -> None:
        self._commands = commands
        super().__init__(str(directory), list(commands), FLAGS, client_tls=True)

    def make(self, name: str, *flags: str) -> Server:
        self._ours = [str(word) for word in self._commands[name]]
        return super().make(name, *flags)

    def wait_ready(self, name: str) -> None:
        self.wait_for_log(name, READY.decode())

    def wait_for_log(self, name: str, text: str) -> None:
        """Wait until a member's current run has logged a text, for as long as an emulated one may need."""
        server = self[name]

        def has_logged() -> bool:
            assert server.process.poll() is None, f"{name} exited with status {server.process.returncode}"
            return text in server.log.read_text()

        wait_until(has_logged, f"{name} to log {text!r}", seconds_max=WAIT_SECONDS_MAX, poll_seconds=0.5)


def write_through_snapshots(members: PlatformMembers) -> Mapping[bytes, int]:
    """Write through all members while each in turn falls behind, and return the acknowledged puts."""
    names = list(members.servers)
    load = Load(members, partial(open_channel, credentials=members[names[0]].credentials))
    load.stop()

    def write_through_live_members() -> None:
        # One at a time, because the writers of the native members would swamp the emulated one.
        for name in members.live:
            load.write_through(name)
            try:
                load.wait_for_more(SNAPSHOT_ENTRIES, name, seconds_max=WAIT_SECONDS_MAX)
            finally:
                load.stop()

    for leader, lagging in zip(names, names[1:] + names[:1], strict=True):
        members.lead(leader)
        members.kill(lagging)
        write_through_live_members()
        members.start(lagging)
        members.wait_for_log(lagging, "applied snapshot")
        members.wait_for_log(leader, "sent database snapshot")
    write_through_live_members()
    return load.acknowledged


def check_three_platforms(workspace: Workspace) -> str:
    commands = {}
    for name, install in INSTALLERS.items():
        (workspace.directory / name).mkdir()
        commands[name] = install(replace(workspace, directory=workspace.directory / name))
    members = PlatformMembers(workspace.directory / "members", commands)
    try:
        members.start()
        acknowledged = write_through_snapshots(members)
        members.check(SynchronousTestCase(), acknowledged)
    finally:
        logs = [server.log for server in members.servers.values() if server.log.exists()]
        with workspace.log.open("a") as file:
            file.writelines(f"The last run of {log.parent.name}:\n{log.read_text()}" for log in logs)
        members.clean_up()
    return f"{', '.join(commands)}: {len(acknowledged)} puts over TLS, snapshots both ways, equal hashes"
