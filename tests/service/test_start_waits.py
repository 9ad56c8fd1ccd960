"""
What each wait of a start means for the probes, for in-process calls and for the timeout of ``serve``.

A new wait needs one test here.
"""

import json
import logging
import time
from pathlib import Path
from types import SimpleNamespace
from urllib.error import HTTPError
from urllib.request import ProxyHandler, build_opener

from twisted.internet.defer import Deferred, maybeDeferred
from twisted.internet.task import deferLater
from twisted.trial.unittest import SynchronousTestCase

from tests.tiers import extended
from twistedetcd import sync
from twistedetcd.apply.alarmed import NoSpaceApplier
from twistedetcd.bridge.member import EmbeddedMember
from twistedetcd.bridge.thread import ReactorJob
from twistedetcd.member_data import applier_plugins
from twistedetcd.server.auto.manager import AutoMembership
from twistedetcd.server.auto.promotion import PromotionRequester
from twistedetcd.server.compatibility.applier_negotiation import ApplierNegotiation
from twistedetcd.server.leases import carried, overdue
from twistedetcd.server.leases.manager import Leases
from twistedetcd.server.root_password import RootPasswordSetup
from twistedetcd.sync.jobs import join_thread, wait_for_reactor_job
from twistedetcd.testing.ports import free_ports

HANG_SECONDS = 120
TURNS_OF_A_LOCAL_READ = 5
CHECKS_OF_WAITS = ("applier", "authentication", "rivals")


def has_joined(member):
    return not member.clustering.not_ready_reason()


