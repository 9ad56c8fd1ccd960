"""
The programs, images and root file systems of the deployment tests, each built on first use.

They are cached in build/deploy.  Nothing is installed on the machine, and no image is pulled.
"""

import fcntl
import hashlib
import os
import re
import shutil
import sys
import textwrap
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path

from tests.deploy.apt import Apt, unpack
from tests.interop.containers import (
    BASE,
    BASE_PYTHON,
    IMAGE,
    MMDEBSTRAP,
    build_from,
    ca_bundle,
    create_base,
    import_base,
    list_images,
)
from tests.interop.fork_server import ROOT
from tests.interop.procedures import DOCS, section
from tests.interop.releases import COMMIT_BY_VERSION, unpack_release
from tests.interop.servers import run
from twistedetcd import __version__

SCRIPTS = Path(__file__).parent
CACHE = ROOT / "build" / "deploy"
DEBIAN_PACKAGES = (
    *("mmdebstrap", "buildah", "golang-github-containers-common", "systemd-container", "iproute2"),
    *("containerd", "runc", "containernetworking-plugins", "iptables", "conntrack"),
    *("tini", "dpkg-dev"),
)
DOCKER_RELEASE = "trixie"
DOCKER_PACKAGES = ("docker.io", "docker-cli", "docker-buildx", "containerd")
"""They run on Debian 12, but that release's runc needs a newer C library, so they use the one above."""
KUBERNETES_PACKAGES = (
    *(f"kubernetes-{part}=1.34" for part in ("node", "server", "client")),
    *("kubernetes-helm", "coredns"),
)
HOST_PACKAGES = "systemd dbus sudo iproute2 openssl ca-certificates"
PACKAGE_FILES = ("LICENSE", "MANIFEST.in", "NOTICE", "README.md", "pyproject.toml", "setup.cfg")
PACKAGE_DIRECTORIES = ("twisted", "twistedetcd")
IMAGE_FILES = (".dockerignore", "constraints.txt", "deploy/Dockerfile", "deploy/entrypoint.sh")
RELEASED_REPOSITORY = "localhost/released"
"""The name of released images.  The last one's tag is also the checkout's, until the version is raised."""
PAUSE_PROGRAM = """
#include <signal.h>
#include <unistd.h>
void stop(int number) { _exit(0); }
int main() { signal(SIGTERM, stop); for (;;) pause(); }
"""


