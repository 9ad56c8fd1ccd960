"""Check an installed wheel. `make dist` runs this with the Python of a fresh virtual environment."""

import socket
import subprocess
import sys
import tempfile
import time
from importlib.metadata import distribution
from pathlib import Path
from urllib.request import ProxyHandler, build_opener

SCRIPTS = Path(sys.executable).parent
SOURCE = Path(__file__).resolve().parents[1]
DATA_FILES = (
    "twistedetcd/py.typed",
    "twistedetcd/pb/*.proto",
    "twistedetcd/pb/*.pyi",
    "twistedetcd/api/http/console/static/*",
)
STARTUP_SECONDS_MAX = 60


def require(condition: object, problem: str) -> None:
    if not condition:
        sys.exit(f"The wheel is broken: {problem}")


def run(script: str, *arguments: str, directory: str) -> str:
    """Run an installed script and return its output."""
    return subprocess.check_output([SCRIPTS / script, *arguments], cwd=directory, text=True, timeout=600)


def check_files() -> None:
    installed = distribution("twistedetcd").files or []
    paths = {str(path) for path in installed}
    for pattern in DATA_FILES:
        expected = {str(path.relative_to(SOURCE)) for path in SOURCE.glob(pattern)}
        require(expected and expected <= paths, f"it lacks {sorted(expected - paths) or pattern}")
    require({"LICENSE", "NOTICE"} <= {path.name for path in installed}, "it lacks LICENSE or NOTICE")


def check_member(directory: str) -> None:
    with socket.create_server(("127.0.0.1", 0)) as first, socket.create_server(("127.0.0.1", 0)) as second:
        client, peer = (f"http://127.0.0.1:{port.getsockname()[1]}" for port in (first, second))
    flags = [f"--listen-client-urls={client}", f"--advertise-client-urls={client}"]
    flags += [f"--listen-peer-urls={peer}", f"--initial-advertise-peer-urls={peer}"]
    flags += [f"--initial-cluster=default={peer}", "--enable-console", "--log-level=error"]
    member = subprocess.Popen([SCRIPTS / "twistedetcd", *flags], cwd=directory)
    try:
        deadline = time.monotonic() + STARTUP_SECONDS_MAX
        while True:
            try:
                page = build_opener(ProxyHandler({})).open(f"{client}/console/", timeout=10).read()
                break
            except OSError as error:
                is_starting = member.poll() is None and time.monotonic() < deadline
                require(is_starting, f"no member serves the console ({error})")
                time.sleep(0.2)
        require(b"app.js" in page, "the console's page is wrong")
        run("twistedetcdctl", f"--endpoints={client}", "put", "key", "value", directory=directory)
        found = run("twistedetcdctl", f"--endpoints={client}", "get", "key", directory=directory)
        require(found.split() == ["key", "value"], f"a get returned {found!r}")
    finally:
        member.terminate()
        member.wait()


def main() -> None:
    check_files()
    # In the checkout, twistd would find the plugin in the source tree.
    with tempfile.TemporaryDirectory() as directory:
        commands = run("twistd", "--help", directory=directory)
        require("etcd" in commands, "twistd does not list the plugin")
        run("twistedetcdutl", "version", directory=directory)
        check_member(directory)
        require("PASSED" in run("trial", "twistedetcd", directory=directory), "its conformance suites fail")
    print("The wheel works.")


if __name__ == "__main__":
    main()
