"""HPACK: the examples of RFC 7541, malformed blocks, and agreement with the hpack library."""

from typing import Any

import hpack
from hypothesis import strategies as st
from twisted.trial.unittest import SynchronousTestCase

from tests.properties import given, settings
from tests.tiers import extended
from twistedetcd.protocols.http2.hpack import (
    Decoder,
    Header,
    HeaderBlockError,
    HeaderListTooLargeError,
    encode,
)

texts = st.one_of(
    st.sampled_from([b"", b"a", b"gzip", b"/etcdserverpb.KV/Put", b"x" * 130]), st.binary(max_size=60)
)
names = st.one_of(st.sampled_from([b":path", b"te", b"content-type", b"token", b"n" * 200]), texts)
header_lists = st.lists(st.tuples(names, texts), max_size=8)
property_settings = settings(max_examples=150)


def fields(text: str) -> list[Header]:
    """A header list as the RFC prints it."""
    pairs = [line.strip().split(": ") for line in text.strip().splitlines()]
    return [(name.encode(), value.encode()) for name, value in pairs]


FIRST = """
    :method: GET
    :scheme: http
    :path: /
    :authority: www.example.com
"""
SECOND = FIRST + "    cache-control: no-cache\n"
THIRD = """
    :method: GET
    :scheme: https
    :path: /index.html
    :authority: www.example.com
    custom-key: custom-value
"""
RESPONSES = [
    """
    :status: 302
    cache-control: private
    date: Mon, 21 Oct 2013 20:13:21 GMT
    location: https://www.example.com
    """,
    """
    :status: 307
    cache-control: private
    date: Mon, 21 Oct 2013 20:13:21 GMT
    location: https://www.example.com
    """,
    """
    :status: 200
    cache-control: private
    date: Mon, 21 Oct 2013 20:13:22 GMT
    location: https://www.example.com
    content-encoding: gzip
    set-cookie: foo=ASDJKHQKBZXOQWEOPIUAXQWEOIU; max-age=3600; version=1
    """,
]


class ExampleTests(SynchronousTestCase):
    """RFC 7541, appendix C."""

    def check(self, decoder: Decoder, blocks: list[str], lists: list[str]) -> None:
        for block, expected in zip(blocks, lists, strict=True):
            self.assertEqual(fields(expected), decoder.decode(bytes.fromhex(block)))
            self.assertTrue(decoder.has_table_changed)

    def test_only_a_literal_with_indexing_modifies_the_table(self) -> None:
        """RFC 7541, C.2."""
        decoder = Decoder()
        for block, header, touched in (
            ("400a637573746f6d2d6b65790d637573746f6d2d686561646572", (b"custom-key", b"custom-header"), True),
            ("040c2f73616d706c652f70617468", (b":path", b"/sample/path"), False),
            ("100870617373776f726406736563726574", (b"password", b"secret"), False),
            ("82", (b":method", b"GET"), False),
        ):
            self.assertEqual([header], decoder.decode(bytes.fromhex(block)))
            self.assertEqual(touched, decoder.has_table_changed)

    def test_rfc_request_examples_decode(self) -> None:
        """RFC 7541, C.3."""
        blocks = [
            "828684410f7777772e6578616d706c652e636f6d",
            "828684be58086e6f2d6361636865",
            "828785bf400a637573746f6d2d6b65790c637573746f6d2d76616c7565",
        ]
        self.check(Decoder(), blocks, [FIRST, SECOND, THIRD])

    def test_rfc_huffman_request_examples_decode(self) -> None:
        """RFC 7541, C.4."""
        blocks = [
            "828684418cf1e3c2e5f23a6ba0ab90f4ff",
            "828684be5886a8eb10649cbf",
            "828785bf408825a849e95ba97d7f8925a849e95bb8e8b4bf",
        ]
        self.check(Decoder(), blocks, [FIRST, SECOND, THIRD])

    def test_rfc_response_examples_decode_with_table_eviction(self) -> None:
        """RFC 7541, C.5: a 256-octet table evicts its oldest entries, even one that a header refers to."""
        blocks = [
            "4803333032580770726976617465611d4d6f6e2c203231204f637420323031332032303a31333a323120474d54"
            "6e1768747470733a2f2f7777772e6578616d706c652e636f6d",
            "4803333037c1c0bf",
            "88c1611d4d6f6e2c203231204f637420323031332032303a31333a323220474d54c05a04677a69707738666f6f3d"
            "4153444a4b48514b425a584f5157454f50495541585157454f49553b206d61782d6167653d333630303b20766572"
            "73696f6e3d31",
        ]
        self.check(Decoder(table_bytes_max=256), blocks, RESPONSES)

    def test_rfc_huffman_response_examples_decode_with_table_eviction(self) -> None:
        """RFC 7541, C.6."""
        blocks = [
            "488264025885aec3771a4b6196d07abe941054d444a8200595040b8166e082a62d1bff6e919d29ad171863c78f0b"
            "97c8e9ae82ae43d3",
            "4883640effc1c0bf",
            "88c16196d07abe941054d444a8200595040b8166e084a62d1bffc05a839bd9ab77ad94e7821dd7f2e6c7b335dfdf"
            "cd5b3960d5af27087f3672c1ab270fb5291f9587316065c003ed4ee5b1063d5007",
        ]
        self.check(Decoder(table_bytes_max=256), blocks, RESPONSES)


