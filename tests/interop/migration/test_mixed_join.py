"""A member joins a cluster of etcd over mutual TLS, and serves etcd's routes on its peer port."""

import json
import ssl
from contextlib import closing
from http.client import HTTPException, HTTPSConnection
from pathlib import Path

from tests.certificates import Authority
from tests.interop.clusters import ClusterCase
from tests.interop.servers import reference_etcd, script, wait_until
from twistedetcd.pb.rpc_pb2 import AuthenticateRequest, MoveLeaderRequest

ROUTES = [
    ("GET", "/raft/probing", 200),
    ("GET", "/raft/stream/message/1", 412),
    ("POST", "/raft", 412),
    ("POST", "/raft/snapshot", 412),
    ("POST", "/raft/rpc/version", 412),
    ("POST", "/leases", 404),
    ("POST", "/leases/internal", 404),
    ("GET", "/members/hashkv", 400),
    ("POST", "/members/promote/1", 404),
]
"""Each route, and its status for an empty request."""


class JoinTests(ClusterCase):
    def ctl(self, name, *arguments):
        done = self.members.etcdctl(*arguments, endpoints=[name])
        return done.stdout + done.stderr

    def check_forwarding(self, follower):
        """The follower gets the leader's responses and errors for leases and promotions."""
        lease = self.ctl(follower, "lease", "grant", "600").split()[1]
        self.assertIn("TTL(600)", self.ctl(follower, "lease", "keep-alive", "--once", lease))
        self.assertIn("granted with TTL(600s)", self.ctl(follower, "lease", "timetolive", lease))
        self.assertIn("lease not found", self.ctl(follower, "lease", "keep-alive", "--once", "1"))
        self.assertIn("already expired", self.ctl(follower, "lease", "timetolive", "1"))
        self.assertIn("member not found", self.ctl(follower, "member", "promote", "1"))
        voter = f"{self.members.id(follower):x}"
        self.assertIn("can only promote a learner member\n", self.ctl(follower, "member", "promote", voter))

    def test_learner_joins_an_etcd_cluster_and_can_follow_and_lead(self):
        members = self.create_cluster(["go"], program=[reference_etcd()])
        members.start()
        load = self.write()
        load.wait_for_more(20)
        members._program = [script("twistedetcd")]
        members.add("ours", learner=True)
        members.start("ours")
        ours = members.id("ours")
        wait_until(lambda: "promoted in" in self.ctl("go", "member", "promote", f"{ours:x}"), "the promotion")
        load.write_through("ours")
        load.wait_for_more(20, "go", "ours")
        self.check_forwarding("ours")
        members["go"].call("/etcdserverpb.Maintenance/MoveLeader", MoveLeaderRequest(targetID=ours))
        self.assertEqual("ours", members.leader())
        self.check_forwarding("go")
        load.wait_for_more(20, "go", "ours")
        self.stop_load_and_verify(load)


class RouteTests(ClusterCase):
    def start(self, *flags):
        self.create_cluster(["m1"], flags=["--peer-cert-allowed-cn=m1", "--bcrypt-cost=4", *flags]).start()
        self.files = self.members.authority.issue("good", cn="m1")

    def request(self, method, path, body=None, headers=None):
        context = ssl.create_default_context(cafile=self.members.authority.ca_file)
        if self.files:
            context.load_cert_chain(*self.files)
        port = self.members.ports["m1"].peer
        with closing(HTTPSConnection("127.0.0.1", port, timeout=30, context=context)) as connection:
            connection.request(method, path, body, headers or {})
            response = connection.getresponse()
            return response.status, response.read()

    def check_certificates(self, transport):
        self.start(f"--peer-transport={transport}")
        for method, path, status in ROUTES:
            self.assertEqual(status, self.request(method, path)[0], path)
        issue = self.members.authority.issue
        for files in (
            None,
            Authority(self.mktemp(), "other").issue("m1"),
            issue("another name"),
            issue("expired", cn="m1", days=-1),
            issue("another address", ["10.9.9.9"], cn="m1"),
        ):
            self.files = files
            for method, path, _ in ROUTES:
                with self.assertRaises((OSError, HTTPException)):
                    self.request(method, path)

    def test_no_peer_route_responds_without_a_valid_certificate(self):
        self.check_certificates("auto")

    def test_rafthttp_only_transport_also_requires_a_valid_certificate(self):
        self.check_certificates("rafthttp")

    def test_tcp_only_transport_serves_no_http_routes(self):
        self.start("--peer-transport=tcp")
        for method, path, _ in ROUTES:
            self.assertEqual((404, b"404 page not found\n"), self.request(method, path))

    def test_peer_routes_return_etcds_bodies_and_error_statuses(self):
        self.start()
        found = json.loads(self.request("GET", "/members/hashkv", "{}")[1])
        expected = self.members.hashes()["m1"]
        self.assertEqual(expected, (found["header"]["revision"], found["compact_revision"], found["hash"]))
        for body in ("[]", "[" * 50_000, *(f'{{"revision":{one}}}' for one in (9, 1.5, '"x"', 1 << 63))):
            self.assertEqual(400, self.request("GET", "/members/hashkv", body)[0], body[:30])
        self.assertEqual(412, self.request("GET", "/members/hashkv", "{}", {"X-Etcd-Cluster-ID": "bad"})[0])
        for path in ("/leases", "/leases/internal"):
            self.assertEqual(400, self.request("POST", path, b"\xff")[0])
            self.assertEqual(405, self.request("GET", path)[0])
        for number in ("", "x", -1, 1 << 64):
            self.assertEqual(404, self.request("POST", f"/members/promote/{number}")[0])

    def test_forwarded_promotion_refuses_a_jwt_from_before_its_user_was_created_again(self):
        secret = Path(self.mktemp()).absolute()
        secret.write_text("s" * 32)
        self.start(f"--auth-token=jwt,sign-method=HS256,priv-key={secret}", "--bcrypt-cost=4")
        path = f"/members/promote/{self.members.id('m1')}"
        for command in ("user add root:pw", "user add ann:pw", "user grant-role ann root", "auth enable"):
            self.assertEqual(0, self.members.etcdctl(*command.split()).returncode)
        login = AuthenticateRequest(name="ann", password="pw")
        headers = {"Authorization": self.members.call_any("/etcdserverpb.Auth/Authenticate", login).token}
        self.assertIn(b"can only promote a learner", self.request("POST", path, headers=headers)[1])
        for command in ("user delete ann", "user add ann:new", "user grant-role ann root"):
            self.assertEqual(0, self.members.etcdctl("--user=root:pw", *command.split()).returncode)
        self.assertIn(b"invalid auth token", self.request("POST", path, headers=headers)[1])

    def test_forwarded_promotion_needs_a_root_token(self):
        self.start()
        path = f"/members/promote/{self.members.id('m1')}"
        for command in ("user add root:pw", "user add app:pw", "auth enable"):
            self.assertEqual(0, self.members.etcdctl(*command.split()).returncode)
        logins = [AuthenticateRequest(name=name, password="pw") for name in ("root", "app")]
        root, app = (self.members.call_any("/etcdserverpb.Auth/Authenticate", one).token for one in logins)
        for token, text in (
            ("", b"user name is empty"),
            ("\xff.1", b"invalid auth token"),
            (app, b"permission denied"),
            (root, b"membership: can only promote a learner member"),
        ):
            self.assertIn(text, self.request("POST", path, headers={"Authorization": token})[1])
