"""Clusters with backend, WAL and applier plugins."""

from signal import SIGKILL

import grpc  # type: ignore[import-untyped]

from tests.examples import PARTS
from tests.interop.clusters import FAST_ELECTIONS, PUT, QUICK_CHANGES, ClusterCase
from tests.interop.servers import ENVIRONMENT, script, wait_until
from tests.tiers import if_long
from twistedetcd.backends.berkeleydb import db
from twistedetcd.pb.rpc_pb2 import PutRequest

WITH_PLUGINS = {**ENVIRONMENT, "PLUGIN_PACKAGES": PARTS}
STORAGE_FLAGS = {
    "m1": ("--backend=lmdb",),
    "m2": ("--backend=berkeleydb" if db else "--backend=lmdb",),
    "m3": ("--backend=sqlite", "--wal=sqlite"),
    "m4": ("--backend=memory",),
}
APPLIER_FLAG = "--applier=value-limit:bytes=1000"


class PluginTests(ClusterCase):
    def run_with(self, name: str, *flags: str) -> None:
        """Start a member with further flags, until it serves."""
        self.members[name].run(*flags)
        self.members.wait_ready(name)

    def test_members_with_different_backends_stay_identical_across_kills_and_joins(self) -> None:
        members = self.create_cluster(
            flags=(*FAST_ELECTIONS, "--snapshot-count=100", "--snapshot-catchup-entries=10", *QUICK_CHANGES)
        )
        for name in members.servers:
            members[name].environment = WITH_PLUGINS
            members[name].run(*STORAGE_FLAGS[name])
        for name in members.servers:
            members.wait_ready(name)
        load = self.write()
        load.wait_for_more(50)
        for name in ("m1", "m2", "m3"):
            members[name].stop(SIGKILL)
            load.wait_for_more(50)
            self.run_with(name, *STORAGE_FLAGS[name])
        members.add("m4").environment = WITH_PLUGINS
        self.run_with("m4", *STORAGE_FLAGS["m4"])
        wait_until(lambda: "applied snapshot" in members["m4"].log.read_text(), "a store", members["m4"].log)
        load.wait_for_more(50)
        self.stop_load_and_verify(load)

    @if_long
    def test_applier_plugin_activates_once_all_members_have_it_and_is_then_required(self) -> None:
        program = ("env", f"PYTHONPATH={PARTS}", script("twistedetcd"))
        members = self.create_cluster(flags=FAST_ELECTIONS, program=program)
        members.start()
        large_put = PutRequest(key=b"k", value=bytes(1001))
        for name in members.servers:
            members[members.leader()].call(PUT, large_put)
            members.stop(name)
            self.run_with(name, APPLIER_FLAG)

        def refused() -> bool:
            try:
                members["m1"].call(PUT, large_put)
            except grpc.RpcError as error:
                return error.details() == "twistedetcd-parts: the value is too long"
            return False

        wait_until(refused, "the link to begin", members["m1"].log)
        for server in members.servers.values():
            error = self.assertRaises(grpc.RpcError, server.call, PUT, large_put)
            self.assertEqual("twistedetcd-parts: the value is too long", error.details())
        self.assertEqual(1, len(set(members.hashes().values())))
        members.stop("m2")
        self.run_with("m2")  # the applier stays active without the flag
        self.assertRaises(grpc.RpcError, members["m2"].call, PUT, large_put)
        members.stop("m2")
        members["m2"]._command[:3] = [script("twistedetcd")]
        status, log = self.wait_for_exit(members["m2"])
        self.assertEqual(1, status)
        self.assertIn("unknown applier 'value-limit'", log)
