"""The web console in Chromium, against three members with users."""

import base64
import subprocess
import sys
import threading
from datetime import datetime
from http.server import ThreadingHTTPServer
from pathlib import Path

from tests.interop.clusters import Members
from tests.interop.console.case import (
    DESKTOP,
    PHONE,
    BasicAuthProxy,
    BrowserCase,
    SingleMemberCase,
    WriteSteps,
    expect,
)
from tests.interop.servers import wait_until
from tests.tiers import LONG, if_long
from twistedetcd import __version__, sync
from twistedetcd.cli.moments import parse_revision_or_time
from twistedetcd.client.inspection import parse_dump
from twistedetcd.client.txn import delete, prefix, put
from twistedetcd.pb.rpc_pb2 import AlarmRequest

MARKUP = "<img src=x onerror=alert(1)>"


class WarningTests(BrowserCase):
    """The member's peer certificate expires in 30 days."""

    def start_cluster(self):
        flags = ["--enable-console", "--initial-cluster-state=auto", "--bcrypt-cost=4"]
        self.members = Members(self.mktemp(), ["m1"], flags=[*flags, "--quota-backend-bytes=10000000"])
        self.stack.callback(self.members.clean_up)
        self.members.start()
        with sync.connect(self.members["m1"].endpoint) as client:
            for name in ("root", "ann"):
                client.add_user(name, "secret")
            client.add_role("root")
            client.grant_role("root", "root")
            client.enable_auth()
        return self.members["m1"].endpoint

    @if_long
    def test_root_sees_the_warnings_above_every_view_until_they_clear(self):
        warnings = self.page.get_by_role("region", name="Warnings")
        self.visit("keys")
        self.log_in("root")
        for view in ("keys", "cluster"):
            self.visit(view)
            expect(warnings).to_contain_text("Certificate m1The certificate CN=m1")
        self.screenshot("warnings")
        self.members.authority.issue("m1", ["127.0.0.1", "localhost"], days=365)
        expect(warnings).to_be_hidden(timeout=60_000)
        self.assertEqual([], self.problems)

    def test_header_shows_by_text_shape_and_color_that_its_member_has_a_warning(self):
        def read_symbol():
            script = "(one) => ['content', 'color'].map((name) => getComputedStyle(one, '::before')[name])"
            return connection.evaluate(script)

        connection = self.page.locator("#connection")
        self.visit("cluster")
        self.log_in("root")
        expect(connection).to_contain_text("1 warning")
        warned_shape, warned_color = read_symbol()
        self.screenshot("header")
        other = {"ID": "1", "name": "m2", "warnings": [{"kind": "backup", "message": "It is late."}]}
        self.page.route("**/inspect/warnings", lambda route: route.fulfill(json={"members": [other]}))
        expect(connection).not_to_contain_text("warning")
        shape, color = read_symbol()
        self.assertNotEqual(warned_shape, shape)
        self.assertNotEqual(warned_color, color)
        self.assertEqual([], self.problems)

    @if_long
    def test_each_kind_is_shown_once_and_other_wordings_stay_unfolded(self):
        def report(name, *messages):
            return {
                "ID": "1",
                "name": name,
                "warnings": [{"kind": "backup", "message": one} for one in messages],
            }

        members = [
            report("old", f"It is late. {MARKUP} Run `one`. Or run `two`.", "It lacks a key."),
            report("m2", "It is 70 s late.", "It lacks a key."),
            report("m3", "It is 70 s late."),
        ]
        self.page.route("**/inspect/warnings", lambda route: route.fulfill(json={"members": members}))
        self.visit("cluster")
        self.log_in("root")
        notice = self.page.get_by_role("region", name="Warnings").get_by_role("status")
        expect(notice).to_contain_text("Backup old, m2, m3")
        expect(notice.locator("p:visible")).to_have_text(
            ["m2, m3: It is 70 s late.", "old, m2: It lacks a key."]
        )
        notice.get_by_text("1 more message").click()
        members.pop()
        expect(notice).not_to_contain_text("m3")
        expect(notice.get_by_text(MARKUP)).to_be_visible()
        self.assertEqual([], self.problems)

    @if_long
    def test_problem_that_only_another_member_has_is_not_folded(self):
        def report(name, subject, message):
            warning = {"kind": "backup", "subject": subject, "message": message}
            return {"ID": "1", "name": name, "warnings": [warning]}

        members = [
            report("m1", "stale", "It is 70 s late."),
            report("m2", "stale", "It is 700 s late."),
            report("m3", "missing_key", "It is not encrypted."),
        ]
        self.page.route("**/inspect/warnings", lambda route: route.fulfill(json={"members": members}))
        self.visit("cluster")
        self.log_in("root")
        notice = self.page.get_by_role("region", name="Warnings").get_by_role("status")
        expect(notice.locator("p:visible")).to_have_text(["m1: It is 70 s late.", "m3: It is not encrypted."])

    @if_long
    def test_other_user_sees_only_pending_actions_while_their_member_runs(self):
        warnings = self.page.get_by_role("region", name="Warnings")
        self.visit("cluster")
        self.log_in("root")
        expect(warnings).to_contain_text("The certificate")
        self.click("Log out")
        self.log_in("ann")
        self.expect_text("1 of 1")
        expect(warnings).to_be_hidden()
        self.members.make_unlisted("m2")
        self.members["m2"].run()
        expect(warnings).to_contain_text("Pending action m2This learner cannot vote yet")
        self.screenshot("pending")
        self.members.kill("m2")
        expect(warnings).to_be_hidden()
        self.assertEqual([], self.problems)


