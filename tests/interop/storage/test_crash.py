"""A member that is killed repeatedly under load neither loses nor repeats a write."""

from random import Random
from signal import SIGKILL, SIGTERM
from threading import Condition, Thread

import grpc  # type: ignore[import-untyped]
from twisted.trial.unittest import SkipTest, SynchronousTestCase

from tests.interop.servers import Server, our_server
from tests.tiers import LONG
from twistedetcd.backends import berkeleydb
from twistedetcd.pb.rpc_pb2 import HashKVRequest, PutRequest, RangeRequest

KILLS = 25 if LONG else 3
WRITERS = 4
ACKNOWLEDGED_MAX = 400  # puts between two kills
RUN_SECONDS_MAX = 20.0
SEED = 14
PUT = "/etcdserverpb.KV/Put"
RANGE = "/etcdserverpb.KV/Range"
HASH_KV = "/etcdserverpb.Maintenance/HashKV"


class Load:
    """
    Clients that put new keys until the member is killed.

    Attributes:
        acknowledged: The revision of each acknowledged key, across all restarts.
    """

    def __init__(self, server: Server) -> None:
        self.acknowledged: dict[bytes, int] = {}
        self._server = server
        self._progress = Condition()

    def run_until_killed(self, run_number: int, puts: int) -> None:
        """Kill the member once this many puts are acknowledged, with others in flight."""
        self._server.connect()
        writers = [
            Thread(target=self._write, args=(b"%d-%d" % (run_number, writer),)) for writer in range(WRITERS)
        ]
        with self._progress:
            goal = len(self.acknowledged) + puts
            for writer in writers:
                writer.start()
            in_time = self._progress.wait_for(lambda: len(self.acknowledged) >= goal, RUN_SECONDS_MAX)
        assert self._server.process is not None
        self._server.process.send_signal(SIGKILL)
        for writer in writers:
            writer.join()
        self._server.stop(SIGKILL)
        assert in_time, f"{len(self.acknowledged)} puts acknowledged, {goal} expected"

    def _write(self, name: bytes) -> None:
        count = 0
        while True:
            key = b"%b-%d" % (name, count)
            try:
                response = self._server.call(PUT, PutRequest(key=key, value=key * (count % 50)))
            except grpc.RpcError:
                return
            with self._progress:
                self.acknowledged[key] = response.header.revision
                self._progress.notify()
            count += 1


class CrashTests(SynchronousTestCase):
    flags: tuple[str, ...] = ()
    kills = KILLS

    def setUp(self) -> None:
        self.server = our_server(self.mktemp())
        self.addCleanup(self.server.clean_up)

    def state(self) -> tuple[dict[bytes, int], int, int]:
        """The revision of every key, the current revision, and the hash of all records."""
        everything = self.server.call(RANGE, RangeRequest(key=b"\0", range_end=b"\0"))
        hashed = self.server.call(HASH_KV, HashKVRequest())
        return {kv.key: kv.mod_revision for kv in everything.kvs}, everything.header.revision, hashed.hash

    def test_acknowledged_puts_survive_repeated_kills_exactly_once(self) -> None:
        """Each revision is stored once, so no put was replayed twice or partly applied."""
        random = Random(SEED)
        load = Load(self.server)
        for run_number in range(self.kills):
            self.server.start("--snapshot-count=100", *self.flags)
            load.run_until_killed(run_number, random.randrange(1, ACKNOWLEDGED_MAX))
        self.server.start(*self.flags)
        revisions, current, hashed = self.state()
        lost = {
            key: revision for key, revision in load.acknowledged.items() if revisions.get(key) != revision
        }
        self.assertEqual({}, lost)
        self.assertEqual(list(range(2, current + 1)), sorted(revisions.values()))
        for number in (SIGTERM, SIGKILL):
            self.server.stop(number)
            self.server.start(*self.flags)
            self.assertEqual((revisions, current, hashed), self.state(), number)


class BerkeleyDBCrashTests(CrashTests):
    flags = ("--backend=berkeleydb",)
    kills = KILLS if LONG else 1

    def setUp(self) -> None:
        if berkeleydb.db is None:
            raise SkipTest("needs berkeleydb")
        super().setUp()
