"""Quotas, alarms and corruption checks in simulated clusters."""

from typing import Any

from google.protobuf.message import Message
from twisted.internet.defer import Deferred

from tests.logs import captured_logs
from tests.simulation.members import MembershipScenario
from twistedetcd.cluster.alarms import CORRUPT, NOSPACE
from twistedetcd.errors import MemberError, NoSpaceError
from twistedetcd.pb import rpc_pb2 as pb
from twistedetcd.schema import KEY
from twistedetcd.testing.simulation.machine import Machine

QUOTA_BYTES = 200_000
VALUE_BYTES = 2000
CHECK_SECONDS = 15.0
SAVE_FIRST = "Save the data of both sides before you replace a member"


class AlarmScenario(MembershipScenario):
    """Three members."""

    def alarms(self) -> set[tuple[tuple[int, int], ...]]:
        """The active alarms, as each member knows them."""
        self.kv_hashes()
        known = [self.assembly(machine).member.alarms.active() for machine in self.cluster.machines]
        return {tuple((alarm.alarm, alarm.memberID) for alarm in alarms) for alarms in known}

    def change_alarm(self, action: Any, kind: Any, member: int = 0) -> None:
        """Activate or deactivate an alarm."""
        response = self.request_and_wait(
            pb.AlarmRequest(action=action, alarm=kind, memberID=member), self.leader
        )
        self.assertIsInstance(response, pb.AlarmResponse)

    def disarm(self) -> None:
        """Deactivate all alarms."""
        for alarm in self.request_and_wait(pb.AlarmRequest(), self.leader).alarms:
            self.change_alarm(pb.AlarmRequest.DEACTIVATE, alarm.alarm, alarm.memberID)

    def request_ok(self, request: Message, machine: Machine | None = None) -> Any:
        """Send a request that must succeed, and return its response."""
        response = self.request_and_wait(request, machine or self.leader)
        self.assertIsInstance(response, Message)
        return response


class AlarmIdentityTests(AlarmScenario):
    """An alarm is identified by its type and member."""

    def test_writes_resume_only_after_every_alarm_is_disarmed(self) -> None:
        """Alarms of one type on two members are distinct, and an alarm for member 0 can be disarmed."""
        pb_alarm = pb.AlarmRequest
        for kind, member in ((NOSPACE, 5), (NOSPACE, 6), (CORRUPT, 0), (CORRUPT, 6)):
            self.change_alarm(pb_alarm.ACTIVATE, kind, member)
        every = ((NOSPACE, 5), (NOSPACE, 6), (CORRUPT, 0), (CORRUPT, 6))
        self.assertEqual({every}, self.alarms())
        for machine in self.cluster.machines:
            machine.crash(0.0)
        self.wait_until_serving()
        self.assertEqual({every}, self.alarms())
        for kind, member in every:
            self.assert_refused("corrupt cluster", pb.PutRequest(key=b"k"))
            self.change_alarm(pb_alarm.DEACTIVATE, kind, member)
        self.assertEqual({()}, self.alarms())
        self.request_ok(pb.PutRequest(key=b"k"))


class NoOpEntryTests(AlarmScenario):
    """Entries that change nothing still advance the consistent index."""

    flags = (*AlarmScenario.flags, "--snapshot-count=5")

    def test_members_restart_after_a_snapshot_of_no_op_entries(self) -> None:
        """A snapshot that is newer than the store would fail the next start."""
        self.change_alarm(pb.AlarmRequest.ACTIVATE, NOSPACE, 5)
        for request in (
            pb.AlarmRequest(),
            pb.AlarmRequest(action=pb.AlarmRequest.ACTIVATE, alarm=NOSPACE, memberID=5),
            pb.AlarmRequest(action=pb.AlarmRequest.DEACTIVATE, alarm=CORRUPT),
            pb.PutRequest(key=b"k"),
            pb.LeaseRevokeRequest(ID=99),
            pb.CompactionRequest(revision=1000),
            pb.AuthUserDeleteRequest(name="nobody"),
        ):
            for _ in range(6):
                self.request_and_wait(request, self.leader)
            for machine in self.cluster.machines:
                machine.crash(0.0)
            self.wait_until_serving()
            self.assertEqual({((NOSPACE, 5),)}, self.alarms())