class ConsoleTests(BrowserCase):
    def start_cluster(self):
        self.members = Members(
            self.mktemp(), flags=["--enable-console", "--backup-to=backups", "--bcrypt-cost=4"], tls=False
        )
        self.stack.callback(self.members.clean_up)
        self.members.start()
        self.leader = self.members.leader()
        self.follower = next(name for name in self.members.servers if name != self.leader)
        endpoint = self.members[self.follower].endpoint
        with sync.connect(endpoint) as client:
            for name in ("root", "ann"):
                client.add_user(name, "secret")
                client.add_role(name)
                client.grant_role(name, name)
            client.grant_permission("ann", "read", *prefix("/app/"))
            client.enable_auth()
        self.client = self.stack.enter_context(sync.connect(endpoint, user="root", password="secret"))
        return endpoint

    def test_console_scenarios_work_without_script_errors_or_policy_violations(self):
        self.run_scenarios(self.login, self.browsing, self.conflicting_edit, self.reverting)
        if LONG:
            self.run_scenarios(
                self.unusual_keys, self.usage_and_leases, self.restricted_user, self.leader_change
            )

    def login(self):
        """A link survives the login, which needs the right password and sets no cookie."""
        response = self.page.goto(self.url.rstrip("/") + "#/keys")
        self.assertIn("frame-ancestors 'none'", response.headers["content-security-policy"])
        self.log_in("root", "wrong")
        self.expect_text("Authentication failed")
        self.screenshot("login")
        self.log_in("root")
        self.expect_text("No keys here")
        self.screenshot("empty")
        self.assertEqual([], self.page.context.cookies())

    def browsing(self):
        """The tree updates live, pages and searches, and shows values and diffs at any revision."""
        for start in (0, 75):
            self.client.txn([], [put(f"/jobs/{n:03}", f"job {n}") for n in range(start, start + 75)])
        for name in ("color", "features/search", "features/export", "routes/api", "version"):
            self.client.put(f"/app/{name}", "red")
        config = '{"host":"db1.internal","pool":%d,"id":12345678901234567891}'
        first = self.client.put("/app/database", config % 10)
        self.client.put("/app/database", config % 40)
        expect(self.rows).to_have_text(["/app/", "/jobs/"])
        self.click("/jobs/ 150 keys", "link")
        expect(self.rows).to_have_count(100)
        self.click("Next page", "link")
        expect(self.rows).to_have_count(50)
        self.page.keyboard.type("/007")
        expect(self.rows).to_have_text(["007"])
        self.click("All keys", "link")
        expect(self.rows).to_have_count(2)
        self.page.keyboard.type("j\n")
        self.rows.get_by_text("database").click()
        expect(self.value).to_contain_text('"id": 12345678901234567891')
        expect(self.page.locator("del")).to_have_text('"pool": 10,')
        self.screenshot("keys")
        self.expect_text(f"· revision {first + 1}")
        expect(self.page.get_by_role("slider")).to_have_value(str(first + 1))
        self.page.get_by_role("slider").press("ArrowLeft")
        expect(self.value).to_contain_text('"pool": 10')
        self.page.reload()
        self.click("Text")
        expect(self.value).to_have_text(config % 10)
        self.screenshot("past")

    def conflicting_edit(self):
        """An edit overwrites another client's write only after showing it."""
        self.visit("keys?prefix=/app/&key=/app/color")
        self.click("Edit")
        self.dialog.get_by_label("Value").fill("grün")
        self.client.put("/app/color", "blue")
        self.click("Save")
        expect(self.dialog.locator("del")).to_have_text("blue")
        self.assertEqual(b"blue", self.client.get("/app/color").value)
        self.screenshot("conflict")
        self.click("Overwrite")
        expect(self.value).to_have_text("grün")
        self.assertEqual("grün".encode(), self.client.get("/app/color").value)

    def reverting(self):
        """A deleted prefix is restored, except for expired keys and those written after the preview."""
        with self.client.lease(60) as lease:
            self.client.put("/jobs/owner", "me", lease.id)
            self.client.delete(*prefix("/jobs/"))
        self.visit("keys")
        self.expect_text("151 deleted")
        self.screenshot("deleted")
        self.click("Undo")
        self.expect_text("Undo revision")
        for text in ("150 to restore", "needs 2 transactions", "1 key skipped: the lease has expired"):
            self.expect_text(text)
        self.dialog.get_by_text("Save the keys first").click()
        with self.page.expect_download() as download:
            self.click("Download unwritten keys")
        self.assertEqual(150, len(parse_dump(download.value.path().read_bytes()).records))
        self.screenshot("revert")
        self.client.put("/jobs/001", "newer")
        self.click("Revert 150 keys")
        self.expect_text("Reverted 149 keys")
        self.expect_text("modified by a later write./jobs/001")
        self.click("Close")
        values = [record.value for record in self.client.range(*prefix("/jobs/")).kvs]
        self.assertEqual([b"newer" if n == 1 else b"job %d" % n for n in range(150)], values)

    def unusual_keys(self):
        """Markup stays text, binary data survives an edit, and long keys do not widen the page."""
        binary = b"/odd/\xff\x00?&=%"
        self.client.put(binary, b"\x00\xfe")
        self.client.put("/odd/" + "long" * 2500, "x" * 20_000)
        self.visit("keys?prefix=/odd/")
        expect(self.rows).to_have_text(["long" * 37 + "lo…ng" + "long" * 37, r"\xff\x00?&=%"])
        self.rows.last.click()
        expect(self.value).to_have_text("00 fe")
        self.click("Edit")
        self.dialog.get_by_label("Value").fill("ff 0d")
        self.click("Save")
        expect(self.value).to_have_text("ff 0d")
        self.assertEqual(b"\xff\r", self.client.get(binary).value)
        self.click("New key")
        self.dialog.get_by_label("Key").fill("/odd/" + MARKUP)
        self.dialog.get_by_label("Value").fill(MARKUP)
        self.click("Save")
        expect(self.value).to_have_text(MARKUP)
        expect(self.rows.first).to_have_text(MARKUP)
        expect(self.page.locator("main img")).to_have_count(0)
        self.rows.nth(1).click()
        expect(self.value).to_contain_text("xxxx")
        self.assertTrue(self.page.evaluate("() => document.body.scrollWidth <= innerWidth"))
        self.screenshot("unusual")
        self.page.get_by_role("button", name="Delete", exact=True).click()
        self.dialog.get_by_role("button", name="Delete").click()
        self.expect_text("This key does not exist")

    def usage_and_leases(self):
        """Usage lists the largest prefix first and names users; a lease lists its keys."""
        self.visit("keys")
        self.click("Older")
        self.expect_text("75 put")
        self.click("Dark theme")
        self.page.keyboard.press("3")
        expect(self.page.locator("td a")).to_have_text(["/odd/", "/jobs/", "/app/"])
        expect(self.page.get_by_role("row", name=f"root {self.follower}")).to_contain_text("127.0.0.1")
        self.screenshot("usage")
        self.page.set_viewport_size(PHONE)
        for element in self.page.locator("body, .scroll").all():
            self.assertTrue(element.evaluate("(element) => element.scrollWidth <= element.clientWidth"))
        self.page.set_viewport_size(DESKTOP)
        with self.client.lease(600) as lease:
            self.client.put("/workers/1", "up", lease.id)
            self.click("Leases", "link")
            self.click(f"{lease.id:016x}", "link")
            expect(self.rows).to_have_text([f"{lease.id:016x}", "/workers/1"])
            expect(self.page.locator(".lease")).to_contain_text("/workers/1")
            self.screenshot("leases")

    def restricted_user(self):
        """A user sees only readable keys, and is told why a write or the client list is refused."""
        self.click("Log out")
        self.visit("keys")
        self.log_in("ann")
        expect(self.rows).to_have_text(["/app/"])
        self.expect_text("/app/color")
        expect(self.page.locator("main")).not_to_contain_text("/jobs/")
        self.visit("keys?key=/app/color")
        self.click("Edit")
        self.click("Save")
        expect(self.dialog).to_contain_text("Permission denied")
        self.visit("usage")
        expect(self.page.locator("td a")).to_have_text(["/app/"])
        self.expect_text("requires the root role")

    def leader_change(self):
        """The cluster view follows a failover, and reports the loss of its own member."""
        self.visit("cluster")
        leader = self.page.get_by_role("region", name="Leader").locator("strong")
        self.expect_text("3 of 3")
        self.expect_text("Not encrypted")
        self.expect_text("0 failures; last success")
        self.members.kill(self.leader)
        self.expect_text("2 of 3")
        expect(self.page.get_by_role("row", name=f"{self.leader} No response")).to_contain_text("Unknown")
        expect(self.page.get_by_role("cell", name=__version__)).to_have_count(2)
        names = {member.ID: member.name for member in self.client.members()}
        wait_until(
            lambda: leader.inner_text() == names.get(self.client.status().leader) != self.leader, "a leader"
        )
        self.screenshot("cluster")
        self.members.kill(self.follower)
        self.expect_text("Disconnected")
        self.screenshot("disconnected")


