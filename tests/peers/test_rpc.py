"""The limits on concurrent peer RPCs."""

from unittest import mock

from twisted.internet.defer import Deferred
from twisted.internet.task import Clock
from twisted.trial.unittest import SynchronousTestCase

from twistedetcd.errors import TimeoutError
from twistedetcd.peers.native import rpc
from twistedetcd.peers.native.frames import FrameKind


def send(frame: bytes) -> bool:
    return True


class LimitTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.patch(rpc, "OUTGOING_RPCS_MAX", 2)
        self.patch(rpc, "INCOMING_RPCS_MAX", 2)
        self.clock, self.handled = Clock(), []
        self.rpc = rpc.PeerRPC(self.clock, self)

    def answer(self, sender: int, kind: str, body: bytes) -> Deferred[bytes]:
        self.handled.append(kind)
        return Deferred()

    def test_limit_on_concurrent_outgoing_rpcs_applies_to_each_rpc_type_separately(self) -> None:
        """A slot is free again once its request has ended."""
        pending = [self.rpc.ask(2, kind, b"", 1, send) for kind in ("top", "top", "top", "renew")]
        self.assertEqual([False, False, True, False], [response.called for response in pending])
        self.clock.advance(1)
        for response in pending:
            self.failureResultOf(response, TimeoutError)
        self.assertNoResult(self.rpc.ask(2, "top", b"", 1, send))

    def test_limit_on_concurrent_incoming_rpcs_applies_to_each_rpc_type_separately(self) -> None:
        """The excess gets an error that its sender retries."""
        connection = mock.Mock()
        for kind in (b"top", b"top", b"top", b"renew"):
            self.rpc.handle_frame(connection, FrameKind.RPC_REQUEST, bytes(8) + bytes([len(kind)]) + kind)
        self.assertEqual(["top", "top", "renew"], self.handled)
        [[frames], _] = connection.send.call_args
        self.assertIn(TimeoutError.message.encode(), b"".join(frames))
