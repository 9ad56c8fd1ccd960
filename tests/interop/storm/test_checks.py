"""Each check of the storm passes a correct result, and fails a wrong one."""

import json
from hashlib import sha256
from signal import SIGKILL, SIGTERM

import grpc
from twisted.trial.unittest import SynchronousTestCase

from tests.interop.storm import checks
from tests.interop.storm.aftermath import retry
from tests.interop.storm.checks import HANG_SECONDS, ViolationError
from tests.interop.storm.ledger import Ledger
from tests.tiers import quick
from twistedetcd.pb import rpc_pb2 as pb
from twistedetcd.pb.kv_pb2 import KeyValue

tier = quick
KEY = b"key"


class CheckCase(SynchronousTestCase):
    def assert_violation(self, text, check, *arguments):
        self.assertIn(text, str(self.assertRaises(ViolationError, check, *arguments)))


class StateTests(CheckCase):
    """`KEY` is put at revisions 2 and 4, and deleted at 6."""

    def setUp(self):
        self.ledger = Ledger()
        for revision, value in (2, b"old"), (4, b"new"), (6, None):
            self.ledger.on_sending({KEY: value})
            self.ledger.on_acknowledged({KEY: value}, revision)

    def verify(self, revision, value=None, mod_revision=0, key=KEY):
        """Verify a state that has at most one key."""
        kvs = [] if value is None else [KeyValue(key=key, value=value, mod_revision=mod_revision)]
        self.ledger.states.clear()
        self.ledger.observe("a read", revision, kvs)
        self.ledger.verify_states()

    def test_last_write_at_each_revision_passes(self):
        self.verify(revision=1)
        self.verify(revision=3, value=b"old", mod_revision=2)
        self.verify(revision=4, value=b"new", mod_revision=4)
        self.verify(revision=6)

    def test_lost_key_fails(self):
        self.assertRaises(ViolationError, self.verify, revision=3)

    def test_lost_update_fails(self):
        self.assertRaises(ViolationError, self.verify, revision=4, value=b"old", mod_revision=2)

    def test_lost_deletion_fails(self):
        self.assertRaises(ViolationError, self.verify, revision=6, value=b"new", mod_revision=4)

    def test_changed_value_fails(self):
        self.assertRaises(ViolationError, self.verify, revision=4, value=b"other", mod_revision=4)

    def test_write_that_was_applied_twice_fails(self):
        self.assertRaises(ViolationError, self.verify, revision=5, value=b"old", mod_revision=5)

    def test_key_that_was_never_sent_fails(self):
        self.assertRaises(ViolationError, self.verify, revision=7, value=b"v", mod_revision=7, key=b"other")

    def test_write_without_a_response_may_show_but_not_ahead_of_its_revision_or_over_a_later_write(self):
        self.ledger.on_sending({KEY: b"doubtful"})
        self.verify(revision=3, value=b"doubtful", mod_revision=3)
        self.verify(revision=3, value=b"old", mod_revision=2)
        self.assertRaises(ViolationError, self.verify, revision=2, value=b"doubtful", mod_revision=3)
        self.assertRaises(ViolationError, self.verify, revision=4, value=b"doubtful", mod_revision=3)

    def test_deletion_without_a_response_may_show(self):
        self.ledger.on_sending({KEY: None})
        self.verify(revision=3)

    def test_deletion_of_an_absent_key_is_no_write(self):
        self.ledger.on_sending({KEY: None})
        self.ledger.on_acknowledged({KEY: None}, revision=3, absent_keys=[KEY])
        self.verify(revision=3, value=b"old", mod_revision=2)

    def test_event_must_agree_with_the_response(self):
        self.ledger.record_write("a watch", KEY, 4, b"new")
        self.assert_violation("contradicts", self.ledger.record_write, "a watch", KEY, 4, b"old")


