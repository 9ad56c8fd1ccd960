"""An embedded member in a process whose wall clock jumps."""

import sys
from pathlib import Path

from twisted.trial.unittest import SynchronousTestCase

from tests.interop.servers import our_server, wait_until
from tests.tiers import LONG
from twistedetcd.pb.rpc_pb2 import LeaseGrantRequest, PutRequest, RangeRequest

APPLICATION = """
import sys, time

step, real = sys.argv[1], time.time
time.time = lambda: real() + float(open(step).read() or 0)

from twisted.internet import reactor
from twisted.logger import globalLogPublisher, textFileLogObserver
from twistedetcd.config import parse
from twistedetcd.service import EtcdService

globalLogPublisher.addObserver(textFileLogObserver(sys.stdout))
etcd = EtcdService(parse(sys.argv[2:], {}, open))
reactor.callWhenRunning(etcd.startService)
reactor.addSystemEventTrigger("before", "shutdown", etcd.stopService)
reactor.run()
"""
HOUR = 3600
KEY = b"leased"


class WallClockTests(SynchronousTestCase):
    """The application's reactor uses the wall clock, and is not modified."""

    def test_leases_expire_and_the_member_stops_despite_wall_clock_jumps(self) -> None:
        home = Path(self.mktemp()).absolute()
        home.mkdir(parents=True)
        step, program = home / "step", home / "application.py"
        step.write_text("0")
        program.write_text(APPLICATION)
        server = our_server(self.mktemp(), [sys.executable, "-u", str(program), str(step)])
        self.addCleanup(server.clean_up)
        server.start()
        for seconds in (-HOUR, -3 * HOUR, HOUR) if LONG else (-HOUR,):
            lease = server.call("/etcdserverpb.Lease/LeaseGrant", LeaseGrantRequest(TTL=1)).ID
            server.call("/etcdserverpb.KV/Put", PutRequest(key=KEY, lease=lease))
            step.write_text(str(seconds))
            wait_until(
                lambda: not server.call("/etcdserverpb.KV/Range", RangeRequest(key=KEY)).kvs,
                f"a lease to end after the clock was set to {seconds} s",
                server.log,
            )
        server.stop()
        self.assertNotIn("Traceback", server.log.read_text())
