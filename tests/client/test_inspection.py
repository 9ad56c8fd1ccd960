"""History, times, revert, usage and top, through the client of a simulated cluster."""

from datetime import timedelta
from random import Random
from unittest.mock import Mock

from twisted.trial.unittest import SynchronousTestCase

from tests.tiers import extended
from twistedetcd.client.inspection import history
from twistedetcd.client.txn import prefix, put
from twistedetcd.errors import (
    CallTimeoutError,
    CompactedError,
    PermissionDeniedError,
    UnknownTimeError,
    UnsupportedError,
)
from twistedetcd.mvcc import inspection
from twistedetcd.pb.inspect_pb2 import BrowseRequest, ChangesRequest
from twistedetcd.testing.cluster import ClusterMixin

INSPECT = "/twistedetcdpb.Inspect/"
ALL_KEYS = prefix("")


class InspectionCase(ClusterMixin, SynchronousTestCase):
    def setUp(self):
        super().setUp()
        self.client, self.wait = self.cluster.client(), self.cluster.result

    def state(self, revision=0):
        return {kv.key: kv.value for kv in self.wait(self.client.range(*ALL_KEYS, revision)).kvs}

    def write_randomly(self, count):
        """Write and delete keys of several shapes, and return the last revision."""
        random = Random(1)
        for number in range(count):
            key = bytes(random.choices(b"ab/\xff", k=random.randint(1, 4)))
            deletes = random.random() < 0.15
            self.wait(self.client.delete(*prefix(key)) if deletes else self.client.put(key, str(number)))
        return self.wait(self.client.put("z", ""))

    def restricted(self, *ranges):
        """Enable authentication, and return a client that may read only the given ranges."""
        for name in ("root", "ann"):
            self.wait(self.client.add_user(name, "secret"))
            self.wait(self.client.add_role(name))
            self.wait(self.client.grant_role(name, name))
        for keys in ranges:
            self.wait(self.client.grant_permission("ann", "read", *keys))
        self.wait(self.client.enable_auth())
        self.client = self.cluster.client("root", "secret")
        return self.cluster.client("ann", "secret")


class SearchTests(InspectionCase):
    def test_search_finds_full_keys_as_well_as_text_after_the_prefix(self):
        color, nested, size = keys = [b"/app/color", b"/app/old/app/color", b"/app/size"]
        self.wait(self.client.txn([], [put(key, "") for key in (*keys, b"/other")]))
        for search, expected in {
            b"/app/color": [color, nested],
            b"/app/s": [size],
            b"color": [color, nested],
            b"/a": [nested],
            b"/other": [],
        }.items():
            page = self.wait(
                self.client.call(INSPECT + "Browse", BrowseRequest(prefix=b"/app/", search=search))
            )
            self.assertEqual(expected, [entry.key for entry in page.entries], search)


