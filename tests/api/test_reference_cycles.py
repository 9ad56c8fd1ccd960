"""Finished calls must not wait for the garbage collector, whose pauses would dominate tail latency."""

import gc
import itertools
import weakref

from twisted.internet.task import Clock

from tests.api.calls import APICase
from tests.apply.harness import op_put, op_range
from tests.garbage import stop_collector, take_cycles
from tests.interop.protocols.test_freed_on_close import CALLS as ALL_CALLS
from tests.protocols.client import START, reset
from tests.tiers import extended
from twistedetcd.api.channel import InProcessChannel
from twistedetcd.pb import rpc_pb2 as pb
from twistedetcd.pb.services import METHODS
from twistedetcd.protocols.grpc.calls import message_prefix
from twistedetcd.protocols.grpc.server import Connection
from twistedetcd.protocols.http2.framing import DATA, END_HEADERS, END_STREAM, HEADERS, frame
from twistedetcd.protocols.http2.hpack import encode
from twistedetcd.util.turn_share import SHARE_SECONDS, TurnShare

REQUEST_HEADERS = [(b":method", b"POST"), (b":scheme", b"http"), (b"content-type", b"application/grpc")]
CALLS = [
    (b"KV/Put", pb.PutRequest(key=b"large", value=bytes(5000))),
    (b"KV/Range", pb.RangeRequest(key=b"large")),
    (b"KV/Range", pb.RangeRequest(key=b"a", range_end=b"b")),
    (b"KV/Range", pb.RangeRequest(key=b"a", revision=1000)),
    (b"KV/Txn", pb.TxnRequest(success=[op_range(b"a")])),
    (b"KV/Txn", pb.TxnRequest(success=[op_put(b"a"), op_range(b"a")])),
    (b"KV/DeleteRange", pb.DeleteRangeRequest(key=b"a")),
    (b"Lease/LeaseGrant", pb.LeaseGrantRequest(ID=1, TTL=60)),
    (b"Lease/LeaseKeepAlive", pb.LeaseKeepAliveRequest(ID=1)),
    (b"Lease/LeaseTimeToLive", pb.LeaseTimeToLiveRequest(ID=1)),
]


def postpone_each_read(case):
    """Let every other attempt at a read find the share used up, so that each read waits once."""
    share = case.member.read_share
    must_wait, crowd_seconds = share.must_wait, itertools.cycle([SHARE_SECONDS, 0])

    def must_wait_behind_crowd():
        share.spend(next(crowd_seconds))
        return must_wait()

    case.patch(share, "must_wait", must_wait_behind_crowd)


class ReferenceCycleTests(APICase):
    def test_ended_calls_are_freed_without_the_garbage_collector(self):
        gc.disable()
        self.addCleanup(gc.enable)
        for path, request in CALLS:
            for ending in (frame(DATA, END_STREAM, 1), reset(1)):
                connection, raw = Connection(self.methods, lambda: None), request.SerializeToString()
                block = encode([(b":path", b"/etcdserverpb." + path), *REQUEST_HEADERS])
                connection.receive(START + frame(HEADERS, END_HEADERS, 1, block), 0)
                call = weakref.ref(connection.http2.streams[1])
                connection.receive(frame(DATA, 0, 1, message_prefix(len(raw)) + raw) + ending, 0)
                self.running.end_turn()
                self.assertIsNone(call(), path)


class PostponedReferenceCycleTests(ReferenceCycleTests):
    def setUp(self):
        super().setUp()
        postpone_each_read(self)


@extended
class InProcessCallTests(APICase):
    def setUp(self):
        super().setUp()
        self.channel = InProcessChannel(self.methods, self.running.clock, member=self.member)
        for number in range(30):
            self.put(b"a%d" % number, bytes(20_000))
        for lease in (1, 2):
            self.channel.call("/etcdserverpb.Lease/LeaseGrant", pb.LeaseGrantRequest(ID=lease, TTL=6000))
        self.channel.put(b"held/2", b"", 2)
        self.running.end_turn()
        stop_collector(self)

    def assert_freed(self, seconds, timeout=None, is_paused=False):
        """Start each call, and cancel it if it has not ended after ``seconds``."""
        cycles = {}
        for name, (path, request) in ALL_CALLS.items():
            self.run_call(path, request, seconds, timeout, is_paused)
            self.running.clock.pump([0.1] * 3)
            for cycle in take_cycles():
                cycles.setdefault(cycle, []).append(name)
        if cycles:
            self.fail("\n".join(f"{names}: {cycle}" for cycle, names in cycles.items()))

    def run_call(self, path, request, seconds, timeout, is_paused):
        if METHODS[path].server_streaming:
            stream = self.channel.open(path, lambda response: None)
            if is_paused:
                stream.pause()
            stream.send(request, METHODS[path].client_streaming)
            ended = stream.ended
        else:
            ended = self.channel.call(path, request, timeout)
        ended.addErrback(lambda failure: None)
        self.running.clock.pump([0.5] * round(2 * seconds))
        ended.cancel()

    def test_calls_that_complete_or_fail_are_freed(self):
        self.assert_freed(1)

    def test_calls_that_are_cancelled_at_once_are_freed(self):
        self.assert_freed(0)

    def test_reads_that_have_waited_for_a_turn_are_freed(self):
        postpone_each_read(self)
        self.assert_freed(1)

    def test_reads_that_time_out_while_they_wait_for_a_turn_are_freed(self):
        self.member.read_share = TurnShare(Clock())
        self.member.read_share.spend(SHARE_SECONDS)
        self.assert_freed(1, timeout=0.6)

    def test_streams_that_are_cancelled_while_paused_are_freed(self):
        self.assert_freed(1, is_paused=True)

    def test_calls_that_their_client_times_out_are_freed(self):
        self.running.wal.holding = True
        self.assert_freed(1, timeout=0.1)

    def test_calls_that_the_member_times_out_are_freed(self):
        self.running.wal.holding = True
        self.assert_freed(8)