class InteractionTests(SingleMemberCase):
    @if_long
    def test_refreshes_and_stray_keys_lose_nothing_and_undo_stays_within_its_revision(self):
        self.run_scenarios(self.focus_and_selection, self.undo, self.editor, self.expired_token)

    def focus_and_selection(self):
        """A refresh keeps the focus in its row, and holds back only the text that is selected."""
        first = self.client.put("/live/a", "old")
        self.visit("keys?prefix=/live/")
        expect(self.page.get_by_role("heading", level=1)).to_have_text("Keys")
        undo = self.history_row(first).get_by_role("button")
        undo.focus()
        expect(self.history_row(self.client.put("/live/b", ""))).to_be_visible()
        expect(undo).to_be_focused()
        self.visit("keys?prefix=/live/&key=/live/a")
        self.value.select_text()
        expect(self.history_row(self.client.put("/live/a", "new"))).to_be_visible()
        expect(self.page.locator(".held")).to_contain_text("version 2")
        self.assertEqual("old", self.page.evaluate("() => getSelection().toString()"))
        self.screenshot("selection")
        self.page.evaluate("() => getSelection().removeAllRanges()")
        expect(self.value).to_have_text("new")

    def undo(self):
        """An undo covers its revision's keys under any prefix, and skips those that changed since."""
        self.transact(*(put(key, "1") for key in ("/u/a", "/u/b", "/u/c", "/u/d", "/u/other", "/v/a")))
        mistake = self.transact(
            put("/u/a", "2"),
            put("/u/b", "2"),
            delete("/u/c"),
            delete("/u/d"),
            delete("/v/a"),
            put("/v/new", ""),
        )
        self.transact(put("/u/b", "3"), put("/u/d", "3"), put("/u/other", "3"))
        self.client.delete("/u/d")
        self.visit("keys?prefix=/u/")
        self.history_row(mistake).get_by_role("button", name="Undo").click()
        self.close_with_escape("Revert 4 keys")
        self.history_row(mistake).get_by_role("button", name="Undo").click()
        expect(self.dialog.locator(".plan .name")).to_have_text(["/v/new", "/u/a", "/u/c", "/v/a"])
        expect(self.dialog).to_contain_text(f"Target: revision {mistake - 1}, ")
        expect(self.dialog).to_contain_text("modified by a later write./u/b/u/d")
        self.screenshot("undo")
        self.click("Revert 4 keys")
        self.click("Close")
        self.assertEqual({b"/u/a": b"1", b"/u/b": b"3", b"/u/c": b"1", b"/u/other": b"3"}, self.values("/u/"))
        self.assertEqual({b"/v/a": b"1"}, self.values("/v/"))

    def editor(self):
        """The editor keeps a draft and CRLF, and warns about broken JSON and a lease that is gone."""
        with self.client.lease(600) as lease:
            self.client.put("/config", '{\r\n"a": 1\r\n}', lease.id)
            self.visit("keys?key=/config")
            self.click("Edit")
            self.close_with_escape("Edit value")
            self.click("Edit")
            self.dialog.get_by_label("Value").fill('{\n"a": 2,\n}')
        expect(self.dialog).to_contain_text("not valid JSON")
        for _ in range(3):
            self.page.keyboard.press("Escape")
        self.click("Save")
        expect(self.dialog).to_contain_text("without a lease, so it will never expire")
        expect(self.dialog.get_by_text("never expire")).to_be_in_viewport()
        self.screenshot("editor")
        self.click("Overwrite")
        expect(self.dialog).to_have_count(0)
        self.assertEqual(b'{\r\n"a": 2,\r\n}', self.client.get("/config").value)

    def expired_token(self):
        """A draft can be saved after the login that a rejected token makes necessary."""
        self.click("Edit")
        self.dialog.get_by_label("Value").fill("draft")
        self.enable_auth()
        self.page.get_by_label("Password").wait_for()
        self.screenshot("login-over-draft")
        self.log_in("root")
        self.click("Save")
        expect(self.value).to_have_text("draft")

    @if_long
    def test_prefix_operations_and_history_controls_work(self):
        self.run_scenarios(
            self.prefix_deletion,
            self.history_controls,
            self.running_revert,
            self.cluster_selection,
            self.dump,
        )

    def prefix_deletion(self):
        """The preview can name every deletion, and keys with a lease are deleted only on request."""
        self.full = self.transact(*(put(f"/p/{n:03}", "v") for n in range(120)))
        with self.client.lease(600) as lease:
            self.client.put("/p/lock", "", lease.id)
            self.visit("keys?prefix=/p/")
            self.click("Delete prefix")
            self.dialog.get_by_text("Show 70 more deletions").click()
            expect(self.dialog.get_by_text("/p/119")).to_be_visible()
            self.screenshot("delete-prefix")
            self.click("Delete 120 keys")
            self.click("Close")
            self.assertEqual([b"/p/lock"], list(self.values("/p/")))
            self.click("Delete prefix")
            self.page.get_by_label("Include keys").check()
            self.click("Delete 1 key")
            self.click("Close")
            self.assertEqual({}, self.values("/p/"))

    def history_controls(self):
        """The history finds deletions beyond its first page, and jumps to a time."""
        for _ in range(20):
            newest = self.client.put("/p/busy", "")
        expect(self.history_row(newest)).to_be_visible()
        self.page.get_by_label("Deletions only").check()
        expect(self.page.locator(".change .badge")).to_have_text(["1 deleted", "120 deleted"])
        self.screenshot("deletions")
        self.page.get_by_label("Deletions only").uncheck()
        self.page.get_by_label("Jump to").fill("2001-01-01T00:00")
        self.expect_text("does not know the revision at that time")
        self.page.wait_for_timeout(2000)
        moment = datetime.now().isoformat(timespec="seconds").removesuffix(":00")
        self.page.wait_for_timeout(3000)
        later = self.client.put("/p/busy", "")
        self.page.get_by_label("Jump to").fill(moment)
        expect(self.page.locator(".change").first).to_contain_text(f"Revision {newest}")
        self.click("Newest")
        expect(self.history_row(later)).to_be_visible()

    def running_revert(self):
        """A running revert survives navigation, and continues past a key that is refused."""
        held, refused = [], base64.b64encode(b"/p/007").decode()

        def intercept(route):
            if not held:
                held.append(route)
            elif refused in route.request.post_data:
                route.fulfill(status=400, json={"message": "etcdserver: request is too large"})
            else:
                route.continue_()

        self.client.put("/p/001", "")
        self.visit(f"keys?prefix=/p/&rev={self.full}")
        self.click("Revert prefix")
        self.page.route("**/v3/kv/txn", intercept)
        self.click("Revert 121 keys")
        self.expect_text("Writing transaction 1")
        self.visit("leases")
        self.screenshot("running")
        intercept(held[0])
        expect(self.dialog).to_contain_text("Reverted 120 keys")
        expect(self.dialog).to_contain_text("1 key could not be written./p/007: Request is too large.")
        self.screenshot("outcome")
        self.click("Close")
        self.page.unroute_all()
        self.assertEqual(119, len(self.values("/p/")))

    def cluster_selection(self):
        """A selected member ID stays selected while the charts move, and its table can take the focus."""
        self.visit("cluster")
        member_id, chart = self.page.locator("td .mono").first, self.page.locator("polyline").first
        self.page.locator(".scroll").focus()
        member_id.select_text()
        expect(chart).not_to_have_attribute("points", chart.get_attribute("points"))
        self.assertEqual(member_id.inner_text(), self.page.evaluate("() => getSelection().toString()"))
        expect(self.page.locator(".scroll")).to_be_focused()

    def dump(self):
        """The command restores a prefix exactly from the dump that the console downloads."""
        for key, value in {b"/p/\xff": b"\x00\xfe", "/p/grün": "\ufeffa\r\n\u2028", "/p/empty": ""}.items():
            self.client.put(key, value)
        expected = self.values("/p/")
        self.visit("keys?prefix=/p/")
        with self.page.expect_download() as download:
            self.click("Download dump")
        path = download.value.path()
        self.screenshot("dump")
        self.client.delete(*prefix("/p/"))
        self.client.put("/p/extra", "")
        command = [Path(sys.executable).with_name("twistedetcdctl"), f"--endpoints={self.endpoint}"]
        command += ["revert", "/p/", "--prefix", "--to-dump", path, "--yes"]
        result = subprocess.run(command, capture_output=True, text=True, timeout=60, check=False)
        self.assertEqual(0, result.returncode, result.stderr)
        self.assertEqual(expected, self.values("/p/"))


