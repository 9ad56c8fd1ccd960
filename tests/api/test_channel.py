"""The in-process channel passes the `IChannel` conformance suite."""

from collections.abc import Mapping

from twisted.internet.task import Clock
from twisted.trial.unittest import SynchronousTestCase

from twistedetcd.api.channel import InProcessChannel
from twistedetcd.interfaces import IChannel
from twistedetcd.protocols.grpc.calls import Method
from twistedetcd.testing.channel import ChannelKit


class InProcessChannelConformanceTests(ChannelKit, SynchronousTestCase):
    def make(self, methods: Mapping[bytes, Method]) -> IChannel:
        self.clock = Clock()
        return InProcessChannel(methods, self.clock)

    def advance(self, seconds: float) -> None:
        self.clock.advance(seconds)
