"""RFC 7541: the rules for an HPACK decoder."""

from hpack.huffman import HuffmanEncoder
from hpack.huffman_constants import REQUEST_CODES, REQUEST_CODES_LENGTH
from twisted.trial.unittest import SynchronousTestCase

from twistedetcd.protocols.http2.hpack import Decoder, Header, HeaderBlockError, HeaderListTooLargeError
from twistedetcd.protocols.http2.huffman import HuffmanError, decode_huffman

huffman = HuffmanEncoder(REQUEST_CODES, REQUEST_CODES_LENGTH)
INSERTION = b"\x40\x01a\x01b"  # inserts a: b
INSERTED: Header = (b"a", b"b")


class Case(SynchronousTestCase):
    """A fresh decoder."""

    def setUp(self) -> None:
        self.decoder = Decoder()

    def assert_rejected(self, block: bytes) -> None:
        """Assert that a fresh decoder rejects the block."""
        self.assertRaises(HeaderBlockError, Decoder().decode, block)

    def read(self, block: bytes) -> list[Header]:
        """Decode a block with the test's decoder."""
        return self.decoder.decode(block)


class TableTests(Case):
    """2.3 and 4: the two tables."""

    def test_2_3_1_indexes_1_to_61_refer_to_the_static_table(self) -> None:
        self.assertEqual([(b":authority", b""), (b"www-authenticate", b"")], self.read(b"\x81\xbd"))

    def test_2_3_2_newest_dynamic_entry_has_index_62(self) -> None:
        """Entries may be duplicates."""
        self.read(INSERTION + b"\x40\x01c\x01d" + INSERTION)
        self.assertEqual([INSERTED, (b"c", b"d"), INSERTED], self.read(b"\xbe\xbf\xc0"))

    def test_2_3_3_index_beyond_both_tables_is_an_error(self) -> None:
        self.read(INSERTION)
        for block in (b"\xbe", b"\xfe", b"\xff\x00", b"\xff\x80\x80\x01", b"\x7f\x00\x01x", b"\x0f\x2f\x01x"):
            self.assert_rejected(block)
        self.assertRaises(HeaderBlockError, self.decoder.decode, b"\xbf")

    def test_4_1_entry_size_is_name_plus_value_plus_32_octets(self) -> None:
        self.read(b"\x3f\x03" + INSERTION)  # a table of 34 octets
        self.assertEqual([INSERTED], self.read(b"\xbe"))
        self.read(b"\x3f\x02")
        self.assertRaises(HeaderBlockError, self.decoder.decode, b"\xbe")

    def test_4_2_table_size_updates_must_come_first_in_a_block(self) -> None:
        self.assertEqual([(b":method", b"GET")], self.read(b"\x20\x3f\xe1\x1f\x82"))
        self.assert_rejected(b"\x82\x20")
        self.assert_rejected(INSERTION + b"\x20")

    def test_4_3_shrinking_the_table_evicts_the_oldest_entries(self) -> None:
        self.read(INSERTION + b"\x40\x01c\x01d")
        self.read(b"\x3f\x03")
        self.assertEqual([(b"c", b"d")], self.read(b"\xbe"))
        self.assertRaises(HeaderBlockError, self.decoder.decode, b"\xbf")

    def test_4_4_entry_larger_than_the_table_empties_it(self) -> None:
        self.read(INSERTION)
        self.read((b"\x40\x01c\x7f\xa1\x1e" + b"x" * 4000) * 2)
        self.assertEqual([(b"c", b"x" * 4000)], self.read(b"\xbe"))
        self.read(b"\x40\x01c\x7f\xa1\x1f" + b"x" * 4128)
        self.assertRaises(HeaderBlockError, self.decoder.decode, b"\xbe")

    def test_4_4_new_entry_may_use_the_name_of_an_entry_it_evicts(self) -> None:
        name = b"n" * 3000
        self.read(b"\x40\x7f\xb9\x16" + name + b"\x01x")
        self.assertEqual([(name, b"y" * 1000)], self.read(b"\x7e\x7f\xe9\x06" + b"y" * 1000))
        self.assertEqual([(name, b"y" * 1000)], self.read(b"\xbe"))
        self.assertRaises(HeaderBlockError, self.decoder.decode, b"\xbf")


