"""The list of warnings, and the sources that need no cluster."""

import resource

from twisted.internet.defer import Deferred
from twisted.internet.task import Clock
from twisted.trial.unittest import SynchronousTestCase

from tests.logs import captured_logs
from tests.server.harness import MemberHarness
from tests.tiers import extended
from twistedetcd.pb.rpc_pb2 import CORRUPT, NOSPACE
from twistedetcd.server.space.quota_warning import quota_warnings
from twistedetcd.server.space.usage import QuotaUsage
from twistedetcd.server.warning_list import (
    POLL_SECONDS,
    REMINDER_SECONDS,
    MemberWarning,
    WarningKind,
    WarningList,
)
from twistedetcd.server.warnings.conditions import alarm_warnings, descriptor_warnings, rival_warnings
from twistedetcd.server.warnings.quorum import is_stale
from twistedetcd.server.warnings.sampling import SAMPLE_SECONDS, Sampler


class WarningListTests(SynchronousTestCase):
    def setUp(self):
        self.clock, self.conditions = Clock(), []
        self.is_auth_enabled = False
        self.warnings = WarningList(self.clock, lambda: self.is_auth_enabled)
        self.warnings.sources.append(lambda: self.conditions)
        self.warnings.start()

    def logged_within(self, seconds):
        with captured_logs() as events:
            self.clock.pump([POLL_SECONDS] * round(seconds / POLL_SECONDS))
        return [(event["etcd_message"], event["warning_kind"], event["detail"]) for event in events]

    @extended
    def test_warning_is_logged_when_it_appears_then_daily_and_when_it_clears(self):
        self.conditions = [MemberWarning(WarningKind.DISK, "9 MB {free}")]
        self.assertEqual([("warning raised", "disk", "9 MB {free}")], self.logged_within(POLL_SECONDS))
        self.conditions = [MemberWarning(WarningKind.DISK, "8 MB")]
        self.assertEqual([], self.logged_within(REMINDER_SECONDS - POLL_SECONDS))
        self.assertEqual(self.conditions, self.warnings.current())
        self.assertEqual([("warning raised", "disk", "8 MB")], self.logged_within(POLL_SECONDS))
        self.conditions = []
        self.assertEqual([("warning cleared", "disk", "8 MB")], self.logged_within(60))
        self.assertEqual([], self.warnings.current())

    def test_command_mentions_a_login_only_while_authentication_is_enabled(self):
        login = " (with a login such as --user=root)"
        for self.is_auth_enabled, command, addition in (
            (False, "`twistedetcdctl top`", ""),
            (True, "`twistedetcdctl top`", login),
            (True, "`ETCDCTL_ENDPOINTS=a:1 twistedetcdctl backup now`", login),
            (True, "`twistedetcdutl backup list`", ""),
        ):
            self.conditions = [MemberWarning(WarningKind.DISK, f"Run {command}.")]
            self.warnings.poll()
            [warning] = self.warnings.current()
            self.assertEqual(f"Run {command}{addition}.", warning.message)

    def test_condition_with_a_delay_must_last_without_a_break(self):
        brief = MemberWarning(WarningKind.PENDING_ACTION, "waiting", delay_seconds=30)
        for self.conditions in ([brief], [], [brief]):
            self.assertEqual([], self.logged_within(30))
            self.assertEqual([], self.warnings.current())
        self.logged_within(POLL_SECONDS)
        self.assertEqual([brief], self.warnings.current())

    def test_warnings_are_told_apart_by_subject_and_ordered_by_urgency(self):
        rivals = list(rival_warnings(lambda: ["One rival.", "Another rival."]))
        certificate = MemberWarning(WarningKind.CERTIFICATE, "soon")
        self.conditions = [certificate, *rivals]
        self.logged_within(POLL_SECONDS)
        self.assertEqual([*rivals, certificate], self.warnings.current())

    def test_condition_that_etcd_logs_keeps_its_message_and_fields(self):
        self.conditions = list(descriptor_warnings(800, 1000))
        with captured_logs() as events:
            self.warnings.poll()
        [event] = events
        self.assertEqual("80% of file descriptors are used", event["etcd_message"])
        self.assertEqual((800, 1000), (event["used"], event["limit"]))

    def test_descriptors_cause_no_warning_below_80_percent_or_if_unlimited_or_unknown(self):
        for used, limit in ((799, 1000), (10**6, resource.RLIM_INFINITY), (None, 1000)):
            self.assertEqual([], list(descriptor_warnings(used, limit)))

    def test_stopped_list_leaves_no_timer(self):
        self.warnings.stop()
        self.assertEqual([], self.clock.getDelayedCalls())


