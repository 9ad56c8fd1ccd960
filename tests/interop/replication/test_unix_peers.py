"""Clusters whose peer URLs are Unix sockets, with and without TLS."""

import contextlib
import io
import socket
import ssl
from collections.abc import Sequence
from tempfile import TemporaryDirectory
from typing import Any

from tests.certificates import Authority
from tests.interop.clusters import PUT, ClusterCase, Members
from tests.interop.self_managing import AUTO
from tests.interop.servers import Server, wait_until
from tests.tiers import if_long
from twistedetcd.cli.utl.main import run
from twistedetcd.pb.rpc_pb2 import PutRequest

NAMES = ("m1", "m2", "m3")
FLAGS = (
    "--heartbeat-interval=30",
    "--election-timeout=300",
    "--strict-reconfig-check=false",
    "--snapshot-count=10",
    "--snapshot-catchup-entries=5",
    "--corrupt-check-time=500ms",
    "--feature-gates=InitialCorruptCheck=true",
)


class UnixMembers(Members):
    """Members whose sockets are in ``socket_directory``, or, if that is empty, named like ``m1:2380``."""

    def __init__(self, directory: str, socket_directory: str, *arguments: Any, **options: Any) -> None:
        self._socket_directory = socket_directory
        super().__init__(directory, *arguments, **options)

    def peer_url(self, name: str) -> str:
        path = f"{self._socket_directory}/{name}" if self._socket_directory else f"{name}:2380"
        return f"{self.scheme.replace('http', 'unix')}://{path}"

    def listen_peer_url(self, name: str) -> str:
        return self.peer_url(name)

    def certificate_hosts(self, name: str) -> list[str]:
        return [name]

    def make(self, name: str, *flags: str) -> Server:
        server = super().make(name, *flags)
        for other in set(NAMES) - {name}:  # Each member has its own working directory.
            (self.home / name / f"{other}:2380").symlink_to(f"../{other}/{other}:2380")
        return server


class UnixPeerTests(ClusterCase):
    """Every way in which a member reaches its peers works on a Unix socket."""

    def create(self, names: Sequence[str], *flags: str, tls: bool, is_absolute: bool, **options: Any) -> None:
        self.sockets = self.enterContext(TemporaryDirectory()) if is_absolute else ""
        self.members = UnixMembers(self.mktemp(), self.sockets, names, (*FLAGS, *flags), tls=tls, **options)
        self.addCleanup(self.members.clean_up)

    def put_keys(self, count: int) -> dict[bytes, int]:
        keys = [b"k%d" % number for number in range(count)]
        return {key: self.members.call_any(PUT, PutRequest(key=key)).header.revision for key in keys}

    def promote(self, name: str, through: str) -> None:
        line = ("member", "promote", f"{self.members.id(name):x}")
        wait_until(lambda: self.members.etcdctl(*line, endpoints=[through]).returncode == 0, "the promotion")

    def grow_to_three(self, *flags: str, **options: Any) -> None:
        """Add two learners, which need a snapshot, and promote the second through a follower."""
        self.create(["m1"], *flags, **options)
        members = self.members
        members.start()
        written = self.put_keys(30)
        for name in ("m2", "m3"):
            members.add(name, learner=True)
            members.start(name)
            self.assertIn("applying snapshot", members[name].log.read_text())
            self.promote(name, through="m1" if name == "m2" or members.leader() == "m2" else "m2")
        members.stop("m3")
        members.start("m3")
        self.assertIn("initial corruption checking passed", members["m3"].log.read_text())
        members.check(self, written)

    def test_members_join_without_tls(self) -> None:
        self.grow_to_three(tls=False, is_absolute=True)

    def test_members_join_with_tls(self) -> None:
        self.grow_to_three(tls=True, is_absolute=False)

    @if_long
    def test_members_join_with_each_protocol_and_form_of_url(self) -> None:
        for transport in ("tcp", "rafthttp"):
            for tls in (False, True):
                for is_absolute in (False, True):
                    self.grow_to_three(f"--peer-transport={transport}", tls=tls, is_absolute=is_absolute)
                    for name in NAMES:
                        self.members.stop(name)

    @if_long
    def test_members_join_with_generated_certificates(self) -> None:
        self.grow_to_three("--peer-auto-tls", tls=True, is_absolute=True, certificates=False)

    @if_long
    def test_self_managing_cluster_forms_and_replaces_a_wiped_member(self) -> None:
        self.create(NAMES, AUTO, tls=True, is_absolute=True)
        self.members.start()
        written = self.put_keys(30)
        self.members.kill("m2")
        self.members.wipe("m2")
        self.members.start("m2")
        self.members.check(self, written)

    @if_long
    def test_three_members_are_restored_from_a_snapshot(self) -> None:
        self.create(NAMES, tls=True, is_absolute=False)
        members = self.members
        members.start()
        written = self.put_keys(5)
        members.check(self, written)
        snapshot = str(members.home / "snapshot.db")
        self.assertEqual(0, members.etcdctl("snapshot", "save", snapshot, endpoints=["m1"]).returncode)
        for name in NAMES:
            members.stop(name)
            members.wipe(name)
            line = ["snapshot", "restore", snapshot, f"--name={name}", members.initial_cluster_flag]
            line += [f"--data-dir={members.home / name / 'data'}"]
            line += [f"--initial-advertise-peer-urls={members.peer_url(name)}"]
            line += ["--bump-revision=0"]  # `check` expects a key for each revision.
            with contextlib.redirect_stderr(io.StringIO()) as errors:
                self.assertEqual(0, run(line), errors.getvalue())
        members.start()
        members.check(self, written)

    def test_certificates_are_verified_in_both_directions(self) -> None:
        self.create(["m1"], tls=True, is_absolute=True)
        members = self.members
        members.start()
        context = ssl.create_default_context(cafile=members.authority.ca_file)
        context.load_cert_chain(*Authority(self.mktemp(), "other").issue("m2", ["m2"]))
        with socket.socket(socket.AF_UNIX) as plain:
            plain.settimeout(60)
            plain.connect(f"{self.sockets}/m1")
            with context.wrap_socket(plain, server_hostname="m1") as secure:
                self.assertRaises(ssl.SSLError, secure.recv, 1)
        joining = members.add("m2", learner=True)
        members.authority.issue("m1", ["localhost", "127.0.0.1"])
        status, log = self.wait_for_exit(joining)
        self.assertEqual(1, status)
        self.assertIn("certificate is valid for localhost, not m1", log)
