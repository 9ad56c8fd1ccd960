"""The OpenSSL callbacks work where memory may not be both writable and executable."""

import subprocess
import sys

from twisted.trial.unittest import SkipTest, SynchronousTestCase

REFUSED = 77
# PR_SET_MDWE and PR_MDWE_REFUSE_EXEC_GAIN, since Linux 6.3: as systemd's MemoryDenyWriteExecute.
HARDENED = f"""
import ctypes, mmap, sys
if ctypes.CDLL(None).prctl(65, 1, 0, 0, 0):
    sys.exit({REFUSED})
try:
    mmap.mmap(-1, mmap.PAGESIZE, prot=mmap.PROT_READ | mmap.PROT_WRITE | mmap.PROT_EXEC)
    sys.exit("it is allowed")
except PermissionError:
    pass
"""


def hardened(program: str) -> list[str]:
    """
    The command that runs a program where no memory may be both written and executed.

    Raises:
        SkipTest: The kernel does not support it.
    """
    if subprocess.run([sys.executable, "-c", HARDENED]).returncode == REFUSED:
        raise SkipTest("needs Linux 6.3")
    return [sys.executable, "-c", HARDENED + program]


class HardenedTests(SynchronousTestCase):
    """TLS in a process with ``MemoryDenyWriteExecute``."""

    def test_handshake_tests_pass_without_writable_executable_memory(self) -> None:
        classes = ("HandshakeTests", "RefusedClientTests", "AlertTests", "RefusedServerTests")
        program = "from twisted.scripts.trial import run; sys.argv[1:] = {}; run()".format(
            [
                f"--temp-directory={self.mktemp()}",
                *(f"tests.protocols.tls.test_contexts.{name}" for name in classes),
            ]
        )
        done = subprocess.run(hardened(program), capture_output=True, text=True)
        self.assertEqual(0, done.returncode, done.stdout + done.stderr)
        self.assertIn("PASSED", done.stdout)
