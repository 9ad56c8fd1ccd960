"""A member applies whatever Go etcd can log, or stops with a message where it cannot follow."""

from base64 import b64encode

import bcrypt

from tests.api.calls import APICase
from tests.server.harness import MEMBER
from tests.tiers import extended
from twistedetcd.apply import request as kinds
from twistedetcd.apply.etcd_entries import NO_OP_REQUEST_KINDS
from twistedetcd.cluster.roster import MemberRegistry
from twistedetcd.errors import NameTooLongError
from twistedetcd.pb import rpc_pb2 as pb
from twistedetcd.pb.etcdserver_pb2 import Request
from twistedetcd.pb.raft_internal_pb2 import InternalRaftRequest
from twistedetcd.raft.types import Entry
from twistedetcd.server.consensus.proposal_check import validate_forwarded_proposal
from twistedetcd.util.varint import varint

ETCD_ID = 0x694D << 48 | (1_798_000_000_000 % 2**40) << 8
LONG_NAME = "n" * 501


def etcd_entry(**request):
    return InternalRaftRequest(header={"ID": ETCD_ID}, **request).SerializeToString()


def nested(depth):
    raw = b"\x12\x05\x12\x03\n\x01k"
    for tag in (b"\x22", b"\x12") * depth:
        raw = tag + varint(len(raw)) + raw
    return raw


