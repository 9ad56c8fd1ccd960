"""Shared set-up of the tests that drive a browser."""

import base64
import os
import shutil
import subprocess
import sys
import urllib.error
import urllib.request
from contextlib import ExitStack
from http.server import BaseHTTPRequestHandler
from importlib.util import find_spec
from pathlib import Path

from twisted.trial.unittest import SkipTest, SynchronousTestCase

from tests.backup.case import utl
from tests.interop.clusters import Members
from twistedetcd import sync
from twistedetcd.client.txn import prefix, put
from twistedetcd.pb.rpc_pb2 import LeaseGrantRequest

WAIT_MS = 30_000
DESKTOP = {"width": 1200, "height": 750}
PHONE = {"width": 375, "height": 750}
WIDE = {"width": 1280, "height": 800}
NARROW = {"width": 390, "height": 800}
TXN = "**/v3/kv/txn"


def expect(locator):
    from playwright.sync_api import expect

    expect.set_options(timeout=WAIT_MS)
    return expect(locator)


def grant_lease(server, ttl_seconds, lease_id=0):
    """Return the ID of a new lease that no client keeps alive."""
    request = LeaseGrantRequest(TTL=ttl_seconds, ID=lease_id)
    return server.call("/etcdserverpb.Lease/LeaseGrant", request).ID


class BrowserCase(SynchronousTestCase):
    """Set CONSOLE_SCREENSHOTS to a directory to save a picture of each state."""

    browser_flags = ()

    def setUp(self):
        firefox = os.environ.get("CONSOLE_FIREFOX")  # set by test_firefox
        chromium = shutil.which("chromium") or shutil.which("chromium-browser")
        if not (firefox or chromium) or find_spec("playwright") is None:
            raise (AssertionError if os.environ.get("CI") else SkipTest)("needs chromium and playwright")
        from playwright.sync_api import sync_playwright

        self.stack = stack = ExitStack()
        self.addCleanup(stack.close)
        self.url = f"http://{self.start_cluster()}/console/"
        playwright = stack.enter_context(sync_playwright())
        if firefox:
            browser = playwright.firefox.launch(channel="moz-firefox", executable_path=firefox)
        else:
            flags = ["--disable-gpu", "--disable-quic", *self.browser_flags]
            browser = playwright.chromium.launch(executable_path=chromium, args=flags)
        stack.callback(browser.close)
        self.page = browser.new_page(viewport=DESKTOP)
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
            viewport = self.page.viewport_size
            self.page.set_viewport_size(NARROW)
            self.page.screenshot(path=Path(directory, f"{name}-phone.png"))
            self.page.set_viewport_size(viewport)

    def run_scenarios(self, *scenarios):
        """Run scenarios that share one browser and cluster."""
        for scenario in scenarios:
            scenario()
            self.assertEqual([], self.problems, scenario.__name__)

    def run_command(self, line, status=0):
        """Run a line in an operator's shell, in the directory of the downloads, and return its output."""
        environment = {
            "PATH": f"{Path(sys.executable).parent}:{os.environ['PATH']}",
            "ETCDCTL_ENDPOINTS": self.endpoint,
        }
        done = subprocess.run(
            line,
            shell=True,
            capture_output=True,
            text=True,
            cwd=self.members.home,
            env=environment,
            check=False,
        )
        self.assertEqual(status, done.returncode, done.stdout + done.stderr)
        return done.stdout + done.stderr

    def log_in(self, user, password="secret"):
        self.page.get_by_label("User").fill(user)
        self.page.get_by_label("Password").fill(password)
        self.page.keyboard.press("Enter")


class SingleMemberCase(BrowserCase):
    member_flags = ()

    def start_cluster(self):
        flags = ["--enable-console", "--bcrypt-cost=4", "--cors=https://ops.example", *self.member_flags]
        self.members = Members(self.mktemp(), ["m1"], flags=flags, tls=False)
        self.stack.callback(self.members.clean_up)
        self.members.start()
        self.endpoint = self.members["m1"].endpoint
        self.client = self.stack.enter_context(sync.connect(self.endpoint))
        return self.endpoint

    def enable_auth(self):
        self.client.add_user("root", "secret")
        self.client.add_role("root")
        self.client.grant_role("root", "root")
        self.client.enable_auth()
        self.client = self.stack.enter_context(sync.connect(self.endpoint, user="root", password="secret"))

    def raise_revision(self):
        """Give the store the record with an empty key, and the revision above 32 bits, of a restore."""
        self.members.stop("m1")
        utl("recover", self.members["m1"].data, f"--bump-revision={2**39}", "--mark-compacted", "--yes")
        self.members.start()
        self.client = self.stack.enter_context(sync.connect(self.endpoint))

    def values(self, under):
        return {record.key: record.value for record in self.client.range(*prefix(under)).kvs}

    def transact(self, *operations):
        return self.client.txn([], list(operations)).header.revision

    def close_with_escape(self, text):
        """One Escape closes a dialog that has nothing to lose."""
        expect(self.dialog).to_contain_text(text)
        self.page.keyboard.press("Escape")
        expect(self.dialog).to_have_count(0)

    def history_row(self, revision):
        return self.page.locator(".change", has=self.page.get_by_text(f"Revision {revision}", exact=True))


