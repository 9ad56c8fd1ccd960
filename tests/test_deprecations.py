"""Which deprecation warnings fail a test."""

import warnings
from importlib.metadata import PackageNotFoundError
from unittest import mock

from twisted.trial import reporter
from twisted.trial.unittest import SynchronousTestCase

from tests.deprecations import ROOT, has_pinned_versions, make_our_deprecations_errors


class DeprecationTests(SynchronousTestCase):
    def passes_with_warning_from(self, path):
        class Case(SynchronousTestCase):
            def runTest(self):
                warnings.warn_explicit("deprecated", DeprecationWarning, str(ROOT / path), 1)

        result = reporter.TestResult()
        with warnings.catch_warnings(record=True):
            make_our_deprecations_errors()
            Case().run(result)
        return result.wasSuccessful()

    def test_warning_that_our_code_causes_fails_the_test(self):
        self.assertFalse(self.passes_with_warning_from("twistedetcd/service.py"))

    def test_warning_that_a_library_causes_does_not(self):
        self.assertTrue(self.passes_with_warning_from(".venv/lib/twisted/internet/ssl.py"))

    def test_only_an_installed_package_with_another_version_counts_as_unpinned(self):
        for installed, is_pinned in (("1.0", True), (PackageNotFoundError(), True), ("1.1", False)):
            installed_version = mock.Mock(side_effect=[installed])
            self.assertEqual(is_pinned, has_pinned_versions("library==1.0 ; marker", installed_version))
