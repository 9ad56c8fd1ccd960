"""Members whose peer URLs lead through nginx, with the settings of docs/internals/peer-protocols.md."""

import re
import shlex
import socket
import subprocess
from pathlib import Path

from tests.interop.clusters import PUT, RANGE, ClusterCase
from tests.interop.containers import require
from tests.interop.deployment.test_load_balancers import ARGUMENTS, NGINX_CONF
from tests.interop.mixed_cluster import MixedMembers, eventually
from tests.interop.procedures import DOCS
from tests.interop.servers import ENVIRONMENT, Server, free_ports, reference_etcd, script, wait_until
from tests.tiers import if_long
from twistedetcd.pb import rpc_pb2 as pb

FLAG = "--peer-transport=rafthttp"
NGINX_BODY_BYTES_MAX = 1 << 20
"""The default, which the settings must lift."""


@if_long
class ProxiedPeerTests(ClusterCase):
    def create_behind_nginx(self, *arguments, **options):
        require("nginx")
        members = self.members = MixedMembers(
            self.mktemp(), *arguments, tls=False, proxied=lambda name, port: free_ports(1)[0], **options
        )
        self.addCleanup(members.clean_up)
        settings = (DOCS / "examples" / "nginx-peer.conf").read_text()
        home = Path(self.mktemp()).absolute()
        home.mkdir()
        (home / "nginx.conf").write_text(NGINX_CONF)
        (home / "etcd.conf").write_text(
            "".join(
                settings.replace("10.0.0.9:2380", f"127.0.0.1:{ports.advertised}").replace(
                    "10.0.0.1:2380", f"127.0.0.1:{ports.peer}"
                )
                for ports in members.ports.values()
            )
        )
        [port, *_] = [ports.advertised for ports in members.ports.values()]
        proxy = Server(home, ["nginx", *ARGUMENTS["nginx"]], port, use_exec=True)
        proxy.environment = {"PATH": ENVIRONMENT["PATH"]}
        self.addCleanup(proxy.clean_up)
        proxy.run()

        def is_listening():
            with socket.socket() as probe:
                return probe.connect_ex(("127.0.0.1", port)) == 0

        wait_until(is_listening, "nginx", proxy.log)
        return members

    def test_cluster_with_the_flag_fails_over_renews_leases_and_sends_a_snapshot(self):
        members = self.create_behind_nginx(
            flags=(FLAG, "--snapshot-count=10", "--snapshot-catchup-entries=5")
        )
        members.start()
        load = self.write()
        load.wait_for_more(10, *members.live)
        old = members.leader()
        lease = members.root(old, pb.LeaseGrantRequest(TTL=600)).ID
        load.leave(old)
        members.kill(old)
        load.wait_for_more(50, *members.live)
        load.stop()
        for name in members.live:
            self.assertEqual(600, members.root(name, pb.LeaseKeepAliveRequest(ID=lease)).TTL)
            key, value = name.encode(), bytes(NGINX_BODY_BYTES_MAX)
            put = members[name].call(PUT, pb.PutRequest(key=key, value=value))
            load.acknowledged[key] = put.header.revision
        members.start(old)
        self.assertIn("sending database snapshot", members[members.leader()].log.read_text())
        self.stop_load_and_verify(load)
        members.assert_running()

    def swap(self, name, *flags):
        server = self.members[name]
        server.stop()
        server.replace_in_flags(reference_etcd(), script("twistedetcd"))
        server.start(*flags)

    def check_cluster(self, name):
        """Run the command of the migration guide, and return its status and output."""
        [command] = re.findall(r"\$ twistedetcdctl (.* check cluster)", (DOCS / "migrating.md").read_text())
        arguments = shlex.split(command.replace("10.0.0.1:2379", self.members[name].endpoint))
        done = subprocess.run(
            [script("twistedetcdctl"), *arguments], capture_output=True, text=True, env=ENVIRONMENT
        )
        return done.returncode, done.stdout

    def test_check_before_the_last_swap_names_the_flag_with_which_the_migration_succeeds(self):
        members = self.create_behind_nginx(("go1", "go2", "go3"))
        members.start()
        members.lead("go3")
        members["go3"].call(PUT, pb.PutRequest(key=b"k"))
        self.swap("go1")
        self.swap("go2")
        members.lead("go3")
        wait_until(
            lambda: FLAG in self.check_cluster("go1")[1], "the warning", seconds_max=60, poll_seconds=5
        )
        status, output = self.check_cluster("go3")
        self.assertEqual(1, status)
        self.assertIn("peer_proxy", output)
        for name in ("go1", "go2"):
            self.swap(name, FLAG)
        eventually(lambda: not re.search("silent|peer_proxy", self.check_cluster("go1")[1]), "a clean check")
        self.swap("go3", FLAG)
        for name in members.live:
            self.assertEqual(1, members[name].call(RANGE, pb.RangeRequest(key=b"k")).count)
        members.assert_running()
