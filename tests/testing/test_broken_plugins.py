"""Each conformance suite fails implementations that break one rule of their interface."""

import unittest
from itertools import count
from types import SimpleNamespace
from unittest import mock

from twisted.internet.defer import succeed
from twisted.trial.unittest import SynchronousTestCase
from zope.interface import implementer

from tests.api import test_channel
from tests.backends import test_memory
from tests.files import test_local
from tests.testing import test_memory_snapshots, test_network
from tests.tiers import extended
from twistedetcd.api.channel import InProcessChannel
from twistedetcd.apply.request import Request
from twistedetcd.apply.txn import requests_in
from twistedetcd.backends.memory import MemoryBackend, MemoryView
from twistedetcd.errors import EtcdError
from twistedetcd.files.local import LocalFile
from twistedetcd.interfaces import IApplier
from twistedetcd.pb.rpc_pb2 import DeleteRangeResponse, PutRequest
from twistedetcd.testing.applier import ApplierKit
from twistedetcd.testing.backend import BackendKit
from twistedetcd.testing.memory_snapshots import MemorySnapshotter
from twistedetcd.testing.network import SimulatedTransport
from twistedetcd.testing.peertransport import TWO
from twistedetcd.testing.wal import WALKit
from twistedetcd.wal.factory import SegmentedWAL, SegmentsFactory


@implementer(IApplier)
class Forwarder:
    def __init__(self, following):
        self.following = following
        self.counter = count()

    def apply(self, request, context):
        return self.following.apply(request, context)


def refuse(*_):
    raise EtcdError("refused")


class BrokenPluginCase(SynchronousTestCase):
    def assert_suite_catches(self, rule, kind, method, broken):
        """A rule of ``self.suite`` passes, but fails once ``broken(real, *arguments)`` replaces a method."""

        def problems():
            result = unittest.TestResult()
            self.suite(f"test_{rule}").run(result)
            for _, trace in result.errors:
                self.assertNotRegex(trace, "TypeError|AttributeError|NameError", "the test itself is broken")
            return result.errors + result.failures

        real = getattr(kind, method)
        self.assertFalse(problems())
        with mock.patch.object(kind, method, lambda this, *arguments: broken(real.__get__(this), *arguments)):
            self.assertTrue(problems(), rule)


