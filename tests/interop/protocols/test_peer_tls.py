"""Unauthorized peers are rejected, the reason is logged once, and the cluster is not disturbed."""

import json
import os
import socket
import ssl
from contextlib import closing
from random import Random

from tests.certificates import Authority
from tests.interop.clusters import MEMBER_ADD, PUT, ClusterCase, Load, Members
from tests.interop.servers import read_complete_lines, wait_until
from tests.tiers import if_long
from twistedetcd.pb.rpc_pb2 import MemberAddRequest, PutRequest
from twistedetcd.peers.native.connection import HANDSHAKE_TIMEOUT_SECONDS
from twistedetcd.peers.native.frames import HELLO_BYTES_MAX, FrameKind, Hello, Lane, frame

PUTS = 10
SOCKET_SECONDS_MAX = 3 * HANDSHAKE_TIMEOUT_SECONDS
TRICKLE_SECONDS = 1.0
GARBAGE_BYTES = 40_000  # longer than any line of HTTP
SEED = 14
REJECTED = "rejected connection on peer endpoint"
Files = tuple[str, str]


class PeerCase(ClusterCase):
    """A cluster under load whose term must not change."""

    def start_under_load(self, *names: str, tls: bool = True) -> Load:
        """Start the cluster, by default with three members, and the load."""
        self.create_cluster(names or ("m1", "m2", "m3"), tls=tls)
        self.members.start()
        self.load = load = self.write()
        load.wait_for_more(PUTS, *self.members.servers)
        self.term = self.members.status("m1").raftTerm
        return load

    def assert_undisturbed(self) -> None:
        """Assert that all members serve, in the same term, and are identical."""
        self.load.wait_for_more(PUTS, *self.members.servers)
        for name in self.members.servers:
            self.assertEqual(self.term, self.members.status(name).raftTerm)
        self.stop_load_and_verify(self.load)

    def rejections(self, name: str = "m1") -> list[str]:
        """Return a member's logged reasons for rejecting peers, in order."""
        lines = [json.loads(line) for line in read_complete_lines(self.members[name].log).splitlines()]
        errors = [line["error"] for line in lines if line["msg"] == REJECTED]
        # Ignore simultaneous dials, and members that exited during a handshake.
        return [error for error in errors if not error.startswith("the connection was lost")]

    def wait_for_rejection(self, reason: str, name: str = "m1") -> None:
        """Wait until a member logs a rejection for a reason, and assert that it does so once."""
        wait_until(lambda: any(reason in error for error in self.rejections(name)), reason)
        self.assertEqual(1, sum(reason in error for error in self.rejections(name)), self.rejections(name))

    def dial(self, name: str = "m1") -> socket.socket:
        """Connect to a member's peer port."""
        dialed = socket.create_connection(("127.0.0.1", self.members.ports[name].peer), SOCKET_SECONDS_MAX)
        self.addCleanup(dialed.close)
        return dialed

    def dial_tls(self, files: Files, name: str = "m1") -> ssl.SSLSocket:
        """Connect to a member's peer port with a client certificate."""
        context = ssl.create_default_context(cafile=self.members.authority.ca_file)
        context.load_cert_chain(*files)
        return context.wrap_socket(self.dial(name), server_hostname="127.0.0.1")

    def assert_closed(self, connection: socket.socket) -> bytes:
        """Assert that the member closes a connection; return what it sent before."""
        received = b""
        try:
            while data := connection.recv(4096):
                received += data
        except TimeoutError:
            self.fail("it does not hang up")
        except OSError:
            pass  # a reset also closes it
        return received

    def hello(self, cluster: int, name: str = "m1") -> bytes:
        """The first frame of a member of some cluster."""
        to = self.members.id(name)
        return frame(FrameKind.HELLO, Hello(cluster, 0x77, to, Lane.URGENT, "3.6.0").encode())


