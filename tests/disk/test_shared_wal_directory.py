"""Of two first starts with the same ``--wal-dir``, only one creates a WAL."""

import errno
import os
from contextlib import closing
from dataclasses import replace
from random import Random

from twisted.trial.unittest import SynchronousTestCase

from tests.disk.harness import CONFIG, DiskMember
from tests.tiers import extended
from twistedetcd.errors import MemberError
from twistedetcd.files.data_directory import DataDirectory
from twistedetcd.files.directories import make_directory
from twistedetcd.files.local import LOCAL_FILES
from twistedetcd.files.locks import holding_path_lock
from twistedetcd.files.wal_directory import CREATION_LOCK_FILE_NAME, holding_creation_lock
from twistedetcd.member_data.volume import DirectoryWatch
from twistedetcd.testing.simulated_files import SimulatedFiles
from twistedetcd.wal.factory import SegmentsFactory

WAL_DIR = "/mnt/wal"


def open_member(files, name):
    return DiskMember(files, config=replace(CONFIG, data_dir=f"/var/lib/{name}", wal_dir=WAL_DIR))


class SharedDirectoryTests(SynchronousTestCase):
    def overtake(self, operation_count):
        """Open a second member after so many disk operations of the first; return the members that opened."""
        files, opened, operations = SimulatedFiles(Random(0)), [], []
        make_directory(files, WAL_DIR)

        def try_to_open(name):
            try:
                opened.append(open_member(files, name))
            except MemberError as error:
                self.assertRegex(str(error), "its own --wal-dir|in use by another process")

        def before_operation(what, path):
            if path.startswith(WAL_DIR):
                operations.append(what)
                if len(operations) == operation_count + 1:
                    try_to_open("second")

        self.patch(files, "simulate_operation_start", before_operation)
        try_to_open("first")
        self.was_overtaken = len(operations) > operation_count
        return opened

    @extended
    def test_exactly_one_member_opens_wherever_the_second_overtakes_the_first(self):
        operation_count, self.was_overtaken = 0, True
        while self.was_overtaken:
            [member] = self.overtake(operation_count)
            member.start().settle(lambda member=member: member.is_serving)
            self.assertTrue(member.is_serving)
            self.assertNotIn(CREATION_LOCK_FILE_NAME, member.files.list(WAL_DIR))
            operation_count += 1
        self.assertGreater(operation_count, 5)

    def test_failed_creation_does_not_block_the_next(self):
        def fail(*arguments):
            raise OSError(errno.ENOSPC, "No space left on device")

        files = SimulatedFiles(Random(0))
        failure = self.patch(SegmentsFactory, "create", fail)
        self.assertRaises(OSError, open_member, files, "first")
        failure.restore()
        self.assertTrue(open_member(files, "second").start().is_serving)

    def test_lock_of_a_failed_creation_does_not_pass_for_data_that_has_arrived(self):
        """An automatic restore that waits for free space checks that nothing else changes its directories."""
        files = SimulatedFiles(Random(0))
        config = replace(CONFIG, data_dir="/var/lib/first", wal_dir=WAL_DIR)
        watch = DirectoryWatch(config, DataDirectory(config.data_dir, WAL_DIR, files))
        with self.assertRaises(OSError), holding_creation_lock(files, WAL_DIR, lambda: False):
            raise OSError(errno.ENOSPC, "No space left on device")
        watch.require_unchanged()  # must not raise

    def test_plugin_finds_no_name_that_could_be_its_own_in_a_new_directory(self):
        create, names = SegmentsFactory.create, []

        def list_and_create(factory, files, directory, *arguments):
            names.extend(name for name in files.list(directory) if not name.startswith("."))
            return create(factory, files, directory, *arguments)

        self.patch(SegmentsFactory, "create", list_and_create)
        open_member(SimulatedFiles(Random(0)), "first")
        self.assertEqual([], names)

    def test_plugin_may_lock_the_directory_itself(self):
        create, home = SegmentsFactory.create, os.path.abspath(self.mktemp())

        def create_under_lock(factory, files, directory, *arguments):
            with holding_path_lock(directory, "the directory is locked"):
                return create(factory, files, directory, *arguments)

        self.patch(SegmentsFactory, "create", create_under_lock)
        config = replace(CONFIG, data_dir=f"{home}/data", wal_dir=f"{home}/wal")
        with closing(DiskMember(LOCAL_FILES, config=config).start()) as member:
            self.assertTrue(member.is_serving)
