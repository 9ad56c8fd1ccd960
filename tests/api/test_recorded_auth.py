"""A member makes the same authorization decisions as a real etcd did; see `tests.api.recording`."""

import json
from pathlib import Path
from typing import Any

from twisted.internet.defer import Deferred, execute, succeed
from twisted.trial.unittest import SynchronousTestCase

from tests.api.calls import FakeCall, FakeStream
from tests.api.recording import BAD_TOKEN, SECRET, Step, format_response, steps
from tests.server.harness import MemberHarness
from tests.tiers import extended
from twistedetcd.api.methods import methods
from twistedetcd.api.security.identity import Identity, Tokens
from twistedetcd.api.security.passwords import Passwords
from twistedetcd.api.security.tokens import SignedTokens, SimpleTokens
from twistedetcd.config.tokens import SignedTokenOptions
from twistedetcd.pb.rpc_pb2 import AuthenticateResponse
from twistedetcd.pb.services import METHODS

RECORDED = Path(__file__).parent / "recorded"


class NoOpDefragmentation:
    """A defragmentation that has nothing to do."""

    def run(self) -> Deferred[None]:
        return succeed(None)

    stop = run


@extended
class RecordedAuthTests(SynchronousTestCase):
    """A fresh member for each recording."""

    def start(self, signed: bool = False) -> None:
        """Start a member with simple tokens or, with ``signed``, JWTs."""
        self.running = MemberHarness().start()
        self.running.pump(0.2)
        member: Any = self.running.member
        member.defragmentation = NoOpDefragmentation()
        tokens: Tokens = SimpleTokens(member)
        if signed:
            secret = Path(self.mktemp())
            secret.write_bytes(SECRET)
            options = SignedTokenOptions("HS256", str(secret), "", 600)
            tokens = SignedTokens(member, options, lambda: 1000.0, is_restored=lambda: False)
        self.methods = methods(
            member,
            128,
            allow_membership_changes=True,
            identity=Identity(member.auth, tokens),
            passwords=Passwords(execute, 4),
        )
        self.tokens = {"bad": BAD_TOKEN, "nobody": BAD_TOKEN}

    def send_step(self, step: Step) -> list[str]:
        """Make a call and return its status and first response."""
        token = self.tokens.get(step.user, BAD_TOKEN) if step.user else None
        headers = () if token is None else ((b"token", token.encode()),)
        method, raw = self.methods[step.path.encode()], step.request.SerializeToString()
        if method.unary is not None:
            call: Any = FakeCall(*headers)
            method.unary(call, raw)
        else:
            assert method.stream is not None, step.path
            call = FakeStream(*headers)
            receiver = method.stream(call)
            receiver.message_received(raw)
        for _ in range(200):
            self.running.end_turn()
            if call.status is not None or call.replied is not None:
                break
            if isinstance(call, FakeStream) and (call.finished or (call.window is None and call._sent)):
                break
        response = call.replied
        if isinstance(call, FakeStream):
            response = next(iter(call.messages()), None)
            if response is not None and METHODS[step.path].client_streaming:
                receiver.cancelled()
        if response is None and call.status is not None:
            return [call.status[0].name, call.status[1]]
        if response is None:
            return ["OK", "the stream ended"] if call.finished else ["DEADLINE_EXCEEDED", "Deadline Exceeded"]
        if step.method == "Auth/Authenticate":
            self.tokens[step.request.name] = AuthenticateResponse.FromString(response).token
        return ["OK", format_response(METHODS[step.path].response.FromString(response))]

    def replay(self, name: str) -> None:
        """Replay a recording and fail on any response that differs."""
        with open(RECORDED / f"{name}.jsonl") as file:
            recorded = [json.loads(line) for line in file]
        differing = []
        for number, (step, line) in enumerate(zip(steps(recorded[0]["about"]), recorded[1:], strict=True), 2):
            self.assertEqual((step.method, step.user), (line["asks"], line["as"]), number)
            got = self.send_step(step)
            if got != line["gives"]:
                differing.append(f"line {number}: {step}\n  etcd: {line['gives']}\n  here: {got}")
        if differing:
            self.fail("\n".join([f"{len(differing)} differ", *differing[:20]]))

    def test_every_method_authorizes_every_user_as_etcd_does(self) -> None:
        self.start()
        self.replay("auth_matrix")

    def test_jwt_authorization_decisions_match_etcd(self) -> None:
        """A JWT is invalid once any permission has changed."""
        self.start(signed=True)
        self.replay("auth_jwt")

    def test_random_calls_match_etcd_while_users_and_roles_change(self) -> None:
        self.start()
        self.replay("auth_calls")