class UndoAllTests(SingleMemberCase):
    """The way back from a plan that needs several transactions."""

    def fill(self, under, total):
        """Create keys with distinct values, and return them."""
        puts = [put(f"{under}{n:04}", str(n)) for n in range(total)]
        for at in range(0, total, 128):
            self.transact(*puts[at : at + 128])
        return self.values(under)

    def delete_prefix(self, under, total):
        self.visit(f"keys?prefix={under}")
        self.click("Delete prefix")
        self.click(f"Delete {total:,} keys")

    def undo_all(self, total):
        self.click("Undo all")
        self.click(f"Revert {total:,} keys")
        expect(self.dialog).to_contain_text(f"Reverted {total:,} keys")
        self.click("Close")
        expect(self.dialog).to_have_count(0)

    def delete_until_third_transaction_fails(self, under, fail):
        """Delete 300 keys, and pass the route of the third transaction to ``fail``."""
        transactions = []

        def intercept(route):
            transactions.append(route)
            if len(transactions) == 3:
                fail(route)
            else:
                route.continue_()

        self.page.route("**/v3/kv/txn", intercept)
        self.delete_prefix(under, 300)
        self.expect_text("Stopped after")
        self.page.unroute_all()

    def test_undo_all_restores_every_key_of_a_deleted_prefix(self):
        expected = self.fill("/a/", 130)
        self.delete_prefix("/a/", 130)
        self.expect_text("Deleted 130 keys")
        self.screenshot("undo-all")
        self.undo_all(130)
        self.assertEqual(expected, self.values("/a/"))
        self.assertEqual([], self.problems)

    @if_long
    def test_way_back_survives_failures_and_spares_the_writes_of_other_clients(self):
        self.run_scenarios(
            self.many_keys_after_a_compaction,
            self.refused_transaction,
            self.lost_response,
            self.later_writes,
            self.revert_of_a_prefix,
            self.closed_dialog,
        )

    def many_keys_after_a_compaction(self):
        expected = self.fill("/many/", 1300)
        self.delete_prefix("/many/", 1300)
        self.expect_text("Deleted 1,300 keys")
        self.client.compact(self.client.put("/other", ""))
        self.undo_all(1300)
        self.assertEqual(expected, self.values("/many/"))

    def refused_transaction(self):
        expected = self.fill("/refused/", 300)
        self.delete_until_third_transaction_fails(
            "/refused/", lambda route: route.fulfill(status=503, json={"message": "etcdserver: no leader"})
        )
        self.assertEqual(44, len(self.values("/refused/")))
        self.screenshot("undo-all-stopped")
        self.undo_all(256)
        self.assertEqual(expected, self.values("/refused/"))

    def lost_response(self):
        def apply_and_abort(route):
            route.fetch()
            route.abort()

        expected = self.fill("/lost/", 300)
        self.delete_until_third_transaction_fails("/lost/", apply_and_abort)
        self.assertEqual({}, self.values("/lost/"))
        self.undo_all(300)
        self.assertEqual(expected, self.values("/lost/"))

    def later_writes(self):
        """Keys that another client has written since stay as they are, and Cancel keeps the offer."""
        expected = self.fill("/later/", 130)
        self.delete_prefix("/later/", 130)
        self.click("Undo all")
        self.expect_text("130 to restore")
        self.click("Cancel")
        self.transact(put("/later/0000", "new"), put("/later/0001", "new"), put("/later/extra", "new"))
        self.client.delete("/later/0001")
        self.undo_all(128)
        del expected[b"/later/0001"]
        self.assertEqual(expected | {b"/later/0000": b"new", b"/later/extra": b"new"}, self.values("/later/"))

    def revert_of_a_prefix(self):
        """A revert can be undone too, except for a key that was written between its transactions."""

        def write_before_second_transaction(route):
            if self.client.get("/revert/0000") is None:
                self.client.put("/revert/0000", "new")
            route.continue_()

        revision = self.transact(put("/revert/changed", "old"), put("/revert/deleted", "old"))
        self.transact(put("/revert/changed", "current"), delete("/revert/deleted"))
        expected = self.fill("/revert/", 130)
        self.visit(f"keys?prefix=/revert/&rev={revision}")
        self.click("Revert prefix")
        self.page.route("**/v3/kv/txn", write_before_second_transaction)
        self.click("Revert 132 keys")
        self.expect_text("Reverted 132 keys")
        self.page.unroute_all()
        self.undo_all(131)
        self.assertEqual(expected | {b"/revert/0000": b"new"}, self.values("/revert/"))

    def closed_dialog(self):
        """The revision that the outcome names brings all keys back, by the steps of the manual."""
        expected = self.fill("/closed/", 130)
        revision = self.client.put("/other", "")
        self.delete_prefix("/closed/", 130)
        self.expect_text(f"revert to revision {revision} until the next compaction")
        self.click("Close")
        slider = self.page.get_by_role("slider")
        expect(slider).to_have_attribute("max", str(revision + 2))
        slider.fill(str(revision))
        self.click("Revert prefix")
        self.click("Revert 130 keys")
        self.expect_text("Reverted 130 keys")
        self.assertEqual(expected, self.values("/closed/"))


