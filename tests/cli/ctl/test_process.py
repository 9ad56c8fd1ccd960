"""A command notices a signal, whichever of its threads the kernel gives the signal to."""

import subprocess
import sys

from twisted.trial.unittest import SynchronousTestCase

from tests.tiers import extended

PROGRAM = """
import signal, threading, time
from twistedetcd.cli.ctl.process import ProcessRuntime

def take_signal():
    time.sleep(0.2)  # The reactor must be waiting by then.
    signal.pthread_kill(threading.get_ident(), signal.SIGTERM)

async def command():
    interrupted = runtime.when_interrupted()
    runtime.reactor.callLater(0, threading.Thread(target=take_signal).start)
    await interrupted

runtime = ProcessRuntime()
runtime.run_until_complete(command())
print("interrupted")
"""


class SignalTests(SynchronousTestCase):
    @extended
    def test_signal_that_another_thread_takes_wakes_the_reactor(self):
        output = subprocess.check_output([sys.executable, "-c", PROGRAM], text=True, timeout=30)
        self.assertEqual("interrupted\n", output)
