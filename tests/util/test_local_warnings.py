"""Ignoring a library's warnings never hides those of an embedding application."""

import warnings
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from unittest.mock import patch

from twisted.trial.unittest import SynchronousTestCase

import twistedetcd
from twistedetcd.util.local_warnings import ignore_warnings_locally


class IgnoreWarningsLocallyTests(SynchronousTestCase):
    """Trial restores the filters after each test."""

    def is_reported(self):
        warnings.warn("a warning", RuntimeWarning, stacklevel=1)
        return bool(self.flushWarnings())

    def test_warning_is_ignored_only_inside_the_block(self):
        with ignore_warnings_locally():
            self.assertFalse(self.is_reported())
        self.assertTrue(self.is_reported())

    def test_other_threads_keep_their_warnings_meanwhile(self):
        with ThreadPoolExecutor(1) as application:
            application.submit(int).result()  # A thread that starts inside the block may inherit its context.
            with ignore_warnings_locally():
                self.assertTrue(application.submit(self.is_reported).result())

    def test_application_that_saves_the_filters_inside_the_block_restores_its_warnings(self):
        application = warnings.catch_warnings()
        with ignore_warnings_locally():
            application.__enter__()
        application.__exit__(None, None, None)
        self.assertTrue(self.is_reported())

    def test_filter_that_the_application_adds_meanwhile_stays(self):
        with ignore_warnings_locally():
            warnings.simplefilter("ignore", RuntimeWarning)
        self.assertFalse(self.is_reported())

    def test_later_filter_of_the_application_does_not_apply_inside_the_block(self):
        for _ in range(2):
            warnings.simplefilter("error", RuntimeWarning)
            with ignore_warnings_locally():
                self.assertFalse(self.is_reported())

    def test_repeated_block_does_not_change_the_filters_that_another_thread_may_be_searching(self):
        with ignore_warnings_locally(), patch("warnings.simplefilter") as change, ignore_warnings_locally():
            change.assert_not_called()

    def test_exception_ends_the_block(self):
        with self.assertRaises(ValueError), ignore_warnings_locally():
            raise ValueError
        self.assertTrue(self.is_reported())

    def test_no_module_of_the_package_replaces_the_filters(self):
        paths = Path(twistedetcd.__file__).parent.rglob("*.py")
        self.assertEqual([], [path for path in paths if b"catch_warnings(" in path.read_bytes()])