class OpenedKeyTests(SingleMemberCase):
    @if_long
    def test_opened_value_is_in_view_and_near_the_focus_and_a_pasted_key_is_found(self):
        self.transact(*(put(f"/jobs/{n:03}", f"job {n}") for n in range(100)))
        self.run_scenarios(self.on_a_phone, self.with_the_keyboard, self.pasted_key)

    def on_a_phone(self):
        """A link, a row, and the row of the key that is already open all bring the value into view."""
        self.page.set_viewport_size(PHONE | {"height": 450})
        self.visit("keys?prefix=/jobs/&key=/jobs/001")
        expect(self.rows).to_have_count(100)
        expect(self.value).to_be_in_viewport(ratio=1)
        for _ in range(2):
            self.page.evaluate("() => scrollTo(0, document.body.scrollHeight)")
            self.click("099", "link")
            expect(self.value).to_have_text("job 99")
            expect(self.value).to_be_in_viewport(ratio=1)

    def with_the_keyboard(self):
        """Tab skips the other rows, Shift+Tab and j return to them, and the slider keeps the focus."""
        self.page.set_viewport_size(DESKTOP)
        rows = self.page.locator("a.row")
        rows.nth(2).press("Enter")
        expect(self.value).to_have_text("job 2")
        self.page.keyboard.press("Shift+Tab")
        expect(rows.nth(2)).to_be_focused()
        self.page.keyboard.press("Enter")
        for _ in ("name", "Edit", "Delete", "Text", "JSON", "Hex", "value"):
            self.page.keyboard.press("Tab")
        expect(self.value).to_be_focused()
        self.page.keyboard.press("j")
        expect(rows.nth(3)).to_be_focused()
        self.page.get_by_role("slider").press("ArrowLeft")
        self.expect_text("does not exist at revision 1")
        expect(self.page.get_by_role("slider")).to_be_focused()
        self.click("Back to live")
        expect(self.rows).to_have_count(100)

    def pasted_key(self):
        self.page.get_by_role("searchbox").fill("/jobs/042")
        expect(self.rows).to_have_text(["042"])
        expect(self.page.get_by_role("searchbox")).to_be_focused()


