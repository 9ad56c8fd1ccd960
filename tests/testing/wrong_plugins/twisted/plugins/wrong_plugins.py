"""
Plugins for each interface, each with one mistake that its author could easily overlook.

They were written from the interfaces and the manual, without knowledge of the conformance suites.
"""

import os
import sqlite3
from pathlib import Path
from types import MappingProxyType

from twisted.internet.defer import DeferredLock
from twisted.internet.threads import deferToThread
from twisted.plugin import IPlugin
from twistedetcd_parts.engine import CACHE_KIB, SQLiteBackend, SQLiteFactory, SQLiteView
from twistedetcd_parts.framed import FramedPeersFactory
from twistedetcd_parts.limit import ValueLimitFactory
from twistedetcd_parts.log import SQLiteLogFactory
from zope.interface import implementer

from twistedetcd.apply.txn import requests_in
from twistedetcd.interfaces import IApplier, IApplierFactory, IPeerTransport, IRaftReceiver
from twistedetcd.pb.rpc_pb2 import DeleteRangeResponse, PutRequest
from twistedetcd.peers.tcp import TCPPeersFactory


class JoinedKeysView(SQLiteView):
    def get(self, bucket, key):
        return super().get(b"", bucket + key)

    def range(self, bucket, start, end):
        for key, value in super().range(b"", bucket + start, None if end is None else bucket + end):
            if not key.startswith(bucket):
                return
            yield key[len(bucket) :], value

    def buckets(self):
        return [name for name in super().buckets() if name]


class JoinedKeysBackend(SQLiteBackend):
    def read(self):
        return JoinedKeysView(self)

    def write(self, batch):
        joined = {bucket + key: value for bucket, pairs in batch.items() for key, value in pairs.items()}
        super().write({b"": joined} | {bucket: {} for bucket in batch})


class JoinedKeys(SQLiteFactory):
    """Keeps all buckets in one key space, with no separator between the bucket's name and the key."""

    name = "joined-keys"

    def open(self, directory, **options):
        return JoinedKeysBackend(os.path.join(directory, "store.sqlite"), CACHE_KIB)


class AbsoluteManifest(SQLiteFactory):
    """Records the absolute path of its data in a manifest."""

    name = "absolute-manifest"

    def open(self, directory, **options):
        manifest = Path(directory, "MANIFEST")
        if not manifest.exists():
            manifest.write_text(os.path.abspath(directory))
        os.makedirs(manifest.read_text(), exist_ok=True)
        return super().open(manifest.read_text())


class OneThreadBackend(SQLiteBackend):
    def __init__(self, path):
        super().__init__(path, CACHE_KIB)
        self._probe = sqlite3.connect(":memory:")

    def read(self):
        self._probe.execute("SELECT 1")
        return super().read()


class OneThread(SQLiteFactory):
    """Opens views with a connection that is bound to the thread that opened the backend."""

    name = "one-thread"

    def open(self, directory, **options):
        return OneThreadBackend(os.path.join(directory, "store.sqlite"))


class AlteredLog(SQLiteLogFactory):
    def create(self, *arguments, **options):
        return self.alter(super().create(*arguments))

    def open(self, *arguments, **options):
        return self.alter(super().open(*arguments))


class OwnThreads(AlteredLog):
    """Syncs in the reactor's thread pool instead of the runners of ``LogOptions``."""

    name = "own-threads"

    def alter(self, wal):
        save, in_order = wal.save, DeferredLock()

        def sync_directory():
            # Using the connection in this thread would be a second mistake, which crashes members at random.
            descriptor = os.open(os.path.dirname(wal.path), os.O_RDONLY)
            os.fsync(descriptor)
            os.close(descriptor)

        def save_and_sync(*arguments):
            return save(*arguments).addCallback(lambda _: in_order.run(deferToThread, sync_directory))

        wal.save = save_and_sync
        return wal


class CommitOnClose(AlteredLog):
    """Leaves its transaction open until it is closed, like a buffered file that is never flushed."""

    name = "commit-on-close"

    def alter(self, wal):
        query, close = wal._query, wal.close

        def query_without_commit(text, *values):
            is_open = wal._connection is not None and wal._connection.in_transaction
            return [] if is_open and text in ("BEGIN", "COMMIT") else query(text, *values)

        def commit_and_close():
            if wal._connection is not None:
                wal._connection.commit()
            close()

        wal._query, wal.close = query_without_commit, commit_and_close
        return wal


class KeepsSuffix(AlteredLog):
    """Overwrites a conflicting entry, but keeps the entries after it."""

    name = "keeps-suffix"

    def alter(self, wal):
        query = wal._query
        wal._query = lambda text, *values: (
            []
            if text.startswith("DELETE FROM entries WHERE number >=")
            else query(text.replace("INSERT INTO", "INSERT OR REPLACE INTO"), *values)
        )
        return wal


