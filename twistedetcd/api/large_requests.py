"""
Decodes and checks large requests in slices, so that heartbeats and other calls continue meanwhile.

That holds for gRPC and JSON alike.  A large transaction still pauses a member for these steps:

- It is one log entry, and encoding, writing and sending that entry cannot be sliced.
- The checks that protect Go etcd members are not sliced.
- A member that runs an applier plugin decodes the transaction in one step.
- While other requests of `PENDING_BYTES_MAX` in total are being prepared, it is checked in a single step.
"""

from collections.abc import Callable
from types import GeneratorType
from typing import Any

from twistedetcd.api.calls import respond_from_deferred
from twistedetcd.protocols.grpc.calls import ServerCall
from twistedetcd.server.member import EtcdServer
from twistedetcd.util.work import Work, begin, run_to_completion

PENDING_BYTES_MAX = 128 * 1024 * 1024
"""
While requests of this total size are being prepared, a further one is prepared without yielding.

The member reads nothing meanwhile, which slows the senders down and bounds memory without refusing a call.
"""
SHORT_REQUEST_BYTES_MAX = 128 * 1024
"""Requests up to this size need few slices, so they do not queue behind those that take seconds."""


class LargeRequests:
    """The requests of one API that are being prepared for their handlers."""

    def __init__(self, member: EtcdServer) -> None:
        self._member = member
        self._pending_bytes = 0

    def prepare[ResultT](
        self, call: ServerCall, size_bytes: int, work: Work[ResultT], serve: Callable[[ResultT], None]
    ) -> None:
        """
        Run ``work`` and pass its result to ``serve``, unless the call is cancelled first.

        Raises:
            EtcdError: Either refused the request before this returned.  A later error fails the call.
        """
        result: Any = begin(work) if self._pending_bytes < PENDING_BYTES_MAX else run_to_completion(work)
        if not isinstance(result, GeneratorType):
            serve(result)
            return
        on_cancelled = call.on_cancelled  # an interceptor's

        def cancel() -> None:
            preparing.cancel()
            if on_cancelled is not None:
                on_cancelled()

        def release(outcome: object) -> object:
            self._pending_bytes -= size_bytes
            call.on_cancelled = None if call.done else on_cancelled
            return outcome

        self._pending_bytes += size_bytes
        is_short = size_bytes <= SHORT_REQUEST_BYTES_MAX
        preparing = self._member.continue_large_request(work, (self, is_short))
        call.on_cancelled = cancel
        respond_from_deferred(call, preparing.addBoth(release), serve)
