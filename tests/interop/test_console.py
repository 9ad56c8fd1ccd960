"""The web console in Chromium, against three members with users."""

import os
import shutil
from contextlib import ExitStack
from importlib.util import find_spec
from pathlib import Path

from twisted.trial.unittest import SkipTest, SynchronousTestCase

from tests.interop.clusters import Members
from tests.interop.servers import if_long, wait_until
from twistedetcd import sync
from twistedetcd.client.txn import prefix, put

MARKUP = "<img src=x onerror=alert(1)>"
WAIT_MS = 30_000


def expect(locator):
    from playwright.sync_api import expect

    expect.set_options(timeout=WAIT_MS)
    return expect(locator)


class BrowserCase(SynchronousTestCase):
    """Set CONSOLE_SCREENSHOTS to a directory to save a picture of each state."""

    def setUp(self):
        chromium = shutil.which("chromium") or shutil.which("chromium-browser")
        if chromium is None or find_spec("playwright") is None:
            raise (AssertionError if os.environ.get("CI") else SkipTest)("needs chromium and playwright")
        from playwright.sync_api import sync_playwright

        self.stack = stack = ExitStack()
        self.addCleanup(stack.close)
        self.url = f"http://{self.start_cluster()}/console/"
        playwright = stack.enter_context(sync_playwright())
        browser = playwright.chromium.launch(
            executable_path=chromium, args=["--disable-gpu", "--disable-quic"]
        )
        stack.callback(browser.close)
        self.page = browser.new_page(viewport={"width": 1200, "height": 750})
        self.problems = []
        self.page.on("pageerror", lambda error: self.problems.append(error))
        self.page.on("console", self.logged)
        self.dialog = self.page.get_by_role("dialog")
        self.rows = self.page.locator("a.row .name")
        self.value = self.page.locator("pre.value")

    def logged(self, message):
        if message.type == "error" and not message.text.startswith("Failed to load resource"):
            self.problems.append(message.text)

    def visit(self, route):
        self.page.goto(f"{self.url}#/{route}")

    def click(self, name, role="button"):
        self.page.get_by_role(role, name=name).first.click()

    def expect_text(self, text):
        expect(self.page.locator("body")).to_contain_text(text)

    def screenshot(self, name):
        if directory := os.environ.get("CONSOLE_SCREENSHOTS"):
            self.page.screenshot(path=Path(directory, f"{name}.png"))

    def log_in(self, user, password="secret"):
        self.page.get_by_label("User").fill(user)
        self.page.get_by_label("Password").fill(password)
        self.page.keyboard.press("Enter")


class PendingActionTests(BrowserCase):
    def start_cluster(self):
        self.members = Members(
            self.mktemp(), ["m1"], flags=["--enable-console", "--initial-cluster-state=auto"], tls=False
        )
        self.stack.callback(self.members.clean_up)
        self.members.start()
        return self.members["m1"].endpoint

    @if_long
    def test_cluster_view_shows_another_members_pending_action_while_that_member_runs(self):
        self.visit("cluster")
        self.expect_text("1 of 1")
        notice = self.page.get_by_text("This learner cannot vote yet")
        expect(notice).to_have_count(0)
        self.members.make_unlisted("m2")
        self.members["m2"].run()
        expect(notice).to_contain_text("Pending on m2: ")
        self.screenshot("pending")
        self.members.kill("m2")
        expect(notice).to_have_count(0)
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
        """The scenarios share one browser and cluster."""
        for scenario in (
            self.login,
            self.browsing,
            self.conflicting_edit,
            self.reverting,
            self.unusual_keys,
            self.usage_and_leases,
            self.restricted_user,
            self.leader_change,
        ):
            scenario()
            self.assertEqual([], self.problems, scenario.__name__)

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
        self.click("Revert to before")
        self.expect_text("Revert /jobs/* to revision")
        for text in ("150 to restore", "needs 2 transactions", "1 key skipped: the lease has expired"):
            self.expect_text(text)
        self.screenshot("revert")
        self.client.put("/jobs/001", "newer")
        self.click("Revert 150 keys")
        self.expect_text("Reverted 149 keys")
        self.expect_text("modified since the preview./jobs/001")
        self.click("Close")
        values = [record.value for record in self.client.range(*prefix("/jobs/")).kvs]
        self.assertEqual([b"newer" if n == 1 else b"job %d" % n for n in range(150)], values)

    def unusual_keys(self):
        """Markup stays text, binary data survives an edit, and long keys do not widen the page."""
        binary = b"/odd/\xff\x00?&=%"
        self.client.put(binary, b"\x00\xfe")
        self.client.put("/odd/" + "long" * 2500, "x" * 20_000)
        self.visit("keys?prefix=/odd/")
        expect(self.rows).to_have_text(["long" * 75 + "…", r"\xff\x00?&=%"])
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
        self.click("Delete")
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
        with self.client.lease(600) as lease:
            self.client.put("/workers/1", "up", lease.id)
            self.click("Leases", "link")
            self.click(f"{lease.id:x}", "link")
            expect(self.rows).to_have_text([f"{lease.id:x}", "/workers/1"])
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
        self.expect_text("0 failures; last success")
        self.members.kill(self.leader)
        self.expect_text("2 of 3")
        names = {member.ID: member.name for member in self.client.members()}
        wait_until(
            lambda: leader.inner_text() == names.get(self.client.status().leader) != self.leader, "a leader"
        )
        self.screenshot("cluster")
        self.members.kill(self.follower)
        self.expect_text("Disconnected")
        self.screenshot("disconnected")
