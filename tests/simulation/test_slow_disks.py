"""Reads and lease renewals while every member waits for an fsync."""

from tests.simulation.members import MembersScene
from twistedetcd.pb import rpc_pb2 as pb


class SlowDiskTests(MembersScene):
    def begin_slow_put(self):
        self.ask(pb.LeaseGrantRequest(ID=1, TTL=60), self.leader)
        self.ask(pb.PutRequest(key=b"k", value=b"old"), self.leader)
        self.run_for(1.0)
        for machine in self.cluster.machines:
            machine.files.seconds = lambda what, path: 0.8 if what.startswith("sync") else 0.0
        put = self.begin(pb.PutRequest(key=b"k", value=b"new"), self.leader)
        self.run_for(0.05)
        return put

    def test_reads_and_renewals(self):
        """Every member serves them before the fsync ends, and shows the write once it is acknowledged."""
        put = self.begin_slow_put()
        for machine in self.cluster.machines:
            self.assertEqual(b"old", self.ask(pb.RangeRequest(key=b"k"), machine).kvs[0].value)
            self.assertEqual(60, self.ask(pb.LeaseKeepAliveRequest(ID=1), machine).TTL)
        self.assertEqual([], put)
        self.until(lambda: bool(put))
        for machine in self.cluster.machines:
            self.assertEqual(b"new", self.ask(pb.RangeRequest(key=b"k"), machine).kvs[0].value)

    def test_slow_follower(self):
        """A follower that is still saving an acknowledged write does not serve the previous value."""
        self.ask(pb.PutRequest(key=b"k", value=b"old"), self.leader)
        self.run_for(1.0)
        slow = self.followers[0]
        slow.files.seconds = lambda what, path: 0.8 if what.startswith("sync") else 0.0
        self.ask(pb.PutRequest(key=b"k", value=b"new"), self.leader)
        self.assertEqual(b"new", self.ask(pb.RangeRequest(key=b"k"), slow).kvs[0].value)

    def test_isolated_leader(self):
        """A read during an fsync still needs a quorum."""
        self.begin_slow_put()
        leader = self.leader
        self.apart(leader)
        read = self.begin(pb.RangeRequest(key=b"k"), leader)
        self.run_for(0.5)
        self.assertEqual([], read)
        self.heal()
