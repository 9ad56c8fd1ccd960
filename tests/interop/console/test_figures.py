"""A figure in the console is current, or says how old it is."""

import re

from tests.interop.clusters import Members
from tests.interop.console.case import NARROW, WIDE, BrowserCase, SingleMemberCase, expect, grant_lease
from tests.tiers import if_long
from twistedetcd import sync
from twistedetcd.pb.rpc_pb2 import LeaseRevokeRequest

TIME = r"\d{4}-\d\d-\d\d \d\d:\d\d:\d\d UTC"
NOT_UPDATED = re.compile(f"Not updated since {TIME}")


class RefreshTests(SingleMemberCase):
    def test_figure_that_is_not_refreshed_says_how_old_it_is(self):
        self.page.clock.install()
        self.run_scenarios(
            self.measurement_time, self.slow_load, self.missing_metrics, self.dead_member, self.lost_session
        )

    def measurement_time(self):
        """Usage says when it was measured, and Refresh measures again."""
        self.client.put("/a/1", "")
        self.visit("usage")
        measured = self.page.get_by_text(re.compile(f"Measured at {TIME}"))
        first = measured.inner_text()
        self.screenshot("measured")
        self.page.clock.fast_forward("01:00")
        self.click("Refresh")
        expect(measured).not_to_have_text(first)

    def slow_load(self):
        """A load that waits marks the old figures, and delays the next load by seconds at most."""
        lease_id = grant_lease(self.members["m1"], 600)
        self.visit("leases")
        self.expect_text("of 600 s left")
        held = []
        self.page.route("**/lease/timetolive", lambda route: held.append(route))
        while not held:
            self.page.wait_for_timeout(50)
        self.page.clock.fast_forward("01:00")
        self.expect_text(NOT_UPDATED)
        self.screenshot("slow-load")
        # A new leader extends each lease beyond its TTL.
        held[0].fulfill(json={"ID": str(lease_id), "TTL": "604", "grantedTTL": "600"})
        expect(self.page.locator("a.lease .muted").first).to_have_text("604 s left")
        self.page.unroute("**/lease/timetolive")
        self.members["m1"].call("/etcdserverpb.Lease/LeaseRevoke", LeaseRevokeRequest(ID=lease_id))
        self.page.clock.fast_forward("00:05")
        self.expect_text("No leases")
        expect(self.page.locator("main")).not_to_contain_text(NOT_UPDATED)

    def missing_metrics(self):
        """Behind a proxy that does not forward the metrics, no chart shows a latency of 0."""
        self.page.route("**/metrics", lambda route: route.fulfill(status=404, body="no route 404"))
        self.visit("cluster")
        self.expect_text("Request rate")
        expect(self.page.locator("main")).not_to_contain_text("WAL fsync latency")
        self.page.unroute("**/metrics")
        self.expect_text("WAL fsync latency")

    def dead_member(self):
        """The banner and the view both give the time of the last figures, until the member is back."""
        self.visit("cluster")
        self.expect_text("All responding")
        self.members.kill("m1")
        expect(self.page.locator("#banner")).to_contain_text(re.compile(f"Disconnected.* from {TIME}"))
        self.page.clock.fast_forward("00:05")
        self.expect_text(NOT_UPDATED)
        self.screenshot("dead-member")
        self.visit("keys")
        expect(self.page.locator(".timeline").get_by_text("Live")).to_be_hidden()
        self.members.start()
        expect(self.page.locator(".timeline").get_by_text("Live")).to_be_visible()
        expect(self.page.locator("main")).not_to_contain_text(NOT_UPDATED)

    def lost_session(self):
        """The banner ends even if a read other than the poll is the first to need a login."""
        self.visit("usage")
        self.expect_text("Measured at")
        self.page.route("**/inspect/overview", lambda route: route.abort())
        expect(self.page.locator("#banner")).to_contain_text("Disconnected")
        self.enable_auth()  # the view reads the load by client every second
        self.expect_text("This cluster requires authentication")
        expect(self.page.locator("#banner")).to_be_empty()