@extended
class QueryTests(InspectionCase):
    """The queries agree with ranges and watches, across slices and pages, for a restricted user."""

    flags = ("--bcrypt-cost=4",)

    def setUp(self):
        super().setUp()
        self.patch(inspection, "SLICE_KEYS", 2)
        self.last = self.write_randomly(150)
        self.ann = self.restricted((b"/", b"a/b"), (b"b",), prefix(b"\xff"))
        self.changes = [
            change for change in self.wait(self.client.history(*ALL_KEYS)) if self.may_read(change.key)
        ]

    def may_read(self, key):
        return b"/" <= key < b"a/b" or key == b"b" or key >= b"\xff"

    def pages(self, method, request, cursor):
        while True:
            page = self.wait(self.ann.call(INSPECT + method, request))
            yield from page.entries if method == "Browse" else page.changes
            if not page.next:
                return
            setattr(request, cursor, page.next)

    def test_browse_and_search_find_exactly_the_readable_keys_of_a_revision(self):

        def walk(**fields):
            for entry in self.pages("Browse", BrowseRequest(limit=2, **fields), "start"):
                keys = list(walk(**fields | {"prefix": entry.key})) if entry.is_prefix else [entry.key]
                self.assertEqual(entry.is_prefix * len(keys), entry.keys)
                yield from keys

        for revision in (0, 40, 90):
            keys = list(filter(self.may_read, self.state(revision)))
            self.assertEqual(keys, list(walk(revision=revision)))
            self.assertEqual([key for key in keys if b"a" in key], list(walk(revision=revision, search=b"a")))

    def test_changes_rpc_lists_changes_to_keys_the_user_may_read_newest_first(self):
        for key, is_prefix in ((b"", True), (b"a", True), (b"b", False), (b"/", False), (b"z", False)):
            found = self.pages("Changes", ChangesRequest(key=key, is_prefix=is_prefix, limit=3), "revision")
            matching = [
                change
                for change in self.changes
                if key == (change.key[: len(key)] if is_prefix else change.key)
            ]
            self.assertEqual(
                [(change.revision, change.value is None) for change in reversed(matching)],
                [
                    (change.revision, not change.puts)
                    for change in found
                    for _ in range(change.puts + change.deletes)
                ],
            )

    def test_key_that_is_named_like_the_prefix_has_a_row_of_its_own(self):
        self.wait(self.client.put("/blob/", "x" * 100))
        self.wait(self.client.put("/blob/a", ""))
        for under, depth, expected in (
            ("/blob/", 1, [(b"/blob/", 1), (b"/blob/a", 1)]),
            ("/blob/a", 1, [(b"/blob/a", 1)]),
            ("/blo", 2, [(b"/blob/", 2), (b"/blob/a", 1)]),
        ):
            rows = self.wait(self.client.usage(under, depth)).rows
            self.assertEqual(expected, [(row.prefix, row.keys) for row in rows], under)

    def test_space_usage_sums_the_sizes_of_keys_the_user_may_read_per_prefix(self):
        """Compaction removes the history bytes."""
        live = {
            kv.key: kv.ByteSize()
            for kv in self.wait(self.client.range(*ALL_KEYS)).kvs
            if self.may_read(kv.key)
        }
        usage = self.wait(self.ann.usage(depth=2))
        self.assertEqual((len(live), sum(live.values())), (usage.total.keys, usage.total.live_bytes))
        for row in usage.rows:
            if len(row.prefix) > 1 and row.prefix.endswith(b"/") and b"//" not in row.prefix:
                self.assertEqual(sum(live[key] for key in live if key.startswith(row.prefix)), row.live_bytes)
        total_bytes = sum(
            2 + len(change.key)
            if change.value is None
            else self.wait(self.ann.get(change.key, change.revision)).ByteSize()
            for change in self.changes
        )
        self.assertEqual(total_bytes, usage.total.live_bytes + usage.total.history_bytes)
        limited = self.wait(self.ann.usage(depth=2, limit=1))
        self.assertEqual(
            (usage.rows[:1], usage.total, len(usage.rows) - 1),
            (limited.rows[:], limited.total, limited.omitted),
        )
        self.wait(self.client.compact(self.last))
        self.cluster.advance(1)
        self.assertEqual(0, self.wait(self.ann.usage()).total.history_bytes)
        self.assertEqual(b"", self.wait(self.client.prefixed("z").usage()).total.prefix)
        self.assertEqual(1, self.wait(self.client.prefixed("z").usage()).total.keys)


