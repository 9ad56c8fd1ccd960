"""Each system's strongest sync is used, and no error of a sync is hidden."""

import errno
import fcntl
import os
import re
from collections.abc import Iterator
from contextlib import chdir, contextmanager
from pathlib import Path
from unittest import mock

from twisted.trial.unittest import SynchronousTestCase

import twistedetcd
from tests.tiers import extended
from twistedetcd.util import fsync
from twistedetcd.util.fsync import sync_data, sync_directory, sync_file

F_FULLFSYNC = 51
DESCRIPTOR = 7


def error_of(number: int) -> OSError:
    return OSError(number, os.strerror(number))


@contextmanager
def system_calls(full_sync_command: int | None) -> Iterator[mock.Mock]:
    """Replace the calls that sync with the attributes of a mock."""
    calls = mock.Mock()
    with (
        mock.patch.object(fsync, "F_FULLFSYNC", full_sync_command),
        mock.patch.object(fcntl, "fcntl", calls.fcntl),
        mock.patch.multiple(os, fsync=calls.fsync, fdatasync=calls.fdatasync, create=True),
    ):
        yield calls


class FileTests(SynchronousTestCase):
    def test_linux_skips_the_metadata_only_if_asked_to(self) -> None:
        with system_calls(None) as calls:
            sync_file(DESCRIPTOR)
            sync_data(DESCRIPTOR)
        self.assertEqual([mock.call.fsync(DESCRIPTOR), mock.call.fdatasync(DESCRIPTOR)], calls.mock_calls)

    def test_macos_flushes_the_cache_of_the_drive(self) -> None:
        with system_calls(F_FULLFSYNC) as calls:
            sync_file(DESCRIPTOR)
            sync_data(DESCRIPTOR)
            sync_directory(os.curdir)
        self.assertEqual([mock.call.fcntl(mock.ANY, F_FULLFSYNC)] * 3, calls.mock_calls)

    def test_file_system_that_refuses_a_full_sync_gets_an_ordinary_one(self) -> None:
        for number in (errno.ENOTSUP, errno.ENOTTY, errno.EINVAL):
            with system_calls(F_FULLFSYNC) as calls:
                calls.fcntl.side_effect = error_of(number)
                sync_data(DESCRIPTOR)
                calls.fsync.assert_called_once_with(DESCRIPTOR)
                calls.fsync.side_effect = error_of(errno.EIO)
                self.assertEqual(errno.EIO, self.assertRaises(OSError, sync_data, DESCRIPTOR).errno)

    def test_failed_full_sync_is_not_repeated_as_an_ordinary_one(self) -> None:
        for number in (errno.EIO, errno.ENOSPC, errno.EDQUOT):
            with system_calls(F_FULLFSYNC) as calls:
                calls.fcntl.side_effect = error_of(number)
                self.assertEqual(number, self.assertRaises(OSError, sync_file, DESCRIPTOR).errno)
            calls.fsync.assert_not_called()

    @extended
    def test_no_other_module_calls_fsync(self) -> None:
        package = Path(twistedetcd.__file__).parent
        call = re.compile(r"\bos\.f(data)?sync\b|from os import .*sync")
        callers = [path for path in package.rglob("*.py") if call.search(path.read_text(encoding="utf-8"))]
        self.assertEqual([Path(fsync.__file__)], callers)


class DirectoryTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.directory = os.path.realpath(self.mktemp())
        os.mkdir(self.directory)

    def error_when(self, call: str, number: int) -> OSError:
        """Return the error for the current directory, if a function of `os` fails."""
        with chdir(self.directory), system_calls(None), mock.patch(call, side_effect=error_of(number)):
            error: OSError = self.assertRaises(OSError, sync_directory, "")
        self.assertEqual((number, self.directory), (error.errno, error.filename))
        return error

    def test_refusal_of_the_file_system_names_the_directory_and_the_need(self) -> None:
        for number in (errno.EINVAL, errno.ENOTSUP, errno.ENOSYS):
            self.assertRegex(str(self.error_when("os.fsync", number)), "power failure.*use a local disk")

    def test_unreadable_directory_names_the_permission_that_is_needed(self) -> None:
        error = self.error_when("os.open", errno.EACCES)
        self.assertIsInstance(error, PermissionError)
        self.assertRegex(str(error), "power failure.*permission to read")

    def test_io_error_is_not_described_as_a_refusal(self) -> None:
        self.assertEqual(os.strerror(errno.EIO), self.error_when("os.fsync", errno.EIO).strerror)
