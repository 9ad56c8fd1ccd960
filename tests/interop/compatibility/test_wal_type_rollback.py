"""A release that does not know the record of a WAL's type starts beside it, and leaves no outdated one."""

import sys

from twisted.trial.unittest import SynchronousTestCase

from tests.interop.releases import LINK, RUN, unpack_release
from tests.interop.servers import our_server
from twistedetcd.files.data_directory import DataDirectory
from twistedetcd.files.local import LOCAL_FILES
from twistedetcd.files.wal_type import read_wal_type


class RollbackTests(SynchronousTestCase):
    def test_earlier_release_deletes_the_record_when_it_starts(self):
        current = our_server(self.mktemp())
        self.addCleanup(current.clean_up)
        earlier = our_server(self.mktemp(), [sys.executable, "-c", RUN])
        self.addCleanup(earlier.clean_up)
        unpack_release(earlier.directory / LINK, "0.9.0")
        current.start().stop()
        current.data.rename(earlier.data)
        wal = DataDirectory(str(earlier.data)).wal
        self.assertEqual("segments", read_wal_type(LOCAL_FILES, wal))
        earlier.start().stop()
        self.assertEqual("", read_wal_type(LOCAL_FILES, wal))
