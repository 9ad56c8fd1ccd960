"""Applier plugins, which run before the store."""

from types import SimpleNamespace
from typing import Any

from twisted.logger import LogLevel
from twisted.trial.unittest import SynchronousTestCase
from zope.interface import implementer

from tests.apply.uppercase import Uppercase, quiet_txn
from tests.logs import captured_logs
from twistedetcd.apply import request as kinds
from twistedetcd.apply.alarmed import NoSpaceApplier
from twistedetcd.apply.chain import chain
from twistedetcd.apply.request import PlainPut, Request, RequestEncoder
from twistedetcd.apply.txn import PUT, Transaction, requests_in
from twistedetcd.cluster.appliers import AgreedAppliers
from twistedetcd.errors import EmptyKeyError, MemberError, NoSpaceError
from twistedetcd.interfaces import IApplier
from twistedetcd.member_data import applier_plugins
from twistedetcd.pb.rpc_pb2 import DeleteRangeRequest, PutRequest, RequestOp, TxnRequest
from twistedetcd.raft.types import Entry
from twistedetcd.util.work import run_to_completion


@implementer(IApplier)
class Recorder:
    """
    An applier that records its requests.

    Args:
        next_applier: The next applier, if there is one.
    """

    def __init__(self, next_applier: IApplier | None = None, **options: Any) -> None:
        self.options = options
        self.next_applier = next_applier
        self.seen: list[Request] = []

    def apply(self, request: Request, context: Any) -> Any:
        self.seen.append(request)
        return b"done" if self.next_applier is None else self.next_applier.apply(request, context)


class ApplierPluginTests(SynchronousTestCase):
    def test_plugin_receives_every_request_as_a_protobuf_message(self) -> None:
        """This includes requests that the fast path has decoded to other types."""
        recorders: list[Recorder] = []

        def link(next_applier: IApplier, **options: Any) -> Recorder:
            recorders.append(Recorder(next_applier, **options))
            return recorders[-1]

        factory = SimpleNamespace(name="recorder", changes_results=False, link=link)
        self.patch(applier_plugins, "select_plugin", lambda flag, word: (factory, {"size": 3}))
        store = Recorder()
        applier = chain(store, applier_plugins.ApplierPlugins("recorder:size=3").applier_wrappers(""))
        put, delete = PutRequest(key=b"k", value=b"v"), DeleteRangeRequest(key=b"k")
        txn = TxnRequest(success=[RequestOp(request_put=put)])
        requests = [
            Request(kinds.PUT, PlainPut(b"k", b"v"), "alice", 7),
            Request(kinds.PUT, put),
            Request(kinds.DELETE_RANGE, delete),
            Request(kinds.TXN, Transaction([], [(PUT, PlainPut(b"k", b"v"))], []), "alice", 7),
        ]
        entry = Entry(1, 1, RequestEncoder(1).encode(kinds.TXN, txn.SerializeToString()))
        self.assertEqual([b"done"] * 4, [applier.apply(request, entry) for request in requests])
        expected = [
            Request(kinds.PUT, put, "alice", 7),
            *requests[1:3],
            Request(kinds.TXN, txn, "alice", 7),
        ]
        (recorder,) = recorders
        self.assertEqual(({"size": 3}, expected), (recorder.options, recorder.seen))
        self.assertEqual(expected[:3], store.seen[:3])
        self.assertEqual([put], list(requests_in(*store.seen[3][:2])))

    def test_plugin_exception_is_reported_with_plugin_name_and_entry_index(self):
        """An etcd error that rejects the request passes through unchanged."""

        def fail_immediately(request, entry):
            raise request.message

        def fail_after_yield(request, entry):
            yield
            raise request.message

        def run(apply, error):
            plugin = Recorder()
            plugin.apply = apply
            factory = SimpleNamespace(name="broken", changes_results=False, link=lambda next_applier: plugin)
            self.patch(applier_plugins, "select_plugin", lambda flag, word: (factory, {}))
            applier = chain(Recorder(), applier_plugins.ApplierPlugins("broken").applier_wrappers(""))
            run_to_completion(applier.apply(Request(kinds.PUT, error), Entry(1, 42)))

        for apply in (fail_immediately, fail_after_yield):
            error = self.assertRaises(MemberError, run, apply, ZeroDivisionError())
            self.assertIn("plugin 'broken' failed on log entry 42 (put): ZeroDivisionError", str(error))
            self.assertEqual(1, len(self.flushLoggedErrors(ZeroDivisionError)))
            self.assertRaises(EmptyKeyError, run, apply, EmptyKeyError())


@implementer(IApplier)
class Postponed:
    """Calls the next applier only in its second slice."""

    def __init__(self, next_applier):
        self.next_applier = next_applier

    def apply(self, request, context):
        yield
        result = self.next_applier.apply(request, context)
        return result if isinstance(result, bytes) else (yield from result)


class ContractTests(SynchronousTestCase):
    def install(self, link, changes_results):
        factory = SimpleNamespace(name="mine", changes_results=changes_results, link=link)
        self.patch(applier_plugins, "select_plugin", lambda flag, word: (factory, {}))
        self.plugins = applier_plugins.ApplierPlugins("mine")

    def apply(self, store, agreed):
        applier = Postponed(chain(store, self.plugins.applier_wrappers(agreed.to_text())))
        self.request = Request(kinds.TXN, quiet_txn(b"k"))
        run_to_completion(applier.apply(self.request, Entry(1, 42)))

    def test_rewrites_take_effect_in_any_slice_but_only_for_a_declared_plugin_after_the_switch(self):
        for link in (Uppercase, lambda following: Postponed(Uppercase(following))):
            for agreed, expected in [
                (AgreedAppliers(), b"quiet"),
                (AgreedAppliers("mine"), b"quiet"),
                (AgreedAppliers("mine", True), b"QUIET"),
            ]:
                self.install(link, changes_results=bool(agreed.plugins))
                self.apply(store := Recorder(), agreed)
                self.assertEqual([expected], [put.value for put in requests_in(*store.seen[0][:2])])

    def test_store_does_not_see_a_late_change_to_a_plain_put(self):
        for agreed in (AgreedAppliers(), AgreedAppliers("mine"), AgreedAppliers("mine", True)):
            self.install(Recorder, changes_results=bool(agreed.plugins))
            self.apply(store := Recorder(), agreed)
            self.request.message.success[0].request_put.value = b"late"
            self.assertEqual([b"quiet"], [put.value for put in requests_in(*store.seen[0][:2])], agreed)

    def test_member_without_plugins_adds_nothing_to_the_chain(self):
        self.assertEqual([], applier_plugins.ApplierPlugins("").applier_wrappers(""))

    def test_undeclared_rejection_is_logged_once(self):
        for link in (NoSpaceApplier, lambda following: Postponed(NoSpaceApplier(following))):
            self.install(link, changes_results=False)
            with captured_logs() as events:
                for _ in range(2):
                    self.assertRaises(NoSpaceError, self.apply, Recorder(), AgreedAppliers())
            self.assertEqual(
                [("mine", LogLevel.error)], [(one["plugin"], one["log_level"]) for one in events]
            )
            self.assertEqual(1, len(self.plugins.warnings()))

    def test_plugin_is_not_blamed_for_a_rejection_by_the_store(self):
        self.install(Recorder, changes_results=False)
        for store in (NoSpaceApplier(Recorder()), Postponed(NoSpaceApplier(Recorder()))):
            self.assertRaises(NoSpaceError, self.apply, store, AgreedAppliers())
        self.assertEqual([], self.plugins.warnings())