@contextmanager
def locked(name: str, cache: Path = CACHE) -> Iterator[None]:
    """Make other test processes wait."""
    cache.mkdir(parents=True, exist_ok=True)
    with (cache / f"{name}.lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        yield


def cached(name: str, inputs: object, build: Callable[[Path], object], cache: Path = CACHE) -> Path:
    """Return a directory that ``build`` has filled, and fill it again if the inputs have changed."""
    directory, stamp = cache / name, cache / f"{name}.stamp"
    with locked(name, cache):
        if not (directory.exists() and stamp.exists() and stamp.read_text() == repr(inputs)):
            stamp.unlink(missing_ok=True)
            if directory.exists():
                shutil.rmtree(directory)
            directory.mkdir()
            build(directory)
            stamp.write_text(repr(inputs))
    return directory


def source_files(*others: str) -> list[Path]:
    """Return the files that the package is built from, and others, relative to the checkout."""
    found = [path.relative_to(ROOT) for name in PACKAGE_DIRECTORIES for path in (ROOT / name).rglob("*")]
    found = [path for path in found if (ROOT / path).is_file() and path.suffix not in (".pyc", ".cache")]
    return sorted([*found, *map(Path, (*PACKAGE_FILES, *others))])


def digest(files: list[Path]) -> str:
    return hashlib.sha256(repr([(path, (ROOT / path).read_bytes()) for path in files]).encode()).hexdigest()


def tools() -> Path:
    """Return the unpacked Debian packages, which the scripts lay over /usr."""

    def build(directory: Path) -> None:
        with Apt(directory / "apt") as apt:
            unpack(apt.download_with_dependencies("--reinstall", *DEBIAN_PACKAGES), directory)
        for name in ("iptables", "ip6tables"):  # the package's installation would link these
            for suffix in ("", "-save", "-restore"):
                (directory / f"usr/sbin/{name}{suffix}").symlink_to("xtables-nft-multi")

    return cached("tools", DEBIAN_PACKAGES, build)


def docker() -> Path:
    """Return the unpacked packages of Debian 13's Docker, which builds with BuildKit, unlike Debian 12's."""

    def build(directory: Path) -> None:
        with Apt(directory / "apt", release=DOCKER_RELEASE) as apt:
            unpack(apt.download(*DOCKER_PACKAGES), directory)

    return cached("docker", (DOCKER_RELEASE, DOCKER_PACKAGES), build)


def conda_programs(name: str, *packages: str) -> Path:
    """Return the directory of the programs of some conda-forge packages."""

    def build(directory: Path) -> None:
        downloads = directory / "downloads"
        flags = (f"--prefix={directory / 'prefix'}", "--override-channels", "--channel=conda-forge")
        run("env", f"MAMBA_ROOT_PREFIX={downloads}", "micromamba", "create", "--yes", *flags, *packages)
        shutil.rmtree(downloads)

    return cached(name, packages, build) / "prefix/bin"


def kubernetes() -> Path:
    return conda_programs("kubernetes", *KUBERNETES_PACKAGES)


def minio() -> Path:
    return conda_programs("minio", "minio-server")


def compose() -> Path:
    """Return Docker's Compose plugin.  Debian 12 has only the earlier program, ``docker-compose``."""
    return next(conda_programs("compose", "docker-compose=2").parent.rglob("docker-compose"))


def with_tools() -> tuple[str, ...]:
    """Return the start of a command that needs the Debian packages."""
    return (str(SCRIPTS / "with_tools.sh"), str(tools()))


def debian() -> Path:
    """Return the archive of a minimal Debian 12."""

    def build(directory: Path) -> None:
        run(*with_tools(), *MMDEBSTRAP, "bookworm", str(directory / "root.tar"))

    return cached("debian", ("bookworm", MMDEBSTRAP), build) / "root.tar"


# Images.


def base() -> Path:
    """Return the archive of the base image's root file system."""
    return (
        cached("base", (BASE, MMDEBSTRAP), lambda path: create_base(path / "root.tar", with_tools()))
        / "root.tar"
    )


def buildah() -> tuple[str, ...]:
    storage = (f"--root={CACHE / 'layers'}", "--runroot=/var/cache/buildah", "--storage-driver=overlay")
    return (*with_tools(), "buildah", *storage)


def export_image(source: Path, name: str, directory: Path) -> None:
    with locked("layers"):
        if not list_images(buildah(), f"reference={BASE}"):
            import_base(buildah(), base())
        build_from(buildah(), source)
        run(*buildah(), "push", IMAGE, f"docker-archive:{directory / 'image.tar'}:{name}")


def pause_image() -> Path:
    """Return the archive of the image that holds a pod's namespaces."""

    def build(directory: Path) -> None:
        (directory / "pause.c").write_text(PAUSE_PROGRAM)
        run("gcc", "-static", "-o", str(directory / "pause"), str(directory / "pause.c"))
        with locked("layers"):
            container = run(*buildah(), "from", "scratch").strip()
            run(*buildah(), "add", container, str(directory / "pause"), "/pause")
            run(*buildah(), "config", '--entrypoint=["/pause"]', "--user=65535", container)
            archive = f"docker-archive:{directory / 'image.tar'}:localhost/pause:1"
            run(*buildah(), "commit", "--rm", container, archive)

    return cached("pause", PAUSE_PROGRAM, build) / "image.tar"


def image() -> Path:
    """Return the archive of the checkout's image, under the name that the chart expects."""

    def build(directory: Path) -> None:
        export_image(ROOT, f"twistedetcd:{__version__}", directory)

    return cached("image", digest(source_files(*IMAGE_FILES)), build) / "image.tar"


def release(version: str) -> Path:
    """Return a directory with a release's ``source``, and its ``image.tar``, whose tag is its version."""

    def build(directory: Path) -> None:
        source = unpack_release(directory / "source", version, ".")
        export_image(source, f"{RELEASED_REPOSITORY}:{version}", directory)

    return cached(f"release-{version}", COMMIT_BY_VERSION[version], build)


def package_mirror() -> Path:
    """Return a directory with what the Dockerfile installs, so that it builds without a route out."""
    dockerfile = (ROOT / "deploy/Dockerfile").read_text().replace("\\\n", "")
    packages = " ".join(re.findall(r"--no-install-recommends ([^&\n]+)", dockerfile)).split()
    [extras] = re.findall(r"ARG EXTRAS=(.+)", dockerfile)

    def build(directory: Path) -> None:
        debs = directory / "debian"
        debs.mkdir()
        # Dependencies are resolved against what the base image has, and not what this machine has.
        read = ("tar", "--extract", "--to-stdout", f"--file={base()}")
        status, sources = run(*read, "./var/lib/dpkg/status"), run(*read, "./etc/apt/sources.list")
        with Apt(directory / "apt", status=status, sources=sources) as apt:
            for package in apt.download_with_dependencies(*packages):
                package.rename(debs / package.name.replace("%", "_"))  # a web server would decode it
        (debs / "Packages").write_text(run(*with_tools(), "env", f"--chdir={debs}", "dpkg-scanpackages", "."))

        # The wheels must fit the image's Python, whichever Python runs the tests.
        pip = (sys.executable, "-m", "pip", f"--python={conda_programs('python', BASE_PYTHON) / 'python'}")
        download = (*pip, "download", f"--dest={directory / 'python'}")
        run(*download, f"--constraint={ROOT / 'constraints.txt'}", f"{ROOT}[{extras}]", "setuptools")

    inputs = (BASE, packages, extras, digest([Path("constraints.txt"), Path("setup.cfg")]))
    return cached("mirror", inputs, build)


# Hosts.


def run_in_root(root: Path, script: str) -> None:
    """Run a script in a root file system, with this machine's DNS, package index and CAs."""
    borrowed = {"etc/resolv.conf": "/etc/resolv.conf", "etc/hosts": "/etc/hosts"}
    variables = ["HOME=/root", "PATH=/usr/local/bin:/usr/sbin:/usr/bin"]
    variables += ["DEBIAN_FRONTEND=noninteractive", "PIP_NO_CACHE_DIR=1"]
    if bundle := ca_bundle():
        borrowed["ca.pem"] = bundle
        variables += ["PIP_CERT=/ca.pem", "MAMBA_SSL_VERIFY=/ca.pem"]
    if index := os.environ.get("PIP_INDEX_URL"):
        variables.append(f"PIP_INDEX_URL={index}")
    for name, source in borrowed.items():
        shutil.copyfile(source, root / name)
    namespaces = ("unshare", "--mount", "--pid", "--fork", "--kill-child", f"--mount-proc={root / 'proc'}")
    run(*namespaces, "chroot", str(root), "env", "--ignore-environment", *variables, "bash", "-ec", script)
    for name in borrowed:
        (root / name).write_text("")


def new_host() -> Path:
    """Return the root file system of a host with systemd."""

    def build(directory: Path) -> None:
        run("tar", "--extract", f"--file={debian()}", f"--directory={directory}")
        install = f"apt-get -qq install --no-install-recommends {HOST_PACKAGES}"
        run_in_root(directory, f"apt-get -qq update; {install}; apt-get clean")
        (directory / "etc/machine-id").write_text("")  # each host generates its own

    return cached("new-host", HOST_PACKAGES, build)


def installed_host() -> Path:
    """Return the root file system of a host on which the first step of "Setting up" has been run."""
    [commands] = re.findall(r"```sh\n(.*?) *```", section(DOCS / "auto-cluster.md", "Setting up"), re.DOTALL)
    files = source_files("docs/examples/etcd.service")

    def build(directory: Path) -> None:
        run("cp", "--archive", f"{new_host()}/.", str(directory))
        for path in files:
            (directory / "checkout" / path).parent.mkdir(parents=True, exist_ok=True)
            shutil.copy(ROOT / path, directory / "checkout" / path)
        shutil.copy(shutil.which("micromamba"), directory / "usr/local/bin")
        run_in_root(directory, f"cd /checkout\n{textwrap.dedent(commands)}")

    return cached("host", (HOST_PACKAGES, commands, digest(files)), build)
