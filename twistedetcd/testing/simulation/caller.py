"""Send a simulated client's requests and record their outcomes."""

from random import Random
from typing import Any

from google.protobuf.message import Message
from twisted.internet.defer import Deferred

from twistedetcd.api.calls import NonGRPCCall
from twistedetcd.errors import AuthOldRevisionError, Code, InvalidAuthTokenError, UserEmptyError
from twistedetcd.pb.rpc_pb2 import AuthenticateRequest, AuthenticateResponse
from twistedetcd.pb.services import METHODS, Method
from twistedetcd.testing.checks import Operation, Refused, Unknown, Watch, outcome
from twistedetcd.testing.encodings import noncanonical_encoding
from twistedetcd.testing.simulation.calls import CONNECTION_REFUSED, ClientCall, Header, NetworkConditions
from twistedetcd.testing.simulation.machine import Machine
from twistedetcd.testing.simulation.world import World
from twistedetcd.util.call_heap import TimedCall

__all__ = ["CallOutcome", "Caller", "Record"]

CallOutcome = Message | Refused | Unknown
NONCANONICAL_ENCODING_PROBABILITY = 0.2
"""The share of requests that are sent in a non-canonical encoding."""
CALL_TIMEOUT_MESSAGE = "gave up waiting"
_ERRORS_REQUIRING_LOGIN = {
    error.message for error in (AuthOldRevisionError, InvalidAuthTokenError, UserEmptyError)
}
"""The error texts that make etcd clients authenticate again."""
METHOD_BY_REQUEST_TYPE: dict[type[Message], Method] = {
    method.request: method for method in reversed([*METHODS.values()])
}
"""The gRPC method for each request type; the first wins if several share one (Range, RangeStream)."""


class Record:
    """The history of operations and watches that clients observed."""

    def __init__(self) -> None:
        self.operations: list[Operation] = []
        self.watches: list[Watch] = []


class Caller:
    """
    Sends and records the RPCs of one simulated client.

    Args:
        world: The simulated world.
        name: The client's name.
        random: The source of message loss and delay.
        road: The network conditions.
        record: Collects every call and watch.

    Attributes:
        user: The user name and password to use when authentication is enabled.
        connection: See `ClientCall`.
    """

    def __init__(
        self, world: World, name: str, random: Random, road: NetworkConditions, record: Record
    ) -> None:
        self.world = world
        self.name = name
        self.random = random
        self.road = road
        self.record = record
        self.user = ""
        self.connection = NonGRPCCall.connection
        self._encoding_random = world.random(f"encodings of {name}")
        self._auth_token: bytes | None = None
        self._is_logging_in = False

    def ask(self, machine: Machine, request: Message, timeout_seconds: float = 5.0) -> Deferred[CallOutcome]:
        """
        Send an RPC and record it for the consistency checks, unless it certainly reached no member.

        Args:
            machine: The machine whose member is asked.
            request: The request; for a stream's method, the one message that is sent.
            timeout_seconds: How long to wait.

        Returns:
            Fires with the outcome.
        """
        return _PendingCall(self, machine, request, timeout_seconds).outcome_deferred

    def call(self, received: Any, ended: Any) -> ClientCall:
        """Create an RPC that is left out of the operation history checked for linearizability."""
        call = ClientCall(self.world, self.random, self.road, received, ended, self.headers)
        call.connection = self.connection
        return call

    @property
    def headers(self) -> tuple[Header, ...]:
        """The metadata that authenticates this client."""
        return () if self._auth_token is None else ((b"token", self._auth_token),)

    def encode(self, request: Message) -> bytes:
        """Encode a request, sometimes in a valid but non-canonical way."""
        if self._encoding_random.random() < NONCANONICAL_ENCODING_PROBABILITY:
            return noncanonical_encoding(self._encoding_random, request)
        return request.SerializeToString()

    def refused(self, machine: Machine, text: str) -> None:
        """Authenticate again if the error text indicates a missing or stale token."""
        if self.user and text in _ERRORS_REQUIRING_LOGIN and not self._is_logging_in:
            self.log_in(machine)

    def log_in(self, machine: Machine) -> Deferred[None]:
        """Request a token for later calls; the Deferred fires when the attempt completes."""
        self._is_logging_in = True
        request = AuthenticateRequest(name=self.user, password=self.user)
        return self.ask(machine, request).addCallback(self._on_login_response)

    def _on_login_response(self, response: CallOutcome) -> None:
        self._is_logging_in = False
        if isinstance(response, AuthenticateResponse):
            self._auth_token = response.token.encode()

    def pause(self, seconds: float) -> Deferred[None]:
        """Return a Deferred that fires after ``seconds`` of simulated time."""
        elapsed: Deferred[None] = Deferred()
        self.world.clock.callLater(seconds, elapsed.callback, None)
        return elapsed


class _PendingCall:
    """An in-flight RPC that expects one response and records its outcome."""

    def __init__(self, caller: Caller, machine: Machine, request: Message, timeout_seconds: float) -> None:
        method = METHOD_BY_REQUEST_TYPE[type(request)]
        self._caller = caller
        self._machine = machine
        self._request = request
        self._response_class = method.response
        self._is_client_streaming = method.client_streaming
        self._called_at = caller.world.clock.seconds()
        self._response_bytes: bytes | None = None
        self.outcome_deferred: Deferred[CallOutcome] = Deferred()
        self._timeout_timer: TimedCall = caller.world.clock.callLater(timeout_seconds, self._on_call_timeout)
        self._client_call = caller.call(self._on_response_message, self._on_final_status)
        metadata = ((b"hasleader", b"true"),) if caller.random.random() < 0.2 else ()
        message = caller.encode(request)
        self._client_call.begin(
            machine, method.path, None if self._is_client_streaming else message, *metadata
        )
        if self._is_client_streaming:
            self._client_call.send(message)

    def _on_response_message(self, message: bytes) -> None:
        self._response_bytes = message
        if self._is_client_streaming:
            self._client_call.half_close()
            self._on_final_status(Code.OK, "")

    def _on_final_status(self, code: Code, text: str) -> None:
        if self.outcome_deferred.called:
            return
        if code is Code.OK and self._response_bytes is not None:
            self._record_outcome(self._response_class.FromString(self._response_bytes))
        elif code is Code.OK:
            self._record_outcome(Unknown("no answer"))
        elif text == CONNECTION_REFUSED:
            self._timeout_timer.cancel()
            self.outcome_deferred.callback(Refused(code, text))
        else:
            self._caller.refused(self._machine, text)
            self._record_outcome(outcome(code, text))

    def _on_call_timeout(self) -> None:
        self._client_call.cancel()
        self._record_outcome(Unknown(CALL_TIMEOUT_MESSAGE), returned=False)

    def _record_outcome(self, result: CallOutcome, returned: bool = True) -> None:
        if returned:
            self._timeout_timer.cancel()
        caller, machine = self._caller, self._machine
        process = self._client_call.process
        operation = Operation(
            client=caller.name,
            called_at=self._called_at,
            returned_at=caller.world.clock.seconds() if returned else None,
            request=self._request,
            outcome=result,
            member=machine.name if process is None else f"{machine.name}.{process.number}",
        )
        caller.record.operations.append(operation)
        if caller.world.transcript is not None:
            caller.world.note(caller.name, str(operation).removeprefix(caller.name))
        self.outcome_deferred.callback(result)
