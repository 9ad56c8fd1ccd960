"""On real links with a delay and a limited rate, a member that returns is sent what it lacks about once."""

from twisted.trial.unittest import SkipTest, SynchronousTestCase

from benchmarks.catch_up import measure
from benchmarks.harness.links import Link, LinksUnavailableError
from benchmarks.harness.programs import our_program
from tests.tiers import if_long


@if_long
class DistantCatchUpTests(SynchronousTestCase):
    """The peers use mutual TLS, and the leader serves reads throughout."""

    def check(self, transport, round_trip_seconds, bytes_per_second, missed_bytes):
        program = our_program("").with_flags(f"--peer-transport={transport}")
        try:
            result = measure(program, Link(round_trip_seconds, bytes_per_second), missed_bytes)
        except LinksUnavailableError as error:
            raise SkipTest(str(error)) from error
        self.assertGreater(result.received_bytes, missed_bytes)
        self.assertLess(result.received_bytes, 1.5 * missed_bytes, result.log)
        for silence in ("no data received", "timed out waiting for the peer", "peer has not read"):
            self.assertNotIn(silence, result.log)

    def test_native_protocol_sends_the_missed_writes_about_once(self):
        self.check("auto", 0.1, 4e6, missed_bytes=20_000_000)

    def test_etcd_protocol_sends_the_missed_writes_about_once(self):
        self.check("rafthttp", 0.1, 4e6, missed_bytes=20_000_000)

    def test_native_connection_survives_a_backlog_that_outlasts_the_read_timeout(self):
        self.check("auto", 0.1, 250e3, missed_bytes=10_000_000)

    def test_etcd_stream_survives_a_backlog_that_outlasts_the_stall_timeout(self):
        self.check("rafthttp", 0.1, 250e3, missed_bytes=10_000_000)
