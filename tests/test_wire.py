"""The hand-written raftpb encoders and decoders, compared with the protobuf library."""

from typing import Any

from hypothesis import strategies as st
from twisted.trial.unittest import SynchronousTestCase

from tests.properties import given, settings
from tests.tiers import extended
from twistedetcd import wire
from twistedetcd.pb import raft_pb2, record_pb2, snap_pb2
from twistedetcd.raft.types import (
    ConfState,
    Entry,
    HardState,
    Message,
    MessageType,
    Snapshot,
)

numbers = st.one_of(
    st.integers(0, 2**64 - 1),
    st.sampled_from([0, 127, 128, 16383, 16384, 2**21 - 1, 2**21, 2**28, 2**63, 2**64 - 1]),
)
ids = st.lists(numbers, max_size=4).map(tuple)
entries = st.builds(Entry, numbers, numbers, st.binary(max_size=300), st.integers(0, 2))
conf_states = st.builds(ConfState, ids, ids, ids, ids, st.booleans())
snapshots = st.builds(Snapshot, numbers, numbers, conf_states, st.binary(max_size=50))
messages = st.builds(
    Message,
    type=st.sampled_from(MessageType),
    to=numbers,
    sender=numbers,
    term=numbers,
    log_term=numbers,
    index=numbers,
    entries=st.lists(entries, max_size=4).map(tuple),
    commit=numbers,
    snapshot=st.none() | snapshots,
    reject=st.booleans(),
    reject_hint=numbers,
    context=st.binary(max_size=20),
    vote=numbers,
    responses=st.just(()),
)
property_settings = settings(max_examples=100)


def protobuf_entry(entry: Entry) -> raft_pb2.Entry:
    kind: Any = entry.type
    message = raft_pb2.Entry(Type=kind, Term=entry.term, Index=entry.index)
    if entry.data:
        message.Data = entry.data
    return message


