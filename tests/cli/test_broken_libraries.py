"""The programs report a compiled library that cannot be imported in one sentence; other programs raise."""

import os
import subprocess
import sys
from pathlib import Path

from twisted.trial.unittest import SynchronousTestCase

from tests.interop.servers import ENVIRONMENT, script
from tests.tiers import extended

MISSING_OBJECT = "raise ImportError('libx.so.1: cannot open shared object file')"
# lmdb 1.7 tries to compile itself, and cffi reports the failure.
FAILED_COMPILATION = "raise Exception('CompileError: gcc' + ' -flag' * 200 + '\\nreturned 1')"


class BrokenLibraryTests(SynchronousTestCase):
    def errors(self, package, source, *command, suffix="/__init__.py"):
        """Run a command that must fail, with a package replaced, and return the lines of its stderr."""
        directory = Path(self.mktemp()).absolute()
        module = directory / f"{package}{suffix}"
        module.parent.mkdir(parents=True)
        module.write_text(source)
        path = os.pathsep.join(filter(None, (str(directory), ENVIRONMENT.get("PYTHONPATH"))))
        environment = {**ENVIRONMENT, "PYTHONPATH": path}
        done = subprocess.run(
            command, cwd=directory, env=environment, capture_output=True, text=True, timeout=120
        )
        self.assertEqual(1, done.returncode, done.stderr)
        return done.stderr.splitlines()

    def assert_reported(self, package, source, program, *arguments):
        lines = self.errors(package, source, script(program), *arguments)
        self.assertEqual(1, len(lines), lines)
        self.assertRegex(lines[0], f"cannot import the library {package} .* -m pip install .* {package}`$")
        return lines[0]

    def test_server_names_the_library_the_cause_and_the_remedy(self):
        self.assertIn("libx.so.1", self.assert_reported("cryptography", MISSING_OBJECT, "twistedetcd"))

    @extended
    def test_any_exception_during_the_import_counts_and_is_shortened(self):
        sentence = self.assert_reported("lmdb", FAILED_COMPILATION, "twistedetcd")
        self.assertLess(sentence.count("-flag"), 50)

    @extended
    def test_twistd_reports_it(self):
        self.assert_reported("cryptography", MISSING_OBJECT, "twistd", "-n", "etcd")

    @extended
    def test_ctl_reports_it(self):
        arguments = "--endpoints=unixs://absent.socket:0", "get", "key"
        self.assert_reported("cryptography", MISSING_OBJECT, "twistedetcdctl", *arguments)

    @extended
    def test_utl_reports_it(self):
        self.assert_reported("lmdb", MISSING_OBJECT, "twistedetcdutl", "snapshot", "restore", __file__)

    @extended
    def test_other_errors_keep_their_traceback(self):
        source = "def setproctitle(title): raise ValueError('a bug')\nsetthreadtitle = setproctitle"
        lines = self.errors("setproctitle", source, script("twistedetcd"))
        self.assertEqual(("Traceback (most recent call last):", "ValueError: a bug"), (lines[0], lines[-1]))

    @extended
    def test_users_own_file_that_hides_a_library_keeps_its_traceback(self):
        lines = self.errors("lmdb", "open('absent')", script("twistedetcd"), suffix=".py")
        self.assertIn('lmdb.py", line 1', "".join(lines))

    @extended
    def test_environment_without_pip_is_not_told_to_run_it(self):
        source = f"import sys; sys.modules['pip'] = None; {MISSING_OBJECT}"
        [line] = self.errors("lmdb", source, script("twistedetcd"))
        self.assertTrue(line.endswith(f"reinstall it in {sys.prefix}"), line)

    @extended
    def test_embedding_program_gets_the_import_error(self):
        program = "from twistedetcd import Config, EtcdService; EtcdService(Config.from_options())"
        lines = self.errors("lmdb", MISSING_OBJECT, sys.executable, "-c", program)
        self.assertEqual("ImportError: libx.so.1: cannot open shared object file", lines[-1])
