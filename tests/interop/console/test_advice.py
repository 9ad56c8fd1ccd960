"""Whoever follows the console's advice as it is printed loses nothing, and ends the problem."""

import re
from itertools import batched, count

from tests.interop.clusters import Members
from tests.interop.console.case import NARROW, TXN, WIDE, BrowserCase, SingleMemberCase, WriteSteps, expect
from tests.tiers import if_long
from twistedetcd import sync
from twistedetcd.client.txn import delete, prefix, put
from twistedetcd.errors import NoSpaceError

QUOTA_BYTES = 4_000_000


@if_long
class StoppedPlanTests(WriteSteps, SingleMemberCase):
    def test_each_way_out_of_a_stopped_plan_does_what_it_says(self):
        self.run_at(WIDE)

    def test_each_way_out_of_a_stopped_plan_does_what_it_says_on_a_phone(self):
        self.run_at(NARROW)

    def run_at(self, viewport):
        self.page.set_viewport_size(viewport | {"height": 657})
        self.run_scenarios(self.saved_keys, self.compacted_deletion, self.repeated_creation)

    def saved_keys(self):
        """The file's command spares a later write, even after a compaction, and makes no deletion."""
        expected = self.fill("/saved/", 140)
        mistake = self.transact(delete(*prefix("/saved/")))
        extra = self.fill("/saved/extra", 130)
        self.preview_revert("/saved/", mistake - 1)
        self.stop_in_write(2, "Revert 270 keys")
        self.screenshot("stopped-headline")
        expect(self.dialog.get_by_role("heading")).to_be_in_viewport(ratio=1)
        self.page.keyboard.press("Space")  # This scrolls, and must not press Close.
        self.expect_dialog("cannot finish the plan's deletions: up to 2 extra keys would stay")
        command = self.download_unwritten_keys()
        self.screenshot("stopped-file")
        self.client.compact(self.client.put("/saved/135", "theirs"))
        report = self.run_command(self.run_command(command).splitlines()[-1], status=1)
        self.assertIn("conflict /saved/135", report)
        left = dict(list(extra.items())[-2:])
        self.assertEqual(expected | left | {b"/saved/135": b"theirs"}, self.read("/saved/"))
        self.press("Close")

    def compacted_deletion(self):
        expected = self.fill("/compacted/", 300)
        revision = self.transact()
        self.preview_deletion("/compacted/")
        self.stop_in_write(2, "Delete 300 keys")
        self.expect_dialog(f"revert to revision {revision} until the next compaction")
        self.client.compact(self.transact())
        self.expect_dialog("Undo all is the only way back")
        self.press("Finish")
        self.expect_dialog("Deleted 300 keys", "Undo all is the only way back")
        expect(self.dialog).not_to_contain_text("revert to revision")
        self.page.keyboard.press("Escape")
        self.screenshot("only-undo-all")
        self.press("Undo all…")
        self.press("Revert 300 keys")
        self.expect_dialog("Reverted 300 keys")
        self.press("Close")
        self.assertEqual(expected, self.read("/compacted/"))

    def repeated_creation(self):
        """Undo all makes the conditions of a held transaction true again, although Finish has repeated it."""
        self.fill("/held/", 400)
        self.preview_revert("/held/", self.transact(delete(*prefix("/held/"))) - 1)
        request = self.stop_in_write(2, "Revert 400 keys")
        self.press("Finish")
        self.expect_dialog("Reverted 400 keys", "128 keys may return after a deletion")
        self.press("Undo all…")
        self.expect_dialog("400 to delete", "128 keys may still be written")
        self.press("Revert 400 keys")
        self.expect_dialog("Reverted 400 keys", "128 keys may still be written")
        self.screenshot("may-still-be-written")
        self.deliver(request)
        self.press("Undo 128 more keys…")
        self.press("Revert 128 keys")
        self.expect_dialog("Reverted 128 keys.", "unless it has already arrived")
        self.press("Close")
        self.assertEqual({}, self.read("/held/"))

    def test_held_transaction_that_can_no_longer_succeed_causes_no_warning(self):
        self.fill("/changed/", 2)
        revision = self.transact()
        self.transact(put("/changed/000", "mistake"), delete("/changed/001"))
        self.preview_revert("/changed/", revision)
        self.stop_in_write(1, "Revert 2 keys")
        self.press("Finish")
        expect(self.dialog.locator(".notice.good")).to_have_text("Reverted 2 keys.")

    def stop_revert(self, under):
        """Stop the revert of a deleted prefix, and return the held transaction and the shown command."""
        self.fill(under, 400)
        self.preview_revert(under, self.transact(delete(*prefix(under))) - 1)
        return self.stop_in_write(2, "Revert 400 keys"), self.download_unwritten_keys()

    def run_and_confirm(self, command):
        self.run_command(self.run_command(command).splitlines()[-1])

    def test_undo_all_after_the_command_names_the_keys_that_stay_or_can_return(self):
        request, command = self.stop_revert("/both/")
        self.expect_dialog("Undo all may leave keys that the command writes")
        self.run_and_confirm(command)
        self.press("Undo all…")
        self.press("Revert 256 keys")
        self.expect_dialog("Reverted 256 keys", "144 keys not undone", "128 keys may still be written")
        expect(self.dialog.locator(".notice.good")).to_have_count(0)
        self.deliver(request)
        self.press("Undo 128 more keys…")
        self.press("Revert 128 keys")
        self.expect_dialog("Reverted 128 keys")
        self.assertEqual(144, len(self.read("/both/")))

    def test_undo_all_after_the_command_and_finish_names_the_keys_that_stay(self):
        _, command = self.stop_revert("/finished/")
        self.run_and_confirm(command)
        self.press("Finish")
        self.press("Undo all…")
        self.press("Revert 256 keys")
        self.expect_dialog("Reverted 256 keys", "144 keys not undone")
        self.assertEqual(144, len(self.read("/finished/")))

    def test_command_says_that_it_restores_a_deleted_key_after_a_compaction(self):
        _, command = self.stop_revert("/gone/")
        self.expect_dialog("After a compaction, however, it restores keys that they have deleted")
        self.client.put("/gone/390", "theirs")
        self.client.delete("/gone/390")
        self.assertIn("conflict /gone/390", self.run_command(command))
        self.client.compact(self.client.put("/other", ""))
        self.run_and_confirm(command)
        self.assertIn(b"/gone/390", self.read("/gone/"))

    def test_command_names_the_next_step_on_a_cluster_with_a_lower_revision(self):
        _, command = self.stop_revert("/lower/")
        restored = Members(self.mktemp(), ["m1"], tls=False)
        self.addCleanup(restored.clean_up)
        restored.start()
        self.patch(self, "endpoint", restored["m1"].endpoint)
        self.assertIn("repeat without --unchanged-since", self.run_command(f"{command} 2>&1", status=1))
        self.run_and_confirm(re.sub(r"--unchanged-since=\d+", "", command))
        with sync.connect(self.endpoint) as client:
            self.assertEqual(272, client.range(*prefix("/lower/")).count)

    def test_undo_all_survives_compactions_between_its_reads(self):
        def compact(route):
            self.client.compact(self.client.put("/other", ""))
            route.continue_()

        expected = self.fill("/reads/", 300)
        self.preview_deletion("/reads/")
        self.press("Delete 300 keys")
        self.expect_dialog("Deleted 300 keys")
        self.page.route(TXN, compact)
        self.press("Undo all…")
        self.press("Revert 300 keys")
        self.expect_dialog("Reverted 300 keys")
        self.assertEqual(expected, self.read("/reads/"))


