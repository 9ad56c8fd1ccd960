"""What the console states is true, during a plan and after it, and leaves the user a next step."""

from pathlib import Path

from tests.interop.console.case import NARROW, WIDE, SingleMemberCase, WriteSteps, expect, grant_lease
from tests.tiers import if_long
from twistedetcd.client.txn import delete, prefix, put
from twistedetcd.pb.rpc_pb2 import AlarmRequest, LeaseRevokeRequest


class StatementCase(WriteSteps, SingleMemberCase):
    def run_at(self, viewport, *scenarios):
        self.page.set_viewport_size(viewport)
        self.run_scenarios(*scenarios)

    def grant(self, lease_id=0):
        return grant_lease(self.members["m1"], 600, lease_id)

    def revoke(self, lease_id):
        self.client.call("/etcdserverpb.Lease/LeaseRevoke", LeaseRevokeRequest(ID=lease_id))

    def expect_no_green_outcome(self):
        expect(self.dialog.locator(".notice.good")).to_have_count(0)


@if_long
class ScreenTests(StatementCase):
    def scenarios(self):
        return (
            self.conflict_preview,
            self.compacted_value,
            self.changed_part_of_a_line,
            self.ended_lease,
            self.click_after_typing,
            self.expired_page,
            self.passing_error,
            self.dump_of_a_leased_key,
        )

    def test_screen_follows_the_state(self):
        self.run_at(WIDE, *self.scenarios())

    def test_screen_follows_the_state_on_a_phone(self):
        self.run_at(NARROW, *self.scenarios())

    def test_warning_goes_even_if_its_command_is_selected(self):
        for viewport in (WIDE, NARROW):
            self.run_at(viewport, self.selected_warning)

    def selected_warning(self):
        def set_alarm(action, alarm):
            request = AlarmRequest(action=action, memberID=self.client.members()[0].ID, alarm=alarm)
            self.client.call("/etcdserverpb.Maintenance/Alarm", request)

        warnings = self.page.get_by_role("region", name="Warnings")
        set_alarm(AlarmRequest.ACTIVATE, "NOSPACE")
        self.visit("cluster")
        warnings.get_by_text("twistedetcdctl alarm disarm").click()
        for _ in range(2):
            with self.page.expect_response("**/inspect/warnings"):
                pass
        self.assertEqual("twistedetcdctl alarm disarm", self.page.evaluate("() => `${getSelection()}`"))
        set_alarm(AlarmRequest.DEACTIVATE, "NOSPACE")
        expect(warnings).to_be_hidden()
        other = {"ID": "1", "name": "m2", "warnings": [{"kind": "backup", "message": "It is late."}]}
        self.page.route("**/inspect/warnings", lambda route: route.fulfill(json={"members": [other]}))
        expect(warnings).to_contain_text("It is late.")
        self.page.unroute_all()

    def conflict_preview(self):
        """The preview shows the bytes that Overwrite stores."""
        self.edit("/merge/a", "mine")
        self.client.put("/merge/a", "theirs")
        self.press("Save")
        expect(self.dialog.locator("ins")).to_have_text("mine")
        self.dialog.get_by_label("Value").fill("theirs and mine")
        expect(self.dialog.locator("ins")).to_have_text("theirs and mine")
        self.screenshot("merged")
        self.press("Overwrite")
        expect(self.value).to_have_text("theirs and mine")
        self.click("New key")
        self.dialog.get_by_label("Key").fill("/merge/a")
        self.press("Save")
        self.expect_dialog("already exists")
        self.dialog.get_by_label("Key").fill("/merge/b")
        expect(self.dialog).not_to_contain_text("already exists")
        self.press("Cancel")

    def compacted_value(self):
        self.client.put("/compacted/a", "gone")
        deletion = self.transact(delete("/compacted/a"))
        self.visit("keys?prefix=/compacted/&key=/compacted/a")
        row = self.history_row(deletion)
        expect(row.locator("del")).to_have_text("gone")
        self.client.compact(deletion)
        expect(row.get_by_role("button", name="Restore")).to_have_count(0)
        self.page.reload()
        expect(row).to_contain_text("The earlier value was compacted")
        expect(row).not_to_contain_text("unchanged")
        self.screenshot("compacted")

    def changed_part_of_a_line(self):
        for old, new, marks in (
            ("x" * 9000 + "<b>" + "y" * 9000, "x" * 9000 + "😀" + "y" * 9000, ["<b>", "😀"]),
            ("😀", "😁 ", []),
            ("secret", "secret ", [r"\x20"]),
        ):
            key = f"/line/{len(marks)}"
            self.client.put(key, old)
            row = self.history_row(self.client.put(key, new))
            self.visit(f"keys?prefix=/line/&key={key}")
            expect(row.locator("ins")).to_have_count(1)
            expect(row.locator("mark")).to_have_text(marks)
            self.assertLess(len(row.inner_text()), 500)
            row.scroll_into_view_if_needed()
            self.screenshot(f"marks-{len(marks)}")

    def ended_lease(self):
        """One key can be restored without its lease.  A prefix cannot, because it may hold locks."""
        lease_id = self.grant()
        revision = self.client.put("/ended/a", "value", lease_id)
        self.revoke(lease_id)
        self.visit(f"keys?prefix=/ended/&rev={revision}")
        self.click("Revert prefix")
        self.expect_dialog("the lease has expired")
        expect(self.dialog.get_by_role("button")).to_have_text(["Close"])
        self.visit("keys?prefix=/ended/&key=/ended/a")
        self.history_row(revision).get_by_role("button", name="Restore").click()
        self.expect_dialog("the lease has expired")
        self.screenshot("ended-lease")
        self.press("Restore without the lease…")
        self.expect_dialog("never expire")
        self.press("Revert 1 key")
        expect(self.dialog.locator(".notice.good")).to_have_text("Reverted 1 key.")
        self.press("Close")
        record = self.client.get("/ended/a")
        self.assertEqual((b"value", 0), (record.value, record.lease))

    def dump_of_a_leased_key(self):
        lease_id = self.grant()
        self.transact(put("/dump/plain", ""), put("/dump/leased", "", lease_id))
        self.visit("keys?prefix=/dump/")
        expect(self.rows).to_have_count(2)
        self.click("Download dump")
        notice = self.dialog.locator(".notice.warn")
        expect(notice).to_contain_text("1 key with a lease will not load into another cluster")
        expect(notice.locator(".name")).to_have_text(["/dump/leased"])
        self.screenshot("dump-leased")
        self.press("Close")

    def click_after_typing(self):
        """The click that commits a typed revision has its own effect too, at that revision."""
        first = self.client.put("/click/a", "first")
        second = self.client.put("/click/a", "second")
        newest = self.client.put("/click/a", "third")
        self.visit("keys?prefix=/click/")
        field = self.page.get_by_role("spinbutton", name="Revision")
        expect(field).to_have_attribute("max", str(newest))
        expect(self.rows).to_have_text(["a"])
        field.press_sequentially(str(first))
        self.rows.click(delay=100)
        expect(self.value).to_have_text("first")
        field.clear()
        field.press_sequentially(str(second))
        self.page.get_by_role("button", name="Revert key").click(delay=100)
        self.expect_dialog(f"to revision {second}", "1 to change")
        self.press("Cancel")
        expect(self.value).to_have_text("second")
        field.clear()
        field.press_sequentially(str(first))
        self.page.get_by_role("button", name="Back to live").click(delay=100)
        expect(self.value).to_have_text("third")

    def expired_page(self):
        lease_ids = [self.grant(0xA00 + number) for number in range(22)]
        self.visit("leases")
        self.click("Next page", "link")
        expect(self.rows).to_have_count(2)
        for lease_id in lease_ids[3:]:
            self.revoke(lease_id)
        expect(self.rows).to_have_text([f"{lease_id:016x}" for lease_id in range(0xA00, 0xA03)])

    def passing_error(self):
        """A view tries again although the store is idle."""
        self.client.put("/idle/a", "")
        self.page.route("**/inspect/browse", lambda route: route.fulfill(status=500, body="<html>"))
        self.visit("keys?prefix=/idle/")
        expect(self.page.get_by_role("alert")).to_contain_text("status 500")
        self.expect_text(f"· revision {self.transact()}")
        with self.page.expect_response("**/inspect/browse"):
            pass
        self.page.unroute("**/inspect/browse")
        expect(self.rows).to_have_text(["a"])


