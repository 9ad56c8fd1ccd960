"""A command that has written a complete snapshot does not report a failure."""

import errno
import os
from unittest import mock

from tests.backup.case import BackupCase, utl
from twistedetcd.cli.utl.digest import verify_sha256_trailer


class DirectorySyncTests(BackupCase):
    def setUp(self):
        super().setUp()
        self.start()
        self.put()
        self.stop()

    def check(self, *command):
        for number, succeeds in ((errno.EACCES, True), (errno.EINVAL, True), (errno.EIO, False)):
            path = os.path.abspath(self.mktemp())

            def sync_directory(directory, path=path, number=number):
                if directory == os.path.dirname(path):
                    raise OSError(number, os.strerror(number))

            with mock.patch("twistedetcd.cli.saved_file.sync_directory", side_effect=sync_directory):
                errors = utl(*command, path, succeeds=succeeds, stderr=True)
            self.assertIn("Warning: could not sync" if succeeds else "Error: ", errors)
            verify_sha256_trailer(path)

    def test_export_warns_if_its_directory_cannot_be_synced_but_fails_on_an_io_error(self):
        data_flag = f"--data-dir={self.mktemp()}"
        utl("backup", "restore", self.source, data_flag)
        self.check("export", data_flag)

    def test_restore_to_a_file_warns_if_its_directory_cannot_be_synced_but_fails_on_an_io_error(self):
        self.check("backup", "restore", self.source, "--output")
