"""CRC-32C."""

import subprocess
import sys

from twisted.trial.unittest import SynchronousTestCase

from twistedetcd.util.checksum import crc32c


class ChecksumTests(SynchronousTestCase):
    """The checksum does not depend on the library that computes it."""

    def test_crc32c_matches_rfc_3720_vector_however_the_data_is_split(self):
        """RFC 3720, B.4: 32 incrementing bytes."""
        data = bytes(range(32))
        self.assertEqual({0x46DD794E}, {crc32c(data[at:], crc32c(data[:at])) for at in range(33)})


class MissingExtensionTests(SynchronousTestCase):
    def run_without(self, *modules):
        program = (
            f"import sys; sys.modules.update(dict.fromkeys({modules}))\n"
            "from twistedetcd.util.checksum import crc32c, crc32c_of\n"
            "assert crc32c(b'56789', crc32c_of(b'1234')) == 0xE3069283\n"
            "print(crc32c_of.__module__)"
        )
        return subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, check=True)

    def test_other_compiled_library_is_used_without_a_warning(self):
        done = self.run_without("google_crc32c._crc32c")
        self.assertNotIn("google", done.stdout)
        self.assertNotIn("RuntimeWarning", done.stderr)

    def test_without_any_compiled_library_a_warning_says_what_to_install(self):
        self.assertIn("pip install crc32c", self.run_without("google_crc32c._crc32c", "crc32c").stderr)