class FollowerCase(BrowserCase):
    """The console is on a follower of three members."""

    member_flags = ()

    def start_cluster(self):
        self.members = Members(
            self.mktemp(), flags=["--enable-console", "--bcrypt-cost=4", *self.member_flags]
        )
        self.stack.callback(self.members.clean_up)
        self.members.start()
        self.leader = self.members.leader()
        own, self.follower = (name for name in self.members.servers if name != self.leader)
        self.server = self.members[own]
        return self.server.endpoint


@if_long
class OutageTests(FollowerCase):
    def enable_auth(self):
        with sync.connect(self.server.endpoint) as client:
            client.add_user("root", "secret")
            client.add_role("root")
            client.grant_role("root", "root")
            client.enable_auth()

    def test_lost_quorum_is_named_beside_waiting_reads_and_in_a_new_tab(self):
        for _ in range(25):
            grant_lease(self.server, 600)
        self.enable_auth()
        self.visit("leases")
        self.log_in("root")
        expect(self.rows).to_have_count(20)
        self.members.kill(self.leader)
        self.members.kill(self.follower)
        banner = self.page.locator("#banner")
        expect(banner).to_contain_text("This member has no leader")
        with self.page.expect_request("**/lease/timetolive"):
            pass
        # These polls would wait behind the lease's reads, if those had taken all connections.
        for _ in range(2):
            with self.page.expect_response("**/inspect/overview"):
                self.assertNotIn("not reachable", banner.inner_text())
        self.assertIn("This member has no leader", banner.inner_text())
        self.screenshot("no-quorum")

        self.page.evaluate("sessionStorage.clear()")
        self.page.reload()
        expect(self.page.locator("main")).to_contain_text("cannot check a login")
        expect(banner).not_to_contain_text("Disconnected")
        self.screenshot("no-quorum-new-tab")
        self.members.start(self.leader, self.follower)
        self.log_in("root")
        expect(self.rows).to_have_count(20)
        self.assertEqual([], self.problems)

    def test_login_without_a_quorum_names_the_cause_and_the_next_step(self):
        self.enable_auth()
        self.visit("keys")
        self.expect_text("This cluster requires authentication")
        self.members.kill(self.leader)
        self.members.kill(self.follower)
        for viewport in (WIDE, NARROW):
            self.page.set_viewport_size(viewport)
            self.log_in("root")
            expect(self.page.get_by_role("alert")).to_contain_text("Start or reconnect a majority")
        self.screenshot("login-without-quorum")
        self.assertEqual([], self.problems)

    def test_warning_follows_the_second_stopped_member(self):
        warnings = self.page.get_by_role("region", name="Warnings")
        self.visit("cluster")
        self.expect_text("3 of 3")
        self.members.stop(self.follower)
        expect(warnings).to_contain_text("Only 2 of 3 voters", timeout=120_000)
        self.members.kill(self.leader)
        names = ", ".join(sorted([self.leader, self.follower]))
        expect(warnings).to_contain_text(f"there is no quorum. Start or reconnect {names}.")
        self.screenshot("second-stop")
        self.assertEqual([], self.problems)


@if_long
class PausedLeaderTests(FollowerCase):
    # A read of the lease waits for the election, which must be long enough to matter.
    member_flags = ("--heartbeat-interval=500", "--election-timeout=5000")

    def test_countdown_resumes_after_the_election(self):
        details = self.page.get_by_role("region", name="Details")
        self.visit("leases")
        self.expect_text("No leases")
        self.visit(f"leases?id={grant_lease(self.server, 25)}")
        expect(details).to_contain_text("of 25 s left")
        self.members.pause(self.leader)
        self.page.wait_for_timeout(15_000)
        self.screenshot("paused-leader")
        self.members.resume(self.leader)
        expect(details).to_contain_text(re.compile(r" 1?\d of 25 s left|has expired"))
        self.expect_text("This lease has expired")
        self.assertEqual([], self.problems)