@if_long
class FullOfTombstonesTests(BrowserCase):
    """The keys are so long that their tombstones alone exceed the quota."""

    def start_cluster(self):
        flags = ["--enable-console", f"--quota-backend-bytes={QUOTA_BYTES}"]
        self.members = Members(self.mktemp(), ["m1"], flags=flags, tls=False)
        self.stack.callback(self.members.clean_up)
        self.members.start()
        self.endpoint = self.members["m1"].endpoint
        return self.endpoint

    def compact_and_defragment(self):
        with sync.connect(self.endpoint) as client:
            self.run_command(f"twistedetcdctl compact --physical {client.txn([], []).header.revision}")
        self.run_command("twistedetcdctl defrag")

    def test_steps_of_the_quota_warning_work_when_no_key_can_be_written_or_deleted(self):
        with sync.connect(self.endpoint) as client, self.assertRaises(NoSpaceError):
            for numbers in batched(count(), 16, strict=True):
                client.txn([], [put(f"/full/{number:0994}", "x") for number in numbers])
        self.run_command("twistedetcdctl del --prefix /full/")
        self.compact_and_defragment()
        self.run_command("twistedetcdctl alarm disarm")
        self.visit("cluster")
        warnings = self.page.get_by_role("region", name="Warnings")
        expect(warnings).to_contain_text("If the write fails, first restart each member", timeout=90_000)
        command = warnings.locator("code").last.inner_text()
        self.run_command("twistedetcdctl put one more", status=1)
        self.members.stop("m1")
        self.members["m1"].replace_in_flags(f"bytes={QUOTA_BYTES}", f"bytes={2 * QUOTA_BYTES}")
        self.members.start("m1")
        self.run_command(command)
        self.run_command("twistedetcdctl put one more")
        self.compact_and_defragment()
        with sync.connect(self.endpoint) as client:
            self.assertLess(client.status().dbSizeInUse, QUOTA_BYTES / 10)


