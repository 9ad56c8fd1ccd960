"""A client that keeps putting new keys while a cluster changes."""

import subprocess
import sys
from pathlib import Path
from threading import Thread
from uuid import uuid4

from tests.deploy import artifacts
from tests.deploy.sandbox import Sandbox, eventually


class Load:
    """
    A running writer.py, whose keys begin with ``load/``.

    Args:
        sandbox: Where it runs.
        arguments: Its arguments after the prefix.
    """

    def __init__(self, sandbox: Sandbox, *arguments: str | Path) -> None:
        self.acknowledged: list[str] = []
        writer = (sys.executable, artifacts.SCRIPTS / "writer.py", f"load/{uuid4()}/", *arguments)
        self._process = sandbox.start(*writer, stderr=subprocess.STDOUT)
        self._errors: list[str] = []
        self._reader = Thread(target=self._read)
        self._reader.start()

    def _read(self) -> None:
        with self._process.stdout as lines:
            for line in lines:
                (self.acknowledged if line.startswith("load/") else self._errors).append(line.strip())

    def wait_for_more(self) -> None:
        """Wait for more puts than can be in flight now."""
        goal = len(self.acknowledged) + 5

        def has_written() -> bool:
            assert self._process.poll() is None, self._errors
            return len(self.acknowledged) >= goal

        eventually(has_written, "a quorum")

    def stop(self) -> None:
        self._process.stdin.close()
        self._reader.join()
        assert self._process.wait() == 0, self._errors
