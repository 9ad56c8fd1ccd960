"""The plugins in ``examples/parts`` pass their conformance suites."""

from twistedetcd_parts.tests.test_parts import EngineTests, LimitTests, LogTests
from twistedetcd_parts.tests.test_transport import FramedTransportTests, TransportTests

__all__ = ["EngineTests", "FramedTransportTests", "LimitTests", "LogTests", "TransportTests"]