class EntryTests(SynchronousTestCase):
    """Entries are on the hot path, and must match etcd's encoding byte for byte."""

    def test_entry_encoding_writes_zero_scalars_but_omits_empty_data(self) -> None:
        self.assertEqual(bytes.fromhex("080010001800"), wire.encode_entry(Entry(0, 0)))
        self.assertEqual(
            bytes.fromhex("0800100218ac0222036b6579"),
            wire.encode_entry(Entry(term=2, index=300, data=b"key")),
        )

    @extended
    @given(st.lists(entries, max_size=8))
    @property_settings
    def test_entry_batch_encodes_to_the_same_bytes_as_protobuf(self, values: list[Entry]) -> None:
        self.assertEqual(
            [protobuf_entry(value).SerializeToString() for value in values], wire.encode_entries(values)
        )

    def test_batch_encoding_handles_changes_of_term_type_and_high_index_bits(self) -> None:
        values = [Entry(1, index, b"x") for index in (127, 128, 16383, 16384, 32767, 32768)]
        values += [Entry(1, 32769, b"x", 1), Entry(2, 32770, b"x", 1), Entry(2, 3, b""), Entry(2, 16387, b"")]
        self.assertEqual(
            [protobuf_entry(value).SerializeToString() for value in values], wire.encode_entries(values)
        )

    def test_sequential_decoder_handles_consecutive_and_nonconsecutive_entries(self) -> None:
        values = [Entry(3, index, b"x" * (index % 300)) for index in range(16_300, 16_500)]
        values += [
            Entry(3, 16_400, b"again"),
            Entry(4, 16_401, b"x"),
            Entry(4, 16_402),
            Entry(4, 16_403, b"y"),
        ]
        values += [
            Entry(4, 16_404, b"x", 1),
            Entry(4, 16_405, b"x"),
            Entry(4, 16_406, b"x"),
            Entry(4, 5, b"x"),
        ]
        run = wire.SequentialEntryDecoder()
        found = [run.decode(wire.encode_entry(value)) for value in values]
        self.assertEqual(values, [entry for entry, _ in found])
        for before, (entry, follows) in zip(values, found[1:], strict=False):
            if follows:
                self.assertEqual((before.term, before.index + 1, 0), (entry.term, entry.index, entry.type))
        self.assertGreater(sum(follows for _, follows in found), 100)
        with self.assertRaises(ValueError):
            run.decode(wire.encode_entry(Entry(4, 6, b"xyz"))[:-1])

    def test_entry_with_three_byte_data_length_encodes_like_protobuf(self) -> None:
        value = Entry(1, 2, bytes(20_000))
        self.assertEqual(protobuf_entry(value).SerializeToString(), wire.encode_entry(value))

    @extended
    @given(entries)
    @property_settings
    def test_entry_round_trips_through_encoding(self, value: Entry) -> None:
        self.assertEqual(value, wire.decode_entry(wire.encode_entry(value)))

    @extended
    @given(st.binary(max_size=40))
    @property_settings
    def test_decoding_arbitrary_bytes_as_entry_raises_only_value_error(self, data: bytes) -> None:
        try:
            wire.decode_entry(data)
        except ValueError as error:
            self.assertIn("entry", str(error))

    def test_entry_truncated_inside_any_field_is_rejected(self) -> None:
        data = wire.encode_entry(Entry(300, 70_000, b"abc"))
        boundaries = {0, 2, 5, 9}
        for end in range(len(data)):
            if end not in boundaries:
                with self.assertRaises(ValueError, msg=str(end)):
                    wire.decode_entry(data[:end])

    def test_entry_with_invalid_varint_wire_type_or_field_is_rejected(self) -> None:
        for data in (
            "08ffffffffffffffffffff01",
            "08ffffffffffffffffff02",
            "0b",
            "0a00",
            "2000",
            "00",
            "2205aa",
        ):
            with self.assertRaises(ValueError, msg=data):
                wire.decode_entry(bytes.fromhex(data))

    def test_unknown_fields_in_an_entry_are_skipped(self) -> None:
        """A later release may add fields of any kind."""
        extra = bytes.fromhex("2801" + "3202abcd" + "3d00000000" + "410000000000000000")
        self.assertEqual(Entry(1, 2, b"x"), wire.decode_entry(wire.encode_entry(Entry(1, 2, b"x")) + extra))


class SnapshotTests(SynchronousTestCase):
    """Snapshots are encoded as in raftpb."""

    @extended
    @given(numbers, numbers, conf_states, st.binary(max_size=300))
    @property_settings
    def test_snapshot_encodes_like_protobuf_and_round_trips(
        self, index: int, term: int, state: ConfState, data: bytes
    ) -> None:
        message = raft_pb2.Snapshot()
        message.metadata.index, message.metadata.term = index, term
        message.metadata.conf_state.CopyFrom(raft_pb2.ConfState(**state._asdict()))
        if data:
            message.data = data
        snapshot = Snapshot(index, term, state, data)
        self.assertEqual(message.SerializeToString(), wire.encode_snapshot(snapshot))
        self.assertEqual(snapshot, wire.decode_snapshot(message.SerializeToString()))

    @extended
    @given(st.integers(0, 2**32 - 1), st.binary(min_size=1, max_size=300))
    @property_settings
    def test_snapshot_file_envelope_encodes_like_protobuf_and_round_trips(
        self, crc: int, data: bytes
    ) -> None:
        message = snap_pb2.snapshot(crc=crc, data=data)
        envelope = wire.SnapshotEnvelope(crc, data)
        self.assertEqual(message.SerializeToString(), wire.encode_snapshot_envelope(envelope))
        self.assertEqual(envelope, wire.decode_snapshot_envelope(message.SerializeToString()))

    def test_malformed_snapshot_raises_value_error(self) -> None:
        for data in (b"\x08\x01", b"\x12\x02\x08\x01", b"\x12\x02\x12\x00", b"\x12\x09\x08"):
            with self.assertRaises(ValueError):
                wire.decode_snapshot(data)