class LedgerTests(CheckCase):
    def test_hashes_must_be_equal_at_the_same_revision_and_compaction(self):
        ledger = Ledger()
        ledger.record_hash("m1", revision=9, compact_revision=5, value=1)
        ledger.record_hash("m2", revision=9, compact_revision=5, value=1)
        ledger.record_hash("m3", revision=9, compact_revision=6, value=2)
        self.assertRaises(ViolationError, ledger.record_hash, "m3", revision=9, compact_revision=5, value=2)

    def test_kept_lease_must_exist_and_a_revoked_one_must_be_gone_with_its_keys(self):
        kept, revoked, expiring = 1, 2, 3
        ledger = Ledger()
        ledger.kept_leases.add(kept)
        ledger.revoked_leases.add(revoked)
        ledger.verify_leases("m1", {kept, expiring}, {kept})
        self.assert_violation("lacks the lease", ledger.verify_leases, "m1", set(), set())
        self.assert_violation("revoked lease", ledger.verify_leases, "m1", {kept, revoked}, set())
        self.assert_violation("revoked lease", ledger.verify_leases, "m1", {kept}, {revoked})


def events_at(*revisions):
    return pb.WatchResponse(events=[{"kv": {"mod_revision": revision}} for revision in revisions])


class WatchTests(CheckCase):
    def check(self, response):
        return checks.check_watch_response("a watch", response, next_revision=5)

    def test_consecutive_revisions_pass(self):
        self.assertEqual(5, self.check(events_at()))
        self.assertEqual(7, self.check(events_at(5, 5, 6)))

    def test_skipped_or_repeated_revision_fails(self):
        self.assert_violation("7 instead of 6", self.check, events_at(5, 7))
        self.assert_violation("4 instead of 5", self.check, events_at(4))

    def test_only_a_compaction_of_the_next_revision_may_cancel(self):
        self.check(pb.WatchResponse(canceled=True, compact_revision=6))
        self.assert_violation("canceled", self.check, pb.WatchResponse(canceled=True, compact_revision=5))


def log_line(level="info", **fields):
    return json.dumps({"level": level, "msg": "text", **fields}) + "\n"


class UnavailableError(grpc.RpcError):
    def details(self):
        return "etcdserver: no leader"


class MemberTests(CheckCase):
    def test_revision_must_not_go_back(self):
        checks.check_revision("a read", 5, revision_min=5)
        self.assertRaises(ViolationError, checks.check_revision, "a read", 4, revision_min=5)

    def test_snapshot_must_match_its_digest(self):
        digest = sha256(b"content").digest()
        checks.check_digest("a snapshot", b"content" + digest)
        self.assert_violation("wrong digest", checks.check_digest, "a snapshot", b"changed" + digest)

    def test_only_the_alarm_corrupt_fails(self):
        checks.check_alarms([pb.AlarmMember(alarm=pb.NOSPACE)])
        self.assert_violation("CORRUPT", checks.check_alarms, [pb.AlarmMember(alarm=pb.CORRUPT)])

    def test_call_may_fail_but_not_hang(self):
        checks.check_failed_call("a put", HANG_SECONDS - 1)
        self.assert_violation("hung", checks.check_failed_call, "a put", HANG_SECONDS)

    def test_job_that_keeps_failing_after_the_storm_fails(self):
        def fail():
            raise UnavailableError

        self.assertEqual("result", retry("a put", lambda: "result", seconds_max=0))
        error = self.assertRaises(ViolationError, retry, "a put", fail, seconds_max=0)
        self.assertIn("no leader", str(error))

    def test_process_may_end_only_by_the_signal_that_was_sent(self):
        log = log_line() + log_line("fatal", msg="the cause") + log_line()
        checks.check_exit("m1", status=None, sent_signal=None, log=log)
        checks.check_exit("m1", status=-SIGTERM, sent_signal=SIGTERM, log=log)
        for status, sent_signal in (0, None), (-SIGKILL, None), (1, SIGTERM):
            self.assert_violation("the cause", checks.check_exit, "m1", status, sent_signal, log)

    def test_log_may_have_warnings_and_errors_but_no_sign_of_a_bug_damage_or_divergence(self):
        checks.check_log("m1", log_line("error") + log_line("warn", **{"warning-kind": "quota"}))
        for line in (
            log_line("error", msg="failed\nTraceback (most recent call last):"),
            log_line("fatal"),
            log_line("warn", **{"warning-kind": "damage"}),
            log_line("warn", **{"warning-kind": "divergence"}),
            "Segmentation fault\n",
        ):
            self.assert_violation(line.strip(), checks.check_log, "m1", log_line() + line)

    def test_storm_without_a_defragmentation_fails_unless_that_job_was_left_out(self):
        checks.check_progress({"put": 1, "back_up": 0})
        self.assert_violation("defragment", checks.check_progress, {"put": 1, "defragment": 0})
