"""The interpreter settings of a standalone process."""

import ctypes
from types import SimpleNamespace

from twisted.trial.unittest import SynchronousTestCase

from twistedetcd.cli.daemon import tuning
from twistedetcd.cli.daemon.tuning import tune_allocator, tune_pypy_jit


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


class CompilerTests(SynchronousTestCase):
    """Tuning of the JIT compiler."""

    def test_jit_loop_unrolling_is_disabled_only_on_pypy(self) -> None:
        parameters: list[str] = []
        modules = {"pypyjit": SimpleNamespace(set_param=parameters.append)}
        self.patch(tuning, "import_module", modules.pop)
        for interpreter, expected in (("CPython", []), ("PyPy", ["rewrite", "heap"])):
            self.patch(tuning, "python_implementation", lambda name=interpreter: name)
            tune_pypy_jit()
            self.assertEqual(
                expected, [name for name in ("rewrite", "unroll", "heap") if name in str(parameters)]
            )