class MessageTests(SynchronousTestCase):
    """Raft messages are encoded as in raftpb."""

    @extended
    @given(messages)
    @property_settings
    def test_message_encodes_like_protobuf_and_round_trips(self, value: Message) -> None:
        kind: Any = value.type
        message = raft_pb2.Message(
            type=kind,
            to=value.to,
            term=value.term,
            logTerm=value.log_term,
            index=value.index,
            entries=[protobuf_entry(entry) for entry in value.entries],
            commit=value.commit,
            reject=value.reject,
            rejectHint=value.reject_hint,
            vote=value.vote,
            **{"from": value.sender},
        )
        if value.snapshot is not None:
            message.snapshot.MergeFromString(wire.encode_snapshot(value.snapshot))
        if value.context:
            message.context = value.context
        data = wire.encode_message(value)
        self.assertEqual(message.SerializeToString(), data)
        self.assertEqual(value, wire.decode_message(data))

    @extended
    @given(st.lists(st.tuples(st.sampled_from((2, 3, 4, 5, 6, 8, 10, 11, 13)), numbers), max_size=14))
    @property_settings
    def test_reordered_and_repeated_fields_decode_as_in_protobuf(self, fields: list[tuple[int, int]]) -> None:
        """The last occurrence of a field wins."""
        data = b"".join(wire.varint(number << 3) + wire.varint(value) for number, value in fields)
        for end in (b"", bytes.fromhex("4005500058006800")):  # how most messages end
            value, message = wire.decode_message(data + end), raft_pb2.Message.FromString(data + end)
            found = (value.to, value.sender, value.term, value.log_term, value.index, value.commit)
            expected = (message.to, getattr(message, "from"), message.term, message.logTerm, message.index)
            self.assertEqual((*expected, message.commit), found)
            found = (value.reject, value.reject_hint, value.vote)
            self.assertEqual((message.reject, message.rejectHint, message.vote), found)

    def test_known_field_with_fixed_width_wire_type_is_skipped(self) -> None:
        """Protobuf treats it as an unknown field too."""
        for number in (7, 9, 12, 14, 2):
            for width, value in ((1, bytes(8)), (5, bytes(4))):
                data = wire.encode_message(Message(MessageType.APP, 1, 2, 3))
                data += bytes([number << 3 | width]) + value
                self.assertEqual(Message(MessageType.APP, 1, 2, 3), wire.decode_message(data))

    def test_message_entries_round_trip_across_term_type_and_index_changes(self) -> None:
        runs = [Entry(1, index, b"x" * index) for index in (16382, 16383, 16384, 16385, 16386)]
        runs += [Entry(2, 16387, b"y"), Entry(2, 16388, b"y", 1), Entry(2, 16389, b"y", 1), Entry(2, 16390)]
        runs += [Entry(2, 16391, bytes(300)), Entry(2, 16393, b"z"), Entry(2, 16394, bytes(70_000))]
        value = Message(MessageType.APP, entries=tuple(runs), commit=1)
        data = wire.encode_message(value)
        self.assertEqual(data, wire.encode_message(value, wire.encode_entry_fields(runs)))
        self.assertEqual(value, wire.decode_message(data))
        # The second entry has an unknown field after its data.
        first, second = wire.encode_entries([Entry(1, 20_000, b"a"), Entry(1, 20_001, b"b")])
        unusual_fields = b"".join(
            b"\x3a" + bytes([len(part)]) + part for part in (first, second + b"\x28\x01")
        )
        entries = wire.decode_message(wire.encode_message(Message(MessageType.APP)) + unusual_fields).entries
        self.assertEqual((Entry(1, 20_000, b"a"), Entry(1, 20_001, b"b")), entries)

    def test_consecutive_and_unnumbered_entries_round_trip_across_varint_boundaries(self) -> None:
        for first in (0, 1, 126, 2**14 - 2, 2**21 - 2, 2**63 - 2, 2**64 - 4):
            for indexes in (range(first, first + 4), [first] * 4, [first + 3, 0, 0, first]):
                entries = tuple(Entry(min(index, 7), index, b"data") for index in indexes)
                value = Message(MessageType.PROP, entries=entries)
                self.assertEqual(value, wire.decode_message(wire.encode_message(value)))

    def test_message_truncated_among_its_entries_raises_only_value_error(self) -> None:
        value = Message(MessageType.APP, entries=[Entry(1, 20_000 + n, b"abc") for n in range(3)])
        data = wire.encode_message(value)
        for size in range(len(data)):
            try:
                self.assertLess(len(wire.decode_message(data[:size]).entries), 4)
            except ValueError as error:
                self.assertTrue(str(error))

    def test_malformed_message_or_unknown_type_raises_value_error(self) -> None:
        for data in ("0a00", "3801", "085a", "1080", "0800" + "3a0109"):
            with self.assertRaises(ValueError, msg=data):
                wire.decode_message(bytes.fromhex(data))

    @extended
    @given(st.binary(max_size=60))
    @property_settings
    def test_decoding_arbitrary_bytes_as_message_raises_only_value_error(self, data: bytes) -> None:
        try:
            wire.decode_message(data)
        except ValueError as error:
            self.assertTrue(str(error))


