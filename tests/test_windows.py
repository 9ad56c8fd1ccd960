"""On an imitation of Windows, what needs Unix says so in a sentence, and the rest is not refused."""

import subprocess
import sys
from pathlib import Path

from twisted.trial.unittest import SynchronousTestCase

from tests.tiers import extended
from twistedetcd.testing.server import temporary_member
from twistedetcd.util.windows import UNSUPPORTED_MESSAGE

# Only our own modules see the imitation, because the libraries would choose native code that is not there.
IMITATION = """
import builtins, sys

class WindowsSys:
    platform = "win32"

    def __getattr__(self, name):
        return getattr(sys, name)

def import_on_windows(name, globals=None, locals=None, fromlist=(), level=0):
    if "twistedetcd" in (globals or {}).get("__name__", ""):
        if name in ("fcntl", "grp", "pwd", "resource", "syslog", "termios", "tty"):
            raise ModuleNotFoundError(f"No module named {name!r}", name=name)
        if name == "sys":
            return WindowsSys()
    return real_import(name, globals, locals, fromlist, level)

real_import, builtins.__import__ = builtins.__import__, import_on_windows
"""
SERVER, TWISTD, PYTEST = "twistedetcd.launcher:main", "twisted.scripts.twistd:run", "pytest:console_main"
CTL, UTL = "twistedetcd.cli.ctl.main:main", "twistedetcd.cli.utl.main:main"
TESTS_OF_AN_APPLICATION = """
def test_unrelated(): assert True
def test_server(etcd_server): assert False
def test_cluster(etcd_cluster): assert False
"""


class WindowsTests(SynchronousTestCase):
    def setUp(self):
        self.directory = Path(self.mktemp())
        self.directory.mkdir()

    def python(self, program, *arguments):
        command = [sys.executable, "-c", IMITATION + program, *arguments]
        return subprocess.run(command, cwd=self.directory, capture_output=True, text=True, timeout=300)

    def script(self, entry_point, *arguments):
        return self.python(f"import pkgutil; sys.exit(pkgutil.resolve_name({entry_point!r})())", *arguments)

    def assert_refused(self, result, prefix=""):
        self.assertEqual((1, f"{prefix}{UNSUPPORTED_MESSAGE}\n"), (result.returncode, result.stderr))

    @extended
    def test_server_is_refused(self):
        self.assert_refused(self.script(SERVER))
        self.assert_refused(self.script(TWISTD, "-n", "etcd"))

    @extended
    def test_other_commands_of_twistd_are_unaffected(self):
        result = self.script(TWISTD, "procmon", "--help")
        self.assertEqual((0, ""), (result.returncode, result.stderr))
        self.assertIn("An etcd v3.6-compatible server", self.script(TWISTD, "--help").stdout)

    @extended
    def test_tools_refuse_the_commands_that_need_unix(self):
        self.assert_refused(self.script(CTL, "snapshot", "save", "backup.db"), "Error: ")
        self.assert_refused(self.script(UTL, "snapshot", "status", "backup.db"), "Error: ")

    @extended
    def test_commands_that_need_only_the_client_are_not_refused(self):
        with temporary_member() as member:
            result = self.script(CTL, f"--endpoints={member.url}", "put", "greeting", "hello")
        self.assertEqual((0, "OK\n"), (result.returncode, result.stdout), result.stderr)

    def test_clients_can_be_imported_but_not_the_service(self):
        clients = "from twistedetcd import aio, connect, sync; print('imported')"
        result = self.python(f"{clients}; from twistedetcd import EtcdService")
        self.assertEqual("imported\n", result.stdout, result.stderr)
        self.assertEqual(f"ImportError: {UNSUPPORTED_MESSAGE}", result.stderr.splitlines()[-1])

    @extended
    def test_fixtures_fail_only_the_tests_that_use_them(self):
        (self.directory / "test_application.py").write_text(TESTS_OF_AN_APPLICATION)
        (self.directory / "pytest.ini").touch()  # so that pytest does not find this project's settings
        output = self.script(PYTEST, "--tb=short").stdout
        self.assertIn("1 passed, 2 errors", output)
        self.assertEqual(2, output.count(f"E   ImportError: {UNSUPPORTED_MESSAGE}\n"), output)
        self.assertNotIn("No module named", output)
