"""A snapshot gets a share of the reactor's time, however long the other work's turns are."""

from types import SimpleNamespace

from twisted.trial.unittest import SynchronousTestCase

from twistedetcd.errors import BackendError
from twistedetcd.peers.limits import SNAPSHOT_CHUNK_BYTES
from twistedetcd.peers.snapshot_pump import SnapshotPump

CHUNK_SECONDS = 0.001


class SnapshotPumpTests(SynchronousTestCase):
    """The test is the clock and the consumer."""

    def setUp(self):
        self.now, self.calls, self.events, self.is_blocked = 0.0, [], [], False

    def seconds(self):
        return self.now

    def callLater(self, delay, function, *arguments):
        self.calls.append(lambda: function(*arguments))
        return SimpleNamespace(active=lambda: True, cancel=self.calls.clear)

    def send_data(self, parts):
        self.events.append("data")

    def send_end(self):
        self.events.append("end")

    def on_read_failed(self, reason):
        self.events.append(reason)

    def start(self, count, error=None):
        def chunks():
            for _ in range(count):
                self.now += CHUNK_SECONDS
                yield bytes(SNAPSHOT_CHUNK_BYTES)
            if error:
                raise error

        self.pump = SnapshotPump(self, SimpleNamespace(chunks=chunks), self)
        self.pump.resume()

    def run_turns(self, other_work_seconds):
        turns = 0
        while self.calls:
            self.now += other_work_seconds
            self.calls.pop()()
            turns += 1
        return turns

    def test_busy_reactor_sends_many_chunks_per_turn(self):
        self.start(200)
        self.assertLessEqual(self.run_turns(20 * CHUNK_SECONDS), 11)
        self.assertEqual(["data"] * 200 + ["end"], self.events)

    def test_idle_reactor_gets_short_turns(self):
        self.start(200)
        self.assertGreater(self.run_turns(0), 60)

    def test_blocked_connection_gets_nothing_until_it_resumes_and_the_end_only_once(self):
        self.is_blocked = True
        self.start(1)
        self.run_turns(0)
        self.assertEqual([], self.events)
        self.is_blocked = False
        for _ in range(2):
            self.pump.resume()
            self.run_turns(0)
        self.assertEqual(["data", "end"], self.events)

    def test_unreadable_snapshot_has_no_end(self):
        self.start(1, BackendError("bad page"))
        self.run_turns(0)
        self.assertEqual(["data", "cannot read the database snapshot: bad page"], self.events)
