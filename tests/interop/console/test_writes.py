"""A confirmation covers only what the user has seen, and an unknown outcome is called unknown."""

import json

from tests.client.revert_cases import CASES, history_of, leases_of
from tests.interop.clusters import Members
from tests.interop.console.case import NARROW, WIDE, BrowserCase, SingleMemberCase, WriteSteps, expect
from tests.tiers import if_long
from twistedetcd import sync
from twistedetcd.client.txn import delete, prefix, put
from twistedetcd.pb.rpc_pb2 import AlarmRequest, LeaseGrantRequest, LeaseRevokeRequest

PREVIEW = """async ({ prefix, to, undo }) => {
  const { readRange, readUndo } = await import("./states.js");
  window.shown = await (undo ? readUndo(undo) : readRange(prefix, true, to));
}"""
CONFIRM = """async ({ prefix, includeLeased }) => {
  const [{ readAgain }, { makePlan }] = await Promise.all([import("./states.js"), import("./plan.js")]);
  const plan = makePlan(await readAgain(window.shown), includeLeased);
  return Object.fromEntries(Object.entries(plan).filter(([, writes]) => writes.length)
    .map(([name, writes]) => [name, writes.map(({ key }) => atob(key).slice(prefix.length))]));
}"""


def lose_response(route):
    route.fetch()
    route.abort()


def send_twice(route):
    """Do what a browser does by itself when a reused connection closes before the response."""
    route.fetch()
    route.continue_()


