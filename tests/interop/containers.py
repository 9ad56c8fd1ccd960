"""
Build deploy/Dockerfile and run containers from it, without a container engine or an image registry.

buildah builds the image on the base of `create_base`; both are cached in the virtual environment.
bubblewrap runs each container as PID 1 on a read-only root file system, in a network namespace that has no
route to the outside.
"""

import fcntl
import json
import os
import shutil
import signal
import ssl
import subprocess
import sys
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from functools import cache
from itertools import count
from pathlib import Path
from typing import Any

from twisted.trial.unittest import SkipTest, SynchronousTestCase

from tests.interop.fork_server import ROOT
from tests.interop.servers import STOP_SECONDS_MAX, run, wait_until

DEPLOY = ROOT / "deploy"
CACHE = Path(sys.prefix) / "containers"
BUILDAH = ("buildah", f"--root={CACHE / 'storage'}", f"--runroot={CACHE / 'run'}")
BASE_RELEASE, BASE_PYTHON = "trixie", "python=3.14"
BASE, IMAGE = f"localhost/base:{BASE_RELEASE}-{BASE_PYTHON.replace('=', '')}", "localhost/twistedetcd"
MMDEBSTRAP = (
    *("mmdebstrap", "--quiet", "--variant=minbase", "--dpkgopt=force-unsafe-io"),
    *(f"--dpkgopt=path-exclude=/usr/share/{name}/*" for name in ("doc", "man", "locale")),
)
READY_SECONDS_MAX = 180.0
BITNAMI, BITNAMI_USER = "/bitnami/etcd", (1001, 0)
APISIX_VARIABLES = {
    "ETCD_ENABLE_V2": "true",
    "ALLOW_NONE_AUTHENTICATION": "yes",
    "ETCD_ADVERTISE_CLIENT_URLS": "http://etcd:2379",
    "ETCD_LISTEN_CLIENT_URLS": "http://0.0.0.0:2379",
}
"""What Compose files for Apache APISIX give Bitnami's image."""


def require(*programs: str) -> None:
    """Skip the test unless the programs are installed."""
    if missing := [program for program in programs if shutil.which(program) is None]:
        raise SkipTest(f"needs deployment tools, which `make test-long` installs: {', '.join(missing)}")


def list_images(buildah: Sequence[str], condition: str) -> list[str]:
    return run(*buildah, "images", "--quiet", f"--filter={condition}").split()


def create_base(archive: Path, wrapper: Sequence[str] = ()) -> None:
    """
    Write the root file system of a stand-in for the official Python image, which would need a registry.

    Like that image, it is Debian with a Python in /usr/local that has no bytecode, here conda-forge's.
    """
    hook = f"""
        set -e
        rm -r "$1/usr/local"
        micromamba create --quiet --yes --prefix="$1/usr/local" --relocate-prefix=/usr/local --always-copy \
            --override-channels --channel=conda-forge {BASE_PYTHON} pip
        find "$1/usr/local" -name '*.pyc' -delete
        rm "$1/etc/ld.so.conf.d/libc.conf"  # or Debian's programs would load conda-forge's libraries
    """
    run(*wrapper, *MMDEBSTRAP, f"--customize-hook={hook}", BASE_RELEASE, str(archive))


def import_base(buildah: Sequence[str], archive: Path) -> None:
    """Make the base image from the archive of a root file system."""
    container = run(*buildah, "from", "scratch").strip()
    run(*buildah, "add", container, str(archive), "/")
    run(*buildah, "config", "--cmd=python3", container)  # as in the official image
    run(*buildah, "commit", "--rm", container, BASE)


def ca_bundle() -> str | None:
    """Return the file of the CAs that pip trusts on this machine."""
    return os.environ.get("PIP_CERT") or ssl.get_default_verify_paths().cafile