@if_long
class OutcomeTests(StatementCase):
    def scenarios(self):
        return self.writes_during_the_run, self.late_transaction, self.recreated_keys

    def test_outcome_covers_the_whole_run(self):
        self.run_at(WIDE, *self.scenarios())

    def test_outcome_covers_the_whole_run_on_a_phone(self):
        self.run_at(NARROW, *self.scenarios())

    def writes_during_the_run(self):
        def write_meanwhile(route):
            self.transact(put("/run/kept", "theirs"), put("/run/new", "theirs"), put("/run/000", "theirs"))
            route.continue_()

        target = self.client.put("/run/kept", "old")
        self.fill("/run/", 130)
        self.visit(f"keys?prefix=/run/&rev={target}")
        self.click("Revert prefix")
        self.intercept_write(2, write_meanwhile)
        self.press("Revert 130 keys")
        self.expect_dialog(
            "Reverted 130 keys",
            "skipped: modified by a later write./run/kept/run/new",
            "reverted, but then modified by a later write./run/000",
        )
        self.expect_no_green_outcome()
        self.screenshot("writes-during-the-run")
        self.press("Close")
        self.assertEqual([b"theirs"] * 3, list(self.read("/run/").values()))

    def late_transaction(self):
        """Undo all offers the keys of a transaction that arrives before its own writes, or after them."""
        for under, arrives_first in (("/before/", True), ("/after/", False)):
            expected = self.fill(under, 300)
            self.preview_deletion(under)
            request = self.stop_in_write(2, "Delete 300 keys")
            self.press("Undo all…")
            self.expect_dialog("128 to restore", "128 keys may still be deleted")
            if arrives_first:
                self.deliver(request)
            self.press("Revert 128 keys")
            warning = "128 keys deleted meanwhile" if arrives_first else "128 keys may still be deleted"
            self.expect_dialog("Reverted 128 keys", warning)
            expect(self.dialog).not_to_contain_text("later write")
            self.expect_no_green_outcome()
            self.screenshot(f"late-{under.strip('/')}")
            if not arrives_first:
                self.deliver(request)
            self.press("Undo 128 more keys…")
            self.press("Revert 128 keys")
            expect(self.dialog.locator(".notice.good")).to_have_text("Reverted 128 keys.")
            self.press("Close")
            self.assertEqual(expected, self.read(under))

    def recreated_keys(self):
        """Keys that came and went since the preview are found without a call for each key."""
        self.page.unroute_all()
        self.fill("/again/", 120)
        mistake = self.transact(delete(*prefix("/again/")))
        self.visit(f"keys?prefix=/again/&rev={mistake - 1}")
        self.click("Revert prefix")
        self.expect_dialog("120 to restore")
        for keys in (["/again/007"], ["/again/008", "/again/119"], ["/again/x", "/again/y"]):
            self.transact(*(put(key, "") for key in keys))
            self.transact(*map(delete, keys))
        requests = []
        self.page.on("request", lambda request: requests.append(request.url))
        self.press("Revert 120 keys")
        self.expect_dialog("Reverted 117 keys", "modified by a later write./again/007/again/008/again/119")
        self.assertLess(sum(url.endswith("/inspect/changes") for url in requests), 20)
        self.press("Close")

    def test_undo_is_previewed_after_many_transactions_that_span_its_prefix(self):
        """A list of the keys that each of these transactions may have put would exhaust the tab's memory."""

        def add_transactions(route):
            request = route.request.post_data_json
            if request["limit"] != 1000:
                return route.continue_()
            newest = int(request["revision"]) or mistake + 70_000
            change = {"puts": "2", "kv": {"key": request["key"]}}
            changes = [change | {"revision": str(newest - age)} for age in range(1000)]
            return route.fulfill(json={"changes": changes, "next": str(newest - 1000)})

        self.fill("/busy/", 4000)
        mistake = self.transact(delete(*prefix("/busy/")))
        self.visit("keys?prefix=/busy/")
        self.page.route("**/inspect/changes", add_transactions)
        self.history_row(mistake).get_by_role("button", name="Undo").click()
        self.expect_dialog("4,000 to restore")

    def test_key_that_was_deleted_again_is_skipped_even_if_its_put_was_compacted(self):
        self.fill("/again/", 120)
        mistake = self.transact(delete(*prefix("/again/")))
        self.visit(f"keys?prefix=/again/&rev={mistake - 1}")
        self.click("Revert prefix")
        self.expect_dialog("120 to restore")
        self.transact(put("/again/008", ""), put("/again/119", ""))
        self.client.compact(self.transact(delete(*prefix("/again/"))))
        self.press("Revert 120 keys")
        self.expect_dialog("Reverted 118 keys", "modified by a later write./again/008/again/119")