class WriteSteps:
    def fill(self, under, total):
        """Create keys with distinct values, and return them."""
        puts = [put(f"{under}{n:03}", str(n)) for n in range(total)]
        for at in range(0, total, 128):
            self.client.txn([], puts[at : at + 128])
        return self.read(under)

    def read(self, under):
        return {record.key: record.value for record in self.client.range(*prefix(under)).kvs}

    def press(self, name):
        self.dialog.last.get_by_role("button", name=name, exact=True).click()

    def expect_dialog(self, *texts):
        for text in texts:
            expect(self.dialog.last).to_contain_text(text)

    def intercept_write(self, number, handle):
        """Pass the route of the ``number``-th write from now to ``handle``, and let the others through."""
        writes = []

        def intercept(route):
            is_write = "compare" in route.request.post_data_json
            if is_write:
                writes.append(route)
            if is_write and len(writes) == number:
                handle(route)
            else:
                route.continue_()

        self.page.unroute_all()
        self.page.route(TXN, intercept)

    def stop_in_write(self, number, confirmation):
        """Confirm a plan, press Stop while one of its transactions is held, and return its body."""
        held = []
        self.intercept_write(number, lambda route: held.append(route.request.post_data))
        self.press(confirmation)
        while not held:
            self.page.wait_for_timeout(20)
        self.press("Stop")
        self.expect_dialog("with an unknown outcome")
        return held[0]

    def deliver(self, request):
        response = self.page.request.post(f"http://{self.endpoint}/v3/kv/txn", data=request)
        self.assertTrue(response.json()["succeeded"])

    def download_unwritten_keys(self):
        """Return the command that the dialog shows for the file."""
        with self.page.expect_download() as download:
            self.press("Download unwritten keys")
        download.value.save_as(self.members.home / download.value.suggested_filename)
        return self.dialog.locator("pre", has_text="twistedetcdctl").inner_text()

    def preview_revert(self, under, revision):
        self.visit(f"keys?prefix={under}&rev={revision}")
        expect(self.page.locator(".crumbs")).to_contain_text(under.strip("/"))
        self.click("Revert prefix")

    def preview_deletion(self, under):
        self.visit(f"keys?prefix={under}")
        expect(self.page.locator(".crumbs")).to_contain_text(under)
        self.click("Delete prefix")
        self.expect_dialog("to delete")

    def open_key(self, key, text):
        self.visit(f"keys?prefix={key[: key.rindex('/') + 1]}&key={key}")
        expect(self.value).to_contain_text(text)

    def edit(self, key, draft):
        self.client.put(key, f"old {key}")
        self.open_key(key, f"old {key}")
        self.click("Edit")
        self.dialog.get_by_label("Value").fill(draft)

    def open_deletion(self):
        self.page.locator(".opened").get_by_role("button", name="Delete").click()


class BasicAuthProxy(BaseHTTPRequestHandler):
    """Serves a member under any first path segment, behind Basic authentication, and records the tokens."""

    def do_GET(self):
        if self.headers["Authorization"] != "Basic " + base64.b64encode(b"ops:proxy").decode():
            return self.respond(401, {"WWW-Authenticate": 'Basic realm="ops"'}, b"")
        name, _, path = self.path[1:].partition("/")
        self.server.tokens.add((name, self.headers["Grpc-Metadata-Token"]))
        body = self.rfile.read(int(self.headers["Content-Length"] or 0)) or None
        headers = {key: value for key, value in self.headers.items() if key != "Host"}
        request = urllib.request.Request(f"http://{self.server.member}/{path}", body, headers)
        try:
            response = urllib.request.urlopen(request, timeout=30)
        except urllib.error.HTTPError as error:
            response = error
        with response:
            kept = {key: response.headers[key] for key in ("Content-Type", "WWW-Authenticate")}
            return self.respond(response.status, kept, response.read())

    do_POST = do_GET

    def respond(self, status, headers, body):
        self.send_response(status)
        for key, value in headers.items():
            if value is not None:
                self.send_header(key, value)
        self.end_headers()
        self.wfile.write(body)

    def log_message(self, *_):
        """Keep the requests out of the test's output."""
