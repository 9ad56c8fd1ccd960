"""The confirmation, the signal handling and the alarm of a live import."""

import os
import signal
from concurrent.futures import ThreadPoolExecutor
from unittest.mock import Mock, create_autospec

from twisted.internet.task import Clock
from twisted.trial.unittest import SynchronousTestCase

from twistedetcd.cli.errors import CommandError
from twistedetcd.cli.utl.import_alarm import CutoverAlarm, StillBlockedError
from twistedetcd.cli.utl.import_confirmation import CutoverConfirmation
from twistedetcd.cli.utl.import_source import RPC_TIMEOUT_SECONDS, SourceCluster
from twistedetcd.cli.utl.interruptions import Interruptions
from twistedetcd.cli.utl.live_import import _LiveImport
from twistedetcd.errors import MemberError, PermissionDeniedError, UnansweredError, UnsentError
from twistedetcd.pb.rpc_pb2 import CORRUPT, AlarmRequest, AlarmResponse, StatusResponse

SIGNALS = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP)
FIRST_ID, OTHER_ID = 1, 2


class ConfirmationTests(SynchronousTestCase):
    def setUp(self):
        reader, writer = os.pipe()
        self.stdin = os.fdopen(reader)
        self.keyboard = os.fdopen(writer, "wb", buffering=0)
        self.addCleanup(self.stdin.close)
        self.addCleanup(self.keyboard.close)
        self.confirmation = CutoverConfirmation(self.stdin, is_confirmed=False)

    def test_only_a_complete_line_confirms(self):
        self.assertFalse(self.confirmation.poll())
        self.keyboard.write(b"y\xff")
        self.assertFalse(self.confirmation.poll())
        self.keyboard.write(b"\n")
        self.assertTrue(self.confirmation.poll())

    def test_line_stays_valid_and_later_lines_stay_unread(self):
        self.keyboard.write(b"yes\nnext\n")
        self.keyboard.close()
        self.assertTrue(self.confirmation.poll())
        self.assertEqual("next\n", self.stdin.read())
        self.assertTrue(self.confirmation.poll())

    def test_ended_unreadable_or_missing_input_fails_unless_yes_was_given(self):
        self.keyboard.write(b"y")
        self.keyboard.close()
        with open(os.devnull, "w") as unreadable:
            for stdin in (self.stdin, unreadable, None):
                with self.assertRaisesRegex(CommandError, "pass --yes"):
                    CutoverConfirmation(stdin, is_confirmed=False).poll()
                self.assertTrue(CutoverConfirmation(stdin, is_confirmed=True).poll())

    def test_background_job_reads_its_terminal_only_once_it_is_in_the_foreground(self):
        self.keyboard.write(b"\n")
        self.patch(os, "tcgetpgrp", lambda descriptor: os.getpgrp() + 1)
        self.assertFalse(self.confirmation.poll())
        self.patch(os, "tcgetpgrp", lambda descriptor: os.getpgrp())
        self.assertTrue(self.confirmation.poll())

    def test_endless_input_without_a_line_does_not_block(self):
        with open("/dev/zero") as stdin:
            self.assertFalse(CutoverConfirmation(stdin, is_confirmed=False).poll())


class InterruptionTests(SynchronousTestCase):
    def setUp(self):
        for number in SIGNALS:
            self.addCleanup(signal.signal, number, signal.signal(number, signal.default_int_handler))

    def interrupts(self, number):
        try:
            signal.raise_signal(number)
        except KeyboardInterrupt:
            return True
        return False

    def test_only_the_first_signal_interrupts_until_the_context_ends(self):
        for number in SIGNALS:
            with Interruptions():
                self.assertTrue(self.interrupts(number))
                self.assertFalse(any(map(self.interrupts, SIGNALS)))
            self.assertTrue(all(map(self.interrupts, SIGNALS)))

    def test_ignored_sighup_stays_ignored(self):
        signal.signal(signal.SIGHUP, signal.SIG_IGN)
        with Interruptions():
            self.assertFalse(self.interrupts(signal.SIGHUP))

    def test_other_thread_leaves_the_handlers_alone(self):
        def get_handler():
            with Interruptions():
                return signal.getsignal(signal.SIGTERM)

        with ThreadPoolExecutor() as pool:
            self.assertIs(signal.default_int_handler, pool.submit(get_handler).result())


class FakeSource:
    """The alarms of an etcd behind a load balancer.  ``errors`` fails the requests with an action."""

    def __init__(self, clock):
        self.clock = clock
        self.timeout_seconds = RPC_TIMEOUT_SECONDS
        self.member_id = FIRST_ID
        self.alarms = set()
        self.revision = 1
        self.errors = {}
        self.is_connection_silent = False
        self.ignores_clearing = False
        self.disconnections = 0

    def status(self):
        return StatusResponse(header={"member_id": self.member_id})

    def disconnect(self):
        self.member_id = OTHER_ID
        self.is_connection_silent = False
        self.disconnections += 1

    def call(self, method, request):
        if self.is_connection_silent:
            self.clock.advance(self.timeout_seconds)
            raise UnansweredError("timed out")
        if request.action in self.errors:
            raise self.errors[request.action]
        listed = self.alarms
        if request.action == AlarmRequest.ACTIVATE:
            self.alarms.add(request.memberID)
        elif request.action == AlarmRequest.DEACTIVATE and not self.ignores_clearing:
            listed = self.alarms & {request.memberID}
            self.alarms -= listed
        alarms = [{"memberID": one, "alarm": CORRUPT} for one in listed]
        return AlarmResponse(header={"revision": self.revision}, alarms=alarms)


