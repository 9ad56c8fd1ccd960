"""``--hex`` and ``-w fields`` escape a whole value as they would escape each of its characters."""

from itertools import product

from twisted.trial.unittest import SynchronousTestCase

from twistedetcd.cli.ctl.display import _escape_as_hex
from twistedetcd.raft.describe import _escape_character, quoted

PIECES = [b"", b"a", b" ", b'"', b"\\", b"\\x20", b"\n", b"\0", b"\xc3", b"\xa9", "é😀\u2028".encode()]
VALUES = [*map(b"".join, product(PIECES, repeat=3)), *(bytes([byte]) for byte in range(256))]


class EscapingTests(SynchronousTestCase):
    def test_hex_output_has_one_escape_for_each_byte(self) -> None:
        for value in VALUES:
            self.assertEqual("".join(f"\\x{byte:02x}" for byte in value), _escape_as_hex(value))

    def test_quoting_a_value_equals_escaping_each_character(self) -> None:
        for value in VALUES:
            characters = value.decode("utf-8", "surrogateescape")
            escaped = ["\\" + one if one in '"\\' else _escape_character(one) for one in characters]
            self.assertEqual('"' + "".join(escaped) + '"', quoted(value))