class MalformedTests(SynchronousTestCase):
    """A malformed block is a HeaderBlockError, whatever is wrong with it."""

    def assert_rejected(self, block: bytes) -> None:
        self.assertRaises(HeaderBlockError, Decoder().decode, block)

    def test_index_zero_or_beyond_the_tables_is_rejected(self) -> None:
        for block in (b"\x80", b"\xbe", b"\xff\xff\xff\xff\x0f", b"\x7f\x80\x01\x00", b"\x0f\xff\x01\x00"):
            self.assert_rejected(block)

    def test_integer_with_too_many_continuation_octets_is_rejected(self) -> None:
        """The limit is five octets, even if they are zeros (RFC 7541, 5.1)."""
        self.assert_rejected(b"\xff" + b"\x80" * 5 + b"\x00")
        self.assert_rejected(b"\x00\x7f" + b"\xff" * 10)

    def test_block_truncated_within_a_field_is_rejected(self) -> None:
        block = bytes.fromhex("400a637573746f6d2d6b65790d637573746f6d2d686561646572")
        for end in range(1, len(block)):
            self.assert_rejected(block[:end])

    def test_invalid_huffman_padding_or_eos_symbol_is_rejected(self) -> None:
        """RFC 7541, 5.2."""
        self.assert_rejected(b"\x00\x81\x00\x00")  # "0" and padding of zeros
        self.assert_rejected(b"\x00\x82\x1f\xff\x00")  # "a" and more than seven ones
        self.assert_rejected(b"\x00\x84\xff\xff\xff\xff\x00")  # EOS
        self.assertEqual([(b"a", b"")], Decoder().decode(b"\x00\x81\x1f\x80"))

    def test_table_size_update_must_come_first_and_respect_the_limit(self) -> None:
        """RFC 7541, 6.3."""
        self.assert_rejected(b"\x82\x20")
        self.assert_rejected(b"\x3f\xe2\x1f")
        decoder = Decoder()
        self.assertEqual([(b":method", b"GET")], decoder.decode(b"\x20\x3f\xe1\x1f\x82"))
        self.assertTrue(decoder.has_table_changed)

    def test_table_size_update_after_an_oversized_header_is_rejected(self) -> None:
        decoder = Decoder(list_bytes_max=40)
        self.assertRaises(HeaderBlockError, decoder.decode, encode([(b"name", b"x" * 40)]) + b"\x20")

    @extended
    @given(st.lists(st.binary(max_size=50), max_size=4))
    @property_settings
    def test_random_bytes_raise_only_hpack_errors_and_table_stays_bounded(self, blocks: list[bytes]) -> None:
        decoder: Any = Decoder(table_bytes_max=200, list_bytes_max=300)
        for block in blocks:
            try:
                decoder.decode(block)
            except HeaderBlockError:
                break
            except HeaderListTooLargeError:
                pass
            used = sum(len(name) + len(value) + 32 for name, value in decoder._dynamic_table)
            self.assertEqual(used, decoder._dynamic_table_bytes)
            self.assertLessEqual(used, decoder._table_capacity_bytes)