class AlarmTests(SynchronousTestCase):
    def setUp(self):
        self.clock = Clock()
        self.source = FakeSource(self.clock)
        self.alarm = CutoverAlarm(self.source, self.clock.seconds, self.clock.advance)

    def fail_activation(self, error):
        self.source.errors[AlarmRequest.ACTIVATE] = error
        self.assertRaises(type(error), self.alarm.activate)

    def test_silent_connection_is_replaced_and_another_member_clears_the_alarm(self):
        self.alarm.activate()
        self.assertEqual({FIRST_ID}, self.source.alarms)
        self.source.is_connection_silent = True
        self.alarm.clear()
        self.assertEqual(set(), self.source.alarms)

    def test_clearing_outlasts_a_short_outage(self):
        self.alarm.activate()
        self.source.errors[AlarmRequest.DEACTIVATE] = UnsentError("refused")
        self.clock.callLater(6, self.source.errors.clear)
        self.alarm.clear()
        self.assertEqual(set(), self.source.alarms)

    def test_long_outage_is_reported_after_a_few_attempts(self):
        self.alarm.activate()
        self.source.errors[AlarmRequest.DEACTIVATE] = UnsentError("refused")
        self.assertRaisesRegex(StillBlockedError, "still blocked.*refused", self.alarm.clear)
        self.assertLess(self.source.disconnections, 20)

    def test_alarm_that_is_still_listed_is_reported(self):
        self.alarm.activate()
        self.source.ignores_clearing = True
        self.assertRaisesRegex(StillBlockedError, "by the import's alarm", self.alarm.clear)

    def test_alarm_that_is_applied_late_is_cleared(self):
        self.fail_activation(UnansweredError("lost"))
        self.clock.callLater(2, self.source.alarms.add, FIRST_ID)
        self.alarm.clear()
        self.clock.advance(2)
        self.assertEqual(set(), self.source.alarms)

    def test_request_whose_outcome_stays_unknown_is_reported(self):
        self.fail_activation(UnansweredError("lost"))
        self.assertRaisesRegex(StillBlockedError, "may yet be blocked", self.alarm.clear)

    def test_refused_or_unsent_request_needs_no_clearing(self):
        for error in (PermissionDeniedError(), UnsentError("refused")):
            self.fail_activation(error)
            self.alarm.clear()
            self.assertEqual(0, self.source.disconnections)

    def test_earlier_alarm_is_kept_and_reported(self):
        for member_id in (FIRST_ID, OTHER_ID):
            self.source.alarms = {member_id}
            self.alarm.activate()
            self.assertRaisesRegex(StillBlockedError, "did not raise", self.alarm.clear)
            self.assertEqual({member_id}, self.source.alarms)

    def test_disarmed_alarm_fails_the_check_and_needs_no_clearing(self):
        for earlier_alarms in (set(), {FIRST_ID}):
            self.source.alarms = earlier_alarms
            revision = self.alarm.activate()
            self.alarm.check_still_blocked(revision)
            self.source.alarms = set()
            self.assertRaisesRegex(MemberError, "was cleared", self.alarm.check_still_blocked, revision)
            self.alarm.clear()

    def test_write_fails_the_check_although_another_import_has_raised_the_alarm_again(self):
        revision = self.alarm.activate()
        self.source.revision += 1
        self.assertRaisesRegex(MemberError, "was cleared", self.alarm.check_still_blocked, revision)
        self.assertRaisesRegex(StillBlockedError, "did not raise", self.alarm.clear)
        self.assertEqual({FIRST_ID}, self.source.alarms)


class CutoverTests(SynchronousTestCase):
    def test_status_of_a_lagging_member_does_not_hide_missing_changes(self):
        source = create_autospec(SourceCluster, instance=True)
        source.status.return_value = StatusResponse(header={"revision": 5})
        source.call.return_value = AlarmResponse(header={"revision": 6})
        source.watch.return_value = iter([])  # The watch was lost with the first connection.
        live_import = _LiveImport(
            source, should_cut_over=lambda: True, print_notice=Mock(), check_size=Mock()
        )
        with self.assertRaisesRegex(MemberError, "stream closed"):
            live_import._replicate_until_cutover(backend=Mock())

    def test_copy_catches_up_before_the_source_is_blocked(self):
        source = create_autospec(SourceCluster, instance=True)
        source.status.side_effect = [StatusResponse(header={"revision": revision}) for revision in (5, 6)]
        source.watch.return_value = iter([])  # Catching up fails, and so ends the import.
        live_import = _LiveImport(
            source, should_cut_over=lambda: True, print_notice=Mock(), check_size=Mock()
        )
        with self.assertRaisesRegex(MemberError, "stream closed"):
            live_import._replicate_until_cutover(backend=Mock())
        source.call.assert_not_called()

    def test_source_without_history_is_not_watched_for_its_compacted_revision(self):
        source = create_autospec(SourceCluster, instance=True)
        source.status.return_value = StatusResponse(header={"revision": 1})
        self.assertEqual(0, SourceCluster.compact_revision(source))