class IntegerTests(Case):
    """5.1: integers."""

    def test_rfc_integer_examples_are_accepted_as_table_sizes(self) -> None:
        """C.1: 10 and 1337 with a five-bit prefix."""
        self.read(b"\x2a")
        self.read(b"\x3f\x9a\x0a")
        self.assertTrue(self.decoder.has_table_changed)

    def test_truncated_integer_is_an_error(self) -> None:
        for block in (b"\xff", b"\xff\x80", b"\x3f", b"\x7f\xff", b"\x0f", b"\x00\x7f", b"\x00\x7f\xff"):
            self.assert_rejected(block)

    def test_overlong_integer_is_an_error(self) -> None:
        self.assert_rejected(b"\xff" + b"\x80" * 9 + b"\x00")
        self.assert_rejected(b"\x3f" + b"\xff" * 9 + b"\x7f")
        self.assert_rejected(b"\x00\x7f" + b"\xff" * 9 + b"\x7f")

    def test_redundant_zero_octets_in_an_integer_are_allowed(self) -> None:
        self.assertEqual([(b"a", b"")], self.read(b"\x00\x01a\x00"))
        self.assertEqual([(b"x", b"y" * 127)], self.read(b"\x00\x01x\x7f\x80\x00" + b"y" * 127))


class StringTests(Case):
    """5.2: strings."""

    def test_string_longer_than_its_block_is_an_error(self) -> None:
        for block in (b"\x40", b"\x40\x02a", b"\x40\x01a", b"\x40\x01a\x05abc", b"\x41\x8f\x1f", b"\x00\x81"):
            self.assert_rejected(block)

    def test_every_octet_round_trips_through_huffman_coding(self) -> None:
        for value in (bytes(range(256)), b"", b"302", b"\xff" * 50, b"www.example.com"):
            self.assertEqual(value, decode_huffman(huffman.encode(value)))

    def test_huffman_padding_must_be_at_most_seven_one_bits(self) -> None:
        self.assertEqual(b"a", decode_huffman(b"\x1f"))
        for wrong in (b"\x18", b"\x1e", b"\x1f\xff", b"\xff", b"\x1f\xff\xff"):
            self.assertRaises(HuffmanError, decode_huffman, wrong)
        self.assert_rejected(b"\x00\x85\xf2\xb2\x4a\x84\xff\x84\x49\x50\x9f\xff")

    def test_huffman_string_containing_eos_is_an_error(self) -> None:
        self.assertRaises(HuffmanError, decode_huffman, b"\xff\xff\xff\xff")
        self.assert_rejected(b"\x00\x85\x1f\xff\xff\xff\xff\x00")

    def test_truncated_huffman_code_is_an_error(self) -> None:
        coded = huffman.encode(b"\x00\x01")
        self.assertRaises(HuffmanError, decode_huffman, coded[:4])


class FieldTests(Case):
    """6: fields."""

    def test_6_1_index_zero_is_an_error(self) -> None:
        self.assert_rejected(b"\x80")

    def test_6_2_1_literal_with_incremental_indexing_is_inserted(self) -> None:
        self.assertEqual([(b":path", b"/x")], self.read(b"\x44\x02/x"))
        self.assertEqual([(b":path", b"/x"), INSERTED], self.read(b"\xbe" + INSERTION))

    def test_6_2_2_literal_without_indexing_is_not_inserted(self) -> None:
        self.assertEqual([(b":path", b"/x"), INSERTED], self.read(b"\x04\x02/x\x00\x01a\x01b"))
        self.assertFalse(self.decoder.has_table_changed)
        self.assertRaises(HeaderBlockError, self.decoder.decode, b"\xbe")

    def test_6_2_3_never_indexed_literal_is_not_inserted(self) -> None:
        self.assertEqual([(b":path", b"/x"), INSERTED], self.read(b"\x14\x02/x\x10\x01a\x01b"))
        self.assertRaises(HeaderBlockError, self.decoder.decode, b"\xbe")

    def test_6_3_table_size_update_above_the_advertised_size_is_an_error(self) -> None:
        self.read(b"\x3f\xe1\x1f")
        self.assert_rejected(b"\x3f\xe2\x1f")
        small = Decoder(table_bytes_max=0)
        self.assertEqual([INSERTED], small.decode(b"\x20" + INSERTION))
        self.assertRaises(HeaderBlockError, small.decode, b"\x21")


class LimitTests(Case):
    """7.3: limits on the decoder's memory."""

    def test_oversized_header_list_is_rejected_but_updates_the_table(self) -> None:
        decoder = Decoder(list_bytes_max=100)
        decoder.decode(INSERTION + b"\xbe")
        self.assertRaises(HeaderListTooLargeError, decoder.decode, b"\x40\x01c\x01d" + b"\xbe" * 3)
        self.assertEqual([(b"c", b"d"), INSERTED], decoder.decode(b"\xbe\xbf"))

    def test_static_table_fields_count_toward_the_list_size_limit(self) -> None:
        decoder = Decoder(table_bytes_max=0, list_bytes_max=1000)
        decoder.decode(b"\x90" * 16)
        self.assertRaises(HeaderListTooLargeError, decoder.decode, b"\x90" * 17)
