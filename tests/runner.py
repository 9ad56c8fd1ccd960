"""
Run trial on one tier of tests or on all that can run, with a report that is short unless a test fails.

Usage: ``python -m tests.runner [--tier=NAME] [TRIAL_ARGUMENT...]``.
"""

import os
import sys
import time
from collections import Counter
from functools import partial
from textwrap import indent

from twisted.scripts import trial
from twisted.trial._asyncrunner import _iterateTests
from twisted.trial._dist.distreporter import DistReporter
from twisted.trial._dist.disttrial import DistTrialRunner
from twisted.trial.reporter import Reporter
from twisted.trial.runner import ErrorHolder, TestSuite

from tests.tiers import extended, quick, tier_of

TIERS = {tier.name: tier for tier in (quick, extended)}
PROGRESS_INTERVAL_SECONDS = 60
MESSAGE_CHARACTERS_MAX = 4000  # It may hold a whole log, which the final report shows.
SLOWEST_MODULE_COUNT = 10


def module_of(test):
    return test.id().rsplit(".", 2)[0]


class ModuleTimes:
    """Adds up the elapsed time of each module's tests, which may run in parallel."""

    def __init__(self, now):
        self._now = now
        self._started_at_by_test = {}
        self._seconds_by_module = Counter()

    def start(self, test):
        """Start timing a test, unless it has started already."""
        self._started_at_by_test.setdefault(test.id(), self._now())

    def stop(self, test):
        self._seconds_by_module[module_of(test)] += self._now() - self._started_at_by_test.pop(test.id())

    def slowest(self):
        """Return the name and the seconds of the slowest modules, in descending order."""
        return self._seconds_by_module.most_common(SLOWEST_MODULE_COUNT)


class TimingDistReporter(DistReporter):
    """Times a parallel test from its start, which trial reports only once the test has ended."""

    def __init__(self, original, module_times):
        super().__init__(original)
        self._module_times = module_times

    def startTest(self, test):
        self._module_times.start(test)
        super().startTest(test)


class BriefReporter(Reporter):
    """Reports progress periodically, names a failed test at once, and sums up the times and the skips."""

    def __init__(self, *arguments, total, module_times, **keywords):
        super().__init__(*arguments, **keywords)
        self._total = total
        self._module_times = module_times
        self._progress_due = time.monotonic() + PROGRESS_INTERVAL_SECONDS

    def addFailure(self, test, failure):
        super().addFailure(test, failure)
        self._announce("FAIL", *self.failures[-1])

    def addError(self, test, error):
        super().addError(test, error)
        self._announce("ERROR", *self.errors[-1])

    def _announce(self, outcome, test, failure):
        """Include the message, so that a long run can be interrupted without losing it."""
        self._writeln(f"{outcome}: {test.id()}")
        self._writeln(indent(failure.getErrorMessage()[-MESSAGE_CHARACTERS_MAX:], "    "))

    def startTest(self, test):
        super().startTest(test)
        self._module_times.start(test)

    def stopTest(self, test):
        super().stopTest(test)
        self._module_times.stop(test)
        if time.monotonic() >= self._progress_due:
            self._progress_due = time.monotonic() + PROGRESS_INTERVAL_SECONDS
            self._writeln(f"{self.testsRun} of {self._total} tests, at {module_of(test)}")

    def done(self):
        """Print the slowest modules first, so that the tracebacks and the result stay at the end."""
        self._writeln("Slowest modules:")
        for module, seconds in self._module_times.slowest():
            self._writeln(f"{seconds:8.1f} s  {module}")
        super().done()

    def _printResults(self, flavor, results, formatter):
        if results is not self.skips:
            super()._printResults(flavor, results, formatter)
            return
        # .ci/skips.py parses these lines.
        for reason, count in Counter(" ".join(str(reason).split()) for _, reason in results).most_common():
            self._writeln(f"Skipped {count}: {reason}")


class Options(trial.Options):
    optParameters = (("tier", None, None, f"Run only this tier: {' or '.join(TIERS)}."),)


def enable_bytecode_cache():
    """Override PYTHONDONTWRITEBYTECODE, with which each worker and subprocess would compile the source."""
    os.environ.pop("PYTHONDONTWRITEBYTECODE", None)
    sys.dont_write_bytecode = False


def main():
    enable_bytecode_cache()
    options = Options()
    options.parseOptions()
    tiers = [TIERS[options["tier"]]] if options["tier"] else TIERS.values()
    selected, omitted = [], Counter()
    for case in _iterateTests(trial._getSuite(options)):
        # A module that failed to import has no tier, and its error must be shown.
        if isinstance(case, ErrorHolder) or tier_of(case) in tiers:
            selected.append(case)
        else:
            omitted[tier_of(case)] += 1
    if omitted:
        print("Left to other targets:", ", ".join(f"{n} to `{tier.command}`" for tier, n in omitted.items()))
    if not selected:  # With --jobs, trial would hang.
        sys.exit(f"No tests found in {' '.join(options['tests'])}.")
    module_times = ModuleTimes(time.monotonic)
    options["reporter"] = partial(BriefReporter, total=len(selected), module_times=module_times)
    DistTrialRunner._distReporterFactory = lambda _, reporter: TimingDistReporter(reporter, module_times)
    sys.exit(not trial._makeRunner(options).run(TestSuite(selected)).wasSuccessful())


if __name__ == "__main__":
    main()