class RestoredStoreTests(SingleMemberCase):
    def test_views_show_the_restored_keys_and_undo_returns_to_them(self):
        self.transact(put("/app/color", "red"), put("/app/size", "2"), put("greeting", "hello"))
        self.raise_revision()
        self.visit("keys")
        expect(self.rows).to_have_text(["/app/", "greeting"])
        self.expect_text("No retained changes")
        self.screenshot("restored")
        self.visit("usage")
        self.expect_text("greeting")
        self.screenshot("restored-usage")
        self.visit("keys")
        self.client.delete(*prefix("/app/"))
        self.click("Undo")
        self.click("Revert 2 keys")
        self.click("Close")
        expect(self.rows).to_have_text(["/app/", "greeting"])
        self.assertEqual([], self.problems)


@if_long
class RestoredInteractionTests(InteractionTests):
    def start_cluster(self):
        endpoint = super().start_cluster()
        self.raise_revision()
        return endpoint


class FullStoreTests(WriteSteps, SingleMemberCase):
    @if_long
    def test_undo_that_meets_the_quota_offers_the_unwritten_keys_and_a_command_that_restores_them(self):
        self.transact(put("/q/it's/a", "1"), put("/q/it's/b", "2"), put("/q/item", "unrelated"))
        expected = self.values("/q/")
        mistake = self.transact(delete("/q/it's/a"), delete("/q/it's/b"))
        alarm = AlarmRequest(action=AlarmRequest.ACTIVATE, memberID=1, alarm="NOSPACE")
        self.client.call("/etcdserverpb.Maintenance/Alarm", alarm)
        self.visit("keys?prefix=/q/")
        self.history_row(mistake).get_by_role("button", name="Undo").click()
        self.click("Revert 2 keys")
        command = self.download_unwritten_keys()
        self.screenshot("unwritten")
        self.run_command(f"twistedetcdctl compaction {mistake} && twistedetcdctl alarm disarm")
        self.run_command(self.run_command(command).splitlines()[-1])
        self.assertEqual(expected, self.values("/q/"))


