"""Known failures of quotas, alarms and corruption checks, in clusters of whole servers."""

from __future__ import annotations

from typing import Any

from google.protobuf.message import Message

from tests.simulation.members import MembersScene
from twistedetcd.cluster.alarms import CORRUPT, NOSPACE
from twistedetcd.errors import NoSpaceError
from twistedetcd.pb import rpc_pb2 as pb
from twistedetcd.schema import KEY
from twistedetcd.testing.simulation.machine import Machine

QUOTA_BYTES = 200_000
VALUE_BYTES = 2000
CHECK_SECONDS = 60.0


class AlarmScene(MembersScene):
    """Three members."""

    def alarms(self) -> set[tuple[tuple[int, int], ...]]:
        """The active alarms, as each member knows them."""
        self.hashes()
        known = [self.assembly(machine).member.alarms.active() for machine in self.cluster.machines]
        return {tuple((alarm.alarm, alarm.memberID) for alarm in alarms) for alarms in known}

    def change_alarm(self, action: Any, kind: Any, member: int = 0) -> None:
        """Raise one, or disarm it."""
        answer = self.ask(pb.AlarmRequest(action=action, alarm=kind, memberID=member), self.leader)
        self.assertIsInstance(answer, pb.AlarmResponse)

    def disarm(self) -> None:
        """All that are active."""
        for alarm in self.ask(pb.AlarmRequest(), self.leader).alarms:
            self.change_alarm(pb.AlarmRequest.DEACTIVATE, alarm.alarm, alarm.memberID)

    def done(self, request: Message, machine: Machine | None = None) -> Any:
        """Ask for something that must be done."""
        answer = self.ask(request, machine or self.leader)
        self.assertIsInstance(answer, Message)
        return answer


class IdentityTests(AlarmScene):
    """An alarm is of a kind and a member."""

    def test_each_by_itself(self) -> None:
        """
        Two members' alarms of a kind were one, and one that was about no member could not be disarmed; writes
        go on only after the last one is.
        """
        pb_alarm = pb.AlarmRequest
        for kind, member in ((NOSPACE, 5), (NOSPACE, 6), (CORRUPT, 0), (CORRUPT, 6)):
            self.change_alarm(pb_alarm.ACTIVATE, kind, member)
        every = ((NOSPACE, 5), (NOSPACE, 6), (CORRUPT, 0), (CORRUPT, 6))
        self.assertEqual({every}, self.alarms())
        for machine in self.cluster.machines:
            machine.crash(0.0)
        self.serve()
        self.assertEqual({every}, self.alarms())
        for count, (kind, member) in enumerate(every):
            words = "corrupt cluster" if count < 4 else ""
            self.assert_refused(words, pb.PutRequest(key=b"k"))
            self.change_alarm(pb_alarm.DEACTIVATE, kind, member)
        self.assertEqual({()}, self.alarms())
        self.done(pb.PutRequest(key=b"k"))


class NothingChangedTests(AlarmScene):
    """Entries that change nothing count as carried out, too."""

    flags = (*AlarmScene.flags, "--snapshot-count=5")

    def test_restarts(self) -> None:
        """A snapshot was newer than the store after a row of them, and the next start failed."""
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
                self.ask(request, self.leader)
            for machine in self.cluster.machines:
                machine.crash(0.0)
            self.serve()
            self.assertEqual({((NOSPACE, 5),)}, self.alarms())


