"""The clients of one member during a drill. They never retry, and record every call."""

from dataclasses import dataclass
from typing import Any

from google.protobuf.message import Message
from twisted.internet.defer import Deferred

from twistedetcd.api.calls import NonGRPCClient
from twistedetcd.api.channel import InProcessChannel
from twistedetcd.apply.request import PUT, TXN
from twistedetcd.errors import EtcdError
from twistedetcd.pb import rpc_pb2 as pb
from twistedetcd.pb.services import METHODS
from twistedetcd.pb.v3lock_pb2 import LockRequest, UnlockRequest
from twistedetcd.testing.simulation.caller import Caller
from twistedetcd.testing.simulation.calls import CONNECTION_LOST
from twistedetcd.testing.simulation.machine import Machine

WINDOW_BYTES = 7000
BURST_VALUE_SIZES = ((2000,) * 9 + (17_000,)) * 3
"""A burst fills many windows, and uses both the small and the large lane."""
CALL_INTERVAL_SECONDS = 0.25
LEASE_TTL_SECONDS = 60
"""Longer than any disturbance."""
END_OF_WATCH_KEY = b"end"
"""The watch succeeds when it receives the put of this key, at the end of the drill."""

_PUT_PATH = "/etcdserverpb.KV/Put"


@dataclass(eq=False)
class DrillCall:
    """
    One call and its outcome.

    Attributes:
        error: Its error message; empty if it has not failed.
        is_reached: Whether the disturbance has reached it, so that it may fail.
    """

    client: str
    request: Message
    began_at: float
    error: str = ""
    is_reached: bool = False

    @property
    def is_lock_call(self) -> bool:
        """Whether it takes or releases the lock."""
        return isinstance(self.request, LockRequest | UnlockRequest)


class MemberLoad:
    """
    Bursts, steady writes, reads, a watch, lease renewals and a lock, until `stop` or the member's exit.

    Args:
        machine: The machine of the member, which must be serving.
        caller: Has the credentials of the network clients.
        prefix: The prefix of all keys, which the loads of one drill share.
        lease: The lease to renew and to lock with.

    Attributes:
        calls: All calls so far.
        calls_in_flight: The Deferred of each call that has no outcome yet.
    """

    def __init__(self, machine: Machine, caller: Caller, prefix: bytes, lease: int) -> None:
        assert machine.process is not None and machine.process.assembly is not None, "the member must run"
        self.machine = machine
        self.member = machine.process.assembly.member
        self.calls: list[DrillCall] = []
        self.calls_in_flight: dict[DrillCall, Deferred[Any]] = {}
        self.process = machine.process
        self._channel = InProcessChannel(machine.process.assembly.methods, self.member.clock)
        self._caller = caller
        self._prefix = prefix
        self.lease = lease
        self._is_stopped = False

    def start(self) -> None:
        """Send the bursts, and start the steady clients."""
        self.member.writes.window.bytes_max = WINDOW_BYTES
        self.process.connected_clients[self] = None
        watch = pb.WatchCreateRequest(key=self._prefix + END_OF_WATCH_KEY)
        self._call("watcher", "/etcdserverpb.Watch/Watch", pb.WatchRequest(create_request=watch))
        for size in BURST_VALUE_SIZES:
            self._put("burst", size)
            self._put_in_process(size)
        self._send_steady_calls()
        Deferred.fromCoroutine(self._lock_repeatedly())

    def stop(self) -> None:
        """Begin no further calls."""
        self._is_stopped = True

    def member_exited(self) -> None:
        """End the calls in flight, because in-process callers die with their member."""
        for call in list(self.calls_in_flight):
            self._finish(call, error=CONNECTION_LOST)

    def proposed_writes(self) -> list[DrillCall]:
        """Return the calls whose write is past the window, and not applied yet."""
        requests = [write.request for write in self.member.writes.past_window()]
        proposed_keys = {request.message.key for request in requests if request.kind == PUT}
        has_txn = any(request.kind == TXN for request in requests)  # only the locker's calls make one
        return [
            call
            for call in self.calls_in_flight
            if (isinstance(call.request, pb.PutRequest) and call.request.key in proposed_keys)
            or (call.is_lock_call and has_txn)
        ]

    @property
    def _is_running(self) -> bool:
        return self.process.is_serving and not self._is_stopped

    def _send_steady_calls(self) -> None:
        if self._is_running:
            self._put("writer", 10)
            self._put("burst", BURST_VALUE_SIZES[0])
            self._put_in_process(10)
            self._call("reader", "/etcdserverpb.KV/Range", pb.RangeRequest(key=self._prefix))
            self._call(
                "renewer", "/etcdserverpb.Lease/LeaseKeepAlive", pb.LeaseKeepAliveRequest(ID=self.lease)
            )
            self.machine.world.clock.callLater(CALL_INTERVAL_SECONDS, self._send_steady_calls)

    async def _lock_repeatedly(self) -> None:
        request = LockRequest(name=self._prefix + b"lock", lease=self.lease)
        while self._is_running:
            held = await self._call("locker", "/v3lockpb.Lock/Lock", request)
            if held is None or not self.process.is_serving:
                return
            if await self._call("locker", "/v3lockpb.Lock/Unlock", UnlockRequest(key=held.key)) is None:
                return
            await self._caller.pause(CALL_INTERVAL_SECONDS)

    def _new_put(self, size: int) -> pb.PutRequest:
        key = b"%b%b/%d" % (self._prefix, self.machine.name.encode(), len(self.calls))
        return pb.PutRequest(key=key, value=bytes(size))

    def _put(self, client: str, size: int) -> None:
        self._call(client, _PUT_PATH, self._new_put(size))

    def _put_in_process(self, size: int) -> None:
        call = self._begin("application", self._new_put(size))

        async def put() -> None:
            try:
                self._finish(call, await self._channel.call(_PUT_PATH, call.request))
            except EtcdError as error:
                self._finish(call, error=error.message)

        self.process.clock.soon(lambda: Deferred.fromCoroutine(put()))

    def _call(self, client: str, path: str, request: Message) -> Deferred[Any]:
        """Make a call on the client's own connection; fire with the response, or ``None`` if it fails."""
        call, method = self._begin(client, request), METHODS[path]

        def on_message(message: bytes) -> None:
            response = method.response.FromString(message)
            if not isinstance(response, pb.WatchResponse) or response.events:
                stream.cancel()
                self._finish(call, response)

        stream = self._caller.call(on_message, lambda code, text: self._finish(call, error=text or code.name))
        stream.connection = NonGRPCClient(peer=client)
        stream.begin(self.machine, path, None if method.client_streaming else request.SerializeToString())
        if method.client_streaming:
            stream.send(request.SerializeToString())
        return self.calls_in_flight[call]

    def _begin(self, client: str, request: Message) -> DrillCall:
        call = DrillCall(client, request, self.machine.world.clock.seconds())
        self.calls.append(call)
        self.calls_in_flight[call] = Deferred()
        return call

    def _finish(self, call: DrillCall, response: Message | None = None, error: str = "") -> None:
        if call in self.calls_in_flight:
            call.error = error
            self.calls_in_flight.pop(call).callback(response)
