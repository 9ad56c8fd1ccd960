"""What the console shows can be reached, and the console says what to do with it."""

import shlex
import subprocess

from tests.interop.console.case import PHONE, SingleMemberCase, expect, grant_lease
from tests.interop.servers import script
from tests.tiers import LONG, if_long
from twistedetcd.client.txn import delete, put

PROXY_PAGE = "<html><head><title>Bad</title></head><body><h1>Bad Gateway</h1></body></html>"


@if_long
class NavigationTests(SingleMemberCase):
    def test_no_view_is_a_dead_end_on_a_desktop_or_phone(self):
        self.lease_ids = [grant_lease(self.members["m1"], 600, 0xAB00 + number) for number in range(25)]
        scenarios = (
            self.opened_lease,
            self.lease_search,
            self.typed_revision,
            self.key_named_like_its_prefix,
            self.loading_a_dump,
            self.proxy_responses,
        )
        self.run_scenarios(*scenarios)
        self.page.set_viewport_size(PHONE)
        self.run_scenarios(*(scenarios if LONG else [self.opened_lease]))

    def lease_search(self):
        """A lease on any page is found by the ID that etcdctl prints, with or without ``-w json``."""
        self.visit("leases")
        wanted = self.lease_ids[-1]
        for text in (f" {wanted:016x} ", str(wanted)):
            self.page.get_by_role("searchbox").fill(text)
            expect(self.rows).to_have_text([f"{wanted:016x}"])
            self.page.get_by_role("searchbox").fill("no such ID")
            self.expect_text("No matching lease")
        self.page.get_by_role("searchbox").fill("")
        expect(self.rows).to_have_count(20)

    def opened_lease(self):
        """The details come into view, and the list keeps its place."""
        self.visit("leases")
        row = self.page.locator("a.lease").nth(19)
        row.scroll_into_view_if_needed()
        # Not scrollTop: on a slow machine a note of the list's age appears, and the browser scrolls past it.
        place = "(row) => row.getBoundingClientRect().y - row.closest('.rows').getBoundingClientRect().y"
        row.hover()
        before = row.evaluate(place)
        row.click()
        expect(self.page.get_by_role("heading", name=f"Lease {self.lease_ids[19]:016x}")).to_be_in_viewport()
        expect(row).to_have_attribute("aria-current", "true")
        self.assertGreater(row.evaluate("(row) => row.closest('.rows').scrollTop"), 0)
        self.assertAlmostEqual(before, row.evaluate(place), delta=1)
        self.screenshot("opened-lease")

    def typed_revision(self):
        """A revision that does not exist is refused, and an empty field returns to the present."""
        old = self.client.put("/typed/a", "old")
        self.client.put("/typed/a", "new")
        self.visit("keys?prefix=/typed/&key=/typed/a")
        field = self.page.get_by_role("spinbutton", name="Revision")
        expect(field).to_have_attribute("placeholder", str(old + 1))
        for text, value in ((str(old), "old"), (str(old + 1000), "old"), ("", "new")):
            field.fill(text)
            field.press("Enter")
            expect(self.value).to_have_text(value)
            self.assertNotIn(f"rev={old + 1000}", self.page.url)
        self.screenshot("typed-revision")

    def key_named_like_its_prefix(self):
        """Its row in Usage opens the key."""
        self.transact(put("/blob/", "large" * 100), put("/blob/a", ""))
        self.visit("usage?prefix=/blob/")
        links = self.page.locator("td a")
        expect(links).to_have_count(2)
        self.screenshot("usage-of-blob")
        links.first.click()
        expect(self.value).to_have_text("large" * 100)

    def loading_a_dump(self):
        """The dialog's command restores the file's keys, whatever the characters of the prefix."""
        key = "-it's é/a".encode()
        self.client.put(key, "saved")
        for route in ("keys?prefix=-it%27s%20%c3%a9/", "keys"):
            self.visit(route)
            with self.page.expect_download() as download:
                self.click("Download dump")
            download.value.save_as(self.members.home / download.value.suggested_filename)
            command = self.dialog.locator("pre").inner_text()
            self.screenshot("dump")
            self.close_with_escape("deletes nothing")
            self.transact(delete(key))
            program = f"{shlex.quote(script('twistedetcdctl'))} --endpoints={self.endpoint} revert --yes"
            command = command.replace("twistedetcdctl revert", program)
            subprocess.run(["bash", "-c", command], cwd=self.members.home, check=True, capture_output=True)
            self.assertEqual({key: b"saved"}, self.values("-it"))

    def proxy_responses(self):
        """A proxy's error page, login page or JSON is described by its status."""
        self.visit("usage")
        for status, body in ((502, PROXY_PAGE), (200, PROXY_PAGE), (504, '{"error": "timeout"}')):
            self.page.route("**/inspect/usage", respond_with(status, body))
            self.click("Refresh")
            expect(self.page.get_by_role("alert")).to_contain_text(f"A proxy responded with status {status}")
            expect(self.page.locator("body")).not_to_contain_text("<h1>")
            self.page.unroute("**/inspect/usage")


def respond_with(status, body):
    return lambda route: route.fulfill(status=status, body=body)
