"""Reading varints."""

from twisted.trial.unittest import SynchronousTestCase

from twistedetcd.testing.encodings import VARINT_BOUNDARY_NUMBERS
from twistedetcd.util.varint import TruncatedVarintError, read_varint, varint


class ReadingTests(SynchronousTestCase):
    def test_number_is_read_from_between_other_bytes(self):
        for number in (*VARINT_BOUNDARY_NUMBERS, 2**64 - 1):
            encoded = varint(number)
            self.assertEqual((number, 1 + len(encoded)), read_varint(b"\xff" + encoded + b"\xff", 1, "test"))

    def test_truncation_is_told_apart_from_an_overlong_varint(self):
        """The WAL takes the first for a torn write, and the second for damage."""
        longest = varint(2**64 - 1)
        for length in range(len(longest)):
            self.assertRaises(TruncatedVarintError, read_varint, longest[:length], 0, "test")
        for data in (b"\x80" * 10, b"\x80" * 9 + b"\x02"):
            error = self.assertRaises(ValueError, read_varint, data, 0, "test")
            self.assertNotIsInstance(error, TruncatedVarintError)