class AccessTests(StatementCase):
    def start_cluster(self):
        key = Path(self.mktemp()).absolute()
        key.write_text("0123456789abcdef" * 4)
        self.member_flags = [f"--auth-token=jwt,sign-method=HS256,priv-key={key}"]
        return super().start_cluster()

    def test_restricted_user_meets_no_dead_end(self):
        self.check_at(WIDE)

    @if_long
    def test_restricted_user_meets_no_dead_end_on_a_phone(self):
        self.check_at(NARROW)

    def check_at(self, viewport):
        for key, lease_id in (("/app/a", 0xABC), ("/app/b", -0xDEF), ("/secret/a", 0x123)):
            self.client.put(key, "", self.grant(lease_id))
        self.client.add_user("ann", "secret")
        self.client.add_role("ann")
        self.client.grant_role("ann", "ann")
        self.client.grant_permission("ann", "read", *prefix("/app/"))
        self.enable_auth()
        self.run_at(
            viewport, self.own_lease, self.hidden_prefix, self.ended_access, self.disabled_authentication
        )

    def own_lease(self):
        self.visit("leases")
        self.log_in("ann")
        self.expect_text("Search for a lease by its whole ID")
        for text, key in ((f"{0xABC:016x}", "/app/a"), (f"{-0xDEF:016x}", "/app/b"), (str(0xABC), "/app/a")):
            self.page.get_by_role("searchbox").fill(text)
            expect(self.page.locator("a.lease .keys")).to_have_text([key])
        self.screenshot("own-lease")
        self.page.get_by_role("searchbox").fill("ab")
        self.expect_text("No lease has exactly this ID")

    def hidden_prefix(self):
        self.visit("keys?prefix=/secret/")
        self.expect_text("No keys that you may read")
        self.expect_text("No changes that you may read")
        self.screenshot("hidden-prefix")
        self.visit("keys?prefix=/app/empty/")
        self.expect_text("No keys here")
        self.visit("usage?prefix=/secret/")
        expect(self.page.locator(".space")).to_contain_text("No keys that you may read")

    def ended_access(self):
        """The Cluster view outlives a change of another user, but not of its own."""
        self.visit("cluster")
        self.expect_text("All responding")
        self.client.add_user("bob", "secret")
        with self.page.expect_response("**/inspect/overview") as poll:
            pass
        self.assertTrue(poll.value.ok)
        self.client.change_password("ann", "other")
        self.expect_text("Your session has expired")
        self.log_in("ann", "other")
        self.expect_text("All responding")
        self.client.delete_user("ann")
        self.expect_text("Your session has expired")

    def disabled_authentication(self):
        """The form goes when it is submitted, or when the user returns to the window."""
        for leave in (
            lambda: self.log_in("ann"),
            lambda: self.page.evaluate("dispatchEvent(new Event('focus'))"),
        ):
            self.client.enable_auth()
            expect(self.page.get_by_label("Password")).to_be_visible()
            self.client.disable_auth()
            leave()
            self.expect_text("All responding")
            expect(self.page.get_by_role("button", name="Log out")).to_be_hidden()
