"""
Third-party clients of the JSON API, each in its own virtual environment.

The programs in this package run in those environments; `tests.interop.clients.test_json_clients` has
their expected results.
"""

import fcntl
import json
import os
import subprocess
import sys
from collections.abc import Mapping
from functools import cache
from pathlib import Path
from threading import Timer
from typing import Any

from twisted.trial.unittest import SkipTest

from tests.interop.servers import ENVIRONMENT

PACKAGES: Mapping[str, tuple[str, ...]] = {
    "etcd3gw": ("etcd3gw==2.8.0",),
    "tooz": ("tooz[etcd3gw]==9.2.0",),
    "txaioetcd": ("txaioetcd==18.10.2",),
    "patroni": ("patroni[etcd3]==4.1.5", "psycopg[binary]"),
}
"""What each client is installed from."""
CACHE = Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache") / "twistedetcd-json-clients"
RESULT_SECONDS_MAX = 90.0
_CLIENT_ENVIRONMENT = {name: value for name, value in ENVIRONMENT.items() if name != "PYTHONPATH"}
"""Trial's workers have this project's libraries in PYTHONPATH, which would hide those of a client."""


@cache
def environments() -> Mapping[str, Path]:
    """Return each client's environment, installing missing ones in parallel; skip the test if pip fails."""
    home = CACHE / f"{sys.version_info.major}.{sys.version_info.minor}"
    home.mkdir(parents=True, exist_ok=True)
    with (home / "lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        installs = {name: _make(home / name, packages) for name, packages in PACKAGES.items()}
        outcomes = {
            name: (process.communicate()[1], process.returncode)
            for name, process in installs.items()
            if process is not None
        }
        for name, (stderr, status) in outcomes.items():
            if status:
                last = stderr.strip().rpartition("\n")[2]
                raise SkipTest(f"needs {' '.join(PACKAGES[name])} from the package index: {last}")
            if name == "txaioetcd":
                _set_prefix(home / name)
            _stamp(home / name).write_text("\n".join(PACKAGES[name]))
    return {name: home / name for name in PACKAGES}


def _stamp(directory: Path) -> Path:
    """Return the file that lists the packages of a completed environment."""
    return directory / "packages"


def _make(directory: Path, packages: tuple[str, ...]) -> subprocess.Popen[str] | None:
    """Start installing an environment, unless it is up to date."""
    if _stamp(directory).exists() and _stamp(directory).read_text() == "\n".join(packages):
        return None
    subprocess.run([sys.executable, "-m", "venv", "--clear", "--without-pip", str(directory)], check=True)
    command = [sys.executable, "-m", "pip", f"--python={directory}", "--disable-pip-version-check", "--quiet"]
    command += ["install", "--no-compile", "--retries=1", *packages]
    return subprocess.Popen(command, stderr=subprocess.PIPE, text=True, env=_CLIENT_ENVIRONMENT)


def _set_prefix(directory: Path) -> None:
    """Patch txaioetcd, which dates from 2018, to use the current API prefix."""
    for source in directory.glob("lib/*/site-packages/txaioetcd/*.py"):
        source.write_text(source.read_text().replace("/v3alpha/", "/v3/"))


class Program:
    """
    A client process; see ``steps.py``.

    Args:
        client: The name of the client library.
        hosts: The members' addresses.
        ca_file: The CA of the members' certificates; empty for no TLS.
        user: A name and a password, if authentication is enabled.
    """

    def __init__(
        self, client: str, hosts: list[tuple[str, int]], ca_file: str = "", user: tuple[str, str] = ("", "")
    ) -> None:
        self.client = client
        settings = {"hosts": hosts, "ca_file": ca_file or None, "user": user[0], "password": user[1]}
        self._process = subprocess.Popen(
            [
                str(environments()[client] / "bin" / "python"),
                str(Path(__file__).with_name(f"with_{client}.py")),
                json.dumps(settings),
            ],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            text=True,
            # The libraries let these variables override their arguments.
            env={
                **_CLIENT_ENVIRONMENT,
                **({"SSL_CERT_FILE": ca_file, "REQUESTS_CA_BUNDLE": ca_file} if ca_file else {}),
            },
        )

    def start_steps(self, name: str, seconds: float = 0) -> None:
        """Start the steps, with keys of this name; each is retried for ``seconds``."""
        assert self._process.stdin is not None
        self._process.stdin.write(f"{self.client}-{name} {seconds}\n")
        self._process.stdin.flush()

    def results(self) -> Any:
        """Wait for the steps' results."""
        assert self._process.stdout is not None and self._process.stderr is not None
        watchdog = Timer(RESULT_SECONDS_MAX, self._process.kill)
        watchdog.start()
        try:
            line = self._process.stdout.readline()
        finally:
            watchdog.cancel()
        if not line:
            raise AssertionError(f"{self.client} gave up: {self._process.stderr.read()}")
        return json.loads(line)

    def end(self) -> None:
        """Kill it."""
        self._process.kill()
        self._process.communicate()
