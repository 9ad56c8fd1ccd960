"""Each plugin of ``wrong_plugins`` fails a conformance suite, in the test or step that concerns its bug."""

import sys
import unittest
from pathlib import Path
from unittest import mock

from twisted.trial.unittest import SynchronousTestCase

import twisted.plugins
from tests.examples import install_plugins
from tests.peers import test_transport
from tests.tiers import extended, if_long
from twistedetcd.config.plugins import select_plugin
from twistedetcd.testing.applier import ApplierKit
from twistedetcd.testing.backend import BackendKit
from twistedetcd.testing.plugin import PluginKit
from twistedetcd.testing.processes import ProcessCluster
from twistedetcd.testing.wal import WALKit

DIRECTORY = Path(__file__).absolute().with_name("wrong_plugins")


class WrongPluginCase(SynchronousTestCase):
    def setUp(self):
        install_plugins(self)
        self.patch(twisted.plugins, "__path__", [*twisted.plugins.__path__, f"{DIRECTORY}/twisted/plugins"])
        self.patch(sys, "path", [*sys.path, str(DIRECTORY)])

    def assert_fails(self, kit, rule, message="FailTest", **attributes):
        result = unittest.TestResult()
        type("Suite", (kit, SynchronousTestCase), attributes)(f"test_{rule}").run(result)
        self.assertRegex("".join(trace for _, trace in result.errors + result.failures), message)


class QuickSuiteTests(WrongPluginCase):
    def test_backend_suite_fails_wrong_backends(self):
        for name, rule, message in (
            ("joined-keys", "bucket_names_of_etcd", "Lists differ"),
            ("absolute-manifest", "directory_may_move_while_closed", "Lists differ"),
            ("one-thread", "backend_belongs_to_no_thread", "same thread"),
        ):
            self.assert_fails(BackendKit, rule, message, factory=select_plugin("--backend", name)[0])

    def test_wal_suite_fails_a_wal_that_keeps_replaced_entries_and_names_the_rule(self):
        factory, _ = select_plugin("--wal", "keeps-suffix")
        self.assert_fails(WALKit, "lower_index_replaces", r"(?s)FailTest.*\nRule: \w", factory=factory)

    @extended
    def test_transport_suite_fails_wrong_transports(self):
        class Suite(test_transport.PeerTransportTests):
            def make(self, member):
                return self.factory.alter(super().make(member))

        for name, rule in (("first-urls", "new_urls_are_used"), ("always-active", "active_since")):
            self.assert_fails(Suite, rule, "timed out", factory=select_plugin("--peer-transport", name)[0])

    def test_applier_suite_fails_wrong_appliers(self):
        for name, rule, message in (
            ("reads-response", "store_may_return_work", "instead of bytes"),
            ("undeclared-limit", "changes_are_declared", "rejected a put request"),
            ("decodes-keys", "binary_data", "binary key would stop"),
            ("decodes-values", "binary_data", "binary value would stop"),
            ("decodes-range-ends", "binary_data", "binary range_end would stop"),
        ):
            self.assert_fails(ApplierKit, rule, message, factory=select_plugin("--applier", name)[0])


@if_long
class RealMemberTests(WrongPluginCase):
    def assert_step_fails(self, step, cause="", **attributes):
        message = f"step '{step}' failed: .*{cause}"
        self.assert_fails(PluginKit, "members_agree_and_lose_nothing", message, **attributes)

    def run_suite(self, rule, **attributes):
        """Run a test that must not fail, and return its reason to skip, if any."""
        result = unittest.TestResult()
        type("Suite", (PluginKit, SynchronousTestCase), attributes)(f"test_{rule}").run(result)
        self.assertEqual([], result.errors + result.failures)
        return "".join(reason for _, reason in result.skipped)

    def test_transport_without_optional_interfaces_passes_but_skips_the_new_member(self):
        self.assertEqual("", self.run_suite("members_agree_and_lose_nothing", peer_transport="plain"))
        reason = self.run_suite("member_joins_and_leaves", peer_transport="plain")
        self.assertRegex(reason, "without IHTTPCarrier, no member can join")

    def test_transport_that_does_not_report_a_removal_fails_the_removal(self):
        message = "'remove a member' failed: waited .* m4 to exit"
        self.assert_fails(
            PluginKit, "member_joins_and_leaves", message, peer_transport="silent-removal", wait_seconds=30
        )

    def test_failed_join_is_not_skipped_if_the_transport_has_the_means(self):
        with mock.patch.object(ProcessCluster, "add", side_effect=AssertionError("m4 exited")):
            for plugin in ({"backend": "lmdb"}, {"peer_transport": "framed"}):
                self.assert_fails(PluginKit, "member_joins_and_leaves", "'add a member' failed", **plugin)

    def test_wal_that_commits_only_on_close_fails_the_kill(self):
        self.assert_step_fails("kill", wal="commit-on-close")

    def test_wal_with_its_own_threads_fails_the_restore(self):
        self.assert_step_fails("restore", wal="own-threads")

    def test_transport_with_small_frames_fails_the_large_value(self):
        self.assert_step_fails("large value", peer_transport="small-frames", wait_seconds=30)

    def test_applier_that_depends_on_the_process_makes_members_disagree(self):
        self.assert_step_fails("start", "disagree on the keys", applier="salted-checksum")

    def test_applier_that_expects_bytes_fails_the_large_delete(self):
        self.assert_step_fails("large delete", "exited", applier="reads-response")

    def test_applier_that_takes_data_for_text_fails_the_binary_data(self):
        for name in ("decodes-keys", "decodes-values", "decodes-range-ends"):
            self.assert_step_fails("binary data", "exited", applier=name)

    def test_undeclared_rejection_fails(self):
        self.assert_step_fails("large value", "changes_results", applier="undeclared-limit")
