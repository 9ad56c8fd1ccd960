"""A local copy of a key range, kept up to date by a range read followed by a watch."""

from __future__ import annotations

from collections import deque
from typing import TYPE_CHECKING

from twisted.internet.defer import Deferred

from twistedetcd.client.watch import Watch
from twistedetcd.errors import Code, CompactedError, EtcdError
from twistedetcd.pb.kv_pb2 import Event, KeyValue

if TYPE_CHECKING:
    from twistedetcd.client.client import EtcdClient


class Mirror:
    """
    The contents and changes of a key range: ``async for event in client.mirror(*prefix(b"config/"))``.

    Iteration yields a PUT event for each existing key, then every later change.  If events are lost to a
    compaction while the client is disconnected, the range is read again and the differences are yielded.
    An application that applies every event to a copy therefore converges on the cluster's state.

    Args:
        client: The client used for RPCs.
        key: The start of the range, inclusive.
        end: The end of the range, exclusive; ``b""`` for no upper bound; ``None`` for ``key`` only.

    Attributes:
        records: The local copy, mapping each key to its ``KeyValue`` as of the last event yielded.
        synced: Fires once all initially existing keys have been yielded.
    """

    def __init__(self, client: EtcdClient, key: bytes, end: bytes | None) -> None:
        self.records: dict[bytes, KeyValue] = {}
        self.synced: Deferred[None] = Deferred()
        self._client = client
        self._range = (key, end)
        self._differing: deque[Event] = deque()
        self._watch: Watch | None = None
        self._is_over = False

    def __aiter__(self) -> Mirror:
        return self

    async def __anext__(self) -> Event:
        while not self._is_over:
            if self._watch is None:
                await self._read()
                continue
            if self._differing:
                return self._apply(self._differing.popleft())
            if not self.synced.called:
                self.synced.callback(None)
            assert self._watch is not None, "reading the range starts the watch"
            try:
                event = await self._watch.next()
            except CompactedError:
                self._watch = None
                continue
            if event is not None:
                return self._apply(event)
        raise StopAsyncIteration

    async def _read(self) -> None:
        """Read the range, queue its differences from the local copy, and watch it; or wait for a retry."""
        client = self._client
        try:
            found = await client.range(*self._range)
        except EtcdError as error:
            if not self.synced.called or error.code is not Code.UNAVAILABLE or client.channel.closed:
                raise
            await client.pause()
            return
        if self._is_over:
            return
        current = {record.key: record for record in found.kvs}
        for key, record in self.records.items():
            if key not in current:
                gone = KeyValue(key=key, mod_revision=found.header.revision)
                self._differing.append(Event(type=Event.DELETE, kv=gone, prev_kv=record))
        for key, record in current.items():
            known = self.records.get(key)
            if known is None or known.mod_revision != record.mod_revision:
                self._differing.append(Event(type=Event.PUT, kv=record))
        self._watch = self._client.watch(*self._range, revision=found.header.revision + 1)

    def _apply(self, event: Event) -> Event:
        """Apply an event to the local copy and return the event."""
        if event.type == Event.PUT:
            self.records[event.kv.key] = event.kv
        else:
            self.records.pop(event.kv.key, None)
        return event

    def cancel(self) -> None:
        """Cancel the underlying watch and end the iteration."""
        self._is_over = True
        if self._watch is not None:
            self._watch.cancel()
