"""Runs the commands of the manual in a shell."""

import contextlib
import os
import re
import shutil
import signal
import subprocess
from pathlib import Path

from twisted.trial.unittest import SkipTest, SynchronousTestCase

from tests.interop.procedures import DOCS, OMITTED, Step
from tests.interop.servers import ENVIRONMENT, ID, free_ports, script

SECONDS_MAX = 400.0
PORTS = (
    *(f"{base}{member}" for base in (2379, 2380) for member in range(1, 8)),
    "2379",
    "2380",
)
_END = "--- that was all ---"


def quiet(*commands: str) -> list[Step]:
    """Return steps that only have to succeed."""
    return [(command, OMITTED) for command in commands]


def save(path: str, text: str) -> Step:
    """Return a step that writes a file."""
    return f"cat > {path} << 'END'\n{text}END", ""


def normalised(text: str) -> list[str]:
    """Mask the IDs, the times and the order of lines in a command's output."""
    text = re.sub(rf" *{ID}", " ID", text)  # a short one has spaces before it
    return sorted(re.sub(r"\d{4}-[\d-]+T[\d:.]+Z", "TIME", text).splitlines())


class ShellCase(SynchronousTestCase):
    """A test case that runs commands in one shell, on free ports."""

    def check(self, steps: list[Step]) -> None:
        """Assert that each command prints its expected output, or succeeds if that is omitted."""
        for tool in ("etcdctl", "openssl", "curl", "bash"):
            if shutil.which(tool) is None:
                raise SkipTest(f"needs {tool}")
        self.home = Path(self.mktemp()).absolute()
        self.home.mkdir(parents=True)
        steps = [
            (f"{{ {command}; }} &> omitted || {{ echo failed; cat omitted; }}", "")
            if expected == OMITTED
            else (command, expected)
            for command, expected in steps
        ]
        printed = self.run_all([command for command, _ in steps])
        for (command, expected), actual in zip(steps, printed, strict=False):
            self.assertEqual(
                normalised(expected), normalised(actual), f"{command}\n{''.join(printed)[-3000:]}"
            )
        self.assertEqual(len(steps), len(printed))

    def run_all(self, commands: list[str]) -> list[str]:
        """Run commands in one shell, with free ports in place of the page's; return each one's output."""
        ports = dict(zip(PORTS, map(str, free_ports(len(PORTS))), strict=True))
        lines = ["trap 'kill $(jobs -p) 2> /dev/null' EXIT"]
        for command in commands:
            lines += [command, f"echo '{_END}'"]
        program = "\n".join(lines)
        program = re.sub(r"23(?:79|80)\$[1n]", r"$(port_of \g<0>)", program)
        table = "".join(f"{page}) echo {port};; " for page, port in ports.items())
        program = f"port_of() {{ case $1 in {table}esac; }}\n" + _replaced(program, ports)
        self.copy_procfile(ports)
        printed = self.home / "printed"
        shell = subprocess.Popen(
            ["bash", "-c", program],
            cwd=self.home,
            stdout=printed.open("wb"),
            stderr=subprocess.STDOUT,
            start_new_session=True,
            env={
                **ENVIRONMENT,
                "DOCS": str(self.home / "docs"),
                "PATH": f"{Path(script('x')).parent}{os.pathsep}{os.environ['PATH']}",
            },
        )
        try:
            shell.wait(SECONDS_MAX)
        except subprocess.TimeoutExpired:
            self.fail(f"it does not end: {printed.read_text()}\n{self.logs()}")
        finally:
            with contextlib.suppress(ProcessLookupError):
                os.killpg(shell.pid, signal.SIGKILL)
            shell.wait()
        back = {port: page for page, port in ports.items()}
        return _replaced(printed.read_text(), back).split(f"{_END}\n")[: len(commands)]

    def copy_procfile(self, ports: dict[str, str]) -> None:
        examples = self.home / "docs" / "examples"
        examples.mkdir(parents=True)
        (examples / "Procfile").write_text(_replaced((DOCS / "examples" / "Procfile").read_text(), ports))

    def logs(self) -> str:
        """The end of each log."""
        return "\n".join(f"{path.name}: {path.read_text()[-600:]}" for path in self.home.rglob("*.log"))


def _replaced(text: str, ports: dict[str, str]) -> str:
    """Map port numbers, except prefixes such as ``2379$1`` that the shell completes."""
    return re.sub(r"\b\d{4,5}\b(?!\$)", lambda match: ports.get(match[0], match[0]), text)