class WriteTests(WriteSteps, SingleMemberCase):
    def test_writes_overwrite_nothing_unseen_and_report_what_is_known(self):
        self.run_at(WIDE)

    @if_long
    def test_writes_are_as_safe_on_a_phone(self):
        self.run_at(NARROW)

    def run_at(self, viewport):
        self.page.set_viewport_size(viewport)
        self.run_scenarios(
            self.double_click,
            self.held_enter,
            self.selected_value,
            self.writes_after_the_preview,
            self.large_diff,
            self.similar_names,
            self.lost_deletion,
            self.lost_save,
            self.repeated_request,
            self.undo_all_at_the_quota,
            self.hanging_save,
            self.hanging_plan,
            self.table_of_cases,
        )

    def double_click(self):
        """The second click confirms nothing that has appeared since the first, wherever that appears."""
        self.edit("/double/a", json.dumps({"a": 1, "b": 1, "c": 1}, indent=1))
        for name, value in (("Save", 2), ("Overwrite", 3)):
            theirs = json.dumps({"a": value, "b": value, "c": value}, indent=1)
            revision = self.client.put("/double/a", theirs)
            self.press(name)
            self.expect_dialog(f"another client changed this key at revision {revision}")
            self.dialog.get_by_role("button", name="Overwrite").hover()
            self.page.mouse.down(click_count=2)
            self.page.mouse.up(click_count=2)
            self.press("Save")
            self.expect_dialog("Not saved")
            self.assertEqual(theirs.encode(), self.client.get("/double/a").value)
        self.screenshot("double-click")
        self.press("Overwrite")
        expect(self.value).to_contain_text('"a": 1')

    def held_enter(self):
        """The Enter that confirmed a plan does not also close its report."""
        self.fill("/held/", 2)
        self.preview_deletion("/held/")
        self.client.put("/held/000", "theirs")
        self.dialog.get_by_role("button", name="Delete 2 keys").focus()
        self.page.keyboard.down("Enter")
        expect(self.dialog.get_by_role("button", name="Close")).to_be_focused()
        self.page.keyboard.down("Enter")  # The key is still down, so this is a repetition.
        self.page.keyboard.up("Enter")
        self.assertIn("modified by a later write", self.page.locator("body").inner_text())
        self.page.keyboard.press("Enter")
        expect(self.dialog).to_have_count(0)

    def selected_value(self):
        """Delete applies to the value on the screen.  A conflict shows the change, and offers a retry."""
        self.client.put("/selected/a", "old")
        self.open_key("/selected/a", "old")
        self.value.select_text()
        self.client.put("/selected/a", "new")
        expect(self.page.locator(".held")).to_be_visible()
        self.open_deletion()
        self.press("Delete")
        self.expect_dialog("Not deleted: another client")
        expect(self.dialog.locator("ins")).to_have_text("new")
        self.assertEqual(b"new", self.client.get("/selected/a").value)
        self.screenshot("not-deleted")
        self.press("Delete anyway")
        expect(self.dialog).to_have_count(0)
        self.assertEqual({}, self.read("/selected/"))

    def writes_after_the_preview(self):
        """Keys that the plan did not list are named, and so is one that changes at the last moment."""
        target = self.transact(put("/late/a", "1"), put("/late/b", "1"))
        self.client.put("/late/a", "2")
        self.visit(f"keys?prefix=/late/&rev={target}")
        self.click("Revert prefix")
        self.expect_dialog("1 to change")
        self.transact(put("/late/b", "2"), put("/late/c", "2"))
        self.press("Revert 1 key")
        self.expect_dialog("Reverted 1 key", "modified by a later write./late/b/late/c")
        expect(self.dialog.locator(".notice.good")).to_have_count(0)
        self.screenshot("late-writes")
        self.press("Close")
        self.preview_deletion("/late/")
        self.client.put("/late/d", "3")
        self.intercept_write(1, lambda route: (self.client.put("/late/b", "3"), route.continue_()))
        self.press("Delete 3 keys")
        self.expect_dialog("Deleted 2 keys", "modified by a later write./late/b/late/d")
        self.press("Close")
        self.assertEqual({b"/late/b": b"3", b"/late/d": b"3"}, self.read("/late/"))

    def large_diff(self):
        """Distant changes show as themselves, and no changed line is out of reach."""
        fields = {f"f{n}": "old" for n in range(1100)}
        self.client.put("/large/a", json.dumps(fields))
        self.client.put("/large/a", json.dumps(fields | {"f0": "new", "f1099": "new"}))
        self.open_key("/large/a", "f1099")
        newest = self.page.locator(".change").first
        expect(newest.locator("del")).to_have_text(['"f0": "old",', '"f1099": "old"'])
        expect(newest.locator("ins")).to_have_text(['"f0": "new",', '"f1099": "new"'])
        self.screenshot("large-diff")
        self.client.put("/large/a", json.dumps(dict.fromkeys(fields, "all")))
        expect(self.page.locator(".change")).to_have_count(3)
        newest.get_by_text("more lines").click()
        self.assertIn('+   "f1099": "all"', newest.inner_text())
        # With more than a thousand edits, the unchanged lines between them are still not shown as removed.
        many = ["f0", *list(fields)[500:]]
        self.client.put("/large/a", json.dumps(dict.fromkeys(fields, "all") | dict.fromkeys(many, "new")))
        expect(self.page.locator(".change")).to_have_count(4)
        self.assertEqual(
            ['"f0": "all",', '"f500": "all",'],
            [line.strip() for line in newest.locator("del").all_inner_texts()[:2]],
        )

    def similar_names(self):
        under = "/registry/apiextensions.k8s.io/customresourcedefinitions/"
        long = "certificaterequests.cert-manager.io.example."
        self.transact(*(put(under + long + end, "") for end in ("a b", "a  b", "a b ")))
        endings = {"a b", r"a\x20\x20b", r"a b\x20"}

        def check(names, picture):
            expect(names).to_have_count(3)
            self.assertEqual(endings, {name.rpartition(".")[2] for name in names.all_inner_texts()})
            for name in names.all():
                self.assertTrue(name.evaluate("(name) => name.scrollWidth <= name.clientWidth"))
            self.screenshot(picture)

        self.preview_deletion("/registry/")
        check(self.dialog.locator(".plan .name"), "names-plan")
        self.press("Cancel")
        self.visit("keys?prefix=/registry/&search=example")
        check(self.rows, "names-search")
        self.visit(f"usage?prefix={under}")
        check(self.page.locator("td a"), "names-usage")

    def lost_deletion(self):
        """Finish learns what was applied, repeats none of it, and spares a key that was created since."""
        self.fill("/lost/", 100)
        self.preview_deletion("/lost/")
        self.intercept_write(1, lose_response)
        self.press("Delete 100 keys")
        self.expect_dialog("100 keys with an unknown outcome")
        expect(self.dialog).not_to_contain_text("not deleted")
        self.screenshot("unknown-deletion")
        revision = self.client.put("/lost/007", "again")
        self.press("Finish")
        self.expect_dialog("Deleted 99 keys", "modified by a later write./lost/007")
        self.press("Close")
        self.assertEqual({b"/lost/007": b"again"}, self.read("/lost/"))
        self.assertEqual(revision, self.transact())

    def lost_save(self):
        self.edit("/save/a", "first")
        self.intercept_write(1, lose_response)
        self.press("Save")
        self.expect_dialog("The outcome is unknown")
        self.screenshot("unknown-save")
        self.dialog.get_by_label("Value").fill("second")
        self.press("Save")
        self.expect_dialog("your earlier attempt or another client")
        self.dialog.get_by_label("Value").fill("first")
        self.press("Save")
        expect(self.dialog).to_have_count(0)
        self.assertEqual(2, self.client.get("/save/a").version)

    def repeated_request(self):
        """The browser's own second copy of a write is not taken for another client's write."""
        expected = self.fill("/twice/", 130)
        self.preview_deletion("/twice/")
        self.intercept_write(1, send_twice)
        self.press("Delete 130 keys")
        expect(self.dialog.locator(".notice.good")).to_have_text("Deleted 130 keys.")
        self.press("Undo all…")
        self.intercept_write(1, send_twice)
        self.press("Revert 130 keys")
        expect(self.dialog.locator(".notice.good")).to_have_text("Reverted 130 keys.")
        self.press("Close")
        self.assertEqual(expected, self.read("/twice/"))

    def undo_all_at_the_quota(self):
        """Finish restores the rest even after the compaction that makes space."""

        def set_alarm(action):
            request = AlarmRequest(action=action, memberID=1, alarm="NOSPACE")
            self.client.call("/etcdserverpb.Maintenance/Alarm", request)

        expected = self.fill("/quota/", 130)
        self.preview_deletion("/quota/")
        self.press("Delete 130 keys")
        self.press("Undo all…")
        self.intercept_write(2, lambda route: (set_alarm(AlarmRequest.ACTIVATE), route.continue_()))
        self.press("Revert 130 keys")
        self.expect_dialog("Stopped after 128 keys", "2 keys not restored")
        expect(self.dialog.get_by_role("button", name="Undo all")).to_have_count(0)
        self.screenshot("finish")
        self.client.compact(self.transact())
        set_alarm(AlarmRequest.DEACTIVATE)
        self.press("Finish")
        self.expect_dialog("Reverted 130 keys")
        self.press("Close")
        self.assertEqual(expected, self.read("/quota/"))

    def hanging_save(self):
        """Stop and Escape end the wait, and keep the draft."""
        held = []
        self.edit("/hang/a", "draft")
        for stop in (lambda: self.page.keyboard.press("Escape"), lambda: self.press("Stop")):
            self.intercept_write(1, lambda route: held.append(route))
            self.press("Save")
            self.expect_dialog("Saving…")
            self.screenshot("saving")
            stop()
            self.expect_dialog("You stopped waiting", "The outcome is unknown")
        self.press("Save")
        expect(self.value).to_have_text("draft")

    def hanging_plan(self):
        """Stop and Escape end the wait.  A transaction that arrives after Finish changes nothing."""
        held = []
        self.fill("/stuck/", 130)
        self.preview_deletion("/stuck/")
        stops = {
            "Delete 130 keys": lambda: self.press("Stop"),
            "Finish": lambda: self.page.keyboard.press("Escape"),
        }
        for name, stop in stops.items():
            self.intercept_write(1, lambda route: held.append(route.request.post_data))
            self.press(name)
            self.expect_dialog("Writing transaction 1 of 2")
            stop()
            self.expect_dialog("You stopped it", "128 keys with an unknown outcome", "2 keys not deleted")
        for _ in range(3):
            self.page.keyboard.press("Escape")
        self.screenshot("stopped")
        self.press("Undo all…")
        self.expect_dialog("No key would change", "128 keys may still be deleted")
        self.press("Close")
        self.press("Finish")
        self.expect_dialog("Deleted 130 keys")
        self.press("Close")
        self.client.put("/stuck/000", "new")
        self.assertTrue(self.page.request.post(f"http://{self.endpoint}/v3/kv/txn", data=held[0]).ok)
        self.assertEqual({b"/stuck/000": b"new"}, self.read("/stuck/"))

    def table_of_cases(self):
        """From its reads to its confirmation, the console plans as the Python client does."""
        self.page.unroute_all()
        self.visit("leases")
        for number, case in enumerate(CASES):
            if not {"match", "keep_extra"} & case["options"].keys():
                self.assertEqual(case["expected"], self.plan(f"/case/{number}/", case), case["name"])

    def plan(self, under, case):
        client = self.client.prefixed(under)
        for lease in leases_of(case):
            client.call("/etcdserverpb.Lease/LeaseGrant", LeaseGrantRequest(ID=int(lease), TTL=600))
        history = history_of(case)
        preview_at = 2 if "unchanged_since" in case["options"] else len(history)
        target, fifth, *_ = (client.txn([], writes).header.revision for writes in history[:preview_at])
        self.revoke(leases_of(case) - set(case["leases"]))
        self.page.evaluate(PREVIEW, {"prefix": under, "to": target, "undo": "undo" in case and fifth})
        for writes in history[preview_at:]:
            client.txn([], writes)
        found = self.page.evaluate(
            CONFIRM, {"prefix": under, "includeLeased": case["options"].get("include_leased")}
        )
        self.revoke(case["leases"])
        return found

    def revoke(self, leases):
        for lease in leases:
            self.client.call("/etcdserverpb.Lease/LeaseRevoke", LeaseRevokeRequest(ID=int(lease)))


