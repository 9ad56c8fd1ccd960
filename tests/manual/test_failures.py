"""Clients get the errors that docs/guarantees.md lists for each failure."""

import re
from typing import Any

from twisted.trial.unittest import SynchronousTestCase

from tests.manual import DOCS
from tests.tiers import extended
from twistedetcd.client.client import EtcdClient
from twistedetcd.errors import EtcdError
from twistedetcd.pb.rpc_pb2 import CORRUPT, AlarmRequest
from twistedetcd.raft.types import MessageType
from twistedetcd.testing.cluster import SimulatedCluster


def table() -> dict[tuple[str, str], tuple[str, str]]:
    """Return the documented error class and code, by failure and kind of call."""
    found = {}
    failure = ""
    _, section = (DOCS / "guarantees.md").read_text().split("## Errors during failures\n")
    for line in section.partition("\n## ")[0].splitlines():
        if line.startswith("| "):
            first, calls, kind, code = re.findall(r"(?<=\| )[^|]*(?= \|)|(?<=\| )(?=\|)", line)
            failure = first or failure
            found[failure, calls] = kind.strip("`"), code.strip("`")
    return found


class FailureTests(SynchronousTestCase):
    def start_cluster(self, members: int, *flags: str) -> EtcdClient:
        """Start a cluster with a key, and return a client that is connected."""
        self.cluster = SimulatedCluster(members, flags)
        self.addCleanup(self.cluster.close)
        client = self.cluster.client()
        self.cluster.result(client.put(b"a", b"1"))
        return client

    def check(self, failure: str, calls: str, deferred: Any) -> None:
        """Assert that a call fails as documented, or succeeds if no error is listed."""
        kind, code = table()[failure, calls]
        if not code:
            self.cluster.result(deferred)
            return
        error = self.assertRaises(EtcdError, self.cluster.result, deferred)
        self.assertEqual(code, error.code.name, error)
        self.assertIn(kind, [one.__name__ for one in type(error).__mro__], error)

    def test_single_member_crash_restart_and_freeze_give_the_documented_errors(self) -> None:
        client = self.start_cluster(1)
        waiting = client.put(b"a", b"2")
        self.cluster.crash("m1")
        self.check("Member crashes", "In flight", waiting)
        self.check("All members down", "All", client.put(b"a", b"3"))
        waiting = client.put(b"a", b"4")
        self.cluster.start("m1")
        self.check("Member restarts", "All", waiting)
        self.cluster.pause("m1")
        self.check("Machine frozen", "In flight", client.put(b"a", b"5"))
        self.cluster.heal()

    @extended
    def test_leader_crash_fails_forwarded_writes_with_the_documented_error(self) -> None:
        self.start_cluster(3)
        clients = [self.cluster.client() for _ in range(8)]
        for number, client in enumerate(clients):
            for _ in range(number + 1):  # calls go round robin, so this spreads the puts over the members
                self.cluster.result(client.get(b"a"))
        forwarded = self.cluster.world.network.hold(
            lambda packet: packet.message is not None and packet.message.type is MessageType.PROP
        )
        waiting = [client.put(b"a", b"2") for client in clients]
        self.cluster.advance(0.05)
        self.cluster.crash(self.cluster.leader)
        forwarded.end()
        self.cluster.advance(10.0)
        failed = [self.failureResultOf(one).value for one in waiting if not self.written(one)]
        kind, code = table()["Leader crashes", "Forwarded writes"]
        self.assertIn((kind, code), [(type(error).__name__, error.code.name) for error in failed])
        self.check("Leader crashes", "Others", clients[0].put(b"a", b"3"))

    def written(self, put: Any) -> bool:
        """Return whether a put succeeded."""
        return isinstance(put.result, int)

    @extended
    def test_quorum_loss_gives_the_documented_errors_but_allows_serializable_reads(self) -> None:
        client = self.start_cluster(3)
        leader = self.cluster.leader
        for name in self.cluster.names:
            if name != leader:
                self.cluster.crash(name)
        self.check("Quorum lost", "Writes sent before the member notices the loss", client.put(b"a", b"2"))
        self.cluster.advance(10.0)
        self.check("Quorum lost", "Writes sent after that", client.put(b"a", b"3"))
        self.check("Quorum lost", "Reads", client.get(b"a"))
        self.check("Quorum lost", "Serializable reads", client.get(b"a", serializable=True))

    def test_compaction_expiry_quota_and_corruption_give_the_documented_errors(self) -> None:
        client = self.start_cluster(1, "--quota-backend-bytes=100000")
        last = self.cluster.result(client.put(b"a", b"2"))
        self.cluster.result(client.compact(last))
        earlier = client.get(b"a", revision=last - 1)
        self.check("Revision compacted", "Reads, watches", earlier)
        watch = client.watch(b"a", revision=last - 1)
        self.check("Revision compacted", "Reads, watches", watch.next())
        leased_put = client.put(b"a", b"3", lease=7)
        self.check("Lease expired", "Those using it", leased_put)
        for number in range(9):
            self.cluster.result(client.put(b"%d" % number, bytes(10_000)))
        self.check("Quota exceeded", "Puts, lease grants", client.put(b"a", bytes(10_000)))
        self.check("Quota exceeded", "Puts, lease grants", client.lease(9))
        alarm = AlarmRequest(action=AlarmRequest.ACTIVATE, alarm=CORRUPT)
        self.cluster.result(client.channel.call("/etcdserverpb.Maintenance/Alarm", alarm))
        self.check("Stores diverged", "Writes", client.delete(b"a"))
