"""The inspection commands and the console's queries, on a store whose revision was raised."""

import json

from tests.cli.ctl import CtlCase, FakeProcess
from tests.server.harness import HeldWAL, MemberHarness, RecordingBackend
from twistedetcd.member_data.new_cluster import revision_bump_batch
from twistedetcd.pb.inspect_pb2 import BrowseRequest, ChangesRequest
from twistedetcd.schema import META, RECORD_CHECKSUM

BUMPED = 10**17


class RestoredStoreTests(CtlCase):
    """The store had the revisions 2 to 4."""

    mark_compacted = True

    def setUp(self):
        super().setUp()
        for line in ("put /a/x 1", "put /a/y 2", "put top 3"):
            self.run_ok(line)
        self.running.pump(1)
        self.usage_before = self.run_ok("du")
        batches = [*self.running.backend.batches, revision_bump_batch(BUMPED, self.mark_compacted)]
        batches.append({META: {RECORD_CHECKSUM: None}})  # As after a restore, the member computes it.
        self.running = MemberHarness(HeldWAL.of(self.running.wal), RecordingBackend(batches)).start()
        self.running.pump(2)
        self.process = FakeProcess(self.running)

    def query(self, method, request):
        response = self.process.channel.call(f"/twistedetcdpb.Inspect/{method}", request)
        self.running.pump(0.1)
        return self.successResultOf(response)

    def document(self, line):
        return json.loads(self.run_ok(f"{line} -w json"))

    def test_tree_and_search_list_the_restored_keys(self):
        for revision in (0, BUMPED):
            entries = self.query("Browse", BrowseRequest(revision=revision)).entries
            self.assertEqual([(b"/a/", 2), (b"top", 0)], [(one.key, one.keys) for one in entries])
        self.assertEqual(
            [b"top"], [one.key for one in self.query("Browse", BrowseRequest(search=b"o")).entries]
        )

    def test_first_page_of_changes_has_all_retained_ones_and_not_the_bump(self):
        self.run_ok("put new 4")
        page = self.query("Changes", ChangesRequest(is_prefix=True))
        earlier = [] if self.mark_compacted else [4, 3, 2]
        self.assertEqual([BUMPED + 1, *earlier], [one.revision for one in page.changes])
        self.assertEqual(0, page.next)
        self.assertEqual([], list(self.query("Changes", ChangesRequest()).changes))

    def test_du_reports_what_it_did_before_the_restore(self):
        self.assertEqual(self.usage_before, self.run_ok("du"))

    def test_history_lists_the_restored_and_the_later_writes(self):
        self.run_ok("del top")
        changes = self.document("history '' --prefix")["changes"]
        self.assertEqual([2, 3, 4, BUMPED + 1], [one["revision"] for one in changes])

    def test_diff_dump_and_undo_return_to_the_restored_state(self):
        dump = self.run_ok("dump '' --prefix").splitlines()[1:]
        self.assertEqual(["/a/x", "/a/y", "top"], [json.loads(line)["key"] for line in dump[:-1]])
        self.run_ok("del /a/ --prefix")
        self.assertEqual(2, len(self.document(f"diff '' --prefix --from {BUMPED}")["differences"]))
        self.assertIn("Reverted 2 keys", self.run_line(f"undo {BUMPED + 1} --yes").output)
        self.assertEqual(dump, self.run_ok("dump '' --prefix").splitlines()[1:])


class RecoveredStoreTests(RestoredStoreTests):
    """``recover`` can raise the revision and keep the history."""

    mark_compacted = False