class RevertTests(InspectionCase):
    """Reverting, on a member whose transaction limit is below the default."""

    flags = ("--max-txn-ops=20",)

    @extended
    def test_revert_reproduces_the_state_at_any_revision(self):
        for revision in range(self.write_randomly(150), 0, -13):
            result = self.wait(self.client.revert(self.wait(self.client.plan_revert(*ALL_KEYS, to=revision))))
            self.assertEqual((self.state(revision), []), (self.state(), result.conflicts))

    def test_revert_skips_later_writes_and_expired_leases(self):
        """This also holds when resuming.  Live leases are attached again."""
        expired = expired_before_plan, expired_after_plan = [b"expired/1", b"expired/2"]
        conflicts = put_after_plan, deleted_after_plan = [b"written/1", b"written/2"]
        restorable = b"live"
        leases = {key: self.wait(self.client.lease(60)) for key in (*expired, restorable)}
        puts = [put(key, "old", lease.id) for key, lease in leases.items()]
        puts += [put(key, "old") for key in conflicts]
        to = self.wait(self.client.txn([], puts)).header.revision

        self.wait(self.client.delete(*ALL_KEYS))
        self.wait(self.client.put(deleted_after_plan, "changed"))
        self.wait(leases[expired_before_plan].revoke())
        plan = self.wait(self.client.plan_revert(*ALL_KEYS, to=to))
        self.wait(leases[expired_after_plan].revoke())
        self.wait(self.client.put(put_after_plan, "new"))
        self.wait(self.client.delete(deleted_after_plan))

        first = self.wait(self.client.revert(plan))
        self.assertEqual((conflicts, expired), (first.conflicts, first.expired))
        self.assertEqual(1, first.reverted)

        plan = self.wait(self.client.plan_revert(*ALL_KEYS, to=to, unchanged_since=plan.unchanged_since))
        resumed = self.wait(self.client.revert(plan))
        self.assertEqual((conflicts, expired), (resumed.conflicts, resumed.expired))
        self.assertEqual(0, resumed.reverted)

        self.assertEqual({restorable: b"old", put_after_plan: b"new"}, self.state())
        self.assertEqual(leases[restorable].id, self.wait(self.client.get(restorable)).lease)

    def test_resumed_revert_does_not_recreate_a_restored_key_that_was_deleted_again(self):
        self.wait(self.client.put("consumed", "old"))
        to = self.wait(self.client.put("waiting", "old"))
        self.wait(self.client.delete(*ALL_KEYS))
        interrupted = self.wait(self.client.plan_revert(*ALL_KEYS, to=to))
        del interrupted.writes[1:]
        self.wait(self.client.revert(interrupted))
        self.wait(self.client.delete("consumed"))

        planned_at = interrupted.unchanged_since
        plan = self.wait(self.client.plan_revert(*ALL_KEYS, to=to, unchanged_since=planned_at))
        self.assertEqual([b"consumed"], self.wait(self.client.revert(plan)).conflicts)
        self.assertEqual({b"waiting": b"old"}, self.state())

    def test_revert_to_a_compacted_revision_names_the_oldest_available_one(self):
        """History then begins with the value that survived the compaction."""
        for key in "aabbab":
            self.wait(self.client.put(key, "v"))
        self.wait(self.client.compact(5))
        error = self.assertRaises(CompactedError, self.wait, self.client.plan_revert("a", to=2))
        self.assertIn("oldest available revision is 5", str(error))
        self.assertEqual([3, 6], [change.revision for change in self.wait(self.client.history("a"))])


@extended
class ClusterTests(InspectionCase):
    """Times and client counters on three members."""

    members = 3
    flags = ("--bcrypt-cost=4",)

    def put_slowly(self, value):
        self.cluster.advance(10)
        self.wait(self.client.get("k"))
        revision = self.wait(self.client.put("k", value))
        self.cluster.advance(10)
        return revision

    def test_relative_times_resolve_to_revisions_only_within_the_recorded_time_range(self):
        revisions = [self.put_slowly(value) for value in "ab"]
        first, second = self.wait(self.client.history("k"))
        self.assertApproximates((second.time - first.time).total_seconds(), 20, 1)
        diff = self.wait(self.client.diff("k", since=timedelta(seconds=20), to=timedelta(seconds=5)))
        self.assertEqual(revisions, [diff.since, diff.to])
        for age in (timedelta(hours=1), timedelta(hours=-1)):
            self.assertRaises(UnknownTimeError, self.wait, self.client.diff("k", since=age))

    def test_member_records_no_timestamp_for_revisions_written_while_it_was_unavailable(self):
        """This holds for a leader or follower that was down, paused or partitioned."""
        cluster = self.cluster
        for fault in (cluster.crash, cluster.pause, lambda name: cluster.partition([name])):
            for leads in (True, False):
                victim = next(name for name in cluster.names if (name == cluster.leader) == leads)
                other = cluster._machines_by_name[next(name for name in cluster.names if name != victim)]
                fault(victim)
                cluster.partition([victim], [*(set(cluster.names) - {victim}), "application"])
                self.client = cluster.client(call_seconds=30)
                missed = self.put_slowly("missed")
                cluster.heal()
                seen = self.put_slowly("seen")
                times = cluster._machines_by_name[victim].process.assembly.member.revision_times
                self.assertEqual((0, True), (times.write_time_ms(missed), times.write_time_ms(seen) > 0))
                self.assertEqual(0, times.revision_at(times.now_ms() - 28_000))
                self.assertTrue(other.process.assembly.member.revision_times.write_time_ms(missed))

    def test_top_requires_root_and_reports_load_per_user_and_unreachable_members(self):
        ann = self.restricted(ALL_KEYS)
        self.wait(self.client.put("k", "v" * 10_000))
        self.assertRaises(PermissionDeniedError, self.wait, ann.top())
        watch = ann.watch("k")
        self.wait(watch.begun)
        sampling = self.client.top()
        self.cluster.advance(0.3)
        reads = [ann.get("k") for _ in range(20)]
        rows = [row for row in self.wait(sampling).clients if row.user == "ann"]
        self.assertEqual(len(reads), sum(row.requests_per_second for row in rows))
        self.assertApproximates(sum(row.sent_bytes for row in rows), 205_000, 5000)
        self.assertEqual(1, sum(row.watches for row in rows))
        watch.cancel()
        self.cluster.crash("m3")
        self.cluster.advance(5)
        sample = self.wait(self.client.top())
        self.assertEqual((0, ["m3"]), (sum(row.watches for row in sample.clients), sample.missing_members))


