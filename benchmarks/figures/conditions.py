"""What a run needs, and what must stay the same so that its steps belong together."""

import hashlib
import importlib.metadata
import importlib.util
import os
import platform
import shutil
import subprocess
import tempfile
from collections.abc import Iterable, Iterator
from pathlib import Path

from benchmarks.client import apiserver
from benchmarks.figures.groups import large_store_settings
from benchmarks.harness.links import LinksUnavailableError, Network
from benchmarks.harness.machine import host_info
from benchmarks.harness.processes import BenchError
from benchmarks.harness.programs import OURS, Program
from benchmarks.workloads.go_client import find_benchmark

PROGRAMS = {
    apiserver.PROGRAM: "conda-forge's package kubernetes-server",
    "strace": "the Debian package strace",
    "h2load": "the Debian package nghttp2-client",
    "age-keygen": "the Debian package age",
}
"""The programs that must be on ``PATH``, and where to get them."""
MEASURED_DIRECTORIES = ("twistedetcd", "twisted", "benchmarks")
FORMATTERS = ("chart.py", "report.py", "figures/pages.py", "figures/tables.py")
"""The files of ``benchmarks`` that cannot change a result."""
_VARYING = ("load_average", "fdatasync_microseconds")


def missing_prerequisites(etcd: Program, large_store_keys: int) -> Iterator[str]:
    """Describe everything that a step would lack."""
    for name, source in PROGRAMS.items():
        if not shutil.which(name):
            yield f"{name} is not on PATH: install {source}."
    for [tool] in (etcd.tool("ctl"), etcd.tool("utl")):
        if not shutil.which(tool):
            yield f"{tool} is missing: put etcd's tools beside etcd."
    try:
        find_benchmark(os.environ)
    except BenchError as error:
        yield str(error)
    if importlib.util.find_spec("berkeleydb") is None:
        yield "The Python package berkeleydb is missing: run make berkeleydb."
    try:
        Network(1).close()
    except LinksUnavailableError as error:
        yield f"The distant members need a network with delays, which {error}."
    needed_bytes = large_store_settings(large_store_keys, etcd).disk_bytes_max
    if shutil.disk_usage(tempfile.gettempdir()).free < needed_bytes:
        yield f"{tempfile.gettempdir()} needs {needed_bytes / 1e9:.0f} GB: free some space, or set TMPDIR."


def _digest(parts: Iterable[bytes]) -> str:
    return hashlib.sha256(b"".join(hashlib.sha256(part).digest() for part in parts)).hexdigest()[:16]


def code_digest(checkout: Path) -> str:
    """Return a digest of the files that can change a result, committed or not."""
    formatters = {checkout / "benchmarks" / name for name in FORMATTERS}
    paths = sorted(path for name in MEASURED_DIRECTORIES for path in (checkout / name).rglob("*.py"))
    return _digest(path.read_bytes() for path in paths if path not in formatters)


def describe(checkout: Path, etcd: Program) -> dict[str, str | int | float]:
    """Return the machine, the code and the versions of the other programs."""
    with tempfile.TemporaryDirectory() as name:
        machine = {key: value for key, value in host_info(Path(name)).items() if key not in _VARYING}
    installed = {(one.name, one.version) for one in importlib.metadata.distributions() if one.name != OURS}
    version = subprocess.check_output([apiserver.PROGRAM, "--version"], text=True)
    return machine | {
        "host name": platform.node(),
        "code": code_digest(checkout),
        "Python packages": _digest(repr(package).encode() for package in sorted(installed)),
        "etcd": etcd.name,
        "benchmark": _digest([Path(find_benchmark(os.environ)).read_bytes()]),
        apiserver.PROGRAM: version.strip().removeprefix("Kubernetes v"),
    }
