"""`DirectoryLock` excludes everything else from the directory that is at its path."""

import errno
import fcntl
import os

from twisted.trial.unittest import SynchronousTestCase

from tests.files.directory_locks import is_locked, refuse_directory_locks
from twistedetcd.files.directory_lock import DirectoryInUseError, DirectoryLock, DirectoryNotLockableError
from twistedetcd.member_data.disk import is_data_locked_error


class DirectoryLockTests(SynchronousTestCase):
    def setUp(self):
        self.path = os.path.abspath(self.mktemp())

    def new_lock(self, path=None):
        lock = DirectoryLock(path or self.path)
        self.addCleanup(lock.close)
        return lock

    def held_lock(self):
        lock = self.new_lock()
        lock.acquire(create=True)
        return lock

    def before_first_call(self, module, name, interruption):
        """Run another program's step just before this one first calls a function."""

        def interrupted(*arguments, **keywords):
            patch.restore()
            interruption()
            return getattr(module, name)(*arguments, **keywords)

        patch = self.patch(module, name, interrupted)

    def test_second_lock_is_refused_under_any_name_until_the_first_is_closed(self):
        os.mkdir(self.path)
        os.symlink(self.path, f"{self.path}.link")
        first, second = self.held_lock(), self.new_lock(f"{self.path}.link")
        self.assertTrue(is_data_locked_error(self.assertRaises(DirectoryInUseError, second.acquire)))
        self.assertEqual([], os.listdir(self.path))
        first.close()
        second.acquire()
        self.assertTrue(is_locked(self.path))

    def test_missing_directory_is_created_only_on_request(self):
        self.assertRaises(FileNotFoundError, self.new_lock().acquire)
        self.held_lock()
        self.assertEqual(0o700, os.stat(self.path).st_mode & 0o777)

    def test_path_of_a_missing_directory_may_end_with_a_dot(self):
        self.new_lock(os.path.join(self.path, os.curdir)).acquire(create=True)
        self.assertTrue(is_locked(self.path))

    def test_close_removes_only_an_empty_directory_that_the_lock_has_created(self):
        self.held_lock().close()
        self.assertFalse(os.path.exists(self.path))
        lock = self.held_lock()
        os.mkdir(child := os.path.join(self.path, "member"))
        lock.close()
        os.rmdir(child)
        self.held_lock().close()
        self.assertTrue(os.path.exists(self.path))

    def test_lock_follows_its_path_to_another_directory_and_does_not_remove_that(self):
        lock = self.held_lock()
        os.rename(self.path, f"{self.path}.old")
        os.mkdir(self.path)
        self.assertFalse(lock.is_current)
        lock.acquire(create=True)
        self.assertTrue(is_locked(self.path))
        self.assertFalse(is_locked(f"{self.path}.old"))
        lock.close()
        self.assertTrue(os.path.exists(self.path))

    def test_directory_that_its_holder_removes_meanwhile_is_created_and_locked_again(self):
        for module, name in (os, "open"), (fcntl, "flock"):
            first = self.held_lock()
            self.before_first_call(module, name, first.close)
            second = self.held_lock()
            self.assertTrue(is_locked(self.path))
            second.close()

    def test_loser_of_a_race_does_not_remove_the_directory_that_it_has_created(self):
        self.before_first_call(fcntl, "flock", self.new_lock().acquire)
        self.assertRaises(DirectoryInUseError, self.held_lock)
        self.assertTrue(is_locked(self.path))

    def test_directory_that_cannot_be_locked_is_reported_once(self):
        refuse_directory_locks(self)
        lock = self.new_lock()
        self.assertRaises(DirectoryNotLockableError, lock.acquire, create=True)
        lock.acquire()
        lock.close()
        self.assertFalse(os.path.exists(self.path))

    def test_only_a_lack_of_permission_to_open_the_directory_counts_as_not_lockable(self):
        os.mkdir(self.path)
        for number, expected in (errno.EACCES, DirectoryNotLockableError), (errno.EMFILE, OSError):

            def fail(number=number):
                raise OSError(number, os.strerror(number))

            self.before_first_call(os, "open", fail)
            self.assertRaises(expected, self.new_lock().acquire)

    def test_descriptor_that_a_child_has_inherited_does_not_outlast_the_lock(self):
        os.mkdir(self.path)
        lock = self.held_lock()
        self.addCleanup(os.close, os.dup(lock._descriptor))
        lock.close()
        self.assertFalse(is_locked(self.path))

    def test_child_that_closes_its_copy_leaves_the_lock_to_its_parent(self):
        os.mkdir(self.path)
        lock = self.held_lock()
        self.addCleanup(os.close, os.dup(lock._descriptor))  # the parent's descriptor
        child_pid = os.getpid() + 1
        self.patch(os, "getpid", lambda: child_pid)
        lock.close()
        self.assertTrue(is_locked(self.path))
