"""The tests, which ``trial`` runs."""

import gc
import os

from twisted.python import log
from twisted.trial import _synctest

from tests import examples  # puts the plugins below examples/ on Python's path, before a test imports them
from tests.deprecations import are_deprecations_errors, make_our_deprecations_errors
from tests.scratch import remove_scratch_data_of_passing_tests

assert examples.PARTS
remove_scratch_data_of_passing_tests()
if are_deprecations_errors():
    make_our_deprecations_errors()  # Forked members inherit this.

# Before each test, trial resets the warning registry of every module, and a worker has thousands.
# Python 3 does not need that: the filter that trial adds next invalidates all registries.
_synctest._setWarningRegistryToNone = lambda modules: None

# A parallel trial worker sends each log event over its AMP control connection, which is neither thread-safe
# nor reentrant. Members log from threads and finalizers, so each worker gets a log file instead.
for observer in log.theLogPublisher.observers:
    if getattr(observer, "__qualname__", "") == "WorkerLogObserver.emit":
        log.removeObserver(observer)
        log.addObserver(log.FileLogObserver(open("worker.log", "a", errors="backslashreplace")).emit)  # noqa: SIM115
        # Each worker has its own directory, in which Hypothesis would analyze the whole source again.
        os.environ.setdefault("HYPOTHESIS_STORAGE_DIRECTORY", os.path.abspath("../.hypothesis"))
        gc.set_threshold(10_000)  # Simulations allocate much, and a worker has a large heap to traverse.
