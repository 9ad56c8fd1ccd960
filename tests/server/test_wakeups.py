"""An idle member's periodic jobs wake it together."""

from tests.backup.case import BackupCase


class IdleMemberTests(BackupCase):
    def test_jobs_wake_a_member_only_at_its_ticks_although_each_wakeup_is_late(self):
        self.start()
        clock, wakeup_count = self.disk_member.clock, 0
        end = clock.seconds() + 10
        while clock.seconds() < end:
            lateness = 0.001 * (1 + wakeup_count % 7)
            seconds = min(call.getTime() for call in clock.getDelayedCalls()) - clock.seconds() + lateness
            self.wall_clock.advance(seconds)
            clock.advance(seconds)
            wakeup_count += 1
        self.assertLessEqual(wakeup_count, 101)