class LeaderChangeTests(WriteSteps, BrowserCase):
    def start_cluster(self):
        self.members = Members(self.mktemp(), flags=["--enable-console"], tls=False)
        self.stack.callback(self.members.clean_up)
        self.members.start()
        self.leader = self.members.leader()
        self.survivors = [name for name in self.members.servers if name != self.leader]
        endpoint = self.members[self.survivors[0]].endpoint
        self.client = self.stack.enter_context(sync.connect(endpoint))
        return endpoint

    @if_long
    def test_plan_that_loses_its_leader_finishes_with_each_key_written_once(self):
        def freeze_leader(route):
            self.members.pause(self.leader)
            route.continue_()

        expected = self.fill("/a/", 300)
        mistake = self.client.txn([], [delete(*prefix("/a/"))]).header.revision
        self.visit(f"keys?prefix=/a/&rev={mistake - 1}")
        self.click("Revert prefix")
        self.intercept_write(2, freeze_leader)
        self.press("Revert 300 keys")
        self.expect_dialog("128 confirmed keys", "128 keys with an unknown outcome", "44 keys not restored")
        self.screenshot("leader-change")
        self.members.leader(self.survivors)
        self.members.resume(self.leader)
        self.client.put("/a/200", "theirs")
        self.press("Finish")
        self.expect_dialog("Reverted 299 keys", "modified by a later write./a/200")
        self.assertEqual(expected | {b"/a/200": b"theirs"}, self.read("/a/"))
        self.assertEqual({1}, {record.version for record in self.client.range(*prefix("/a/")).kvs})
        self.assertEqual([], self.problems)