@extended
class StartWaitTests(SynchronousTestCase):
    def setUp(self):
        self.patch(logging.getLogger("twistedetcd"), "handlers", [logging.NullHandler()])
        self.peer_url, self.metrics_url, self.absent_url = (f"http://127.0.0.1:{n}" for n in free_ports(3))
        self.options = {
            "name": "a",
            "data_dir": self.mktemp(),
            "listen_client_urls": "http://127.0.0.1:0",
            "advertise_client_urls": "http://127.0.0.1:0",
            "listen_metrics_urls": self.metrics_url,
            "listen_peer_urls": self.peer_url,
            "initial_advertise_peer_urls": self.peer_url,
            "initial_cluster": f"a={self.peer_url}",
            "election_timeout": 50000,  # No wait may expire.
            "quota_backend_bytes": 32 << 20,
            "unsafe_no_fsync": True,
        }

    def in_reactor(self, function):
        return wait_for_reactor_job(
            ReactorJob(self.embedded.thread, lambda: maybeDeferred(function)), HANG_SECONDS
        )

    def start_until(self, step, is_waiting=lambda member: True, **options):
        """Start a member as ``serve`` does, and return once it has announced a step and meets a condition."""
        self.embedded = EmbeddedMember(None, self.options | options)
        self.addCleanup(self.close)
        self.etcd, steps = self.embedded._etcd_service, []
        on_waiting = self.etcd.on_waiting
        self.etcd.on_waiting = lambda awaited: (steps.append(awaited), on_waiting(awaited))
        self.start_countdown = self.embedded._countdown.start
        self.embedded._countdown.start = lambda seconds, function: setattr(self, "on_timeout", function)
        self.started = self.in_reactor(lambda: [Deferred.fromCoroutine(self.embedded._start_service(1))])[0]
        deadline = time.monotonic() + HANG_SECONDS
        while not self.in_reactor(lambda: steps[-1:] == [step] and is_waiting(self.member)):
            self.assertLess(time.monotonic(), deadline, steps)

    @property
    def member(self):
        return self.etcd._opened and self.etcd.member

    def close(self):
        with self.embedded.closing() as thread:
            join_thread(thread)

    def fetch(self, path):
        try:
            response = build_opener(ProxyHandler({})).open(self.metrics_url + path, timeout=HANG_SECONDS)
        except HTTPError as error:
            response = error
        with response:
            return response.status, response.read()

    def assert_probes(self, failing_checks, health_reason):
        self.assertEqual(200, self.fetch("/livez")[0])
        failing = [name for name in CHECKS_OF_WAITS if self.fetch(f"/readyz/{name}")[0] != 200]
        self.assertEqual(failing_checks, failing)
        self.assertEqual(503 if health_reason else 200, self.fetch("/health")[0])
        self.assertEqual(health_reason, json.loads(self.fetch("/health")[1])["reason"].partition(":")[0])

    def is_serializable_read_served(self):
        async def read():
            results = []
            maybeDeferred(lambda: self.etcd.client.get("key", serializable=True)).addBoth(results.append)
            for _ in range(TURNS_OF_A_LOCAL_READ):
                await deferLater(self.embedded.thread.reactor, 0)
            return bool(results) and not hasattr(results[0], "raiseException")

        return self.in_reactor(read)

    def let_timeout_expire(self):
        self.in_reactor(lambda: self.start_countdown(0, self.on_timeout))
        self.in_reactor(lambda: self.started)

    def assert_advice(self, text):
        self.let_timeout_expire()
        self.assertIn(text, str(self.assertRaises(TimeoutError, self.embedded.raise_if_failed)))

    def use_applier_that_stays_inactive(self):
        factory = SimpleNamespace(name="no-puts", changes_results=True, link=NoSpaceApplier)
        self.patch(applier_plugins, "select_plugin", lambda flag, word: (factory, {}))
        self.patch(ApplierNegotiation, "start_as_leader", lambda this: None)
        self.options["applier"] = "no-puts"

    def use_self_managing_member(self):
        with sync.serve(**self.options):  # A static member forms its cluster without waiting.
            pass
        self.options["initial_cluster_state"] = "auto"

    def test_directory_lock(self):
        self.enterContext(sync.serve(**self.options))
        self.start_until("lock")
        self.assertFalse(self.is_serializable_read_served())
        self.assert_advice("another member uses its data directory")

    def test_quorum(self):
        self.start_until("quorum", initial_cluster=f"a={self.peer_url},b={self.absent_url}")
        self.assert_probes([], "RAFT NO LEADER")
        self.assertTrue(self.is_serializable_read_served())
        self.assert_advice("waiting for a quorum")

    def test_quorum_is_named_before_a_later_wait_that_already_has_its_other_effects(self):
        self.use_applier_that_stays_inactive()
        self.start_until("quorum", initial_cluster=f"a={self.peer_url},b={self.absent_url}")
        self.assert_probes(["applier"], "RAFT NO LEADER")
        self.assertFalse(self.is_serializable_read_served())
        self.assert_advice("waiting for a quorum")

    def test_authentication(self):
        self.patch(RootPasswordSetup, "advance", lambda _: None)
        password = Path(self.mktemp())
        password.write_text("hunter2")
        self.start_until("quorum", has_joined, root_password_file=password)
        self.assert_probes(["authentication"], "AUTHENTICATION NOT ENABLED")
        self.assertFalse(self.is_serializable_read_served())
        self.assert_advice("has not enabled authentication")

    def test_applier(self):
        self.use_applier_that_stays_inactive()
        self.start_until("quorum", has_joined)
        self.assert_probes(["applier"], "APPLIER NOT ACTIVE")
        self.assertFalse(self.is_serializable_read_served())
        self.assert_advice("has not activated its applier")

    def test_expired_leases(self):
        with sync.serve(**self.options) as member:
            member.client.put("key", "value", ttl_seconds=600)
            lease_id = member.client.get("key").lease
        self.patch(carried, "seconds_left_after_downtime", lambda *_: {lease_id: 0.0})
        self.patch(Leases, "_revoke_expired_leases", lambda _: None)  # as if there were thousands
        self.patch(overdue, "OVERDUE_WAIT_SECONDS_MAX", 3600)
        self.start_until("quorum", has_joined)
        self.assert_probes([], "")
        self.assertTrue(self.is_serializable_read_served())
        self.let_timeout_expire()
        self.embedded.raise_if_failed()  # The timeout ends this wait, instead of failing the start.
        self.assertTrue(self.embedded.urls)

    def test_rivals(self):
        self.use_self_managing_member()
        self.patch(AutoMembership, "_release_if_possible", lambda _: None)
        self.start_until("rivals")
        self.assert_probes(["rivals"], "NOT SERVING")
        self.assertIn(b"[-]rivals failed: waiting to serve", self.fetch("/readyz")[1])
        self.assertEqual([], self.etcd.client_ports)
        self.assertFalse(self.is_serializable_read_served())
        self.assert_advice("another cluster may have the same seeds")

    def test_promotion(self):
        self.use_self_managing_member()
        self.patch(PromotionRequester, "when_promoted", lambda _: Deferred())
        self.start_until("promotion")
        self.assert_probes([], "")
        self.assertTrue(self.etcd.client_ports)
        self.assertFalse(self.is_serializable_read_served())
        self.assert_advice("waits to be promoted")
