"""
The process in which the member under test runs.

It reads one `Case` per line of its input, and prints the `Outcome`.  It exits after a case with problems,
because whatever that case has left open would disturb the next.
"""

import faulthandler
import gc
import json
import os
import sys
from dataclasses import asdict
from functools import partial

from twisted.internet.defer import Deferred
from twisted.logger import globalLogBeginner, textFileLogObserver
from twisted.python.failure import Failure

from tests.interop.lifecycle_steps.case_run import CaseRun
from tests.interop.lifecycle_steps.cases import Case, Setup
from tests.interop.lifecycle_steps.points import SteppingReactor
from twistedetcd.interfaces import LogOptions
from twistedetcd.member_data import volume
from twistedetcd.runtime.joining.auto import enrollment
from twistedetcd.runtime.lifecycle import wal_options

WAITS_PER_CASE_MAX = 5


async def run_cases(reactor: SteppingReactor, setup: Setup) -> None:
    for line in sys.stdin:  # This blocks the reactor, which has nothing to do between cases.
        gc.freeze()  # Each case ends with a collection, which then skips the modules.
        # No timer can end a case that blocks the reactor.
        faulthandler.dump_traceback_later(WAITS_PER_CASE_MAX * setup.wait_seconds_max, exit=True)
        outcome = await CaseRun(reactor, setup, Case(**json.loads(line))).run()
        faulthandler.cancel_dump_traceback_later()
        print(json.dumps(asdict(outcome)), flush=True)
        if outcome.problems:
            return


def exit_at_once(failure: Failure | None) -> None:
    """Exit without waiting for the threads of a member that did not stop."""
    if failure is not None:
        failure.printTraceback(sys.stderr)
    os._exit(0 if failure is None else 1)


def main() -> None:
    setup = Setup(**json.loads(sys.argv[1]))
    faulthandler.enable()
    observers = [textFileLogObserver(sys.stderr)] if setup.is_verbose else []
    globalLogBeginner.beginLoggingTo(observers, discardBuffer=True, redirectStandardIO=False)
    # Each start would otherwise write 16 MB, and a reopening or a new seed would wait for seconds.
    wal_options.LogOptions = partial(LogOptions, segment_bytes=256 * 1024)
    volume.SETTLE_SECONDS = 0.02
    enrollment.DIAL_WAIT_SECONDS = 0.02
    reactor = SteppingReactor()
    reactor.callWhenRunning(lambda: Deferred.fromCoroutine(run_cases(reactor, setup)).addBoth(exit_at_once))
    reactor.run(installSignalHandlers=False)


if __name__ == "__main__":
    main()
