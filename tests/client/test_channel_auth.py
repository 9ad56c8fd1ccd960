"""Channel authentication by password or client certificate."""

from collections.abc import Mapping
from typing import Any

from twisted.internet.defer import Deferred

from tests.certificates import Authority
from tests.client.channelcase import AUTHENTICATE, CALL_SECONDS, ChannelCase, failing_with, never_respond
from twistedetcd.client.channel import LOGINS_PER_CALL_MAX
from twistedetcd.client.retry import UnsentError
from twistedetcd.errors import (
    AuthFailedError,
    AuthNotEnabledError,
    AuthOldRevisionError,
    InvalidAuthTokenError,
    NoLeaderError,
    TooManyRequestsError,
    UnsentTimeoutError,
    UserEmptyError,
)
from twistedetcd.pb.rpc_pb2 import AuthenticateResponse, AuthUserChangePasswordRequest
from twistedetcd.pb.services import METHODS
from twistedetcd.protocols.grpc.calls import Call
from twistedetcd.protocols.tls.contexts import TLSOptions
from twistedetcd.testing.channel import PUT_PATH


class LoginTests(ChannelCase):
    """A user with a password."""

    options: Mapping[str, Any] = {"user": "u", "password": "p"}

    def setUp(self) -> None:
        super().setUp()
        self.handlers[AUTHENTICATE] = self.log_in

    def log_in(self, call: Call, request: Any) -> None:
        self.assertEqual(("u", "p"), (request.name, request.password))
        call.reply(AuthenticateResponse(token=f"t.{self.logins}").SerializeToString())

    def test_concurrent_and_later_rpcs_share_one_login(self) -> None:
        for call in [self.call() for _ in range(5)]:
            self.response_of(call)
        self.response_of(self.call())
        self.assertEqual((1, [b"t.1"] * 6), (self.logins, self.tokens))

    def test_call_whose_login_times_out_does_not_report_an_unknown_outcome(self) -> None:
        self.handlers[AUTHENTICATE] = never_respond
        error = self.error_of(self.call(), UnsentError, CALL_SECONDS + 1)
        self.assertIn("did not respond", str(error))
        self.assertNotIn("outcome", str(error))

    def test_stale_token_causes_a_limited_number_of_new_logins(self) -> None:
        for rejection in (InvalidAuthTokenError(), UserEmptyError()):
            self.handlers.pop(PUT_PATH, None)
            self.response_of(self.call())
            before = self.logins
            self.handlers[PUT_PATH] = failing_with(rejection)
            self.response_of(self.call())
            self.assertEqual((before + 1, b"t.%d" % self.logins), (self.logins, self.tokens[-1]))
            self.handlers[PUT_PATH] = failing_with(*[rejection] * 99)
            self.error_of(self.call(), type(rejection))
            self.assertLessEqual(self.logins - before, LOGINS_PER_CALL_MAX + 2)

    def test_changes_of_users_cause_new_logins_until_the_deadline(self) -> None:
        self.handlers[PUT_PATH] = failing_with(*[AuthOldRevisionError()] * 3 * LOGINS_PER_CALL_MAX)
        self.response_of(self.call())
        self.handlers[PUT_PATH] = failing_with(*[AuthOldRevisionError()] * 1000)
        error = self.error_of(self.call(), UnsentTimeoutError, CALL_SECONDS)
        self.assertIn(AuthOldRevisionError.message, str(error))

    def test_stale_token_without_time_for_a_login_is_a_timeout_that_names_its_cause(self) -> None:
        self.channel = self.open(1)
        self.response_of(self.call())
        self.handlers[PUT_PATH] = lambda *request: self.clock.callLater(
            0.99, failing_with(InvalidAuthTokenError()), *request
        )
        error = self.error_of(self.call(PUT_PATH, 1.0), UnsentTimeoutError)
        self.assertIn(InvalidAuthTokenError.message, str(error))

    def test_stale_token_that_the_client_cannot_replace_is_no_timeout(self) -> None:
        self.channel = self.open(password="")
        self.channel.authenticator.token = "given"
        self.handlers[PUT_PATH] = failing_with(*[AuthOldRevisionError()] * 1000)
        self.error_of(self.call(), AuthOldRevisionError, CALL_SECONDS)

    def test_login_uses_a_new_password_only_after_the_client_has_changed_its_own(self) -> None:
        path = "/etcdserverpb.Auth/UserChangePassword"
        self.handlers[AUTHENTICATE] = lambda call, request: call.reply(
            AuthenticateResponse(token=request.password).SerializeToString()
        )

        def change(**fields: str) -> Any:
            return self.channel.call(path, AuthUserChangePasswordRequest(**fields))

        def password_of_next_login() -> bytes:
            self.handlers[PUT_PATH] = failing_with(AuthOldRevisionError())
            self.response_of(self.call())
            return self.tokens[-1]

        self.handlers[path] = failing_with(AuthFailedError())
        self.error_of(change(name="u", password="refused"), AuthFailedError)
        self.response_of(change(name="other", password="theirs"))
        self.response_of(change(name="u", hashedPassword="hash"))
        self.assertEqual(b"p", password_of_next_login())
        self.response_of(change(name="u", password="new"))
        self.assertEqual(b"new", password_of_next_login())

    def test_rpcs_carry_no_token_when_authentication_is_disabled(self) -> None:
        self.handlers[AUTHENTICATE] = failing_with(AuthNotEnabledError())
        self.response_of(self.call())
        self.response_of(self.call())
        self.assertEqual((1, [None, None]), (self.logins, self.tokens))

    def test_wrong_password_fails_the_rpc_without_sending_it(self) -> None:
        self.handlers[AUTHENTICATE] = failing_with(AuthFailedError())
        self.error_of(self.call(), AuthFailedError)
        self.assertEqual([], self.received_calls)
        self.handlers[AUTHENTICATE] = self.log_in
        self.response_of(self.call())

    def test_login_timeout_leaves_the_write_unsent_and_rejections_are_retried(self) -> None:
        self.handlers[AUTHENTICATE] = never_respond
        self.assertIn("cannot log in as u", str(self.error_of(self.call(), UnsentError, CALL_SECONDS + 1)))
        self.handlers[AUTHENTICATE] = failing_with(NoLeaderError(), TooManyRequestsError())
        self.response_of(self.call())

    def test_refused_login_is_repeated_even_for_an_rpc_that_must_not_be(self) -> None:
        self.handlers[AUTHENTICATE] = failing_with(TooManyRequestsError())
        path = "/v3lockpb.Lock/Lock"
        self.response_of(self.channel.call(path, METHODS[path].request(name=b"lock")))

    def test_login_that_is_refused_until_the_deadline_is_a_timeout_that_names_its_cause(self) -> None:
        self.handlers[AUTHENTICATE] = failing_with(*[TooManyRequestsError()] * 1000)
        error = self.error_of(self.call(), UnsentError, CALL_SECONDS)
        self.assertIsInstance(error, TimeoutError)
        self.assertEqual("cannot log in as u: etcdserver: too many requests", str(error))

    def test_login_that_is_refused_until_the_deadline_is_still_caught_as_too_many_requests(self) -> None:
        self.handlers[AUTHENTICATE] = failing_with(*[TooManyRequestsError()] * 1000)
        self.error_of(self.call(), TooManyRequestsError, CALL_SECONDS)

    def test_other_refusal_for_load_is_not_taken_for_a_refused_login(self) -> None:
        self.handlers[PUT_PATH] = failing_with(*[TooManyRequestsError()] * 1000)
        error = self.error_of(self.call(PUT_PATH), TooManyRequestsError, CALL_SECONDS)
        self.assertNotIsInstance(error, UnsentError)

    def test_rpc_waiting_for_a_shared_login_keeps_its_own_deadline(self) -> None:
        self.handlers[AUTHENTICATE] = never_respond
        slow_call = self.call(PUT_PATH, 60.0)
        self.clock.advance(0.1)
        self.error_of(self.call(PUT_PATH, 1.0), UnsentError, 1.1)
        slow_call.addErrback(lambda _: None)

    def test_cancelling_one_rpc_does_not_cancel_a_shared_login(self) -> None:
        self.handlers[AUTHENTICATE] = lambda call, request: self.clock.callLater(
            0.5, self.log_in, call, request
        )
        first, second = self.call(), self.call()
        self.clock.advance(0.1)
        first.addErrback(lambda _: None).cancel()
        self.response_of(second)