class EtcdEntryTests(APICase):
    def commit(self, data):
        """Commit an entry as if another member had proposed it; return why the member stopped, if it did."""
        self.running.raft.propose([data])
        self.running.node.flush()
        return "".join(failure.getErrorMessage() for failure in self.running.failures)

    def assert_applied(self, data):
        """Check that a leader appends the bytes unchanged and applies them."""
        self.assertEqual(Entry(0, 0, data), validate_forwarded_proposal(Entry(0, 0, data), MemberRegistry()))
        index = self.member.applied_index
        self.assertEqual(("", index + 1), (self.commit(data), self.member.applied_index))

    def enable_authentication(self):
        self.assert_applied(etcd_entry(auth_user_add={"name": "root", "password": "plain"}))
        self.assert_applied(etcd_entry(auth_user_grant_role={"user": "root", "role": "root"}))
        self.assert_applied(etcd_entry(auth_enable={}))

    def test_read_requests_and_v2_key_requests_in_the_raft_log_change_nothing(self):
        """This holds even for a name that is not valid UTF-8."""
        for kind in NO_OP_REQUEST_KINDS:
            self.assert_applied(etcd_entry(**{kind: {}}))
        self.assert_applied(etcd_entry(auth_user_get={"name": "??"}).replace(b"??", b"\xff\xff"))
        for method in ("PUT", "POST", "DELETE", "QGET", "SYNC"):
            self.assert_applied(Request(ID=ETCD_ID, Method=method, Path="/1/key", Val="").SerializeToString())
        self.assertEqual((1, 1), (self.member.store.revision, self.member.auth.revision))

    def test_put_encoded_by_etcd_is_logged_unchanged_and_applied(self):
        """Its header comes last. Keeping the bytes keeps the request ID that the sender waits for."""
        self.assert_applied(etcd_entry(put={"key": b"k"}))
        self.assertEqual(2, self.member.store.revision)

    def test_v2_requests_set_member_attributes_and_cluster_version(self):
        """etcd 3.5 publishes attributes and the cluster version by v2 requests, bare or wrapped."""
        for name, encode in (("3.5.0", Request.SerializeToString), ("3.6.0", lambda one: etcd_entry(v2=one))):
            value = f'{{"name":"{name}","clientURLs":["http://a:1"]}}'
            self.assert_applied(
                encode(Request(ID=ETCD_ID, Method="PUT", Path="/0/members/7/attributes", Val=value))
            )
            self.assert_applied(encode(Request(ID=ETCD_ID, Method="PUT", Path="/0/version", Val=name)))
            member, version = self.member.cluster.member(MEMBER.id), self.member.cluster.version
            self.assertEqual((name, ("http://a:1",), name), (member.name, member.client_urls, version))

    @extended
    def test_password_hash_is_identical_on_every_member(self):
        """A base64 hash is also decoded as Go decodes it."""
        hashes = set()
        for _ in range(2):
            self.setUp()
            self.assert_applied(etcd_entry(auth_user_add={"name": "u", "password": "plain"}))
            hashes.add(self.member.auth.user("u").password)
        [hashed] = hashes
        self.assertTrue(bcrypt.checkpw(b"plain", hashed))
        for text in (b64encode(b"abc").decode() + "\n", b64encode(b"xyz").decode() + "="):
            self.assert_applied(etcd_entry(auth_user_change_password={"name": "u", "hashedPassword": text}))
            self.assertEqual(b"abc", self.member.auth.user("u").password)

    @extended
    def test_simple_token_suffix_is_the_raft_index_just_before_its_authenticate_entry(self):
        """The old form of the suffix is accepted too, and a JWT login creates no session."""
        self.methods = self.running.assembly.methods
        self.enable_authentication()
        self.assert_applied(etcd_entry(authenticate={"name": "root"}))
        self.assertEqual({}, self.member.auth.sessions.user_by_token)
        login = pb.AuthenticateRequest(name="root", password="plain")
        token = self.call("/etcdserverpb.Auth/Authenticate", login, pb.AuthenticateResponse).token
        prefix, index = token.split(".")
        self.assertEqual(self.member.applied_index - 1, int(index))
        for offset in (-1, 0, 1, 2):
            header = b"token", f"{prefix}.{int(index) + offset}".encode()
            call = self.begin("/etcdserverpb.KV/Range", pb.RangeRequest(key=b"k"), header)
            self.running.end_turn()
            self.assertEqual(offset in (0, 1), call.replied is not None, offset)

    def test_overlong_or_non_utf8_name_or_too_deep_txn_is_rejected_before_proposal(self):
        index = self.member.applied_index
        user = pb.AuthUserAddRequest(name=LONG_NAME, options={"no_password": True})
        for method, request, expected in (
            ("Auth/RoleAdd", pb.AuthRoleAddRequest(name=LONG_NAME), NameTooLongError.message),
            ("Auth/UserAdd", user, NameTooLongError.message),
            ("Auth/RoleAdd", b"\n\x01\xff", "valid UTF-8"),
            ("KV/Txn", nested(50), "at most 49 levels"),
        ):
            self.assertIn(expected, self.refused(f"/etcdserverpb.{method}", request)[1])
        self.assertEqual(index, self.member.applied_index)
        self.assert_applied(etcd_entry() + b"\x32" + varint(len(nested(49))) + nested(49))

    def test_committed_entry_with_an_invalid_role_name_or_too_deep_txn_stops_the_member(self):
        """A leader drops such a proposal from etcd, so only an etcd leader can commit one."""
        for data, expected in (
            (etcd_entry(auth_role_add={"name": LONG_NAME}), "delete that user or role"),
            (etcd_entry(auth_role_add={"name": "??"}).replace(b"??", b"\xff\xff"), "valid UTF-8"),
            (b"\x32" + varint(len(nested(60))) + nested(60) + etcd_entry(), "nested at most"),
        ):
            self.setUp()
            self.assertIsNone(validate_forwarded_proposal(Entry(0, 0, data), MemberRegistry()))
            self.assertIn(expected, self.commit(data))

    def test_overlong_role_name_in_a_raft_entry_of_release_0_1_0_creates_no_role(self):
        raw = pb.AuthRoleAddRequest(name=LONG_NAME).SerializeToString()
        self.assert_applied(kinds.RequestEncoder(7 << 48).encode(kinds.AUTH_ROLE_ADD, raw))
        self.assertEqual([], self.member.auth.roles())

    def test_snapshot_has_auth_revision_before_any_auth_change(self):
        taken = self.member.create_db_snapshot()
        self.running.pump(0.3)
        _, image = self.successResultOf(taken)
        self.addCleanup(image.close)
        self.assertIn(b"authRevision" + (1).to_bytes(8, "big"), b"".join(image.chunks()))
