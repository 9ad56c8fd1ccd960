"""The store of a received snapshot survives until a start has installed it, and only while it is complete."""

import os
from contextlib import closing
from itertools import count

from twisted.trial.unittest import SynchronousTestCase

from twistedetcd.backends import berkeleydb
from twistedetcd.cli.utl.convert import convert_backend, defragment
from twistedetcd.errors import MemberError
from twistedetcd.files.removal import remove_path_gradually
from twistedetcd.files.store_directory import StoreDirectory
from twistedetcd.member_data.store import replacement
from twistedetcd.member_data.store.replacement import ReplacementStore
from twistedetcd.member_data.store.selection import open_backend

INDEX = 7


class Killed(BaseException):
    """The process has ended."""


def read_value(backend):
    with closing(backend), closing(backend.read()) as view:
        return view.get(b"key", b"k")


class LMDBTests(SynchronousTestCase):
    backend, other_backend = "lmdb", "berkeleydb"

    def setUp(self):
        self.data_dir = self.mktemp()
        self.directory = StoreDirectory(os.path.join(self.data_dir, "member", "snap"))
        os.makedirs(self.directory.path)
        with closing(open_backend(self.backend, self.directory.path)) as backend:
            backend.write({b"key": {b"k": b"old"}})

    def receive(self):
        store = ReplacementStore(self.backend, self.directory.path, is_online=True)
        with closing(store.open()) as backend:
            backend.write({b"key": {b"k": b"new"}})
        store.keep_for_snapshot(INDEX)
        return store

    def find(self):
        return ReplacementStore.find_snapshot(self.backend, self.directory, INDEX)

    def test_defragmentation_keeps_the_received_store(self):
        self.receive()
        defragment(self.data_dir)
        self.assertEqual(b"new", read_value(self.find().open()))

    def test_conversion_is_refused_because_the_new_backend_could_not_open_the_received_store(self):
        self.receive()
        error = self.assertRaises(MemberError, convert_backend, self.data_dir, "", self.other_backend)
        self.assertIn("start the member once", str(error))
        self.assertEqual(b"old", read_value(open_backend(self.backend, self.directory.path)))

    def test_partly_discarded_duplicate_is_not_found(self):
        def remove_only_the_backend_files(path):
            for name in set(os.listdir(path)) - {"snapshot-index"}:
                remove_path_gradually(os.path.join(path, name))
            raise Killed

        duplicate = self.receive()
        self.patch(replacement, "remove_path_gradually", remove_only_the_backend_files)
        self.assertRaises(Killed, duplicate.discard)
        self.assertIsNone(self.find())

    def test_path_of_a_store_that_a_start_has_installed_is_not_reused(self):
        """Version 2 of the lmdb package refuses a path that it has open, even after a rename."""
        self.patch(replacement, "_subdirectory_number_counter", count(1))
        active = set(self.directory.subdirectories())
        self.receive()
        [first] = set(self.directory.subdirectories()) - active
        self.patch(replacement, "_subdirectory_number_counter", count(1))  # a new process
        store = self.find()
        with closing(store.open()):
            store.make_active()
            store.remove_old_store()
            self.receive()
        self.assertEqual(1, len(set(self.directory.subdirectories()) - {first}))

    def test_store_that_has_become_active_is_not_discarded(self):
        store = self.receive()
        store.make_active()
        store.discard()
        self.assertEqual(b"new", read_value(open_backend(self.backend, self.directory.path)))


class BerkeleyDBTests(LMDBTests):
    backend, other_backend = "berkeleydb", "lmdb"
    skip = "needs berkeleydb" if berkeleydb.db is None else None

    def test_conversion_is_allowed_once_the_received_store_is_active(self):
        self.receive().make_active()
        convert_backend(self.data_dir, "", "lmdb")
        self.assertEqual(b"new", read_value(open_backend("lmdb", self.directory.path)))
