"""Makes gRPC methods of handlers that take a parsed message and may raise."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from functools import partial
from typing import Any, NamedTuple

from google.protobuf.message import DecodeError, Message
from twisted.internet.defer import CancelledError, Deferred
from twisted.logger import Logger
from twisted.python.failure import Failure

from twistedetcd.apply.request import canonical
from twistedetcd.errors import (
    AuthOldRevisionError,
    BackendError,
    Code,
    EtcdError,
    InvalidClientAPIVersionError,
    NotSupportedForLearnerError,
    UnsupportedError,
)
from twistedetcd.interfaces import Work
from twistedetcd.protocols.grpc import Call, Method, Receiver, Request
from twistedetcd.server.member import EtcdServer
from twistedetcd.util.work import begin

_log = Logger()

Handler = Callable[[Call, bytes, Any], None]
"""Takes the call, the request's canonical encoding and the request; raises `EtcdError` to refuse it."""


class CallMetadata(NamedTuple):
    """
    What a client's metadata asks for; made once for each distinct header block.

    Attributes:
        require_leader: Whether the member must know a leader.
        bad_client_version: Whether the client's version is not text.
        token: Says who calls; ``None`` if nothing does.
        by_gateway: Whether the client is a gateway, which asks for others.
        user: Who calls, if that is beyond doubt: an application in the member's process.
    """

    require_leader: bool
    bad_client_version: bool
    token: str | None = None
    by_gateway: bool = False
    user: str | None = None


def terms(request: Request) -> CallMetadata | None:
    """The terms of a call; ``None`` if its metadata asks for nothing, as is usual."""
    require_leader = request.metadata(b"hasleader") == b"true"
    token = request.metadata(b"token")
    if token is None:
        token = request.metadata(b"authorization")
    by_gateway = request.metadata(b"grpcgateway-accept") is not None
    version = request.metadata(b"client-api-version") or b""
    try:
        version.decode("utf-8")
        bad_version = False
    except UnicodeDecodeError:
        bad_version = True
    if not (require_leader or bad_version or by_gateway or token is not None):
        return None
    shown = None if token is None else token.removeprefix(b"Bearer ").decode("utf-8", "replace")
    return CallMetadata(require_leader, bad_version, shown, by_gateway)


def refuse(call: Any, error: EtcdError) -> None:
    """Answer a call, or whatever else waits, with an error."""
    call.fail(error.code, error.message)


def method(member: EtcdServer, request_class: Any, handle: Handler) -> Method:
    """
    Make a unary method.

    Args:
        member: The member.
        request_class: The class of its requests.
        handle: Carries them out.
    """
    parse = request_class.FromString

    def unary(call: Call, raw: bytes) -> None:
        try:
            message = parse(raw)
            raw = canonical(message)
            if call.request.terms is not None:
                check_metadata(member, call.request.terms)
            handle(call, raw, message)
        except EtcdError as error:
            refuse(call, error)
        except BackendError:
            _failed(call)
        except DecodeError as error:
            call.fail(Code.INTERNAL, f"grpc: error unmarshalling request: {error}")

    return Method(unary=unary)


def check_metadata(member: EtcdServer, asked: CallMetadata) -> None:
    """
    Raises:
        InvalidClientAPIVersionError: The client's version is not text.
        NoLeaderError: The client requires a member that knows a leader, and this one knows none.
    """
    if asked.bad_client_version:
        raise InvalidClientAPIVersionError
    if asked.require_leader:
        member.require_leader()


class _Deaf:
    """The receiver of a call that has ended: it ignores everything."""

    def message_received(self, message: bytes) -> None:
        """Too late."""

    def half_closed(self) -> None:
        """Too late."""

    def cancelled(self) -> None:
        """Too late."""

    def writable(self) -> None:
        """Nothing is sent."""


DEAF: Receiver = _Deaf()


def unsupported(path: str) -> Method:
    """
    Make a method that refuses all calls, for one of etcd's that this version does not serve.

    A call is refused when it begins: some clients end their side of a stream only after the first answer.
    """

    def stream(call: Call) -> Receiver:
        refuse(call, UnsupportedError(f"{path} is not supported by this version of twistedetcd"))
        return DEAF

    return Method(stream=stream)


def not_for_learners(member: EtcdServer, served: Method) -> Method:
    """Make a method that a learner refuses."""

    def unary(call: Call, raw: bytes) -> None:
        if member.learner:
            refuse(call, NotSupportedForLearnerError())
        else:
            served.unary(call, raw)  # type: ignore[misc]

    def stream(call: Call) -> Receiver:
        if member.learner:
            refuse(call, NotSupportedForLearnerError())
            return DEAF
        return served.stream(call)  # type: ignore[misc]

    return Method(unary=unary) if served.unary is not None else Method(stream=stream)


def _failed(call: Call, failure: Failure | None = None) -> None:
    _log.failure("A request failed", failure)
    call.fail(Code.INTERNAL, "internal error")


def serve(
    member: EtcdServer, call: Call, read: Callable[[], Work[list[bytes]]], requests: Iterable[Message] = ()
) -> None:
    """
    Answer, in parts, with what was read: at once if the first slice of work is enough, else when it is done.

    Args:
        member: The member.
        call: The client's.
        read: Begins to read what is asked for; once more, if the answer finds no room (see `Call.again`).
        requests: What that is, for the log.
    """
    if call.done:
        return  # it was given up while it waited
    call.again = partial(serve if member.auth.enabled else _serve_unchecked, member, call, read, requests)
    try:
        response = begin(read())
    except EtcdError as error:
        refuse(call, error)
    else:
        if isinstance(response, list):
            call.reply_in_parts(response)
        else:
            reading = member.read_slowly(response, requests)
            call.on_cancelled = partial(_give_up, reading, call.on_cancelled)
            answer(call, reading, call.reply_in_parts)


def _serve_unchecked(
    member: EtcdServer, call: Call, read: Callable[[], Work[list[bytes]]], requests: Iterable[Message]
) -> None:
    """Repeat a read whose caller was never checked, unless authentication has been enabled since."""
    if member.auth.enabled:
        refuse(call, AuthOldRevisionError())
    else:
        serve(member, call, read, requests)


def _give_up(reading: Deferred[Any], told: Callable[[], None] | None) -> None:
    """Stop reading what nobody waits for any more, and tell whoever was to be told before."""
    reading.cancel()
    if told is not None:
        told()


def answer(call: Call, result: Deferred[Any], reply: Callable[[Any], None] | None = None) -> None:
    """
    Answer with the result of a Deferred.

    Args:
        call: The call to answer.
        result: Fires with the response, or with a failure, with which the call ends.
        reply: How a response is sent; `Call.reply` unless given.
    """

    def failed(failure: Failure) -> None:
        error = failure.value
        if isinstance(error, EtcdError):
            refuse(call, error)
        elif not (isinstance(error, CancelledError) and call.done):  # else its client has gone
            _failed(call, failure)

    result.addCallback(reply or call.reply).addErrback(failed)
