"""Namespaces and child cgroups in which the real programs run, and a test case whose class shares them."""

import atexit
import os
import platform
import shutil
import subprocess
import tempfile
import traceback
from collections.abc import Callable
from functools import wraps
from pathlib import Path
from typing import Any, ClassVar

from twisted.trial.unittest import SkipTest, SynchronousTestCase

from tests.deploy import artifacts
from tests.interop.fork_server import ROOT
from tests.interop.servers import wait_until

WAIT_SECONDS_MAX = 420.0
POLL_SECONDS = 1.0
LOG_CHARACTERS_MAX = 1500
HIDDEN_DIRECTORIES = ("/run", "/usr", "/var/cache", "/var/lib", "/var/log")


def missing_requirement() -> str | None:
    """Return what the tests need that this machine lacks."""
    if (
        platform.system() != "Linux"
        or platform.freedesktop_os_release().get("VERSION_CODENAME") != "bookworm"
    ):
        return "Debian 12, whose packages they unpack"
    if os.geteuid() != 0:
        return "root"
    if missing := [name for name in ("gcc", "micromamba", "openssl") if shutil.which(name) is None]:
        return ", ".join(missing)
    if not os.access("/sys/fs/cgroup/unified/cgroup.procs", os.W_OK):
        return "writable cgroups, of version 1 in hybrid mode"
    if subprocess.run(["unshare", "--net", "--mount", "--cgroup", "true"], capture_output=True).returncode:
        return "permission to create namespaces"
    if any(map(ROOT.is_relative_to, HIDDEN_DIRECTORIES)):
        return f"a checkout outside {', '.join(HIDDEN_DIRECTORIES)}"
    return None


def require_sandbox() -> None:
    """Skip the test unless `make test-deploy` runs it on a suitable machine."""
    if not os.environ.get("DEPLOY_TESTS"):
        raise SkipTest("needs systemd, Docker or a kubelet: run `make test-deploy`")
    if missing := missing_requirement():
        raise SkipTest(f"this machine cannot run the deployment tests, which need {missing}")


class Sandbox:
    """
    A running sandbox.sh.  It also stops if this process is killed.

    Args:
        setup: The script that starts its programs.
        arguments: The script's arguments.
        programs: A directory for the start of its PATH.

    Attributes:
        home: Its working directory, which `close` removes.
    """

    def __init__(self, setup: Path, *arguments: str | Path, programs: Path = Path("/usr/bin")) -> None:
        tools, path = artifacts.tools(), f"{programs}:/usr/sbin:/usr/bin"
        self.home = Path(tempfile.mkdtemp(prefix="sandbox-", dir=artifacts.CACHE))
        self._environment = {"PATH": path, "HOME": str(self.home)}
        with (self.home / "setup.log").open("w") as log:
            self._process = subprocess.Popen(
                [artifacts.SCRIPTS / "sandbox.sh", tools, setup, *arguments],
                cwd=self.home,
                env=self._environment,
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                stderr=log,
                start_new_session=True,  # an interrupt must not stop its cleanup
            )
        if self._process.stdout.readline() != b"ready\n":
            logs = [self.home / "setup.log", *self.home.glob("log/*.log")]
            ends = [f"{log.name}: {log.read_text()[-LOG_CHARACTERS_MAX:]}" for log in logs]
            self._process.communicate()
            shutil.rmtree(self.home)
            raise AssertionError("\n".join([f"{setup.name} failed", *ends]))
        parent = (self.home / "pid").read_text().strip()
        self._init = Path(f"/proc/{parent}/task/{parent}/children").read_text().strip()

    def close(self) -> None:
        """Kill its processes, and remove its cgroups and files."""
        self._process.communicate()
        log = (self.home / "setup.log").read_text()
        shutil.rmtree(self.home)
        assert self._process.returncode == 0, log

    def start(self, *command: str | Path, stderr: int = subprocess.PIPE) -> subprocess.Popen[str]:
        """Start a command in the sandbox."""
        return subprocess.Popen(
            ["nsenter", "--all", "--wd", f"--target={self._init}", *command],
            env=self._environment,
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=stderr,
            text=True,
        )

    def run(self, *command: str | Path, stdin: str = "") -> str:
        """Run a command that must succeed, and return its standard output."""
        process = self.start("timeout", "--verbose", "--kill-after=5", str(WAIT_SECONDS_MAX), *command)
        output, errors = process.communicate(stdin)
        if process.returncode:
            raise CommandError(f"{command} ended with {process.returncode}: {errors}{output}")
        return output


class CommandError(AssertionError):
    """A command in the sandbox has failed."""


def eventually(attempt: Callable[[], Any], description: str) -> Any:
    """Repeat a function until its commands succeed and its result is true, and return that."""
    last: Any = None

    def has_succeeded() -> bool:
        nonlocal last
        try:
            last = attempt()
        except CommandError as error:
            last = error
            return False
        return bool(last)

    try:
        wait_until(has_succeeded, description, seconds_max=WAIT_SECONDS_MAX, poll_seconds=POLL_SECONDS)
    except AssertionError as error:
        raise AssertionError(f"{error} the last attempt gave {last!r}") from None
    return last


def report_failure(method: Callable[[Any], None]) -> Callable[[Any], None]:
    """Add the logs to the failure of a `SandboxCase` method, and keep later tests out of its sandbox."""

    @wraps(method)
    def wrapper(test: SandboxCase) -> None:
        try:
            method(test)
        except Exception as error:
            SandboxCase._has_failed = True
            raise AssertionError(f"{''.join(traceback.format_exception(error))}\n{test.logs()}") from None

    return wrapper


class SandboxCase(SynchronousTestCase):
    """
    The tests of a class share a sandbox, in any order, so each must leave it as usable as it found it.

    After a failure, the next test gets a new sandbox.  trial has no class fixtures,
    so a sandbox lasts until another class needs one, or until the process exits.
    """

    _open: ClassVar[dict[type, Sandbox]] = {}
    _has_failed = False

    def __init_subclass__(cls) -> None:
        for name, method in list(vars(cls).items()):
            if name.startswith("test_"):
                setattr(cls, name, report_failure(method))

    def create_sandbox(self) -> Sandbox:
        raise NotImplementedError

    def set_up_sandbox(self) -> None:
        """Run the steps that all tests of the class build on."""

    def logs(self) -> str:
        """Return what helps to explain a failure."""
        raise NotImplementedError

    @property
    def sandbox(self) -> Sandbox:
        return self._open[type(self)]

    def setUp(self) -> None:
        require_sandbox()
        if type(self) not in self._open or SandboxCase._has_failed:
            self.close_sandbox()
            SandboxCase._has_failed = False
            self._open[type(self)] = self.create_sandbox()
            report_failure(type(self).set_up_sandbox)(self)

    @classmethod
    def close_sandbox(cls) -> None:
        while cls._open:
            cls._open.popitem()[1].close()


atexit.register(SandboxCase.close_sandbox)
