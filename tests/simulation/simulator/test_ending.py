"""The final read of a member's history works while the cluster still compacts."""

from twisted.internet.defer import Deferred, succeed

from tests.simulation.scenario import ClusterScenario
from tests.tiers import quick
from twistedetcd.errors import CompactedError
from twistedetcd.pb.rpc_pb2 import CompactionRequest, HashKVRequest, RangeRequest
from twistedetcd.testing.checks import Refused
from twistedetcd.testing.simulation.ending import UnreadableMemberError, read_member_history

FIRST_COMPACTION = 3
SECOND_COMPACTION = 6
LAST_REVISION = 8


@quick
class MemberHistoryTests(ClusterScenario):
    def setUp(self):
        super().setUp()
        for _ in range(LAST_REVISION - 1):
            self.put(b"a")
        self.request_and_wait(CompactionRequest(revision=FIRST_COMPACTION))
        self.ask = self.caller.ask

    def read_history(self):
        reading = Deferred.fromCoroutine(read_member_history(self.caller, self.machine, LAST_REVISION))
        self.assertTrue(self.cluster.wait_until(lambda: reading.called, 60.0))
        return reading

    def assert_history_is_read_despite_a_compaction_after(self, request_type):
        compactions = [CompactionRequest(revision=SECOND_COMPACTION)]

        async def ask_then_compact(machine, request):
            response = await self.ask(machine, request)
            if isinstance(request, request_type) and compactions:
                await self.ask(machine, compactions.pop())
            return response

        self.patch(self.caller, "ask", ask_then_compact)
        history = self.successResultOf(self.read_history())
        self.assertEqual((SECOND_COMPACTION, LAST_REVISION), (history.base_revision, history.revision))

    def test_read_is_repeated_if_a_compaction_overtakes_its_range(self):
        self.assert_history_is_read_despite_a_compaction_after(HashKVRequest)

    def test_read_is_repeated_if_a_compaction_overtakes_its_watch(self):
        self.assert_history_is_read_despite_a_compaction_after(RangeRequest)

    def test_member_that_refuses_its_own_compact_revision_is_reported(self):
        def refuse_ranges(machine, request):
            if isinstance(request, RangeRequest):
                return succeed(Refused(CompactedError.code, CompactedError.message))
            return self.ask(machine, request)

        self.patch(self.caller, "ask", refuse_ranges)
        self.failureResultOf(self.read_history(), UnreadableMemberError)
