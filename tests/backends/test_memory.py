"""The in-memory backend."""

from unittest import mock

from twisted.trial.unittest import SynchronousTestCase

from twistedetcd.backends.memory import MemoryBackend, MemoryFactory
from twistedetcd.testing.backend import BackendKit


class MemoryConformanceTests(BackendKit, SynchronousTestCase):
    """The conformance suite."""

    factory = MemoryFactory()
    frees_space_at_once = True
    durable = False

    def test_conformance_suite_fails_a_backend_that_reports_reused_space_as_free(self):
        """The suite fails a backend that does not notice when its free space is reused."""
        size = free = 0

        def size_in_use_bytes(backend):
            nonlocal size, free
            size = max(size, backend.size_bytes())
            free = max(free, size - backend.size_bytes())
            return size - free

        with mock.patch.object(MemoryBackend, "size_in_use_bytes", size_in_use_bytes):
            self.assertRaises(self.failureException, self.test_reused_space_counts_as_used)
