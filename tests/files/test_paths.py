"""The predicates in `paths` agree with those of `os.path`, except that they raise I/O errors."""

import errno
import os
import re
from pathlib import Path
from unittest import mock

from twisted.trial.unittest import SynchronousTestCase

import twistedetcd
from tests.tiers import extended
from twistedetcd.files import paths
from twistedetcd.files.local import LocalFiles

COUNTERPARTS = {
    paths.exists: os.path.exists,
    paths.lexists: os.path.lexists,
    paths.is_file: os.path.isfile,
    paths.is_directory: os.path.isdir,
    paths.is_link: os.path.islink,
    LocalFiles().exists: os.path.exists,
}
LENIENT_PREDICATE = re.compile(r"(?<!`)os\.path\.(l?exists|isfile|isdir|islink)\b")
LENIENT_MODULES = {
    "backup/environment.py": "a failing data directory must not stop its backup",
    "cli/aliases.py": "it links programs",
    "cli/daemon/system.py": "it finds the program",
    "config/root_password.py": "it words an error",
    "run.py": "it finds the command",
    "runtime/lifecycle/port_checks.py": "it skips a check that binding the port repeats",
}


class PredicateTests(SynchronousTestCase):
    def test_they_agree_with_the_standard_library_on_a_healthy_disk(self) -> None:
        directory = Path(self.mktemp())
        directory.mkdir()
        (directory / "file").touch()
        for name, target in {"link": "file", "dangling": "missing", "loop": "loop"}.items():
            (directory / name).symlink_to(target)
        for name in (".", "file", "missing", "link", "dangling", "loop", "file/below", "x" * 5000, "a\0b"):
            for ours, theirs in COUNTERPARTS.items():
                self.assertEqual(theirs(directory / name), ours(directory / name), (ours, name))

    def test_a_path_without_permission_counts_as_missing(self) -> None:
        with mock.patch("os.stat", side_effect=PermissionError(errno.EACCES, "Permission denied")):
            results = {predicate(__file__) for predicate in COUNTERPARTS}
        self.assertEqual({False}, results)

    def test_an_io_error_is_raised(self) -> None:
        for number in (errno.EIO, errno.ESTALE, errno.ENOMEM):
            for predicate in COUNTERPARTS:
                failing_stat = mock.patch("os.stat", side_effect=OSError(number, os.strerror(number)))
                with failing_stat, self.assertRaises(OSError) as caught:
                    predicate(__file__)
                self.assertEqual(number, caught.exception.errno)

    @extended
    def test_only_modules_that_decide_nothing_about_data_use_the_standard_predicates(self) -> None:
        package = Path(twistedetcd.__file__).parent
        users = {
            str(path.relative_to(package))
            for path in package.rglob("*.py")
            if "os.path." in (text := path.read_text()) and LENIENT_PREDICATE.search(text)
        }
        self.assertEqual(set(LENIENT_MODULES), {name for name in users if not name.startswith("testing/")})