class AlteredTransport(TCPPeersFactory):
    def open(self, config, reactor, **options):
        return self.alter(super().open(config, reactor))


class SmallFrames(AlteredTransport):
    """Drops messages above 1 MiB, the default limit of many messaging libraries."""

    name = "small-frames"

    def alter(self, transport):
        send = transport.send
        transport.send = lambda messages: send(
            [one for one in messages if sum(len(entry.data) for entry in one.entries) <= 1 << 20]
        )
        return transport


class FirstURLs(AlteredTransport):
    """Ignores the new URLs of a peer that it already has."""

    name = "first-urls"

    def alter(self, transport):
        add_peer, known = transport.add_peer, {}
        transport.add_peer = lambda member, urls: add_peer(member, known.setdefault(member, urls))
        return transport


class AlwaysActive(AlteredTransport):
    """Remembers when a peer connected, and does not notice that it has gone."""

    name = "always-active"

    def alter(self, transport):
        active_since, times = transport.active_since, {}

        def first_active(member):
            if times.get(member) is None:
                times[member] = active_since(member)
            return times[member]

        transport.active_since = first_active
        return transport


@implementer(IRaftReceiver)
class PlainReceiver:
    """Hides the optional interfaces of a receiver."""

    def __init__(self, receiver):
        self.receiver = receiver

    def __getattr__(self, name):
        if name.startswith("__"):
            raise AttributeError(name)
        return getattr(self.receiver, name)


@implementer(IPeerTransport)
class PlainTransport:
    """Hides the optional interfaces of a transport."""

    def __init__(self, transport):
        self.transport = transport

    def __getattr__(self, name):
        if name.startswith("__") or name == "http":
            raise AttributeError(name)
        return getattr(self.transport, name)

    def start(self, receiver):
        self.transport.start(PlainReceiver(receiver))


class PlainFactory(FramedPeersFactory):
    name = "plain"

    def open(self, config, reactor, **options):
        return PlainTransport(super().open(config, reactor))


class SilentRemoval(FramedPeersFactory):
    """Never tells its member that a peer has reported its removal."""

    name = "silent-removal"

    def open(self, config, reactor, **options):
        def start(receiver):
            receiver.removed = lambda: None
            real_start(receiver)

        transport = super().open(config, reactor)
        real_start, transport.start = transport.start, start
        return transport


@implementer(IPlugin, IApplierFactory, IApplier)
class Applier:
    help = "A wrong applier."
    options = MappingProxyType({})
    changes_results = False

    def link(self, following, **options):
        applier = type(self)()
        applier.following = following
        return applier


class ReadsResponse(Applier):
    """Counts deleted keys, and assumes that the store's result is bytes."""

    name = "reads-response"
    deleted = 0

    def apply(self, request, context):
        result = self.following.apply(request, context)
        if request.kind == "delete_range":
            self.deleted += DeleteRangeResponse.FromString(result).deleted
        return result


class UndeclaredLimit(ValueLimitFactory):
    """Rejects large values, and does not count that as changing a result."""

    name = "undeclared-limit"
    changes_results = False


class SaltedChecksum(Applier):
    """Appends a checksum made with `hash`, which differs between processes."""

    name = "salted-checksum"
    changes_results = True

    def apply(self, request, context):
        for operation in requests_in(request.kind, request.message):
            if isinstance(operation, PutRequest) and operation.value:
                operation.value += b"#%x" % hash(operation.value)
        return self.following.apply(request, context)


class DecodesKeys(Applier):
    """Remembers the last key as text."""

    name, field = "decodes-keys", "key"

    def apply(self, request, context):
        for operation in requests_in(request.kind, request.message):
            self.last = getattr(operation, self.field, b"").decode()
        return self.following.apply(request, context)


class DecodesValues(DecodesKeys):
    name, field = "decodes-values", "value"


class DecodesRangeEnds(DecodesKeys):
    name, field = "decodes-range-ends", "range_end"


decodes_keys, decodes_values, decodes_range_ends = DecodesKeys(), DecodesValues(), DecodesRangeEnds()
joined_keys, absolute_manifest, one_thread = JoinedKeys(), AbsoluteManifest(), OneThread()
own_threads, commit_on_close, keeps_suffix = OwnThreads(), CommitOnClose(), KeepsSuffix()
small_frames, first_urls, always_active = SmallFrames(), FirstURLs(), AlwaysActive()
plain, silent_removal = PlainFactory(), SilentRemoval()
reads_response, undeclared_limit, salted_checksum = ReadsResponse(), UndeclaredLimit(), SaltedChecksum()