class TooLargeTests(SynchronousTestCase):
    """A list above the limit is refused without losing the compression state."""

    def test_insertions_of_an_oversized_block_remain_in_the_table(self) -> None:
        decoder, encoder = Decoder(list_bytes_max=200), hpack.Encoder()
        large = [(b"first", b"1"), (b"x" * 100, b"y" * 100), (b"last", b"2")]
        self.assertRaises(HeaderListTooLargeError, decoder.decode, encoder.encode(large))
        again = encoder.encode([(b"last", b"2")])
        self.assertEqual(1, len(again))
        self.assertEqual([(b"last", b"2")], decoder.decode(again))

    def test_list_size_limit_counts_32_octets_per_header(self) -> None:
        """RFC 9113, 6.5.2.  A list exactly at the limit is allowed."""
        block = encode([(b"ab", b"cd"), (b"ab", b"cd")])
        self.assertEqual(2, len(Decoder(list_bytes_max=72).decode(block)))
        self.assertRaises(HeaderListTooLargeError, Decoder(list_bytes_max=71).decode, block)

    def test_small_block_that_expands_to_megabytes_is_rejected(self) -> None:
        decoder = Decoder()
        decoder.decode(b"\x40\x01a\x7f\x81\x1e" + b"x" * 3968)
        error = self.assertRaises(HeaderListTooLargeError, decoder.decode, b"\xbe" * 10_000)
        self.assertIn("40010000", str(error))


class AgreementTests(SynchronousTestCase):
    """The codec interoperates with the hpack library."""

    @extended
    @given(st.lists(st.tuples(header_lists, st.booleans(), st.sampled_from([None, 0, 60, 200, 4096]))))
    @property_settings
    def test_decoder_reads_header_blocks_encoded_by_the_hpack_library(
        self, blocks: list[tuple[list[Header], bool, int | None]]
    ) -> None:
        """Over a connection with table size changes, Huffman on and off, both decoders see the same."""
        encoder, theirs, ours = hpack.Encoder(), hpack.Decoder(), Decoder()
        inner: Any = ours
        for block, huffman, size in blocks:
            if size is not None:
                encoder.header_table_size = size
            encoded = encoder.encode(block, huffman=huffman)
            before = list(inner._dynamic_table), inner._table_capacity_bytes
            expected = [(bytes(name), bytes(value)) for name, value in theirs.decode(encoded, raw=True)]
            self.assertEqual(expected, ours.decode(encoded))
            self.assertEqual(block, expected)
            if (list(inner._dynamic_table), inner._table_capacity_bytes) != before:
                self.assertTrue(ours.has_table_changed)

    @extended
    @given(st.lists(header_lists, max_size=4))
    @property_settings
    def test_hpack_library_decodes_header_blocks_from_our_encoder(self, blocks: list[list[Header]]) -> None:
        """Our blocks mean the same to the library and to us, and touch no table."""
        theirs, ours = hpack.Decoder(), Decoder()
        for block in blocks:
            encoded = encode(block)
            self.assertEqual(block, [(bytes(n), bytes(v)) for n, v in theirs.decode(encoded, raw=True)])
            self.assertEqual(block, ours.decode(encoded))
            self.assertFalse(ours.has_table_changed)

    def test_strings_round_trip_at_each_length_encoding_boundary(self) -> None:
        for length in (126, 127, 128, 254, 255, 16510, 16511):
            block = [(b"n", b"v" * length)]
            self.assertEqual(block, Decoder().decode(encode(block)))

    def test_table_changed_is_true_only_after_a_block_that_modifies_the_dynamic_table(self) -> None:
        decoder, encoder = Decoder(), hpack.Encoder()
        block = [(b"name", b"value")]
        for touched in (True, False, False):
            self.assertEqual(block, decoder.decode(encoder.encode(block)))
            self.assertEqual(touched, decoder.has_table_changed)
        decoder.decode(encode(block))
        self.assertFalse(decoder.has_table_changed)
        decoder.decode(b"\x20")
        self.assertTrue(decoder.has_table_changed)
        self.assertRaises(HeaderBlockError, decoder.decode, b"\xbe")