@extended
class BrokenPluginTests(BrokenPluginCase):
    def test_wal_suite_fails_a_wal_that_drops_state(self):

        class Suite(WALKit, SynchronousTestCase):
            factory = SegmentsFactory()

        self.suite = Suite
        for rule, method, broken in (
            ("metadata", "read_all", lambda real: real()._replace(metadata=b"")),
            ("snapshot_hard_state", "save_snapshot", lambda real, *arguments: real(*arguments[:3])),
            ("vote_alone", "save", lambda real, state, entries: real(state._replace(vote=0), entries)),
            ("commit_alone", "save", lambda real, state, entries: real(state if entries else None, entries)),
            ("read_again", "save", lambda real, state, new: real(state, [e._replace(type=0) for e in new])),
        ):
            self.assert_suite_catches(rule, SegmentedWAL, method, broken)
        self.assert_suite_catches(
            "cut_for_snapshot", SegmentedWAL, "cut_for_snapshot", lambda real: real.__self__.cut()
        )
        self.assert_suite_catches(
            "read_only",
            SegmentsFactory,
            "read_committed_entries",
            lambda real, *arguments: real(*arguments[:-1], 1 << 20),
        )

    def test_backend_suite_fails_a_broken_backend(self):
        """A backend may not break isolation, bounds or order, skip deletes, or misreport its size."""

        def no_deletes(real, batch):
            real({name: {k: v for k, v in pairs.items() if v is not None} for name, pairs in batch.items()})

        self.suite = test_memory.MemoryConformanceTests
        self.assert_suite_catches("view_never_changes", MemoryView, "save_old_values", lambda *_: None)
        self.assert_suite_catches("renew", MemoryView, "renew", lambda _: None)
        self.assert_suite_catches(
            "range_bounds", MemoryView, "range", lambda real, b, s, e: real(b, s, e and e + b"\0")
        )
        self.assert_suite_catches(
            "range_bounds", MemoryView, "range", lambda real, *bounds: reversed([*real(*bounds)])
        )
        self.assert_suite_catches("put_overwrite_delete", MemoryBackend, "write", no_deletes)
        self.assert_suite_catches("sizes", MemoryBackend, "size_in_use_bytes", lambda _: 0)

    def test_backend_suite_requires_deletes_to_free_space_only_if_the_backend_promises_that(self):
        class AppendOnlyBackend(MemoryBackend):
            written_bytes = 0

            def write(self, batch):
                super().write(batch)
                for pairs in batch.values():
                    self.written_bytes += sum(len(key) + len(value or b"") for key, value in pairs.items())

            def size_bytes(self):
                return self.written_bytes

            size_in_use_bytes = size_bytes

        class Suite(BackendKit, SynchronousTestCase):
            factory = SimpleNamespace(open=lambda directory: AppendOnlyBackend())
            durable = False
            cache_bytes = 10_000

        class StrictSuite(Suite):
            frees_space_at_once = True

        for rule in (
            "sizes",
            "space_is_used_again",
            "deleting_few_large_values_frees_space",
            "ten_times_the_cache",
        ):
            result = unittest.TestResult()
            Suite(f"test_{rule}").run(result)
            self.assertEqual([], result.errors + result.failures)
            StrictSuite(f"test_{rule}").run(result)
            [(_, trace)] = result.failures
            self.assertIn("with frees_space_at_once", trace)

    def test_transport_suite_fails_a_broken_transport(self):
        """A transport may not repeat or alter messages, invent responses, or hide a disconnection."""
        self.suite = test_network.SimulatedTransportTests
        for rule, method, broken in (
            ("order", "send", lambda real, messages: real([*messages, *messages])),
            ("every_field_travels", "send", lambda real, sent: real([m._replace(commit=0) for m in sent])),
            ("answered", "ask", lambda *_: succeed(b"")),
            ("rpc_reaches_only_its_recipient", "ask", lambda real, member, *others: real(TWO, *others)),
            ("active_since", "active_since", lambda real, member: real(member) or 0.0),
            ("snapshot", "send_snapshot", lambda real, message, image: image.close()),
        ):
            self.assert_suite_catches(rule, SimulatedTransport, method, broken)

    def test_applier_suite_fails_a_broken_applier(self):
        """An applier may not keep state, refuse too late or too much, or mishandle the store's outcome."""

        class Suite(ApplierKit, SynchronousTestCase):
            factory = SimpleNamespace(link=Forwarder, changes_results=False)

        def rewrite(real, request, context):
            if request.kind == "put":
                request.message.value += b"!"
            return real(request, context)

        def swallow(real, *call):
            try:
                return real(*call)
            except OSError:
                return b""

        self.suite, shared = Suite, count()
        for rule, broken in (
            ("same_everywhere", lambda real, *call: real(*call) + b"%d" % next(shared)),
            ("made_anew", lambda real, *call: refuse() if next(real.__self__.counter) > 3 else real(*call)),
            ("same_everywhere", lambda real, *call: refuse(real(*call))),
            ("what_members_need", refuse),
            ("returns_a_response", lambda real, *call: real(*call) and None),
            ("store_failure", swallow),
            ("changes_are_declared", rewrite),
            ("store_may_return_work", lambda real, *call: real(*call) and b""),
        ):
            self.assert_suite_catches(rule, Forwarder, "apply", broken)


def decoding(select):
    """Return a broken method that takes the bytes which ``select`` finds in its arguments for text."""

    def broken(real, *arguments):
        for data in select(*arguments):
            (data or b"").decode()
        return real(*arguments)

    return broken


def fields(name, messages):
    return [getattr(one, name, b"") for one in messages]


