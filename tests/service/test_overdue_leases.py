"""The start of an embedded member whose leases have expired while it was stopped."""

from twisted.trial.unittest import SynchronousTestCase

from twistedetcd import sync
from twistedetcd.bridge.member import EmbeddedMember
from twistedetcd.server.leases import carried, overdue
from twistedetcd.server.leases.manager import Leases
from twistedetcd.sync.jobs import join_thread, wait_for_reactor_job

LOOPBACK = dict.fromkeys(("listen_client_urls", "advertise_client_urls"), "http://127.0.0.1:0")


class StartTimeoutTests(SynchronousTestCase):
    def test_timeout_ends_the_wait_for_expired_leases_instead_of_failing_the_start(self):
        options = {"data_dir": self.mktemp(), "peer_transport": "none", "unsafe_no_fsync": True, **LOOPBACK}
        with sync.serve(**options) as member:
            member.client.put("key", "value", ttl_seconds=600)
            lease_id = member.client.get("key").lease
        self.patch(carried, "seconds_left_after_downtime", lambda *_: {lease_id: 0.0})
        self.patch(Leases, "_revoke_expired_leases", lambda _: None)  # as if there were thousands
        self.patch(overdue, "OVERDUE_WAIT_SECONDS_MAX", 3600)
        embedded = EmbeddedMember(None, options)
        start_countdown = embedded._countdown.start

        def expire_during_the_wait(seconds, function):
            if embedded._etcd_service.member.leases.overdue.not_ready_reason():
                start_countdown(0, function)
            else:
                embedded.thread.reactor.callLater(0.01, expire_during_the_wait, seconds, function)

        embedded._countdown.start = expire_during_the_wait
        try:
            wait_for_reactor_job(embedded.start(1), 120)
            embedded.raise_if_failed()
            self.assertTrue(embedded._countdown.has_expired)
        finally:
            with embedded.closing() as thread:
                join_thread(thread)
