"""The end of a standalone process."""

from twisted.internet import reactor
from twisted.internet.error import ReactorNotRunning
from twisted.trial.unittest import SynchronousTestCase

from twistedetcd.cli.daemon.exiting import make_reactor_stop_idempotent


class ReactorStopTests(SynchronousTestCase):
    def test_repeated_reactor_stop_does_not_raise(self) -> None:
        calls: list[str] = []

        def stop() -> None:
            calls.append("stop")
            if len(calls) > 1:
                raise ReactorNotRunning

        self.patch(reactor, "stop", stop)
        make_reactor_stop_idempotent()
        for _ in range(3):
            reactor.stop()  # type: ignore[attr-defined]
        self.assertEqual(3, len(calls))