class TLSTests(ChannelCase):
    """Members that serve TLS, and may require a client certificate."""

    def setUp(self) -> None:
        super().setUp()
        directory = self.mktemp()
        self.ca = Authority(directory)
        self.other_ca = Authority(directory, "stranger")
        self.common_names: list[str | None] = []
        self.handlers[PUT_PATH] = self.record_common_name

    def record_common_name(self, call: Call, request: Any) -> None:
        self.common_names.append(call.connection.common_name)
        call.reply(b"")

    def serve(self, host: str = "member", requires_client_cert: bool = False) -> None:
        """Restart member 1 with a certificate for ``host``."""
        self.servers.stop(1)
        cert_file, key_file = self.ca.issue(f"server {host}", [host])
        options = TLSOptions(
            cert_file=cert_file,
            key_file=key_file,
            trusted_ca_file=self.ca.ca_file if requires_client_cert else "",
            protocols=(b"h2",),
        )
        self.servers.start(1, {path.encode(): self.method(1, path) for path in METHODS}, options)

    def put(self, trusted: Authority, **options: str) -> Deferred[Any]:
        """Make an RPC that trusts the given CA."""
        files = {"cert_file": "", "key_file": "", **options}
        tls = TLSOptions(trusted_ca_file=trusted.ca_file, protocols=(b"h2",), **files)
        self.channel = self.open(1, tls=tls)
        return self.call(PUT_PATH, 3.0)

    def test_client_certificate_authenticates_without_a_login(self) -> None:
        self.serve(requires_client_cert=True)
        cert_file, key_file = self.ca.issue("alice", cn="alice")
        self.response_of(self.put(self.ca, cert_file=cert_file, key_file=key_file))
        self.assertEqual((["alice"], [None]), (self.common_names, self.tokens))

    def test_missing_or_untrusted_certificate_is_reported_and_nothing_is_sent(self) -> None:
        self.serve()
        error = self.error_of(self.put(self.other_ca), UnsentError, 3.1)
        self.assertIn("certificate signed by unknown authority", str(error))
        self.serve(host="other")
        error = self.error_of(self.put(self.ca), UnsentError, 3.1)
        self.assertIn("certificate is valid for other, not member", str(error))
        self.serve(requires_client_cert=True)
        error = self.error_of(self.put(self.ca), UnsentError, 3.1)
        self.assertTrue(str(error).endswith("member:1: remote error: tls: certificate required"), error)
        self.assertEqual([], self.received_calls)

    def test_tls_mismatch_error_suggests_the_right_scheme(self) -> None:
        self.serve()
        self.channel = self.open(1)
        self.assertIn("https", str(self.error_of(self.call(PUT_PATH, 3.0), UnsentError, 3.1)))
        self.servers.stop(1)
        self.start(1)
        self.assertIn("http://", str(self.error_of(self.put(self.ca), UnsentError, 3.1)))
