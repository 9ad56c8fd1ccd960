"""The interpreter settings of a standalone process."""

import ctypes

from twisted.trial.unittest import SynchronousTestCase

from twistedetcd.cli.daemon.tuning import tune_allocator


class MemoryTests(SynchronousTestCase):
    """Tuning of the C allocator."""

    def test_allocator_is_tuned_only_if_libc_has_mallopt(self) -> None:
        for library, expected_calls in ((_FakeLibc(), 2), (object(), 0)):
            self.patch(ctypes, "CDLL", lambda name, value=library: value)
            tune_allocator()
            self.assertEqual(expected_calls, len(getattr(library, "calls", ())))


class _FakeLibc:
    def __init__(self) -> None:
        self.calls: list[tuple[int, int]] = []

    def mallopt(self, parameter: int, value: int) -> int:
        self.calls.append((parameter, value))
        return 1
