"""Only canonical requests enter the log, and the irregular entries of earlier releases are still applied."""

from random import Random

from google.protobuf.message_factory import GetMessageClass

from tests.api.calls import APICase
from tests.server.harness import Client, HeldWAL, Running
from twistedetcd.apply import request as kinds
from twistedetcd.auth.store import Caller
from twistedetcd.cluster.roster import Roster
from twistedetcd.errors import Code
from twistedetcd.pb import rpc_pb2 as pb
from twistedetcd.pb.kv_pb2 import KeyValue
from twistedetcd.pb.raft_internal_pb2 import InternalRaftRequest
from twistedetcd.pb.services import METHODS
from twistedetcd.raft.types import Entry
from twistedetcd.server import request_latency
from twistedetcd.server.consensus.proposal_check import checked_proposal
from twistedetcd.testing.encodings import arbitrary, padded, unusual
from twistedetcd.util.varint import varint

TRUNCATED = pb.PutRequest(key=b"k", value=b"v" * 20_000).SerializeToString()[:-1]
FIRST_ID = 1 << 48


def field(tag, data):
    return bytes([tag]) + varint(len(data)) + data


PADDED = b"\n\x01k\x12" + padded(200) + b"v" * 200 + field(0x7A, bytes(16_380))
"""Valid for protobuf, but release 0.1.0 took the trailing unknown field for part of the value."""


class CanonicalTests(APICase):
    def test_every_method(self):
        """Whatever a client sends to any method, the log gets canonical entries and the member survives."""
        random, logged = Random(1), set()
        for path, method in METHODS.items():
            if self.methods[path.encode()].unary is None or "Cluster" in path:
                continue
            self.setUp()
            self.running.propose(kinds.AUTH_USER_ADD, pb.AuthUserAddRequest(name="root"))
            self.running.propose(kinds.AUTH_ROLE_ADD, pb.AuthRoleAddRequest(name="root"))
            self.running.propose(kinds.LEASE_GRANT, pb.LeaseGrantRequest(ID=1, TTL=100))
            for _ in range(10 if "password" in method.request.DESCRIPTOR.fields_by_name else 150):
                self.begin(path, unusual(random, arbitrary(random, method.request)))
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

    def test_truncated_put(self):
        """A put that lacks its last byte is rejected."""
        self.assertEqual(Code.INTERNAL, self.refused("/etcdserverpb.KV/Put", TRUNCATED)[0])

    def test_non_ascii_password_hash(self):
        """A password hash that is not ASCII is rejected like any other that is not base64."""
        self.running.propose(kinds.AUTH_USER_ADD, pb.AuthUserAddRequest(name="u"))
        request = pb.AuthUserChangePasswordRequest(name="u", hashedPassword="é")
        self.refused("/etcdserverpb.Auth/UserChangePassword", request)
        self.assertEqual([], self.running.failures)

    def test_deeply_nested(self):
        """A mistyped field is stripped at every depth that protobuf parses."""
        clean, dirty = (field(0x12, field(0x12, put)) for put in (b"\n\x01k", b"\n\x01k\x10\x01"))
        for depth in range(49):
            self.assertEqual(clean, kinds.canonical(pb.TxnRequest.FromString(dirty)), depth)
            clean, dirty = (field((0x12, 0x1A)[depth % 2], field(0x22, one)) for one in (clean, dirty))

    def test_forwarded(self):
        """A leader encodes again what an earlier release forwards, and drops what that release misread."""
        random = Random(1)
        for caller in (None, Caller("alice", 3)):

            def entry(kind, raw, caller=caller):
                return Entry(0, 0, kinds.Encoder(FIRST_ID).encode(kind, raw, caller))

            for kind in sorted(kinds.SUPPORTED_KINDS) * 10:
                descriptor = InternalRaftRequest.DESCRIPTOR.fields_by_name[kind].message_type
                request = arbitrary(random, GetMessageClass(descriptor))
                checked = checked_proposal(entry(kind, unusual(random, request)), Roster())
                self.assertEqual(entry(kind, request.SerializeToString()), checked)
            for raw in (TRUNCATED, PADDED):
                self.assertIsNone(checked_proposal(entry(kinds.PUT, raw), Roster()))

    def test_logged_by_earlier_release(self):
        """Entries that only their proposer could parse are replayed with the proposer's result."""
        groups = b"\n\x01k\x12\x01v" + b"\x7b" * 99 + b"\x7c" * 99
        txn = field(0x0A, pb.Compare(key=b"absent").SerializeToString()) + field(0x12, field(0x12, groups))
        cases = (kinds.PUT, TRUNCATED, TRUNCATED[6:]), (kinds.PUT, PADDED, PADDED[6:]), (kinds.TXN, txn, b"v")
        for caller in (None, Caller("alice", 3)):
            for kind, raw, value in cases:
                wal = HeldWAL.of(self.running.wal)
                last, data = wal.entries[-1], kinds.Encoder(FIRST_ID).encode(kind, raw, caller)
                wal.entries.append(Entry(last.term, last.index + 1, data))
                self.assertTrue(value == KeyValue.FromString(Running(wal).start().store.get(b"k")).value)
                self.assertEqual(caller or ("", 0), kinds.decode(data)[2:])

    def test_failing_observers(self):
        """Exceptions in metrics, logging or a waiter are logged, and the following entries are applied."""

        def broken(*arguments, **keywords):
            raise ZeroDivisionError

        failing = Client()
        failing.reply = failing.fail = broken
        self.patch(request_latency, "in_short", broken)
        self.patch(request_latency.ApplyTimes, "_histogram", broken)
        self.member.late.late_seconds = -1
        self.running.put(b"a", client=failing)
        self.running.propose(kinds.PUT, pb.PutRequest(key=b"b", lease=5), failing)
        last = self.running.put(b"c")
        self.running.end_turn()
        self.assertIsInstance(last.outcome, bytes)
        self.assertEqual([], self.running.failures)
        self.assertEqual(5, len(self.flushLoggedErrors(ZeroDivisionError)))
