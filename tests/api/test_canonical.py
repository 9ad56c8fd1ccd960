"""Only canonical requests enter the log, and the irregular entries of earlier releases are still applied."""

from random import Random

from google.protobuf.message_factory import GetMessageClass

from tests.api.calls import APICase
from tests.server.harness import Client, HeldWAL, MemberHarness
from tests.tiers import LONG, extended
from twistedetcd.apply import request as kinds
from twistedetcd.auth.store import Caller
from twistedetcd.cluster.roster import MemberRegistry
from twistedetcd.errors import Code
from twistedetcd.pb import rpc_pb2 as pb
from twistedetcd.pb.kv_pb2 import KeyValue
from twistedetcd.pb.raft_internal_pb2 import InternalRaftRequest
from twistedetcd.pb.services import METHODS
from twistedetcd.raft.types import Entry
from twistedetcd.server.consensus.proposal_check import validate_forwarded_proposal
from twistedetcd.server.requests import request_latency
from twistedetcd.testing.encodings import noncanonical_encoding, padded_varint, random_message
from twistedetcd.util.varint import varint

TRUNCATED = pb.PutRequest(key=b"k", value=b"v" * 20_000).SerializeToString()[:-1]
FIRST_ID = 1 << 48


def field(tag, data):
    return bytes([tag]) + varint(len(data)) + data


PADDED = b"\n\x01k\x12" + padded_varint(200) + b"v" * 200 + field(0x7A, bytes(16_380))
"""Valid for protobuf, but release 0.1.0 took the trailing unknown field for part of the value."""


class CanonicalRequestTests(APICase):
    @extended
    def test_unusually_encoded_requests_are_logged_in_canonical_form(self):
        random, logged, rounds = Random(1), set(), 150 if LONG else 50
        for path, method in METHODS.items():
            if self.methods[path.encode()].unary is None or "Cluster" in path:
                continue
            self.setUp()
            self.running.propose(kinds.AUTH_USER_ADD, pb.AuthUserAddRequest(name="root"))
            self.running.propose(kinds.AUTH_ROLE_ADD, pb.AuthRoleAddRequest(name="root"))
            self.running.propose(kinds.LEASE_GRANT, pb.LeaseGrantRequest(ID=1, TTL=100))
            for _ in range(10 if "password" in method.request.DESCRIPTOR.fields_by_name else rounds):
                self.begin(path, noncanonical_encoding(random, random_message(random, method.request)))
                self.running.end_turn()
            self.assertEqual([], self.running.failures, path)
            for entry in self.running.wal.entries:
                if entry.data and not entry.type:
                    parsed = InternalRaftRequest.FromString(entry.data)
                    parsed.DiscardUnknownFields()
                    header = InternalRaftRequest(header=parsed.header).SerializeToString()
                    parsed.ClearField("header")
                    self.assertEqual(header + parsed.SerializeToString(), entry.data, path)
                    logged.add(kinds.decode(entry.data).kind)
        internal = {kinds.LEASE_CHECKPOINT, kinds.APPLIERS_SET, kinds.AUTHENTICATE, kinds.DOWNGRADE_INFO_SET}
        self.assertEqual(set(), kinds.SUPPORTED_KINDS - logged - internal)

    def test_put_missing_its_last_byte_is_rejected(self):
        self.assertEqual(Code.INTERNAL, self.refused("/etcdserverpb.KV/Put", TRUNCATED)[0])

    def test_non_ascii_password_hash_is_rejected_without_crashing_the_member(self):
        self.running.propose(kinds.AUTH_USER_ADD, pb.AuthUserAddRequest(name="u"))
        request = pb.AuthUserChangePasswordRequest(name="u", hashedPassword="é")
        self.refused("/etcdserverpb.Auth/UserChangePassword", request)
        self.assertEqual([], self.running.failures)

    def test_reencoding_a_txn_drops_fields_of_the_wrong_wire_type_at_every_depth(self):
        clean, dirty = (field(0x12, field(0x12, put)) for put in (b"\n\x01k", b"\n\x01k\x10\x01"))
        for depth in range(49):
            self.assertEqual(clean, kinds.encode_canonically(pb.TxnRequest.FromString(dirty)), depth)
            clean, dirty = (field((0x12, 0x1A)[depth % 2], field(0x22, one)) for one in (clean, dirty))

    def test_leader_reencodes_forwarded_proposals_and_drops_ambiguous_ones(self):
        """A leader encodes again what an earlier release forwards, and drops what that release misread."""
        random = Random(1)
        for caller in (None, Caller("alice", 3)):

            def entry(kind, raw, caller=caller):
                return Entry(0, 0, kinds.RequestEncoder(FIRST_ID).encode(kind, raw, caller))

            for kind in sorted(kinds.SUPPORTED_KINDS) * 10:
                descriptor = InternalRaftRequest.DESCRIPTOR.fields_by_name[kind].message_type
                request = random_message(random, GetMessageClass(descriptor))
                checked = validate_forwarded_proposal(
                    entry(kind, noncanonical_encoding(random, request)), MemberRegistry()
                )
                self.assertEqual(entry(kind, request.SerializeToString()), checked)
            for raw in (TRUNCATED, PADDED):
                self.assertIsNone(validate_forwarded_proposal(entry(kinds.PUT, raw), MemberRegistry()))

    def test_non_canonical_entries_of_earlier_releases_replay_with_their_original_result(self):
        groups = b"\n\x01k\x12\x01v" + b"\x7b" * 99 + b"\x7c" * 99
        txn = field(0x0A, pb.Compare(key=b"absent").SerializeToString()) + field(0x12, field(0x12, groups))
        cases = (kinds.PUT, TRUNCATED, TRUNCATED[6:]), (kinds.PUT, PADDED, PADDED[6:]), (kinds.TXN, txn, b"v")
        for caller in (None, Caller("alice", 3)):
            for kind, raw, value in cases:
                wal = HeldWAL.of(self.running.wal)
                last, data = wal.entries[-1], kinds.RequestEncoder(FIRST_ID).encode(kind, raw, caller)
                wal.entries.append(Entry(last.term, last.index + 1, data))
                self.assertTrue(
                    value == KeyValue.FromString(MemberHarness(wal).start().store.get(b"k")).value
                )
                self.assertEqual(caller or ("", 0), kinds.decode(data)[2:])

    def test_exceptions_in_metrics_logging_or_waiters_do_not_stop_the_apply_loop(self):

        def broken(*arguments, **keywords):
            raise ZeroDivisionError

        failing = Client()
        failing.reply = failing.fail = broken
        self.patch(request_latency, "short_request_summary", broken)
        self.patch(request_latency.ApplyLatency, "_histogram_for_request_kind", broken)
        self.member.slow_request_log.threshold_seconds = -1
        self.running.put(b"a", client=failing)
        self.running.propose(kinds.PUT, pb.PutRequest(key=b"b", lease=5), failing)
        last = self.running.put(b"c")
        self.running.end_turn()
        self.assertIsInstance(last.outcome, bytes)
        self.assertEqual([], self.running.failures)
        self.assertEqual(5, len(self.flushLoggedErrors(ZeroDivisionError)))