class CertificateTests(PeerCase):
    def test_untrusted_expired_mismatched_or_revoked_peer_certificate_is_rejected(self) -> None:
        self.create_cluster(["m1", "m2"])
        authority = self.members.authority
        for name in self.members.servers:
            authority.issue(name, ["127.0.0.1", "localhost"], cn="member")
        revoked = authority.issue("revoked", cn="member")
        authority.revoke(revoked[0])
        flags = ["--peer-cert-allowed-cn=member", f"--peer-crl-file={authority.crl_file()}"]
        for server in self.members.servers.values():
            server.run(*flags)
        for name in self.members.servers:
            self.members.wait_ready(name)
        self.load = self.write()
        self.load.wait_for_more(PUTS, *self.members.servers)
        self.term = self.members.status("m1").raftTerm
        untrusted = Authority(self.mktemp(), "other").issue("stranger", cn="member")
        for files, reason in (
            (untrusted, "certificate signed by unknown authority (certificate of CN=member)"),
            (authority.issue("wrong"), "client certificate authentication failed (certificate of CN=w"),
            (authority.issue("late", cn="member", days=-1), "certificate has expired or is not yet valid"),
            (
                authority.issue("far", ["10.9.9.9"], cn="member"),
                "x509: certificate is valid for 10.9.9.9, not ",
            ),
            (revoked, "transport: certificate serial "),
        ):
            for _ in range(2):
                with self.assertRaises(OSError), self.dial_tls(files) as connection:
                    connection.sendall(self.hello(1))
                    raise OSError(self.assert_closed(connection))
            self.wait_for_rejection(reason)
        self.assertEqual(5, len(self.rejections()))
        self.assert_undisturbed()

    @if_long
    def test_member_with_a_foreign_certificate_is_excluded_until_it_is_fixed(self) -> None:
        load = self.start_under_load()
        leader = self.members.leader()
        name = next(name for name in self.members.servers if name != leader)
        load.leave(name)
        self.members.stop(name)
        other = Authority(self.mktemp(), "other")
        cert_file, key_file = other.issue("stranger", ["127.0.0.1"])
        server = self.members[name]
        server.run(f"--peer-cert-file={cert_file}", f"--peer-key-file={key_file}")
        reason = "certificate signed by unknown authority (certificate of CN=stranger)"
        self.wait_for_rejection(reason, leader)
        load.wait_for_more(PUTS)
        self.assertEqual(self.term, self.members.status(leader).raftTerm)
        self.members.kill(name)
        self.members.start(name)
        load.write_through(name)
        self.assert_undisturbed()

    def check_revoked_member_is_not_dialed(self, transport: str) -> None:
        members = self.create_cluster(flags=[f"--peer-transport={transport}"])
        members.authority.revoke(str(members.authority.directory / "m3.crt"))
        crl_file = members.authority.crl_file()
        members["m3"].run()
        for name in ("m1", "m2"):
            members[name].run(f"--peer-crl-file={crl_file}")
        for name in ("m1", "m2"):
            members.wait_ready(name)
        self.assertEqual("OK\n", members.etcdctl("put", "k", "v", endpoints=["m1"]).stdout)
        self.wait_for_rejection("remote error: tls: bad certificate", "m3")
        self.assertNotIn("ready to serve client", members["m3"].log.read_text())

    def test_revoked_member_is_not_dialed_with_the_native_protocol(self) -> None:
        self.check_revoked_member_is_not_dialed("auto")

    def test_revoked_member_is_not_dialed_with_etcd_s_protocol(self) -> None:
        self.check_revoked_member_is_not_dialed("rafthttp")

    def test_replaced_peer_certificates_are_used_without_a_restart(self) -> None:
        load = self.start_under_load()
        authority = self.members.authority
        for name in self.members.servers:
            new = authority.issue("renewed", ["127.0.0.1"], cn=f"renewed {name}")
            for path, suffix in zip(new, ("crt", "key"), strict=True):
                os.replace(path, authority.directory / f"{name}.{suffix}")
        files = authority.issue("visitor")
        for name in self.members.servers:
            with self.dial_tls(files, name) as connection:
                [[[_, common_name]]] = connection.getpeercert()["subject"]  # type: ignore[index]
                self.assertEqual(f"renewed {name}", common_name)
        # A restarted member reconnects, and is presented the new certificates.
        follower = next(name for name in self.members.servers if name != self.members.leader())
        self.members.stop(follower)
        self.members.start(follower)
        load.wait_for_more(PUTS, follower)
        self.assert_undisturbed()

    def test_members_form_a_cluster_with_peer_auto_tls(self) -> None:
        members = self.create_cluster(flags=["--peer-auto-tls"], certificates=False)
        members.start()
        for name in members.servers:
            self.assertEqual("OK\n", members.etcdctl("put", name, "1", endpoints=[name]).stdout)
        done = members.etcdctl("get", "m", "--prefix", "--keys-only")
        self.assertEqual(["m1", "m2", "m3"], done.stdout.split(), done.stderr)
        for name in members.servers:
            self.assertEqual([], self.rejections(name))
        # The certificates are not verified, but TLS is still required.
        with closing(self.dial()) as connection:
            connection.sendall(self.hello(1))
            self.assert_closed(connection)
        self.wait_for_rejection("first record does not look like a TLS handshake")