class DecodingPluginTests(BrokenPluginCase):
    """Every suite fails an implementation that calls ``.decode()`` on a key, a value or a range end."""

    def assert_decoding_caught(self, kind, method, select, rule="binary_data"):
        self.assert_suite_catches(rule, kind, method, decoding(select))

    def use_applier_suite(self, *added):
        class Suite(ApplierKit, SynchronousTestCase):
            factory = SimpleNamespace(link=Forwarder, changes_results=False)

            def requests(self):
                return [*super().requests(), *added]

        self.suite = Suite

    @extended
    def test_applier(self):
        self.use_applier_suite()
        places = {
            "put": (lambda message: [message], "key value"),
            "delete_range": (lambda message: [message], "key range_end"),
            "txn": (lambda message: requests_in("txn", message), "key value range_end"),
            "auth_role_grant_permission": (lambda message: [message.perm], "key range_end"),
            "auth_role_revoke_permission": (lambda message: [message], "key range_end"),
        }
        comparisons = ("txn", (lambda message: message.compare, "key value range_end"))
        for kind, (parts, names) in (*places.items(), comparisons):
            for name in names.split():

                def select(request, _, kind=kind, parts=parts, name=name):
                    return fields(name, parts(request.message)) if request.kind == kind else []

                self.assert_decoding_caught(Forwarder, "apply", select)

    def test_applier_that_decodes_only_the_values_of_its_own_keys(self):
        def select(request, _):
            return [request.message.value] if getattr(request.message, "key", b"") == b"/a.json" else []

        self.use_applier_suite(Request("put", PutRequest(key=b"/a.json", value=b"{}")))
        self.assert_decoding_caught(Forwarder, "apply", select)

    def test_applier_that_rejects_binary_values_without_declaring_it(self):
        self.use_applier_suite()
        self.assert_suite_catches(
            "changes_are_declared",
            Forwarder,
            "apply",
            lambda real, *call: reject_binary(*call) or real(*call),
        )

    def test_backend(self):
        self.suite = test_memory.MemoryConformanceTests
        self.assert_decoding_caught(MemoryBackend, "write", lambda batch: batch[b"key"])
        self.assert_decoding_caught(MemoryBackend, "write", lambda batch: batch[b"key"].values())
        self.assert_decoding_caught(MemoryView, "range", lambda bucket, start, end: [end])

    def test_wal(self):
        class Suite(WALKit, SynchronousTestCase):
            factory = SegmentsFactory()

        self.suite = Suite
        self.assert_decoding_caught(SegmentedWAL, "save", lambda state, entries: fields("data", entries))
        self.assert_decoding_caught(SegmentsFactory, "create", lambda *given: [given[2]], "binary_metadata")

    def test_transport(self):
        self.suite = test_network.SimulatedTransportTests
        for method, select in (
            ("send", lambda messages: [entry.data for one in messages for entry in one.entries]),
            ("send", lambda messages: fields("context", messages)),
            ("ask", lambda member, kind, body, seconds: [body]),
        ):
            self.assert_decoding_caught(SimulatedTransport, method, select)

    def test_channel(self):
        self.suite = test_channel.InProcessChannelConformanceTests
        for name in ("key", "value", "range_end"):
            self.assert_decoding_caught(
                InProcessChannel, "call", lambda _, one, name=name: fields(name, [one])
            )

    def test_snapshotter(self):
        self.suite = test_memory_snapshots.MemoryConformanceTests
        self.assert_decoding_caught(MemorySnapshotter, "save", lambda snapshot: [snapshot.data])

    def test_files(self):
        self.suite = test_local.LocalConformanceTests
        self.assert_decoding_caught(LocalFile, "write", lambda offset, data: [data], "large")


def reject_binary(request, context):
    if not all(value.isascii() for value in fields("value", requests_in(request.kind, request.message))):
        refuse()


class TextOnly(Forwarder):
    def apply(self, request, context):
        reject_binary(request, context)
        return super().apply(request, context)


class TextOnlyApplierTests(ApplierKit, SynchronousTestCase):
    """An applier that rejects binary values, and declares that, passes."""

    factory = SimpleNamespace(link=TextOnly, changes_results=True)


class DeleteCounter(Forwarder):
    deleted = 0

    def apply(self, request, context):
        result = super().apply(request, context)
        return self.count_deleted(result) if request.kind == "delete_range" else result

    def count_deleted(self, result):
        response = result if isinstance(result, bytes) else (yield from result)
        self.deleted += DeleteRangeResponse.FromString(response).deleted
        return response


class CorrectApplierTests(ApplierKit, SynchronousTestCase):
    """An applier that decodes responses as the interface describes passes."""

    factory = SimpleNamespace(link=DeleteCounter, changes_results=False)

    def test_helper_for_an_authors_tests_returns_the_bytes_of_earlier_releases(self):
        self.assertEqual([b"response 1"], self.put_through(self.requests()[-1:])[0])

    def test_declaration_is_not_checked_without_a_factory(self):
        self.factory = None
        self.assertRaises(unittest.SkipTest, self.test_changes_are_declared)