@if_long
class FullQuotaTests(BrowserCase):
    """Three members with authentication.  The values are so short that tombstones nearly fill the quota."""

    def start_cluster(self):
        flags = ["--enable-console", "--bcrypt-cost=4", f"--quota-backend-bytes={QUOTA_BYTES}"]
        self.members = Members(self.mktemp(), flags=flags, tls=False)
        self.stack.callback(self.members.clean_up)
        self.members.start()
        self.endpoint = self.members["m1"].endpoint
        with sync.connect(self.endpoint) as client:
            for name in ("root", "ann"):
                client.add_user(name, "secret")
            client.add_role("root")
            client.grant_role("root", "root")
            client.enable_auth()
        self.client = self.stack.enter_context(sync.connect(self.endpoint, user="root", password="secret"))
        return self.endpoint

    def setUp(self):
        super().setUp()
        self.warnings = self.page.get_by_role("region", name="Warnings")
        self.header = self.page.locator("#connection")
        self.client.put("last", "")
        self.assertRaises(NoSpaceError, self.write_forever)
        self.visit("cluster")

    def write_forever(self):
        for numbers in batched(count(), 128, strict=True):
            self.client.txn([], [put(f"/full/{number:087}", "x") for number in numbers])

    def ctl(self, arguments):
        return self.run_command(f"twistedetcdctl --user=root:secret --command-timeout=1m {arguments}")

    def compact_and_defragment(self):
        self.ctl(f"compact --physical {self.client.txn([], []).header.revision}")
        self.ctl("defrag --cluster")

    def run_shown_command(self):
        alarm = self.warnings.get_by_role("alert")
        [flag] = set(re.findall(r"--user=\w+", alarm.inner_text()))
        self.run_command(f"{alarm.locator('code').first.inner_text()} {flag}:secret")

    def expect_free_space(self):
        expect(self.warnings).to_be_hidden(timeout=90_000)
        expect(self.header).not_to_contain_text("writes fail")
        self.client.put("new", "")
        self.assertLess(self.client.status().dbSizeInUse, QUOTA_BYTES / 10)
        self.assertEqual([], self.problems)

    def test_steps_of_the_alarm_free_the_space(self):
        self.page.set_viewport_size(WIDE)
        self.log_in("ann")
        expect(self.header).to_contain_text("writes fail (NOSPACE)")
        self.screenshot("full-without-root")
        self.click("Log out")
        self.log_in("root")
        expect(self.warnings).to_contain_text(re.compile(r"Member m\d \(\w+\) has the alarm NOSPACE"))
        expect(self.warnings).to_contain_text("delete unneeded keys (the last one in a separate command")
        self.screenshot("full")
        self.ctl("del --prefix /full/")
        self.ctl("del last")
        self.compact_and_defragment()
        self.run_shown_command()
        self.expect_free_space()

    def test_steps_of_the_quota_warning_free_what_a_compaction_has_kept(self):
        self.page.set_viewport_size(NARROW)
        self.log_in("root")
        expect(self.warnings).to_contain_text("has the alarm NOSPACE")
        self.ctl("del --prefix /full/")
        self.compact_and_defragment()
        self.run_shown_command()
        expect(self.warnings).not_to_contain_text("NOSPACE")
        expect(self.warnings).to_contain_text("Write or delete an unneeded key", timeout=90_000)
        self.screenshot("tombstones")
        self.ctl("put one more")
        self.compact_and_defragment()
        self.expect_free_space()
