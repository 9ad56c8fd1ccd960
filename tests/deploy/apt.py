"""Download and unpack Debian packages, without installing them or changing the machine's package lists."""

import shutil
from collections.abc import Iterable
from pathlib import Path

from tests.interop.servers import run

KEYRING = "/usr/share/keyrings/debian-archive-keyring.gpg"


class Apt:
    """
    An ``apt-get`` with package lists of its own.  As a context manager, it fetches and finally removes them.

    Args:
        directory: Created for the lists and the downloads.
        release: A Debian release to take from this machine's mirror, instead of the machine's own sources.
        architecture: Debian's name of a processor, instead of this machine's.
        status: The text of dpkg's status file, which lists the installed packages, instead of this machine's.
        sources: The text of a sources.list, instead of ``release``.
    """

    def __init__(
        self,
        directory: Path,
        release: str = "",
        architecture: str = "",
        status: str | None = None,
        sources: str = "",
    ) -> None:
        self._directory = directory
        for name in ("lists/partial", "archives/partial"):
            (directory / name).mkdir(parents=True)
        options = [f"Dir::State::Lists={directory}/lists", f"Dir::Cache={directory}", "Debug::NoLocking=1"]
        options += ["APT::Sandbox::User=root", "Acquire::Languages=none"]
        if release:
            sources = f"deb [signed-by={KEYRING}] {_mirror()} {release} main\n"
        if sources:
            (directory / "sources.list").write_text(sources)
            options += [f"Dir::Etc::SourceList={directory}/sources.list", "Dir::Etc::SourceParts=-"]
        if architecture:
            options += [f"APT::Architecture={architecture}", f"APT::Architectures={architecture}"]
        if status is not None:
            (directory / "status").write_text(status)
            options.append(f"Dir::State::status={directory}/status")
        self._command = ("apt-get", "-qq", *(f"-o{option}" for option in options))

    def __enter__(self) -> Apt:
        run(*self._command, "update")
        return self

    def __exit__(self, *exception: object) -> None:
        shutil.rmtree(self._directory)

    def download(self, *packages: str) -> list[Path]:
        """Download only these packages, and return all downloaded files."""
        run("env", f"--chdir={self._directory}/archives", *self._command, "download", *packages)
        return self._downloads()

    def download_with_dependencies(self, *arguments: str) -> list[Path]:
        """Download what ``apt-get install`` would install, and return all downloaded files."""
        run(*self._command, "install", "--download-only", "--no-install-recommends", *arguments)
        return self._downloads()

    def _downloads(self) -> list[Path]:
        return list(self._directory.glob("archives/*.deb"))


def _mirror() -> str:
    """Return the URL from which this machine gets Debian's main archive."""
    query = ("apt-get", "indextargets", "--no-release-info", "--format=$(REPO_URI)")
    urls = [url for url in run(*query).split() if url.endswith("/debian/")]
    assert urls, "none of apt's sources is a Debian mirror"
    return urls[0]


def unpack(packages: Iterable[Path], root: Path) -> None:
    """Unpack packages into a directory whose /bin, /sbin and /lib are links into /usr, as on Debian."""
    for name in ("bin", "sbin", "lib"):
        (root / "usr" / name).mkdir(parents=True)
        (root / name).symlink_to(f"usr/{name}")
    script = 'dpkg-deb --fsys-tarfile "$1" | tar --extract --keep-directory-symlink --directory="$2"'
    for package in packages:
        run("bash", "-o", "pipefail", "-c", script, "-", str(package), str(root))
