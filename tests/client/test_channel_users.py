"""Channel authentication by password or client certificate."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from twisted.internet.defer import Deferred

from tests.certificates import Authority
from tests.client.channelcase import AUTHENTICATE, CALL_SECONDS, ChannelCase, refusing, silent
from twistedetcd.client.channel import LOGINS_MAX
from twistedetcd.client.retry import UnsentError
from twistedetcd.errors import (
    AuthFailedError,
    AuthNotEnabledError,
    AuthOldRevisionError,
    InvalidAuthTokenError,
    NoLeaderError,
    TooManyRequestsError,
    UserEmptyError,
)
from twistedetcd.pb.rpc_pb2 import AuthenticateResponse
from twistedetcd.pb.services import METHODS
from twistedetcd.protocols.grpc.calls import Call
from twistedetcd.protocols.tls.contexts import TLSOptions
from twistedetcd.testing.channel import PUT


class LoginTests(ChannelCase):
    """A user with a password."""

    options: Mapping[str, Any] = {"user": "u", "password": "p"}

    def setUp(self) -> None:
        super().setUp()
        self.answers[AUTHENTICATE] = self.log_in

    def log_in(self, call: Call, request: Any) -> None:
        self.assertEqual(("u", "p"), (request.name, request.password))
        call.reply(AuthenticateResponse(token=f"t.{self.logins}").SerializeToString())

    def test_once(self) -> None:
        """One login is enough for all calls, also for those that begin together."""
        for call in [self.call() for _ in range(5)]:
            self.answered(call)
        self.answered(self.call())
        self.assertEqual((1, [b"t.1"] * 6), (self.logins, self.tokens))

    def test_again(self) -> None:
        """A stale token causes a new login, up to a limit if the member keeps rejecting it."""
        for refusal in (InvalidAuthTokenError(), AuthOldRevisionError(), UserEmptyError()):
            self.answers.pop(PUT, None)
            self.answered(self.call())
            before = self.logins
            self.answers[PUT] = refusing(refusal)
            self.answered(self.call())
            self.assertEqual((before + 1, b"t.%d" % self.logins), (self.logins, self.tokens[-1]))
            self.answers[PUT] = refusing(*[refusal] * 99)
            self.error(self.call(), type(refusal))
            self.assertLessEqual(self.logins - before, LOGINS_MAX + 2)

    def test_not_needed(self) -> None:
        """With authentication disabled, RPCs carry no token."""
        self.answers[AUTHENTICATE] = refusing(AuthNotEnabledError())
        self.answered(self.call())
        self.answered(self.call())
        self.assertEqual((1, [None, None]), (self.logins, self.tokens))

    def test_refused(self) -> None:
        """A wrong password is the outcome of the call, and nothing is asked."""
        self.answers[AUTHENTICATE] = refusing(AuthFailedError())
        self.error(self.call(), AuthFailedError)
        self.assertEqual([], self.asked)
        self.answers[AUTHENTICATE] = self.log_in
        self.answered(self.call())

    def test_late(self) -> None:
        """A login that has no answer is tried again; a write that waits for it was not sent."""
        self.answers[AUTHENTICATE] = silent
        self.assertIn("cannot log in as u", str(self.error(self.call(), UnsentError, CALL_SECONDS + 1)))
        self.answers[AUTHENTICATE] = refusing(NoLeaderError(), TooManyRequestsError())
        self.answered(self.call())

    def test_less_time(self) -> None:
        """An RPC that waits for another RPC's login keeps its own deadline."""
        self.answers[AUTHENTICATE] = silent
        patient = self.call(PUT, 60.0)
        self.clock.advance(0.1)
        self.error(self.call(PUT, 1.0), UnsentError, 1.1)
        patient.addErrback(lambda _: None)

    def test_one_gives_up(self) -> None:
        """Of several who wait for a login, one may give up."""
        self.answers[AUTHENTICATE] = lambda call, request: self.clock.callLater(
            0.5, self.log_in, call, request
        )
        first, second = self.call(), self.call()
        self.clock.advance(0.1)
        first.addErrback(lambda _: None).cancel()
        self.answered(second)


class TLSTests(ChannelCase):
    """Members that have certificates, and may ask for one."""

    def setUp(self) -> None:
        super().setUp()
        directory = self.mktemp()
        self.authority = Authority(directory)
        self.stranger = Authority(directory, "stranger")
        self.names: list[str | None] = []
        self.answers[PUT] = self.note

    def note(self, call: Call, request: Any) -> None:
        self.names.append(call.connection.common_name)
        call.reply(b"")

    def serve(self, host: str = "member", demands: bool = False) -> None:
        """Have one member listen with a certificate for a host."""
        self.servers.stop(1)
        cert_file, key_file = self.authority.issue(f"server {host}", [host])
        options = TLSOptions(
            cert_file=cert_file,
            key_file=key_file,
            trusted_ca_file=self.authority.ca_file if demands else "",
            protocols=(b"h2",),
        )
        self.servers.start(1, {path.encode(): self.method(1, path) for path in METHODS}, options)

    def put(self, trusted: Authority, **options: str) -> Deferred[Any]:
        """Make an RPC that trusts the given CA."""
        files = {"cert_file": "", "key_file": "", **options}
        tls = TLSOptions(trusted_ca_file=trusted.ca_file, protocols=(b"h2",), **files)
        self.channel = self.open(1, tls=tls)
        return self.call(PUT, 3.0)

    def test_certificate(self) -> None:
        """A client certificate authenticates the user without a login."""
        self.serve(demands=True)
        cert_file, key_file = self.authority.issue("alice", cn="alice")
        self.answered(self.put(self.authority, cert_file=cert_file, key_file=key_file))
        self.assertEqual((["alice"], [None]), (self.names, self.tokens))

    def test_refused(self) -> None:
        """A certificate that is missing, or not to be trusted, is told as the reason; nothing is sent."""
        self.serve()
        error = self.error(self.put(self.stranger), UnsentError, 3.1)
        self.assertIn("certificate signed by unknown authority", str(error))
        self.serve(host="other")
        error = self.error(self.put(self.authority), UnsentError, 3.1)
        self.assertIn("certificate is valid for other, not member", str(error))
        self.serve(demands=True)
        error = self.error(self.put(self.authority), UnsentError, 3.1)
        self.assertTrue(str(error).endswith("member:1: remote error: tls: certificate required"), error)
        self.assertEqual([], self.asked)

    def test_mixed_up(self) -> None:
        """TLS on one side only: the text says what to write instead."""
        self.serve()
        self.channel = self.open(1)
        self.assertIn("https", str(self.error(self.call(PUT, 3.0), UnsentError, 3.1)))
        self.servers.stop(1)
        self.start(1)
        self.assertIn("http://", str(self.error(self.put(self.authority), UnsentError, 3.1)))
