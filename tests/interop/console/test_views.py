"""A view keeps up with the user's own actions, and with the state of the cluster."""

from tests.interop.console.case import NARROW, WIDE, SingleMemberCase, WriteSteps, expect, grant_lease
from tests.tiers import if_long
from twistedetcd.pb.rpc_pb2 import AlarmRequest


@if_long
class ViewTests(WriteSteps, SingleMemberCase):
    def test_views_show_what_is_true_now(self):
        self.run_at(WIDE)

    def test_views_show_what_is_true_now_on_a_phone(self):
        self.run_at(NARROW)

    def run_at(self, viewport):
        self.page.set_viewport_size(viewport)
        self.run_scenarios(
            self.own_save, self.older_page, self.printed_lease_id, self.idle_disk, self.alarm_and_login
        )

    def own_save(self):
        """Edit needs no read to open what Save has written."""
        self.edit("/own/a", "first")
        self.page.route("**/v3/kv/range", lambda route: None)
        self.press("Save")
        expect(self.dialog).to_have_count(0)
        self.click("Edit")
        expect(self.dialog.get_by_label("Value")).to_have_value("first")
        self.dialog.get_by_label("Value").fill("second")
        self.press("Save")
        expect(self.dialog).to_have_count(0)
        record = self.client.get("/own/a")
        self.expect_text(
            f"version 3 · created at revision {record.create_revision}, modified at {record.mod_revision}"
        )
        self.screenshot("own-save")
        self.page.unroute_all()

    def older_page(self):
        revisions = [self.client.put("/older/a", f"value {number}") for number in range(20)]
        self.open_key("/older/a", "value 19")
        self.click("Older")
        self.history_row(revisions[0]).get_by_role("link").click()
        expect(self.value).to_have_text("value 0")
        expect(self.value).to_be_in_viewport()
        expect(self.history_row(revisions[0])).to_be_visible()
        self.screenshot("older-page")

    def printed_lease_id(self):
        """An address has a decimal ID, or the padded hexadecimal ID that the page prints."""
        for lease_id in (10, 0x10, -0xDEF, 2**62, 10**15):
            grant_lease(self.members["m1"], 600, lease_id)
        for form in ("d", "016x"):
            for lease_id in (10, 0x10, -0xDEF, 2**62, 10**15):
                printed = f"{lease_id:016x}"
                self.visit(f"leases?id={lease_id:{form}}")
                expect(self.page.locator(".opened h2")).to_have_text(f"Lease {printed}")
                expect(self.page.locator("a.lease[aria-current=true] .name")).to_have_text(printed)
        self.screenshot("lease-id")
        self.visit("leases?id=none")
        self.expect_text("not contain a valid lease ID")

    def idle_disk(self):
        self.visit("cluster")
        self.expect_text("No sample")
        self.client.put("/sample", "")
        expect(self.page.get_by_role("img", name="WAL fsync latency").locator("polyline")).not_to_have_count(
            0
        )
        self.screenshot("idle-disk")

    def alarm_and_login(self):
        header = self.page.locator("#connection")
        self.client.add_user("ann", "secret")
        self.enable_auth()
        alarm = AlarmRequest(action=AlarmRequest.ACTIVATE, memberID=1, alarm="NOSPACE")
        self.client.call("/etcdserverpb.Maintenance/Alarm", alarm)
        self.log_in("ann")
        expect(header).to_contain_text("writes fail (NOSPACE)")
        self.assertEqual('"▲ "', header.evaluate("(one) => getComputedStyle(one, '::before').content"))
        self.expect_text("Log out ann")
        self.client.disable_auth()
        expect(self.page.get_by_role("button", name="Log out")).to_be_hidden()
        self.screenshot("auth-disabled")


@if_long
class LargeTextTests(SingleMemberCase):
    browser_flags = ("--blink-settings=minimumFontSize=24",)

    def test_revision_of_twelve_digits_fits_its_field(self):
        self.raise_revision()
        revision = self.client.put("/a", "")
        self.visit(f"keys?rev={revision}")
        field = self.page.get_by_role("spinbutton", name="Revision")
        expect(field).to_have_value(str(revision))
        for viewport in (NARROW, WIDE):
            self.page.set_viewport_size(viewport)
            field.hover()  # This shows the field's arrows.
            self.screenshot("large-text")
            self.assertTrue(field.evaluate("(one) => one.scrollWidth <= one.clientWidth"))