class PortTests(PeerCase):
    """Invalid input on a peer port closes its connection and does not disturb the cluster."""

    def test_tls_peer_port_closes_plaintext_and_foreign_cluster_connections(self) -> None:
        self.start_under_load("m1", "m2")
        for data, reason in (
            (b"GET /members HTTP/1.1\r\n\r\n", "first record does not look like a TLS handshake"),
            (frame(FrameKind.HELLO, b"{}"), "first record does not look like a TLS handshake"),
        ):
            with closing(self.dial()) as connection:
                connection.sendall(data)
                self.assert_closed(connection)
            self.wait_for_rejection(reason)
        good = self.members.authority.issue("visitor")
        with self.dial_tls(good) as connection:
            connection.sendall(self.hello(0xBAD))
            self.assertIn(b"cluster ID mismatch", self.assert_closed(connection))
        self.wait_for_rejection("cluster ID mismatch: the sender is in cluster bad, ")
        self.assert_undisturbed()

    @if_long
    def test_tls_peer_port_closes_a_silent_connection(self) -> None:
        self.start_under_load("m1", "m2")
        with closing(self.dial()) as silent:
            self.assert_closed(silent)
        self.wait_for_rejection("the handshake did not end in time")
        self.assert_undisturbed()

    def test_plaintext_peer_port_closes_malformed_connections(self) -> None:
        self.start_under_load("m1", "m2", tls=False)
        for data, reason in (
            (
                b"\x16\x03\x01\x02\x00\x01\x00\x01\xfc\x03\x03" + bytes(500),
                "TLS handshake on a plaintext port",
            ),
            (self.hello(0xBAD), "cluster ID mismatch: the sender is in cluster bad, "),
            (frame(FrameKind.HELLO, b"[" * 4000), "malformed peer handshake"),
            (b"\0\0\0\x02\xff\0", "unknown frame kind 255"),
            (frame(FrameKind.MESSAGE, b"x"), "expected a HELLO frame, got MESSAGE"),
            (
                b"\0\x10\0\0" + bytes(100),
                f"invalid frame length 1048576: expected 1 to {HELLO_BYTES_MAX} bytes",
            ),
        ):
            for _ in range(2):
                with closing(self.dial()) as connection:
                    connection.sendall(data)
                    self.assert_closed(connection)
            self.wait_for_rejection(reason)
        with closing(self.dial()) as connection:
            connection.sendall(b"x" + Random(SEED).randbytes(GARBAGE_BYTES))
            self.assert_closed(connection)
        self.assert_undisturbed()

    @if_long
    def test_plaintext_peer_port_closes_a_trickling_connection(self) -> None:
        self.start_under_load("m1", "m2", tls=False)
        with closing(self.dial()) as connection:
            connection.settimeout(TRICKLE_SECONDS)
            closed = False
            for number in range(int(2 * HANDSHAKE_TIMEOUT_SECONDS / TRICKLE_SECONDS)):
                connection.sendall(bytes(frame(FrameKind.HELLO, b"{" * 100)[number : number + 1]))
                try:
                    if not connection.recv(1):
                        closed = True
                except TimeoutError:
                    continue
                except OSError:
                    closed = True
                if closed:
                    break
            self.assertTrue(closed)
        self.wait_for_rejection(f"peer handshake timed out after {HANDSHAKE_TIMEOUT_SECONDS:g} s")
        self.assert_undisturbed()

    @if_long
    def test_member_of_another_cluster_is_rejected(self) -> None:
        self.start_under_load("m1", "m2", tls=False)
        other = Members(self.mktemp(), ["x"], tls=False)
        self.addCleanup(other.clean_up)
        other.start()
        request = MemberAddRequest(peerURLs=[self.members.peer_url("m1")], isLearner=True)
        other["x"].call(MEMBER_ADD, request)
        self.wait_for_rejection("cluster ID mismatch: ")
        wait_until(lambda: "cluster ID mismatch: " in other["x"].log.read_text(), "it to say so")
        other["x"].call(PUT, PutRequest(key=b"a"))
        self.assert_undisturbed()