class FullTests(AlarmScene):
    """A full store stops all members alike, and there is a way back."""

    flags = (*AlarmScene.flags, f"--quota-backend-bytes={QUOTA_BYTES}")

    def fill(self) -> list[bytes]:
        """Clients write, at all members and at once, until that is refused; returns the keys acknowledged."""
        outcomes: dict[bytes, list[Any]] = {}
        refused = False
        while not refused:
            for machine in self.cluster.machines:
                key = b"f%05d" % len(outcomes)
                outcomes[key] = self.begin(pb.PutRequest(key=key, value=bytes(VALUE_BYTES)), machine)
            self.run_for(0.01)
            refused = any(NoSpaceError.message in str(outcome) for outcome in outcomes.values())
            self.assertLess(len(outcomes), 10 * QUOTA_BYTES // VALUE_BYTES)
        self.run_for(3.0)
        return [key for key, outcome in outcomes.items() if isinstance(outcome[0], pb.PutResponse)]

    def test_the_way_back(self) -> None:
        """Filled under load, they stop at one revision; with room, and without the alarm, they go on."""
        acknowledged = self.fill()
        self.assertEqual(1, len(self.hashes()))
        [alarms] = self.alarms()
        self.assertEqual({NOSPACE}, {kind for kind, _ in alarms})
        self.assert_refused(NoSpaceError.message, pb.PutRequest(key=b"k"), self.followers[0])
        found = self.done(pb.RangeRequest(key=b"f", range_end=b"g", keys_only=True))
        self.assertLessEqual(set(acknowledged), {item.key for item in found.kvs})
        deleted = self.done(pb.DeleteRangeRequest(key=b"f", range_end=b"g"))
        self.done(pb.CompactionRequest(revision=deleted.header.revision, physical=True))
        self.run_for(2.0)
        self.assert_refused(NoSpaceError.message, pb.PutRequest(key=b"k"))
        self.disarm()
        for machine in self.cluster.machines:
            self.done(pb.PutRequest(key=b"k", value=bytes(VALUE_BYTES)), machine)
        self.run_for(2.0)
        self.assertEqual({()}, self.alarms())
        self.assertEqual(1, len(self.hashes()))

    def test_put_during_the_compaction(self) -> None:
        """A put before the space is free is refused without a new alarm; filling up again raises one."""
        self.fill()
        deleted = self.done(pb.DeleteRangeRequest(key=b"f", range_end=b"g"))
        view = self.assembly(self.leader).member.store.read()  # delays the compaction
        self.done(pb.CompactionRequest(revision=deleted.header.revision))
        self.disarm()
        put = pb.PutRequest(key=b"k", value=bytes(10 * VALUE_BYTES))
        self.assert_refused(NoSpaceError.message, put, self.leader)
        view.end()
        self.run_for(2.0)
        self.done(put)
        self.fill()
        self.assertNotEqual({()}, self.alarms())

    def test_no_alarm_without_a_write(self) -> None:
        """A disarmed alarm returns with the next put, but not with a delete or a commit."""
        self.fill()
        for machine in self.cluster.machines:
            self.assembly(machine).member.quota.bytes_max //= 2
        self.disarm()
        self.done(pb.DeleteRangeRequest(key=b"f", range_end=b"g"))
        self.run_for(2.0)
        self.assertEqual({()}, self.alarms())
        self.assert_refused(NoSpaceError.message, pb.PutRequest(key=b"k"))
        self.run_for(2.0)
        self.assertNotEqual({()}, self.alarms())

    def test_one_is_larger(self) -> None:
        """A store that is larger than the others' raises the alarm; it does not refuse by itself."""
        large = self.followers[0]
        self.assembly(large).member.quota.bytes_max = 1
        self.assembly(large).member.quota.measure()
        self.done(pb.PutRequest(key=b"k"))
        self.run_for(2.0)
        self.assertEqual({((NOSPACE, large.member_id),)}, self.alarms())
        self.assert_refused(NoSpaceError.message, pb.PutRequest(key=b"k"))
        self.assertEqual(1, len(self.hashes()))


class DisarmedTests(FullTests):
    """The same, with alarms that end by themselves."""

    flags = (*FullTests.flags, "--quota-auto-disarm")

    def test_the_way_back(self) -> None:
        """Once a tenth of the quota is free, writes go on without anybody's help."""
        self.fill()
        deleted = self.done(pb.DeleteRangeRequest(key=b"f", range_end=b"g"))
        self.done(pb.CompactionRequest(revision=deleted.header.revision, physical=True))
        self.run_for(3.0)
        self.assertEqual({()}, self.alarms())
        self.done(pb.PutRequest(key=b"k"))

    def test_larger_quota(self) -> None:
        """With a larger quota the alarm ends, though nothing can be written."""
        self.fill()
        for machine in self.cluster.machines:
            quota = self.assembly(machine).member.quota
            quota.bytes_max *= 10
            quota.measure()
        self.run_for(1.0)
        self.assertEqual({()}, self.alarms())

    def test_one_is_larger(self) -> None:
        """The alarm stays as long as there is no room."""
        super().test_one_is_larger()


class CorruptScene(AlarmScene):
    """Three members that compare their stores."""

    flags = (*AlarmScene.flags, f"--corrupt-check-time={CHECK_SECONDS:g}s")

    def spoil(self, machine: Machine) -> None:
        """Change one byte of a value that a member has on its disk."""
        self.run_for(3.0)
        assembly = self.assembly(machine)
        view = assembly.disk.backend.read()
        key, record = next(iter(view.range(KEY, b"", None)))
        view.close()
        at = record.index(b"good")
        spoilt = record[:at] + b"f" + record[at + 1 :]
        assembly.disk.backend.write({KEY: {key: spoilt}})
        assembly.member.pending._view.renew()


class CorruptTests(CorruptScene):
    """The member that differs gets the alarm, and no other."""

    def setUp(self) -> None:
        super().setUp()
        self.done(pb.PutRequest(key=b"a", value=b"good"))

    def test_found(self) -> None:
        """One byte, on the leader or on another; the check of 3.5.0 passed, as it compared nothing."""
        for spoilt in (self.followers[0], self.leader):
            self.spoil(spoilt)
            self.writes(5)
            self.run_for(CHECK_SECONDS + 10.0)
            self.assertEqual({((CORRUPT, spoilt.member_id),)}, self.alarms_of_most(spoilt))
            self.assert_refused("corrupt cluster", pb.PutRequest(key=b"k"))
            self.done(pb.RangeRequest(key=b"a"))
            self.replace(spoilt)
            self.disarm()
            self.done(pb.PutRequest(key=b"k"))

    def alarms_of_most(self, spoilt: Machine) -> set[tuple[tuple[int, int], ...]]:
        """The alarms, as the good members know them."""
        known = [
            self.assembly(one).member.alarms.active() for one in self.cluster.machines if one is not spoilt
        ]
        return {tuple((alarm.alarm, alarm.memberID) for alarm in alarms) for alarms in known}

    def replace(self, machine: Machine) -> None:
        """Remove a member, and add another."""
        self.remove(machine)
        self.run_for(3.0)
        self.join(self.add())

    def test_two_sides(self) -> None:
        """Where nobody has a majority, the alarm is about no member in particular."""
        self.run_for(5.0)
        self.down(self.followers[1])
        self.spoil(self.followers[0])
        self.run_for(CHECK_SECONDS + 10.0)
        [alarm] = self.assembly(self.leader).member.alarms.active()
        self.assertEqual((CORRUPT, 0), (alarm.alarm, alarm.memberID))

    def test_nothing_to_compare(self) -> None:
        """A member that is away, behind, or compacted elsewhere is no reason for an alarm."""
        away = self.followers[0]
        self.apart(away)
        for number in range(3):
            self.writes(30, prefix=b"n%d" % number)
            last = self.done(pb.PutRequest(key=b"last")).header.revision
            self.done(pb.CompactionRequest(revision=last - 5))
            self.run_for(CHECK_SECONDS)
        self.heal()
        self.run_for(2 * CHECK_SECONDS)
        self.assertEqual({()}, self.alarms())


class CompactedTests(CorruptTests):
    """The check of what a compaction has left."""

    flags = (*AlarmScene.flags, "--feature-gates=CompactHashCheck=true")

    def spoil(self, machine: Machine) -> None:
        """The same, and a compaction."""
        super().spoil(machine)
        last = self.done(pb.PutRequest(key=b"last")).header.revision
        self.done(pb.CompactionRequest(revision=last, physical=True))


class StartTests(CorruptScene):
    """The check at the start."""

    flags = (*AlarmScene.flags, "--feature-gates=InitialCorruptCheck=true")

    def test_refused(self) -> None:
        """A member whose store differs from those of a majority does not serve; the others do."""
        self.done(pb.PutRequest(key=b"a", value=b"good"))
        spoilt, good = self.followers
        self.spoil(spoilt)
        spoilt.excused = "its store was spoilt"
        for machine in (good, spoilt):
            machine.kill()
            self.run_for(8.0)
        self.assertTrue(good.serves)
        self.assertFalse(spoilt.serves)
        self.down(spoilt)
        self.world.problems.clear()
        self.done(pb.PutRequest(key=b"k"))