class QuotaExceededTests(AlarmScenario):
    """A full store stops writes on all members, until space is freed."""

    flags = (*AlarmScenario.flags, f"--quota-backend-bytes={QUOTA_BYTES}")

    def fill(self) -> list[bytes]:
        """
        Write through all members concurrently until the quota is exceeded; return the acknowledged keys.
        """
        outcomes: dict[bytes, list[Any]] = {}
        refused = False
        while not refused:
            for machine in self.cluster.machines:
                key = b"f%05d" % len(outcomes)
                outcomes[key] = self.send_request(pb.PutRequest(key=key, value=bytes(VALUE_BYTES)), machine)
            self.run_for(0.01)
            refused = any(NoSpaceError.message in str(outcome) for outcome in outcomes.values())
            self.assertLess(len(outcomes), 10 * QUOTA_BYTES // VALUE_BYTES)
        self.run_for(3.0)
        return [key for key, outcome in outcomes.items() if isinstance(outcome[0], pb.PutResponse)]

    def test_writes_resume_after_a_full_store_is_compacted(self) -> None:
        acknowledged = self.fill()
        self.assertEqual(1, len(self.kv_hashes()))
        [alarms] = self.alarms()
        self.assertEqual({NOSPACE}, {kind for kind, _ in alarms})
        self.assert_refused(NoSpaceError.message, pb.PutRequest(key=b"k"), self.followers[0])
        found = self.request_ok(pb.RangeRequest(key=b"f", range_end=b"g", keys_only=True))
        self.assertLessEqual(set(acknowledged), {item.key for item in found.kvs})
        deleted = self.request_ok(pb.DeleteRangeRequest(key=b"f", range_end=b"g"))
        self.request_ok(pb.CompactionRequest(revision=deleted.header.revision, physical=True))
        self.run_for(2.0)
        self.assert_refused(NoSpaceError.message, pb.PutRequest(key=b"k"))
        self.disarm()
        for machine in self.cluster.machines:
            self.request_ok(pb.PutRequest(key=b"k", value=bytes(VALUE_BYTES)), machine)
        self.run_for(2.0)
        self.assertEqual({()}, self.alarms())
        self.assertEqual(1, len(self.kv_hashes()))

    def test_put_during_compaction_is_refused_without_a_new_alarm(self) -> None:
        """Filling the store again does raise one."""
        self.fill()
        deleted = self.request_ok(pb.DeleteRangeRequest(key=b"f", range_end=b"g"))
        view = self.assembly(self.leader).member.store.read()  # delays the compaction
        self.request_ok(pb.CompactionRequest(revision=deleted.header.revision))
        self.disarm()
        put = pb.PutRequest(key=b"k", value=bytes(10 * VALUE_BYTES))
        self.assert_refused(NoSpaceError.message, put, self.leader)
        view.end()
        self.run_for(2.0)
        self.request_ok(put)
        self.fill()
        self.assertNotEqual({()}, self.alarms())

    def test_disarmed_nospace_alarm_is_raised_again_by_a_put_but_not_by_a_delete(self) -> None:
        self.fill()
        for machine in self.cluster.machines:
            self.assembly(machine).member.quota.bytes_max //= 2
        self.disarm()
        self.request_ok(pb.DeleteRangeRequest(key=b"f", range_end=b"g"))
        self.run_for(2.0)
        self.assertEqual({()}, self.alarms())
        self.assert_refused(NoSpaceError.message, pb.PutRequest(key=b"k"))
        self.run_for(2.0)
        self.assertNotEqual({()}, self.alarms())

    def test_one_member_over_quota_raises_a_cluster_wide_alarm(self) -> None:
        large = self.followers[0]
        self.assembly(large).member.quota.bytes_max = 1
        self.assembly(large).member.quota.refresh_free_bytes()
        self.request_ok(pb.PutRequest(key=b"k"))
        self.run_for(2.0)
        self.assertEqual({((NOSPACE, large.member_id),)}, self.alarms())
        self.assert_refused(NoSpaceError.message, pb.PutRequest(key=b"k"))
        self.assertEqual(1, len(self.kv_hashes()))


class AutoDisarmTests(QuotaExceededTests):
    """The quota tests with ``--quota-auto-disarm``."""

    flags = (*QuotaExceededTests.flags, "--quota-auto-disarm")

    def test_writes_resume_after_a_full_store_is_compacted(self) -> None:
        """The alarm is disarmed automatically once a tenth of the quota is free."""
        self.fill()
        deleted = self.request_ok(pb.DeleteRangeRequest(key=b"f", range_end=b"g"))
        self.request_ok(pb.CompactionRequest(revision=deleted.header.revision, physical=True))
        self.run_for(3.0)
        self.assertEqual({()}, self.alarms())
        self.request_ok(pb.PutRequest(key=b"k"))

    def test_raising_the_quota_disarms_the_alarm(self) -> None:
        self.fill()
        for machine in self.cluster.machines:
            quota = self.assembly(machine).member.quota
            quota.bytes_max *= 10
            quota.refresh_free_bytes()
        self.run_for(1.0)
        self.assertEqual({()}, self.alarms())

    def test_one_member_over_quota_raises_a_cluster_wide_alarm(self) -> None:
        """The alarm stays while that member has no free space."""
        super().test_one_member_over_quota_raises_a_cluster_wide_alarm()


class CorruptionScenario(AlarmScenario):
    """Three members that compare their stores."""

    flags = (*AlarmScenario.flags, f"--corrupt-check-time={CHECK_SECONDS:g}s")

    def corrupt_value(self, machine: Machine) -> None:
        """Change one byte of a value in a member's backend."""
        self.run_for(3.0)
        assembly = self.assembly(machine)
        view = assembly.disk.backend.read()
        key, record = next(iter(view.range(KEY, b"", None)))
        view.close()
        at = record.index(b"good")
        corrupted = record[:at] + b"f" + record[at + 1 :]
        assembly.disk.backend.write({KEY: {key: corrupted}})
        assembly.member.write_buffer._backend_view.renew()


class PeriodicCorruptionCheckTests(CorruptionScenario):
    """The member that differs gets the alarm, and no other."""

    def setUp(self) -> None:
        super().setUp()
        self.request_ok(pb.PutRequest(key=b"a", value=b"good"))

    def test_one_corrupted_byte_raises_an_alarm_for_that_member(self) -> None:
        """The check in etcd 3.5.0 passed because it compared nothing."""
        for corrupted in (self.followers[0], self.leader):
            self.corrupt_value(corrupted)
            self.write_keys(5)
            self.run_for(CHECK_SECONDS + 10.0)
            self.assertEqual({((CORRUPT, corrupted.member_id),)}, self.alarms_on_healthy_members(corrupted))
            self.assert_refused("corrupt cluster", pb.PutRequest(key=b"k"))
            self.request_ok(pb.RangeRequest(key=b"a"))
            self.replace(corrupted)
            self.disarm()
            self.request_ok(pb.PutRequest(key=b"k"))

    def alarms_on_healthy_members(self, corrupted: Machine) -> set[tuple[tuple[int, int], ...]]:
        known = [
            self.assembly(one).member.alarms.active() for one in self.cluster.machines if one is not corrupted
        ]
        return {tuple((alarm.alarm, alarm.memberID) for alarm in alarms) for alarms in known}

    def replace(self, machine: Machine) -> None:
        """Remove a member, and add another."""
        self.remove(machine)
        self.run_for(3.0)
        self.join(self.add())

    def test_corruption_alarm_names_no_member_without_a_majority_hash(self) -> None:
        self.run_for(5.0)
        self.crash_and_hold(self.followers[1])
        self.corrupt_value(self.followers[0])
        self.run_for(CHECK_SECONDS + 10.0)
        [alarm] = self.assembly(self.leader).member.alarms.active()
        self.assertEqual((CORRUPT, 0), (alarm.alarm, alarm.memberID))

    def test_log_says_to_save_both_sides_whether_or_not_a_hash_has_a_majority(self) -> None:
        for member, beginning in (self.leader.member_id, ""), (0, "No hash has a majority. "):
            with captured_logs() as events:
                self.change_alarm(pb.AlarmRequest.ACTIVATE, CORRUPT, member)
                self.run_for(1.0)
            [advice] = {event["recovery"] for event in events if "recovery" in event}
            self.assertRegex(advice, f"^{beginning}{SAVE_FIRST}")

    def test_lagging_or_partitioned_member_raises_no_corruption_alarm(self) -> None:
        away = self.followers[0]
        self.isolate(away)
        for number in range(3):
            self.write_keys(30, prefix=b"n%d" % number)
            last = self.request_ok(pb.PutRequest(key=b"last")).header.revision
            self.request_ok(pb.CompactionRequest(revision=last - 5))
            self.run_for(CHECK_SECONDS)
        self.heal()
        self.run_for(2 * CHECK_SECONDS)
        self.assertEqual({()}, self.alarms())


class CompactHashCheckTests(PeriodicCorruptionCheckTests):
    """The corruption tests with the check that follows a compaction."""

    flags = (
        *AlarmScenario.flags,
        "--feature-gates=CompactHashCheck=true",
        f"--compact-hash-check-time={CHECK_SECONDS:g}s",
    )

    def corrupt_value(self, machine: Machine) -> None:
        """Corrupt a value, then compact."""
        super().corrupt_value(machine)
        last = self.request_ok(pb.PutRequest(key=b"last")).header.revision
        self.request_ok(pb.CompactionRequest(revision=last, physical=True))


class InitialCorruptionCheckTests(CorruptionScenario):
    flags = (*AlarmScenario.flags, "--feature-gates=InitialCorruptCheck=true")

    def test_member_that_differs_from_the_majority_does_not_start(self) -> None:
        self.request_ok(pb.PutRequest(key=b"a", value=b"good"))
        corrupted, good = self.followers
        self.corrupt_value(corrupted)
        corrupted.expected_failure_reason = "its store was spoilt"
        for machine in (good, corrupted):
            machine.kill()
            self.run_for(8.0)
        self.assertTrue(good.is_serving)
        self.assertFalse(corrupted.is_serving)
        self.crash_and_hold(corrupted)
        self.world.problems.clear()
        self.request_ok(pb.PutRequest(key=b"k"))

    def test_member_that_differs_says_to_save_both_sides(self) -> None:
        self.request_ok(pb.PutRequest(key=b"a", value=b"good"))
        corrupted = self.followers[0]
        self.corrupt_value(corrupted)
        checking = Deferred.fromCoroutine(
            self.assembly(corrupted).member.corruption_checker.run_initial_check()
        )
        self.run_for(1.0)
        self.assertIn(SAVE_FIRST, self.failureResultOf(checking, MemberError).getErrorMessage())