class QuotaWarningTests(SynchronousTestCase):
    def messages(self, live, history, will_compact=True):
        warnings = quota_warnings(
            QuotaUsage(100, live, history), will_compact, compacts_for_quota=True, awaits_write=False
        )
        return " ".join(warning.message for warning in warnings)

    def test_history_that_is_compacted_for_the_quota_warns_only_if_the_store_stays_full(self):
        self.assertEqual("", self.messages(live=10, history=82))
        self.assertIn("too recent", self.messages(live=10, history=86))

    def test_history_that_a_compaction_frees_needs_no_further_write(self):
        self.assertNotIn("latest deletion", self.messages(live=10, history=86))

    def test_live_data_warns_even_if_history_is_compacted(self):
        self.assertIn("Live data takes 81%", self.messages(live=81, history=0))

    def test_history_warns_while_go_etcd_prevents_its_compaction(self):
        self.assertIn("Go etcd", self.messages(live=10, history=71, will_compact=False))


class SamplerTests(SynchronousTestCase):
    def setUp(self):
        self.clock, self.jobs = Clock(), []
        self.sampler = Sampler(self.clock, self.run_in_worker, lambda: "first")
        self.sampler.start()

    def run_in_worker(self, function):
        self.jobs.append(Deferred())
        return self.jobs[-1]

    def test_measurement_that_hangs_takes_one_thread(self):
        self.clock.pump([SAMPLE_SECONDS] * 5)
        self.assertEqual((1, "first"), (len(self.jobs), self.sampler.latest))
        self.jobs[0].callback("second")
        self.clock.advance(SAMPLE_SECONDS)
        self.assertEqual((2, "second"), (len(self.jobs), self.sampler.latest))

    def test_figure_is_replaced_while_its_measurement_hangs(self):
        sampler = Sampler(self.clock, self.run_in_worker, lambda: "9 MB", overdue_result="unknown")
        self.sampler.stop()
        sampler.start()
        self.clock.advance(SAMPLE_SECONDS)
        self.assertEqual("9 MB", sampler.latest)
        self.clock.advance(SAMPLE_SECONDS)
        self.assertEqual("unknown", sampler.latest)
        self.jobs[0].callback("8 MB")
        self.assertEqual("8 MB", sampler.latest)

    def test_unexpected_error_is_logged_and_sampling_continues(self):
        self.clock.advance(SAMPLE_SECONDS)
        self.jobs[0].errback(ZeroDivisionError())
        self.clock.advance(SAMPLE_SECONDS)
        self.assertEqual(1, len(self.flushLoggedErrors(ZeroDivisionError)))
        self.assertEqual((2, "first"), (len(self.jobs), self.sampler.latest))


class AlarmAdviceTests(SynchronousTestCase):
    def test_corrupt_alarm_says_to_save_both_sides_before_a_replacement(self):
        member = MemberHarness().start().member
        member.alarms.activate(CORRUPT, member.identity.id)
        [warning] = alarm_warnings(member.alarms, member.cluster)
        self.assertIn("Save the data of both sides before you replace a member", warning.message)

    def test_nospace_alarm_names_each_step_that_frees_space(self):
        member = MemberHarness().start().member
        member.alarms.activate(NOSPACE, member.identity.id)
        [warning] = alarm_warnings(member.alarms, member.cluster)
        self.assertRegex(warning.message, "keys .the last one in a separate.*compact.*defrag.*disarm")

    def test_alarm_gives_the_name_and_the_id_because_names_can_repeat(self):
        member = MemberHarness().start().member
        member.alarms.activate(CORRUPT, member.identity.id)
        [warning] = alarm_warnings(member.alarms, member.cluster)
        name = member.cluster.member(member.identity.id).name
        self.assertIn(f"Member {name} ({member.identity.id:x}) has", warning.message)

    def test_alarm_has_the_same_subject_as_in_earlier_releases(self):
        member = MemberHarness().start().member
        member.alarms.activate(NOSPACE, member.identity.id)
        [warning] = alarm_warnings(member.alarms, member.cluster)
        subject = f"Member {member.identity.id:x} has the alarm NOSPACE, so writes fail."
        self.assertEqual(subject, warning.subject)


class StaleVoterPolicyTests(SynchronousTestCase):
    def test_voter_is_stale_if_it_runs_and_lags_and_no_other_warning_names_it(self):
        for voter_count, is_lagging, disconnected_seconds, expected in (
            (5, True, 0, True),
            (5, True, 29, True),
            (5, True, 30, False),
            (5, False, 0, False),
            (4, True, 0, False),
        ):
            case = voter_count, is_lagging, disconnected_seconds
            self.assertEqual(expected, is_stale(*case), case)