def build_from(buildah: Sequence[str], source: Path) -> None:
    """Build a source tree's Dockerfile on the base image, reusing unchanged layers."""
    # pip in the build uses the same package index, and trusts the same CAs, as pip on this machine.
    options = [f"--build-arg=BASE={BASE}"]
    if index := os.environ.get("PIP_INDEX_URL"):
        options.append(f"--build-arg=PIP_INDEX_URL={index}")
    if bundle := ca_bundle():
        options += [f"--volume={bundle}:/run/ca.pem:ro", "--build-arg=PIP_CERT=/run/ca.pem"]
    options += ["--isolation=chroot", "--pull-never", "--layers", f"--file={source / 'deploy/Dockerfile'}"]
    build_stages = list_images(buildah, "dangling=true")
    previous = list_images(buildah, f"reference={IMAGE}")
    run(*buildah, "build", *options, f"--tag={IMAGE}", str(source))
    if previous and previous != list_images(buildah, f"reference={IMAGE}"):
        run(*buildah, "rmi", "--force", *previous, *build_stages)  # each source change leaves 500 MB


@cache
def build_image() -> dict[str, Any]:
    """Build the image, and return its configuration."""
    CACHE.mkdir(exist_ok=True)
    with (CACHE / "lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)  # other test processes wait, and then find the layers
        if not list_images(BUILDAH, f"reference={BASE}"):
            archive = CACHE / "base.tar"
            create_base(archive)
            import_base(BUILDAH, archive)
            archive.unlink()
        build_from(BUILDAH, ROOT)
        return json.loads(run(*BUILDAH, "inspect", "--type=image", IMAGE))["OCIv1"]["config"]


class Host:
    """A network namespace, which lasts until `close` or the end of this process."""

    def __init__(self) -> None:
        self._holder = subprocess.Popen(
            ["unshare", "--net", "sh", "-c", "ip link set lo up; echo; exec cat"],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
        )
        assert self._holder.stdout.readline(), "unshare could not create a network namespace"
        self.pid = self._holder.pid
        self.enter = ("nsenter", f"--net=/proc/{self.pid}/ns/net")

    def ip(self, arguments: str) -> None:
        """Configure the network with ip(8)."""
        run(*self.enter, "ip", *arguments.split())

    def get(self, url: str) -> str | None:
        """Return the body of a successful HTTP response, or None."""
        command = [*self.enter, "curl", "--silent", "--fail", "--noproxy", "*", "--max-time", "15", url]
        done = subprocess.run(command, capture_output=True, text=True)
        return None if done.returncode else done.stdout

    def close(self) -> None:
        self._holder.communicate()


@dataclass(frozen=True)
class Sandbox:
    """What a container sees.  The keys of ``mounts`` and ``read_only_mounts`` are paths in the container."""

    host: Host
    user: tuple[int, int] = (0, 0)
    environment: Mapping[str, str] = field(default_factory=dict)
    mounts: Mapping[str, Path] = field(default_factory=dict)
    read_only_mounts: Mapping[str, Path] = field(default_factory=dict)


class Container:
    """A running container; ``command`` is the bubblewrap command line."""

    def __init__(self, command: Sequence[str], sandbox: Sandbox, log: Path) -> None:
        self.sandbox, self.log = sandbox, log
        with log.open("wb") as output:
            self._process = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=output, stderr=output)

    def passes(self, port: int, path: str) -> bool:
        """Probe the container once, as the kubelet does; it must be running."""
        assert self._process.poll() is None, f"the container has exited: {self.log.read_text()}"
        return self.sandbox.host.get(f"http://127.0.0.1:{port}{path}") is not None

    def wait_for_probe(self, port: int, path: str) -> None:
        """Wait until a probe succeeds."""
        wait_until(lambda: self.passes(port, path), path, self.log, READY_SECONDS_MAX, poll_seconds=0.5)

    def stop(self, signal_number: int = signal.SIGTERM) -> int:
        """Signal PID 1 if it is running, and return the exit status."""
        if self._process.poll() is None:
            pid = self._process.pid
            for child in Path(f"/proc/{pid}/task/{pid}/children").read_text().split() or [pid]:
                os.kill(int(child), signal_number)
        return self._process.wait(STOP_SECONDS_MAX)


