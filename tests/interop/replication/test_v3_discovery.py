"""Initial members find each other through a discovery service: Go etcd or twistedetcd."""

from pathlib import Path
from signal import SIGTERM

from twisted.trial.unittest import SynchronousTestCase

from tests.certificates import Authority
from tests.interop.clusters import MEMBER_LIST, PUT
from tests.interop.servers import (
    Server,
    free_ports,
    our_server,
    reference_server,
    reference_tool,
    run,
    script,
    wait_until,
)
from tests.tiers import if_long
from twistedetcd.pb.rpc_pb2 import MemberListRequest, PutRequest

SIZE = "/_etcd/registry/blue/_config/size"


class DiscoveryTests(SynchronousTestCase):
    """The discovery service expects three members."""

    def initial_member(self, name: str, *flags: str) -> Server:
        """Return an initial member that is not started yet."""
        home = Path(self.mktemp()).absolute()
        home.mkdir(parents=True)
        client, peer = free_ports(2)
        command = [
            script("twistedetcd"),
            f"--name={name}",
            f"--data-dir={home / 'data'}",
            f"--listen-client-urls=http://127.0.0.1:{client}",
            f"--advertise-client-urls=http://127.0.0.1:{client}",
            f"--listen-peer-urls=http://127.0.0.1:{peer}",
            f"--initial-advertise-peer-urls=http://127.0.0.1:{peer}",
            "--discovery-token=blue",
            *flags,
        ]
        server = Server(home, command, client)
        self.addCleanup(server.clean_up)
        return server

    def assert_bootstraps(self, registry: Server, *flags: str) -> None:
        """Assert that three members bootstrap, one after a restart, and that a fourth is rejected."""
        flags = (f"--discovery-endpoints={registry.endpoint}", *flags)
        one, two, three, four = (self.initial_member(name, *flags) for name in ("m1", "m2", "m3", "m4"))
        one.run()
        wait_until(lambda: b"waiting for peers" in one.log.read_bytes(), "it to register", one.log)
        self.assertEqual(-SIGTERM, one.stop())
        for initial_member in (one, two):
            initial_member.run()
        three.start()
        members = three.call(MEMBER_LIST, MemberListRequest()).members
        self.assertEqual({"m1", "m2", "m3"}, {member.name for member in members})
        process = four.run()
        self.assertEqual(1, process.wait(30.0))
        self.assertIn("discovery: cluster is full", four.log.read_text())
        registry.stop()
        three.stop()
        three.start()
        three.call(PUT, PutRequest(key=b"a"))

    @if_long
    def test_cluster_bootstraps_through_a_twistedetcd_discovery_service(self) -> None:
        """A restart afterwards does not need the service."""
        registry = our_server(self.mktemp())
        self.addCleanup(registry.clean_up)
        registry.start()
        registry.call(PUT, PutRequest(key=SIZE.encode(), value=b"3"))
        self.assert_bootstraps(registry)

    def test_cluster_bootstraps_through_etcd_with_mutual_tls_and_a_password(self) -> None:
        registry = reference_server(self.mktemp(), "https")
        self.addCleanup(registry.clean_up)
        authority = Authority(self.mktemp())
        cert_file, key_file = authority.issue("registry", ["127.0.0.1"], cn="")
        client_auth_flags = ["--client-cert-auth", f"--trusted-ca-file={authority.ca_file}"]
        registry.start(f"--cert-file={cert_file}", f"--key-file={key_file}", *client_auth_flags)
        files = {"cacert": authority.ca_file, "cert": cert_file, "key": key_file}
        etcdctl = [reference_tool("etcdctl"), f"--endpoints=https://{registry.endpoint}"]
        etcdctl += [f"--{name}={path}" for name, path in files.items()]
        run(*etcdctl, "put", SIZE, "3")
        run(*etcdctl, "user", "add", "root:secret")
        run(*etcdctl, "user", "grant-role", "root", "root")
        run(*etcdctl, "auth", "enable")
        flags = [f"--discovery-{name}={path}" for name, path in files.items()]
        self.assert_bootstraps(registry, "--discovery-user=root:secret", *flags)
