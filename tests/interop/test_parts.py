"""Members with other parts than the usual ones: engines, logs and applier links, in one cluster."""

from __future__ import annotations

from signal import SIGKILL

import grpc  # type: ignore[import-untyped]

from tests.examples import PARTS
from tests.interop.clusters import PUT, QUICK, ClusterCase
from tests.interop.servers import script, wait_until
from twistedetcd.backends.berkeleydb import db
from twistedetcd.pb.rpc_pb2 import PutRequest

WITH_PARTS = ("env", f"PYTHONPATH={PARTS}", script("twistedetcd"))
ENGINES = {
    "m1": ("--backend=lmdb",),
    "m2": ("--backend=berkeleydb" if db else "--backend=lmdb",),
    "m3": ("--backend=sqlite", "--wal=sqlite"),
    "m4": ("--backend=memory",),
}
LINK = "--applier=value-limit:bytes=1000"


class PartsTests(ClusterCase):
    """Whatever its parts, a member keeps what was acknowledged."""

    def run_with(self, name: str, *flags: str) -> None:
        """Start a member with further flags, until it serves."""
        self.members[name].run(*flags)
        self.members.wait_ready(name)

    def test_engines(self) -> None:
        """Members with different engines have the same in the end, killed meanwhile or new."""
        members = self.found(
            flags=(*QUICK, "--snapshot-count=100", "--snapshot-catchup-entries=10"), program=WITH_PARTS
        )
        for name in members.servers:
            members[name].run(*ENGINES[name])
        for name in members.servers:
            members.wait_ready(name)
        load = self.write()
        load.wait_for_more(50)
        for name in ("m1", "m2", "m3"):
            members[name].stop(SIGKILL)
            load.wait_for_more(50)
            self.run_with(name, *ENGINES[name])
        members.wait_steady()
        members.add("m4")
        self.run_with("m4", *ENGINES["m4"])
        wait_until(lambda: "applied snapshot" in members["m4"].log.read_text(), "a store", members["m4"].log)
        load.wait_for_more(50)
        self.settle(load)

    def test_link(self) -> None:
        """A link that refuses requests begins once all members were started with it, and then binds all."""
        members = self.found(flags=QUICK, program=WITH_PARTS)
        members.start()
        long = PutRequest(key=b"k", value=bytes(1001))
        for name in members.servers:
            members[members.leader()].call(PUT, long)
            members.stop(name)
            self.run_with(name, LINK)

        def refused() -> bool:
            try:
                members["m1"].call(PUT, long)
            except grpc.RpcError as error:
                return error.details() == "twistedetcd-parts: the value is too long"
            return False

        wait_until(refused, "the link to begin", members["m1"].log)
        for server in members.servers.values():
            error = self.assertRaises(grpc.RpcError, server.call, PUT, long)
            self.assertEqual("twistedetcd-parts: the value is too long", error.details())
        self.assertEqual(1, len(set(members.hashes().values())))
        members.stop("m2")
        self.run_with("m2")  # it must have the link, whether it was told so or not
        self.assertRaises(grpc.RpcError, members["m2"].call, PUT, long)
        members.stop("m2")
        members["m2"]._command[:3] = [script("twistedetcd")]
        status, log = self.end_of(members["m2"])
        self.assertEqual(1, status)
        self.assertIn("unknown applier 'value-limit'", log)