class ContainerCase(SynchronousTestCase):
    """Runs containers from the image, on hosts that share one private network."""

    def setUp(self) -> None:
        require("buildah", "mmdebstrap", "micromamba", "bwrap", "ip", "curl")
        if os.geteuid() != 0:
            raise SkipTest("needs root, to build the image and create network namespaces")
        self.image = build_image()
        container = run(*BUILDAH, "from", "--pull-never", IMAGE).strip()
        self.addCleanup(run, *BUILDAH, "rm", container)
        self.root = Path(run(*BUILDAH, "mount", container).strip())
        self.home = Path(self.mktemp()).absolute()
        self.home.mkdir()
        self.addCleanup(shutil.rmtree, self.home)
        self._numbers = count(1)
        self._addresses = {"localhost": "127.0.0.1"}
        self.publish({})
        self._switch = Host()
        self.addCleanup(self._switch.close)
        self._switch.ip("link add name switch up type bridge")

    def add_host(self) -> tuple[Host, str]:
        """Return a new host and its address."""
        host, number = Host(), next(self._numbers)
        self.addCleanup(host.close)
        self._switch.ip(f"link add name port{number} type veth peer name eth0 netns {host.pid}")
        self._switch.ip(f"link set port{number} master switch up")
        host.ip(f"address add 192.0.2.{number}/24 dev eth0")
        host.ip("link set eth0 up")
        return host, f"192.0.2.{number}"

    def publish(self, addresses: Mapping[str, str]) -> None:
        """Add or change hostnames for all containers."""
        self._addresses |= addresses
        lines = [f"{address} {name}\n" for name, address in self._addresses.items()]
        (self.home / "hosts").write_text("".join(lines))
        (self.home / "hosts").chmod(0o644)

    def volume(self, name: str, mode: int, owner: tuple[int, int] = (0, 0)) -> Path:
        """Return a directory, creating it if necessary."""
        path = self.home / name
        if not path.exists():
            path.mkdir()
            os.chown(path, *owner)
            path.chmod(mode)
        return path

    def start(self, sandbox: Sandbox, command: Sequence[str]) -> Container:
        """Start a container.  The command replaces the image's entry point."""
        container = Container(self._wrap(sandbox, command), sandbox, self.home / f"log{next(self._numbers)}")
        self.addCleanup(container.stop, signal.SIGKILL)
        return container

    def execute(self, sandbox: Sandbox, *command: str) -> str:
        """Run a command that must succeed in a container, and return its output."""
        return run(*self._wrap(sandbox, command))

    def _wrap(self, sandbox: Sandbox, command: Sequence[str]) -> list[str]:
        words = ["bwrap", "--ro-bind", self.root, "/", "--dev", "/dev", "--proc", "/proc"]
        read_only = {"/etc/hosts": self.home / "hosts", **sandbox.read_only_mounts}
        for option, mounts in (("--bind", sandbox.mounts), ("--ro-bind", read_only)):
            for target, source in mounts.items():
                point = self.root / target.lstrip("/")
                if source.is_dir():
                    point.mkdir(parents=True, exist_ok=True)
                else:
                    point.touch()
                words += [option, source, target]
        words += ["--unshare-pid", "--as-pid-1", "--cap-add", "ALL", "--chdir", self.image["WorkingDir"]]
        variables = [*self.image["Env"], *(f"{name}={value}" for name, value in sandbox.environment.items())]
        user = [f"--reuid={sandbox.user[0]}", f"--regid={sandbox.user[1]}", "--clear-groups"]
        words += ["setpriv", *user, "env", "--ignore-environment", *variables, *command]
        return [*sandbox.host.enter, *map(str, words)]
