"""The large mistakes of a simulated year. The user only writes and deletes keys to recover from them."""

from typing import Any

from google.protobuf.message import Message

from twistedetcd.errors import NoSpaceError
from twistedetcd.pb.rpc_pb2 import DeleteRangeRequest, PutRequest, RangeRequest
from twistedetcd.testing.simulation.caller import Caller, CallOutcome
from twistedetcd.testing.simulation.cluster import Cluster
from twistedetcd.testing.simulation.year.workload import put_all

RETRY_SECONDS, ATTEMPTS_MAX = 1.0, 60
KEYS_PER_TXN = 10
LONG_KEY_BYTES = 440
"""A tombstone of such a key takes as much of a page as its record did."""
UNDONE_KEY_COUNT, UNDONE_VALUE_BYTES = 360, 180
"""These take over half of the quota, so they do not fit twice, and their deletion exceeds the index limit."""
NOTICE_SECONDS = 10.0
"""The time until the user notices a deletion, which is longer than the history that is always kept."""
_DELETE_ALL = DeleteRangeRequest(key=b"\0", range_end=b"\0")


class RequestFailedError(Exception):
    """A request of the `CarelessUser` has failed for good."""


class CarelessUser:
    """Makes mistakes. Each method advances the simulated time until it is done."""

    def __init__(self, cluster: Cluster, caller: Caller, quota_bytes: int) -> None:
        self._cluster, self._caller, self._quota_bytes = cluster, caller, quota_bytes
        self._world = cluster.world

    def _ask_once(self, request: Message) -> CallOutcome:
        outcomes: list[CallOutcome] = []
        machine = self._caller.random.choice(self._cluster.machines)
        self._caller.ask(machine, request).addCallback(outcomes.append)
        self._cluster.wait_until(lambda: bool(outcomes), ATTEMPTS_MAX * RETRY_SECONDS)
        return outcomes[0]

    def ask(self, request: Message) -> Any:
        """Repeat a request until it succeeds, and return the response; or raise `RequestFailedError`."""
        for _ in range(ATTEMPTS_MAX):
            if isinstance(outcome := self._ask_once(request), Message):
                return outcome
            self._world.clock.advance(RETRY_SECONDS)
        raise RequestFailedError(f"a {type(request).__name__} keeps failing: {outcome}")

    def _empty_store(self) -> None:
        self.ask(_DELETE_ALL)
        self._world.clock.advance(NOTICE_SECONDS)
        self.ask(PutRequest(key=b"emptied"))
        self._world.clock.advance(NOTICE_SECONDS)

    def fill_and_empty(self) -> None:
        """Write long keys with empty values until that is refused, delete them, and write again."""
        self._empty_store()
        for batch in range(3 * self._quota_bytes // (KEYS_PER_TXN * LONG_KEY_BYTES)):
            keys = [(b"long/%d/%d" % (batch, n)).ljust(LONG_KEY_BYTES) for n in range(KEYS_PER_TXN)]
            if NoSpaceError.message in str(self._ask_once(put_all(keys, b""))):
                break
            self._world.clock.advance(0.2)
        else:
            self._world.problem("", "live data did not fill the store")
        self._empty_store()

    def delete_and_undo(self) -> None:
        """Delete most of an emptied store. Later read the keys and write them back, as ``undo`` does."""
        keys = [b"app/%03d" % number for number in range(UNDONE_KEY_COUNT)]
        value = self._caller.random.randbytes(UNDONE_VALUE_BYTES)
        self._put_in_batches(keys, value)
        self._world.clock.advance(NOTICE_SECONDS)
        revision = self.ask(RangeRequest(key=b"app/")).header.revision
        self.ask(DeleteRangeRequest(key=b"app/", range_end=b"app0"))
        self._world.clock.advance(NOTICE_SECONDS)
        deleted = self.ask(RangeRequest(key=b"app/", range_end=b"app0", revision=revision)).kvs
        self._put_in_batches([record.key for record in deleted], deleted[0].value)
        self._world.clock.advance(NOTICE_SECONDS)
        restored = self.ask(RangeRequest(key=b"app/", range_end=b"app0")).kvs
        if {record.key: record.value for record in restored} != dict.fromkeys(keys, value):
            self._world.problem("", "undoing a deletion did not restore every key")
        self._empty_store()

    def _put_in_batches(self, keys: list[bytes], value: bytes) -> None:
        for first in range(0, len(keys), KEYS_PER_TXN):
            self.ask(put_all(keys[first : first + KEYS_PER_TXN], value))
