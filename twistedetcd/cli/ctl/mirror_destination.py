"""
The writes of ``make-mirror``: one transaction at a time, in the source's order.

A transaction is repeated only if it was certainly not applied.  One whose outcome is unknown may still be on
its way, and could then undo the writes that follow its repetition.  So that failure ends the command.
"""

from collections.abc import Callable, Iterator, Sequence
from math import inf

from twisted.python.failure import Failure

from twistedetcd.cli.errors import CommandError
from twistedetcd.client.client import EtcdClient
from twistedetcd.client.retry import RetryAction, choose_retry_action
from twistedetcd.errors import Code, EtcdError, PermissionDeniedError, RequestTooLargeError, UnsentError
from twistedetcd.pb.rpc_pb2 import RequestOp, StatusRequest, TxnResponse
from twistedetcd.pb.rpcs import PATH_BY_NAME
from twistedetcd.raft.describe import quoted
from twistedetcd.util.tracebacks import drop_traceback

COPY_BATCH_BYTES_MAX = 1 << 20
"""Below the default ``--max-request-bytes`` of 1.5 MiB, so that no batch is uploaded only to be refused."""


class DestinationRestoredError(CommandError):
    """The destination has lost writes that it had acknowledged."""


def split_into_batches(
    changes: Sequence[RequestOp], operations_max: int, bytes_max: float = inf
) -> Iterator[list[RequestOp]]:
    """Yield the changes in batches within both limits.  A change above ``bytes_max`` is a batch of one."""
    batch: list[RequestOp] = []
    batch_bytes = 0
    for change in changes:
        size = change.ByteSize()
        if batch and (len(batch) == operations_max or batch_bytes + size > bytes_max):
            yield batch
            batch = []
            batch_bytes = 0
        batch.append(change)
        batch_bytes += size
    if batch:
        yield batch


def is_too_large(error: EtcdError) -> bool:
    """Return whether a member, or its gRPC layer, refused a request for its size, without applying it."""
    if error.code is Code.RESOURCE_EXHAUSTED:
        return "received message larger than max" in error.message
    return isinstance(error, RequestTooLargeError)


def may_repeat_write(error: EtcdError, has_responded: bool) -> bool:
    """
    Return whether to send a failed write again.

    Args:
        error: Why the write failed.
        has_responded: Whether the destination has ever responded.  If not, its address may be wrong.
    """
    if isinstance(error, UnsentError):
        return has_responded
    action = choose_retry_action(error, PATH_BY_NAME["KV/Txn"], is_read_only=False, has_password=False)
    return action is RetryAction.RETRY_WITH_BACKOFF


class Destination:
    """
    The cluster that receives the mirrored keys.

    Args:
        client: A client of the destination cluster.
        operations_max: The maximum number of operations per transaction.  With 0, a revision is one
            transaction, and so is each key of the first copy.
        notify: Prints a line for the operator.

    Attributes:
        mirrored_key_count: The number of changes written so far.
    """

    def __init__(self, client: EtcdClient, operations_max: int, notify: Callable[[str], None]) -> None:
        self.mirrored_key_count = 0
        self._client = client
        self._operations_max = operations_max
        self._notify = notify
        self._has_responded = False
        self._acknowledged_revision = 0

    def probe(self) -> None:
        """Find out in the background whether the destination responds: the first write may be hours away."""

        def on_response(response: object) -> None:
            self._has_responded = True

        def on_failure(failure: Failure) -> None:
            failure.trap(EtcdError)  # If the cause lasts, the first write reports it.
            if failure.check(PermissionDeniedError):  # Some releases of etcd show their status only to root.
                self._has_responded = True

        self._client.call(PATH_BY_NAME["Maintenance/Status"], StatusRequest()).addCallbacks(
            on_response, on_failure
        )

    async def write_copy(self, puts: Sequence[RequestOp]) -> None:
        """Write keys of the first copy."""
        for batch in split_into_batches(puts, self._operations_max or 1, COPY_BATCH_BYTES_MAX):
            await self._write_or_halve(batch)

    async def write_revision(self, changes: Sequence[RequestOp]) -> None:
        """Write the changes of one source revision, in one transaction if the limits allow that."""
        for batch in split_into_batches(changes, self._operations_max or len(changes)):
            await self._write_or_halve(batch)

    async def _write_or_halve(self, batch: Sequence[RequestOp]) -> None:
        try:
            response = await self._commit(batch)
        except EtcdError as error:
            if not is_too_large(error):
                raise
            if len(batch) == 1:
                key = batch[0].request_put.key or batch[0].request_delete_range.key
                raise CommandError(
                    f"{error.message}: raise the destination's --max-request-bytes for the key {quoted(key)}"
                ) from error
            drop_traceback(error)
        else:
            self._on_acknowledged(len(batch), response.header.revision)
            return
        self._has_responded = True
        middle = len(batch) // 2
        await self._write_or_halve(batch[:middle])
        await self._write_or_halve(batch[middle:])

    async def _commit(self, batch: Sequence[RequestOp]) -> TxnResponse:
        is_waiting = False
        while True:
            try:
                return await self._client.txn([], batch)
            except EtcdError as error:
                if not may_repeat_write(error, self._has_responded):
                    raise
                self._has_responded = True
                if not is_waiting:
                    self._notify(f"Waiting for the destination: {error.message}")
                    is_waiting = True
                drop_traceback(error)
            await self._client.pause()

    def _on_acknowledged(self, change_count: int, revision: int) -> None:
        # The outage that a write has waited out may have ended with an empty or restored store.
        if revision < self._acknowledged_revision:
            raise DestinationRestoredError(
                f"the destination's revision went back from {self._acknowledged_revision} to {revision}, "
                "because it was emptied or restored"
            )
        self._acknowledged_revision = revision
        self._has_responded = True
        self.mirrored_key_count += change_count
