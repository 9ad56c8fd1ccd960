"""Every hand-written protobuf decoder agrees with the protobuf library."""

import contextlib
from itertools import product
from random import Random

from google.protobuf.message import DecodeError
from twisted.trial.unittest import SynchronousTestCase

from tests.tiers import extended
from twistedetcd import wire
from twistedetcd.apply import request as kinds
from twistedetcd.apply.txn import messages
from twistedetcd.backends.memory import MemoryBackend
from twistedetcd.errors import BackendError
from twistedetcd.mvcc import revision
from twistedetcd.mvcc.store import Store
from twistedetcd.mvcc.write_buffer import WriteBuffer
from twistedetcd.pb import raft_pb2
from twistedetcd.pb.kv_pb2 import KeyValue
from twistedetcd.pb.raft_internal_pb2 import InternalRaftRequest, RequestHeader
from twistedetcd.pb.rpc_pb2 import PutRequest
from twistedetcd.raft.changebytes import decode_conf_change
from twistedetcd.raft.errors import ConfChangeError
from twistedetcd.raft.types import Entry, EntryType
from twistedetcd.schema import KEY
from twistedetcd.testing.encodings import (
    VARINT_BOUNDARY_LENGTHS,
    VARINT_BOUNDARY_NUMBERS,
    encoding_variants,
    noncanonical_encoding,
    random_message,
)
from twistedetcd.util.varint import varint
from twistedetcd.util.work import run_to_completion

KEY_SIZES = (0, 1, 127, 128)


def parse_or_none(parse, data):
    """Return what a decoder makes of the data, or ``None`` if it rejects them."""
    with contextlib.suppress(DecodeError, ValueError, ConfChangeError, BackendError):
        return parse(data)
    return None


def entry_from_protobuf(message):
    return Entry(message.Term, message.Index, message.Data, message.Type)