class PartialRevertTests(InspectionCase):
    @extended
    def test_refused_key_raises_its_error_after_the_other_keys_are_written(self):
        for key in "abc":
            self.wait(self.client.put(key, "old"))
        revision = self.wait(self.client.range("a")).header.revision + 1
        self.wait(self.client.delete(*ALL_KEYS))
        ann = self.restricted(ALL_KEYS)
        self.wait(self.client.grant_permission("ann", "write", "b", "d"))
        plan = self.wait(ann.plan_undo(revision))
        error = self.assertRaises(PermissionDeniedError, self.wait, ann.revert(plan))
        self.assertIn("b'a'", error.__notes__[0])
        self.assertEqual({b"b": b"old", b"c": b"old"}, self.state())
        result = self.wait(ann.revert(plan, check=False))
        self.assertEqual([(b"a", PermissionDeniedError.message)], result.failed)

    def test_undo_reports_a_key_that_was_recreated_and_deleted_again_as_a_conflict(self):
        self.wait(self.client.put("a", "old"))
        revision = self.wait(self.client.range("a")).header.revision + 1
        self.wait(self.client.delete("a"))
        self.wait(self.client.put("a", "new"))
        self.wait(self.client.delete("a"))
        plan = self.wait(self.client.plan_undo(revision))
        self.assertEqual(([], [b"a"]), (plan.writes, plan.conflicts))


@extended
class RevertThroughProxyTests(InspectionCase):
    """etcd's grpc-proxy has no Inspect service, and drops the progress requests of a watch."""

    flags = ("--bcrypt-cost=4",)

    def setUp(self):
        super().setUp()
        self.patch(history, "call_inspect_service", Mock(side_effect=UnsupportedError))
        self.wait(self.client.put("jobs/consumed", "old"))
        self.to = self.wait(self.client.put("jobs/waiting", "old"))
        self.wait(self.client.delete(*prefix("jobs/")))
        self.planned_at = self.wait(self.client.put("unrelated", ""))
        self.wait(self.client.put("jobs/consumed", "old"))
        self.wait(self.client.delete("jobs/consumed"))
        self.wait(self.client.put("unrelated", ""))

    def resume(self, client, key_prefix=""):
        open_stream = client.channel.open

        def open_through_proxy(path, received):
            call = open_stream(path, received)
            send = call.send

            def send_unless_progress_request(request, lasts):
                if not request.HasField("progress_request"):
                    send(request, lasts)

            call.send = send_unless_progress_request
            return call

        self.patch(client.channel, "open", open_through_proxy)
        client = client.prefixed(key_prefix) if key_prefix else client
        keys = prefix("jobs/".removeprefix(key_prefix))
        return self.wait(client.plan_revert(*keys, to=self.to, unchanged_since=self.planned_at))

    def test_plan_is_complete_although_the_last_write_is_outside_its_range(self):
        plan = self.resume(self.client)
        self.assertEqual([b"jobs/consumed"], plan.conflicts)
        self.assertEqual([b"jobs/waiting"], [write.key for write in plan.writes])

    def test_plan_of_a_prefixed_client_is_complete_although_the_last_write_is_outside_its_prefix(self):
        plan = self.resume(self.client, "jobs/")
        self.assertEqual([b"consumed"], plan.conflicts)
        self.assertEqual([b"waiting"], [write.key for write in plan.writes])

    def test_user_who_cannot_confirm_the_history_is_told_to_use_a_member(self):
        error = self.assertRaises(PermissionDeniedError, self.resume, self.restricted(prefix("jobs/")))
        self.assertIn("use a member's client URL", str(error))

    def test_stalled_watch_gives_no_plan_that_could_recreate_a_key(self):
        self.patch(self.client.channel, "open", Mock())
        planning = self.client.plan_revert(*prefix("jobs/"), to=self.to, unchanged_since=self.planned_at)
        self.assertRaises(CallTimeoutError, self.wait, planning)
