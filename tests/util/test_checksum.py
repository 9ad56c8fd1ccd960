"""CRC-32C."""

from twisted.trial.unittest import SynchronousTestCase

from twistedetcd.util.checksum import crc32c


class ChecksumTests(SynchronousTestCase):
    """The checksum does not depend on the library that computes it."""

    def test_known_value(self):
        """The incrementing bytes of RFC 3720, B.4, have the published checksum wherever they are split."""
        data = bytes(range(32))
        self.assertEqual({0x46DD794E}, {crc32c(data[at:], crc32c(data[:at])) for at in range(33)})
