"""
Run trial on some tiers of tests or on all that can run, with a report that is short unless a test fails.

Usage: ``python -m tests.runner [--tier=NAME...] [TRIAL_ARGUMENT...]``.
"""

import os
import shlex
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

from tests.tiers import extended, quick, sample, tier_of

TIERS = {tier.name: tier for tier in (quick, sample, extended)}
PROGRESS_INTERVAL_SECONDS = 60
MESSAGE_CHARACTERS_MAX = 4000  # It may hold a whole log, which the final report shows.
SLOWEST_COUNT = 10


def module_of(test):
    return test.id().rsplit(".", 2)[0]


class Timings:
    """Records the elapsed time of each test and each module.  The tests may run in parallel."""

    def __init__(self, now):
        self._now = now
        self._started_at_by_test = {}
        self._seconds_by_module = Counter()
        self._seconds_by_test = Counter()

    def start(self, test):
        """Start timing a test, unless it has started already."""
        self._started_at_by_test.setdefault(test.id(), self._now())

    def stop(self, test):
        seconds = self._now() - self._started_at_by_test.pop(test.id())
        self._seconds_by_module[module_of(test)] += seconds
        self._seconds_by_test[test.id()] += seconds

    def slowest_tests(self):
        """Return the name and the seconds of the slowest tests, in descending order."""
        return self._seconds_by_test.most_common(SLOWEST_COUNT)

    def slowest_modules(self):
        """Return the name and the seconds of the slowest modules, in descending order."""
        return self._seconds_by_module.most_common(SLOWEST_COUNT)


class TimingDistReporter(DistReporter):
    """Times a parallel test from its start, which trial reports only once the test has ended."""

    def __init__(self, original, timings):
        super().__init__(original)
        self._timings = timings

    def startTest(self, test):
        self._timings.start(test)
        super().startTest(test)


class BriefReporter(Reporter):
    """Reports progress periodically, names a failed test at once, and sums up the times and the skips."""

    def __init__(self, *arguments, total, timings, **keywords):
        super().__init__(*arguments, **keywords)
        self._total = total
        self._timings = timings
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
        self._timings.start(test)

    def stopTest(self, test):
        super().stopTest(test)
        self._timings.stop(test)
        if time.monotonic() >= self._progress_due:
            self._progress_due = time.monotonic() + PROGRESS_INTERVAL_SECONDS
            self._writeln(f"{self.testsRun} of {self._total} tests, at {module_of(test)}")

    def done(self):
        """Print the times first, so that the tracebacks and the result stay at the end."""
        self._writeln("Slowest tests:")
        for test, seconds in self._timings.slowest_tests():
            self._writeln(f"{seconds:8.1f} s  {test}")
        self._writeln("Slowest modules:")
        for module, seconds in self._timings.slowest_modules():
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
    def __init__(self):
        super().__init__()
        self.tiers = []

    def opt_tier(self, name):
        """Run only this tier: quick, sample or extended.  May be repeated."""
        self.tiers.append(TIERS[name])


def enable_bytecode_cache():
    """Override PYTHONDONTWRITEBYTECODE, with which each worker and subprocess would compile the source."""
    os.environ.pop("PYTHONDONTWRITEBYTECODE", None)
    sys.dont_write_bytecode = False


def describe_empty_selection(names, tiers, other_commands):
    """Say that ``names`` have no tests of ``tiers``, and which commands run the tests that they have."""
    where = " ".join(names)
    if not other_commands:
        return f"No tests found in {where}."
    tier_names = " or ".join(tier.name for tier in tiers)
    commands = " and ".join(f"`{command} T={shlex.quote(where)}`" for command in other_commands)
    return f"No {tier_names} tests in {where}; run {commands}."


def main():
    enable_bytecode_cache()
    options = Options()
    options.parseOptions()
    tiers = options.tiers or TIERS.values()
    selected, omitted = [], Counter()
    for case in _iterateTests(trial._getSuite(options)):
        # A module that failed to import has no tier, and its error must be shown.
        if isinstance(case, ErrorHolder) or tier_of(case) in tiers:
            selected.append(case)
        else:
            omitted[tier_of(case).command] += 1
    if omitted:
        print("Left to other targets:", ", ".join(f"{n} to `{command}`" for command, n in omitted.items()))
    if not selected:  # With --jobs, trial would hang.
        sys.exit(describe_empty_selection(options["tests"], tiers, list(omitted)))
    timings = Timings(time.monotonic)
    options["reporter"] = partial(BriefReporter, total=len(selected), timings=timings)
    DistTrialRunner._distReporterFactory = lambda _, reporter: TimingDistReporter(reporter, timings)
    sys.exit(not trial._makeRunner(options).run(TestSuite(selected)).wasSuccessful())


if __name__ == "__main__":
    main()