class WALRecordTests(SynchronousTestCase):
    """Varints, and the WAL records other than entries."""

    def test_varint_rejects_numbers_outside_unsigned_64_bits(self) -> None:
        self.assertEqual(b"\xff" * 9 + b"\x01", wire.varint(2**64 - 1))
        for number in (-1, 2**64):
            with self.assertRaises(ValueError):
                wire.varint(number)

    @extended
    @given(st.builds(HardState, numbers, numbers, numbers))
    @property_settings
    def test_hard_state_encodes_like_protobuf_and_round_trips(self, value: HardState) -> None:
        data = wire.encode_hard_state(value)
        message = raft_pb2.HardState(term=value.term, vote=value.vote, commit=value.commit)
        self.assertEqual(message.SerializeToString(), data)
        self.assertEqual(value, wire.decode_hard_state(data))

    def test_member_ids_are_written_unpacked_but_accepted_packed(self) -> None:
        """As in etcd, zero scalars are written too."""
        state = ConfState(voters=(1, 300))
        record = wire.SnapshotRecord(0, 0, state)
        self.assertEqual("080010001a07080108ac022800", wire.encode_snapshot_record(record).hex())
        self.assertEqual("120d0a07080108ac02280010001800", wire.encode_snapshot(Snapshot(0, 0, state)).hex())
        self.assertEqual(record, wire.decode_snapshot_record(bytes.fromhex("1a050a0301ac02")))

    @extended
    @given(st.builds(wire.SnapshotRecord, numbers, numbers, conf_states))
    @property_settings
    def test_snapshot_record_encodes_like_protobuf_and_round_trips(self, value: wire.SnapshotRecord) -> None:
        assert value.conf_state is not None
        conf_state = raft_pb2.ConfState(**value.conf_state._asdict())
        message = record_pb2.Snapshot(index=value.index, term=value.term, conf_state=conf_state)
        data = wire.encode_snapshot_record(value)
        self.assertEqual(message.SerializeToString(), data)
        self.assertEqual(value, wire.decode_snapshot_record(data))

    def test_snapshot_record_requires_a_configuration_except_at_index_zero(self) -> None:
        self.assertEqual(bytes.fromhex("08001000"), wire.encode_snapshot_record(wire.SnapshotRecord(0, 0)))
        with self.assertRaises(ValueError):
            wire.encode_snapshot_record(wire.SnapshotRecord(1, 1))

    @extended
    @given(numbers, numbers)
    @property_settings
    def test_wal_metadata_always_encodes_member_and_cluster_ids(self, node_id: int, cluster_id: int) -> None:
        value = wire.Metadata(node_id, cluster_id)
        data = wire.encode_metadata(value)
        self.assertEqual(b"\x08" + wire.varint(node_id) + b"\x10" + wire.varint(cluster_id), data)
        self.assertEqual(value, wire.decode_metadata(data))
