"""Seeded comparisons of the HPACK codec with the ``hpack`` library."""

from random import Random

import hpack
from hpack.hpack import encode_integer
from twisted.trial.unittest import SynchronousTestCase

from tests.tiers import extended
from twistedetcd.protocols.http2.hpack import Decoder, HeaderBlockError, encode

LIST_BYTES_MAX = 1 << 24
huffman = hpack.Encoder().huffman_coder.encode


def integer(rng, value, bits, flags):
    """Encode an integer, sometimes with redundant continuation octets."""
    octets = encode_integer(value, bits)
    octets[0] |= flags
    while 1 < len(octets) < 5 and rng.random() < 0.3:
        octets[-1] |= 0x80
        octets.append(0)
    return bytes(octets)


def string(rng):
    """Encode a string with a length near a boundary; Huffman code sometimes has too much padding."""
    text = rng.randbytes(rng.choice((0, 0, 1, 1, 2, 5, 126, 127, 128, 254, 255, 256)))
    if rng.random() < 0.6:
        return integer(rng, len(text), 7, 0) + text
    coded = huffman(text) + b"\xff" * (rng.random() < 0.03)
    return integer(rng, len(coded), 7, 0x80) + coded


def field(rng):
    """Encode a field in any representation, or a table size update."""
    if rng.random() < 0.04:
        return integer(rng, rng.choice((0, 30, 31, 32, 158, 159, 4095, 4096, 4097)), 5, 0x20)
    index = rng.choice((0, 1, 14, 15, 16, 61, 62, 63, 64, 126, 127, 128, 142, 143, rng.randrange(260)))
    bits, flags = rng.choice(((7, 0x80), (6, 0x40), (4, 0x10), (4, 0)))
    strings = 0 if bits == 7 else 1 if index else 2
    return integer(rng, index, bits, flags) + b"".join(string(rng) for _ in range(strings))


def block(rng):
    """Encode fields with duplicates and in any order; some blocks are truncated or have a flipped bit."""
    encoded = bytearray().join(rng.choices([field(rng) for _ in range(3)], k=rng.randint(1, 4)))
    damage, at = rng.random(), rng.randrange(len(encoded))
    if damage < 0.1:
        del encoded[at:]
    elif damage < 0.2:
        encoded[at] ^= 1 << rng.randrange(8)
    return bytes(encoded)


class ReferenceTests(SynchronousTestCase):
    """Both decoders return the same fields or both reject the block."""

    def setUp(self):
        self.ours = Decoder(list_bytes_max=LIST_BYTES_MAX)
        self.reference = hpack.Decoder(LIST_BYTES_MAX)

    def compare(self, encoded, context):
        """Decode with both; return the fields, or ``None`` if both reject the block."""
        try:
            expected = [tuple(header) for header in self.reference.decode(encoded, raw=True)]
        except hpack.HPACKError:
            expected = None
        try:
            actual = self.ours.decode(encoded)
        except HeaderBlockError:
            actual = None
        self.assertTrue(expected == actual, context)
        return actual

    @extended
    def test_decoders_agree_on_generated_blocks_and_the_resulting_table(self):
        full_table = b"".join(b"\x40\x00\x01%c" % number for number in range(124))
        accepted = 0
        for seed in range(300):
            rng, context = Random(seed), f"seed {seed}"
            self.setUp()
            self.compare(full_table, context)
            while self.compare(block(rng), context) is not None:
                accepted += 1
                end = 62 + len(self.reference.header_table.dynamic_entries)
                table = b"".join(integer(rng, index, 7, 0x80) for index in range(62, end))
                self.assertIsNotNone(self.compare(table, context))
                self.assertIsNone(self.compare(integer(rng, end, 7, 0x80), context))
        self.assertGreater(accepted, 300)

    def test_strings_round_trip_at_length_boundaries_and_fail_if_truncated(self):
        for boundary in (127, 127 + 2**7, 127 + 2**14, 127 + 2**21):
            for length in (boundary - 1, boundary, boundary + 1):
                text = Random(length).randbytes(length)
                for header in ((b"n", text), (text, b"v")):
                    encoded = encode([header])
                    self.assertTrue(self.compare(encoded, length) == [header], length)
                    for cut in (*range(1, 9), -1):
                        self.assertIsNone(self.compare(encoded[:cut], (length, cut)))

    def test_decoders_agree_on_every_final_octet_of_a_huffman_string(self):
        for symbols in range(1, 9):
            for last in range(256):
                coded = huffman(b"0" * symbols)[:-1] + bytes([last])  # five bits per symbol
                self.compare(bytes([1, 0x80 | len(coded)]) + coded, (symbols, last))
