"""Removes a test's ``mktemp`` directories once it has passed.  A failed test's stay, for inspection."""

import os
import shutil
import stat
from unittest import TestResult

from twisted.trial.unittest import SynchronousTestCase

_trial_mktemp, _trial_run = SynchronousTestCase.mktemp, SynchronousTestCase.run
_directories = []
"""The directories of the running test, including those of tests that it runs itself, and of failed tests."""


def remove_scratch_data_of_passing_tests():
    """Change every trial test case.  Trial has no hook for this, and a base class would miss the suites."""
    SynchronousTestCase.mktemp, SynchronousTestCase.run = _mktemp, _run


def _mktemp(case):
    path = _trial_mktemp(case)
    _directories.append(os.path.dirname(os.path.abspath(path)))
    return path


def _run(case, result):
    if not isinstance(result, TestResult):  # pytest's, for which conftest.py does the same
        _trial_run(case, result)
        return
    first, problem_count = len(_directories), len(result.errors) + len(result.failures)
    _trial_run(case, result)
    if len(result.errors) + len(result.failures) == problem_count:
        while len(_directories) > first:
            _remove(_directories.pop())


def _remove(directory):
    """Remove a directory if it still exists, even if the test has write-protected parts of it."""
    if not os.path.isdir(directory):
        return
    os.chmod(directory, stat.S_IRWXU)
    for parent, names, _ in os.walk(directory):
        for path in (os.path.join(parent, name) for name in names):
            if not os.path.islink(path):
                os.chmod(path, stat.S_IRWXU)
    shutil.rmtree(directory)