class DecoderTests(SynchronousTestCase):
    def setUp(self):
        self.random = Random(1)

    def compare(self, message, decode, convert, may_reject=False):
        """Compare on variants of a message; with ``may_reject`` only the canonical one must be accepted."""
        for number, data in enumerate(
            encoding_variants(self.random, message, 2 if message.ByteSize() > 10**6 else 12)
        ):
            reference, found = parse_or_none(type(message).FromString, data), parse_or_none(decode, data)
            if not (found is None and may_reject and number):
                expected = None if reference is None else convert(reference)
                self.assertTrue(expected == found, f"{len(data)} bytes: {data[:160].hex()}")

    def puts(self):
        for key, value in product(KEY_SIZES, VARINT_BOUNDARY_LENGTHS):
            yield PutRequest(key=b"\x12" * key, value=b"\x01" * value)
        for _ in range(50):
            yield random_message(self.random, PutRequest)

    def test_unusual_encodings_decode_to_the_canonical_message(self):
        differing = 0
        for _ in range(50):
            message = random_message(self.random, InternalRaftRequest)
            data = noncanonical_encoding(self.random, message)
            differing += data != message.SerializeToString()
            self.assertEqual(message.SerializeToString(), kinds.encode_canonically(message.FromString(data)))
        self.assertGreater(differing, 40)

    @extended
    def test_put_decoder_agrees_with_protobuf(self):
        """A put takes the fast path only in its canonical encoding."""

        def decode(data):
            put = kinds.parse_put_request(data)
            [message] = messages(put)
            self.assertTrue(message is put or message.SerializeToString() == data, data[:40])
            return message

        for put in self.puts():
            self.compare(put, decode, lambda message: message)

    @extended
    def test_request_decoder_agrees_with_protobuf_in_either_field_order(self):

        def decode(data):
            request = kinds.decode(data)
            return request._replace(message=next(messages(request.message)))

        def reference(data):
            found = InternalRaftRequest.FromString(data)
            return (
                kinds.Request(kinds.PUT, found.put, found.header.username) if found.HasField("put") else None
            )

        for put in self.puts():
            header = RequestHeader(
                ID=self.random.choice(VARINT_BOUNDARY_NUMBERS), username=self.random.choice(("", "", "u"))
            )
            prefix = InternalRaftRequest(header=header)
            for body in encoding_variants(self.random, InternalRaftRequest(put=put), 1):
                plain = prefix.SerializeToString()
                self.assertEqual(header.ID, kinds.request_id(plain + body))
                for data in (plain + body, noncanonical_encoding(self.random, prefix) + body, body + plain):
                    self.assertTrue(
                        parse_or_none(reference, data) == parse_or_none(decode, data), data[:160].hex()
                    )

    @extended
    def test_raft_entry_decoders_agree_with_protobuf(self):
        for size, index in [
            *product(VARINT_BOUNDARY_LENGTHS, [20_000]),
            *product([3], VARINT_BOUNDARY_NUMBERS[1:]),
        ]:

            def in_run(data, index=index):
                run = wire.SequentialEntryDecoder()
                run.decode(wire.encode_entry(Entry(index, index - 1, b"x")))
                return run.decode(data)[0]

            entry = raft_pb2.Entry(Type=0, Term=index, Index=index, Data=bytes(size))
            for decode in (wire.decode_entry, in_run):
                self.compare(entry, decode, entry_from_protobuf, may_reject=True)

    def test_raft_message_decoder_agrees_with_protobuf(self):

        def convert(expected_message):
            prefix = (
                expected_message.type,
                expected_message.to,
                getattr(expected_message, "from"),
                expected_message.term,
                expected_message.logTerm,
                expected_message.index,
            )
            snapshot = (
                wire.decode_snapshot(expected_message.snapshot.SerializeToString())
                if expected_message.HasField("snapshot")
                else None
            )
            tail = (
                expected_message.commit,
                snapshot,
                expected_message.reject,
                expected_message.rejectHint,
                expected_message.context,
                expected_message.vote,
                (),
            )
            return (*prefix, tuple(map(entry_from_protobuf, expected_message.entries)), *tail)

        found = [random_message(self.random, raft_pb2.Message, depth=number % 4) for number in range(60)]
        for size in VARINT_BOUNDARY_LENGTHS:
            run = [Entry(2, 20_000 + number, bytes(size)) for number in range(2)]
            for fields in ({"entries": run}, {"context": bytes(size)}):
                found.append(raft_pb2.Message.FromString(wire.encode_message(wire.Message(3, **fields))))
        for message in found:
            self.compare(message, wire.decode_message, convert, may_reject=True)

    @extended
    def test_conf_change_decoder_agrees_with_protobuf(self):
        for size in VARINT_BOUNDARY_LENGTHS:
            change = random_message(self.random, raft_pb2.ConfChange)
            change.context = bytes(size)
            self.compare(
                change,
                lambda data: decode_conf_change(Entry(1, 1, data, EntryType.CONF_CHANGE)),
                lambda expected_message: (
                    expected_message.id,
                    expected_message.type,
                    expected_message.node_id,
                    expected_message.context,
                ),
                may_reject=True,
            )

    @extended
    def test_key_value_records_encode_and_restore_as_with_protobuf(self):

        def restore(data):
            backend = MemoryBackend()
            backend.write({KEY: {revision.record_key(200, 0): data}})
            store = Store(WriteBuffer(backend), 10)
            leases = run_to_completion(store.restore())
            return store.write().keys(b"", b"\xff", 10), dict(leases)

        shapes = [(1, 200, 1, 0), (127, 2, 127, 0), (128, 2, 128, 0), (1, 200, 1, -5)]
        for size, (key_size, created, version, lease) in product(VARINT_BOUNDARY_LENGTHS, shapes):
            key, value = b"k" * key_size, bytes(size)
            record = KeyValue(
                key=key, create_revision=created, mod_revision=200, version=version, value=value, lease=lease
            )
            data = revision.record(key, varint(created), varint(200), version, value, lease)
            self.assertTrue(record.SerializeToString() == data)
            self.assertEqual(
                (key, created == 200),
                (revision.user_key_of(data), revision.is_record_created_at(data, key, 200)),
            )
            self.compare(
                record,
                restore,
                lambda expected_message: (
                    [expected_message.key],
                    {expected_message.key: expected_message.lease} if expected_message.lease else {},
                ),
            )
