"""A member that is far behind, or has nothing, catches up by a snapshot while clients write."""

import os

import grpc  # type: ignore[import-untyped]

from tests.interop.clusters import PUT, ClusterCase, Load
from tests.interop.servers import CALL_SECONDS_MAX, open_channel, wait_until
from tests.tiers import if_long
from twistedetcd.pb.rpc_pb2 import PutRequest

MEBIBYTES = int(os.environ.get("CATCH_UP_MIB", "24"))  # of data; 1024 takes some minutes and 10 GiB of disk
VALUE_BYTES = 64 * 1024
PUTS_IN_FLIGHT = 8
CATCH_UP_SECONDS_MAX = 600.0


@if_long
class CatchUpTests(ClusterCase):
    """A snapshot transfer disturbs neither clients nor other members."""

    def setUp(self) -> None:
        flags = ("--snapshot-catchup-entries=50", "--snapshot-count=500")
        self.create_cluster(flags=flags)
        self.members.start()
        self.fill()

    def fill(self) -> None:
        """Write the test data."""
        with open_channel(self.members[self.members.leader()].endpoint) as channel:
            waiting: list[grpc.Future] = []
            put = channel.unary_unary(PUT, request_serializer=PutRequest.SerializeToString)
            for number in range(MEBIBYTES * 1024 * 1024 // VALUE_BYTES):
                request = PutRequest(key=b"data %08d" % number, value=os.urandom(VALUE_BYTES))
                waiting.append(put.future(request, timeout=CALL_SECONDS_MAX))
                if len(waiting) >= PUTS_IN_FLIGHT:
                    waiting.pop(0).result()
            for one in waiting:
                one.result()

    def wait_until_caught_up(self, load: Load, name: str) -> None:
        """Wait until a member has installed a snapshot and caught up, with the same leader and term."""
        members = self.members
        load.wait_for_more(50, seconds_max=CATCH_UP_SECONDS_MAX)
        members.wait_ready(name)
        log = members[name].log

        def installed() -> bool:
            return "applied snapshot" in log.read_text()

        wait_until(installed, f"{name} to get a store", log, CATCH_UP_SECONDS_MAX)
        goal = members.status(self.leader).raftAppliedIndex
        wait_until(
            lambda: members.status(name).raftAppliedIndex >= goal,
            f"{name} to have caught up",
            log,
            CATCH_UP_SECONDS_MAX,
        )
        status = members.status(self.leader)
        self.assertEqual((self.term, self.leader_id), (status.raftTerm, status.leader))

    def start_load(self) -> Load:
        """Record the leader and the term, and start the load."""
        members = self.members
        self.leader = members.leader()
        status = members.status(self.leader)
        self.term, self.leader_id = status.raftTerm, status.leader
        return self.write()

    def finish(self, load: Load) -> None:
        """Stop the load, and assert that all hashes are equal."""
        load.stop()
        self.assertEqual(1, len(set(self.members.hashes().values())))

    def test_member_behind_the_compacted_log_catches_up_from_a_snapshot(self) -> None:
        members = self.members
        load = self.start_load()
        lagging = next(name for name in members.servers if name != self.leader)
        load.leave(lagging)
        members.kill(lagging)
        load.wait_for_more(300)
        members[lagging].run()
        self.wait_until_caught_up(load, lagging)
        self.finish(load)

    def test_replacement_for_a_wiped_member_catches_up_from_a_snapshot(self) -> None:
        members = self.members
        load = self.start_load()
        lost = next(name for name in members.servers if name != self.leader)
        load.leave(lost)
        members.kill(lost)
        members.wipe(lost)
        members.remove(lost)
        self.addCleanup(members.drop(lost).clean_up)
        members.add("new")
        members["new"].run()
        self.wait_until_caught_up(load, "new")
        self.finish(load)