class TimeFormatTests(SingleMemberCase):
    @if_long
    def test_commands_accept_the_times_that_the_console_shows(self):
        script = 'async (ms) => (await import("./format.js")).time(ms)'
        time = datetime.fromisoformat("2026-03-01T00:05:09Z")
        for zone in ("UTC", "Asia/Kolkata", "America/St_Johns", "Europe/Berlin"):
            page = self.page.context.browser.new_page(timezone_id=zone, locale="de-DE")
            page.goto(self.url)
            shown = page.evaluate(script, time.timestamp() * 1000)
            page.close()
            self.assertEqual(time, parse_revision_or_time(shown, "to"), shown)


class ProxyTests(SingleMemberCase):
    def setUp(self):
        super().setUp()
        self.proxy = self.stack.enter_context(ThreadingHTTPServer(("127.0.0.1", 0), BasicAuthProxy))
        self.proxy.member, self.proxy.tokens = self.endpoint, set()
        threading.Thread(target=self.proxy.serve_forever, daemon=True).start()
        self.stack.callback(self.proxy.shutdown)
        self.proxy_url = f"http://ops:proxy@127.0.0.1:{self.proxy.server_port}"

    @if_long
    def test_login_works_behind_basic_authentication_and_its_token_stays_under_its_path(self):
        self.page.goto(f"{self.proxy_url}/prod/console/#/keys")
        self.expect_text("No keys here")
        self.enable_auth()
        self.log_in("root")
        self.expect_text("Log out root")
        self.client.change_password("root", "secret")
        self.expect_text("Your session has expired")
        self.log_in("root")
        self.expect_text("No keys here")
        self.page.goto(f"{self.proxy_url}/test/console/")
        self.expect_text("This cluster requires authentication")
        self.assertEqual({None}, {token for name, token in self.proxy.tokens if name == "test"})
        self.page.goto(f"{self.proxy_url}/prod/console/#/keys")
        self.expect_text("No keys here")
