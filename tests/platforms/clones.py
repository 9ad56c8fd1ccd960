"""The README's two commands, in a clean clone of the checkout's last commit."""

import re
import socket
from dataclasses import dataclass
from pathlib import Path

from tests.interop.servers import free_ports, wait_until
from tests.platforms.runner import COMMAND_SECONDS_MAX, ROOT, Command, Workspace


@dataclass(frozen=True)
class Clone:
    """
    A clone in which nothing is installed yet.

    Attributes:
        workspace: Holds the clone and its log.
        python: The interpreter that make is given.
        wrapper: A command that runs the command that follows it, for example as another user.
    """

    workspace: Workspace
    python: Path
    wrapper: Command = ()

    @classmethod
    def create(cls, workspace: Workspace, python: Path, wrapper: Command = ()) -> Clone:
        clone = cls(workspace, python, wrapper)
        workspace.set_up(["git", "clone", "--quiet", "--no-hardlinks", ROOT, clone.directory])
        return clone

    @property
    def directory(self) -> Path:
        return self.workspace.directory / "clone"

    def make_command(self, *arguments: str) -> Command:
        return [*self.wrapper, "make", *arguments, f"PYTHON={self.python}"]

    def serve_put(self, *variables: str) -> None:
        """Start ``make run`` with make's ``variables``, and put and get a key with the bundled tool."""
        # The default ports may belong to the developer's own member.
        client_port, peer_port = free_ports(2)
        url = f"http://127.0.0.1:{client_port}"
        flags = f"--listen-client-urls={url} --advertise-client-urls={url}"
        flags += f" --listen-peer-urls=http://127.0.0.1:{peer_port}"
        ctl = [*self.wrapper, self.directory / ".venv/bin/twistedetcdctl", f"--endpoints={url}"]
        command = self.make_command("run", *variables, f"ARGS={flags}")
        with self.workspace.running(command, self.directory) as make:

            def is_listening() -> bool:
                assert make.poll() is None, f"`make run` exited with status {make.returncode}"
                with socket.socket() as probe:
                    return probe.connect_ex(("127.0.0.1", client_port)) == 0

            wait_until(is_listening, "`make run`", seconds_max=COMMAND_SECONDS_MAX, poll_seconds=0.5)
            self.workspace.run([*ctl, "--command-timeout=60s", "put", "greeting", "hello"])
            output = self.workspace.run([*ctl, "--command-timeout=60s", "get", "greeting"])
            assert "hello" in output.splitlines(), "the member did not return the value that was put"
        self._require_pins()

    def _require_pins(self) -> None:
        log = self.workspace.log.read_text(errors="replace")
        assert "Could not install the versions" not in log, "the installer gave up the pinned versions"

    def run_tests(self) -> str:
        """Run ``make test`` with the sample simulations, and return trial's counts."""
        command = self.make_command("test", "SAMPLES=1", f"T={self.workspace.tests}")
        output = self.workspace.run(command, self.directory)
        self._require_pins()
        return re.findall(r"^PASSED \((.*)\)$", output, re.MULTILINE)[-1]
