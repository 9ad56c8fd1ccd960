"""Clients get the errors that docs/guarantees.md lists for each failure."""

from __future__ import annotations

import re
from typing import Any

from twisted.trial.unittest import SynchronousTestCase

from tests.manual import DOCS, programs
from twistedetcd.client.client import EtcdClient
from twistedetcd.errors import EtcdError
from twistedetcd.pb.rpc_pb2 import CORRUPT, AlarmRequest
from twistedetcd.testing.cluster import SimulatedCluster


def table() -> dict[tuple[str, str], tuple[str, str]]:
    """Class and code by what happens, and to which calls."""
    found = {}
    happens = ""
    _, section = (DOCS / "guarantees.md").read_text().split("## Errors during failures\n")
    for line in section.partition("\n## ")[0].splitlines():
        if line.startswith("| "):
            first, calls, kind, code = re.findall(r"(?<=\| )[^|]*(?= \|)|(?<=\| )(?=\|)", line)
            happens = first or happens
            found[happens, calls] = kind.strip("`"), code.strip("`")
    return found


class FailureTests(SynchronousTestCase):
    """The page's table, a cluster for each test."""

    def begin(self, members: int, *flags: str) -> EtcdClient:
        """Start a cluster with a key, and return a client that is connected."""
        self.cluster = SimulatedCluster(members, flags)
        self.addCleanup(self.cluster.close)
        client = self.cluster.client()
        self.cluster.result(client.put(b"a", b"1"))
        return client

    def check(self, happens: str, calls: str, doing: Any) -> None:
        """The call fails as the page says; where that has no class, it does not fail."""
        kind, code = table()[happens, calls]
        if not code:
            self.cluster.result(doing)
            return
        error = self.assertRaises(EtcdError, self.cluster.result, doing)
        self.assertEqual(code, error.code.name, error)
        self.assertIn(kind, [one.__name__ for one in type(error).__mro__], error)

    def test_one_member(self) -> None:
        """One that dies, is away, is there again, and freezes."""
        client = self.begin(1)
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

    def test_leader(self) -> None:
        """Its death concerns the writes that followers have sent to it."""
        self.begin(3)
        clients = [self.cluster.client() for _ in range(8)]  # at any member
        for client in clients:
            self.cluster.result(client.get(b"a"))
        waiting = [client.put(b"a", b"2") for client in clients]
        self.cluster.advance(0.002)
        self.cluster.crash(self.cluster.leader)
        self.cluster.advance(10.0)
        failed = [self.failureResultOf(one).value for one in waiting if not self.written(one)]
        kind, code = table()["Leader crashes", "Forwarded writes"]
        self.assertIn((kind, code), [(type(error).__name__, error.code.name) for error in failed])
        self.check("Leader crashes", "Others", clients[0].put(b"a", b"3"))

    def written(self, put: Any) -> bool:
        """Whether a put went well."""
        return isinstance(put.result, int)

    def test_majority(self) -> None:
        """Without one nothing is written, and only what may be old is read."""
        client = self.begin(3)
        leader = self.cluster.leader
        for name in self.cluster.names:
            if name != leader:
                self.cluster.crash(name)
        self.check("Quorum lost", "Writes, at first", client.put(b"a", b"2"))
        self.cluster.advance(10.0)
        self.check("Quorum lost", "Writes, later", client.put(b"a", b"3"))
        self.check("Quorum lost", "Reads", client.get(b"a"))
        self.check("Quorum lost", "Serializable reads", client.get(b"a", serializable=True))

    def test_store(self) -> None:
        """Compacted, full, and different."""
        client = self.begin(1, "--quota-backend-bytes=100000")
        last = self.cluster.result(client.put(b"a", b"2"))
        self.cluster.result(client.compact(last))
        earlier = client.get(b"a", revision=last - 1)
        self.check("Revision compacted", "Reads, watches", earlier)
        watch = client.watch(b"a", revision=last - 1)
        self.check("Revision compacted", "Reads, watches", watch.next())
        naming = client.put(b"a", b"3", lease=7)
        self.check("Lease expired", "Those using it", naming)
        for number in range(9):
            self.cluster.result(client.put(b"%d" % number, bytes(10_000)))
        self.check("Quota exceeded", "Puts, lease grants", client.put(b"a", bytes(10_000)))
        self.check("Quota exceeded", "Puts, lease grants", client.lease(9))
        alarm = AlarmRequest(action=AlarmRequest.ACTIVATE, alarm=CORRUPT)
        self.cluster.result(client.channel.call("/etcdserverpb.Maintenance/Alarm", alarm))
        self.check("Stores diverged", "Writes", client.delete(b"a"))

    def test_program(self) -> None:
        """The page's own."""
        [program] = programs("guarantees.md")
        printed: list[str] = []
        exec(compile(program, "guarantees.md", "exec"), {"print": printed.append})
        self.assertEqual(re.findall(r"print\(.*\)  # (.*)", program), printed)
