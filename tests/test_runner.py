"""Tests are selected by tier, timed by module, and leave scratch data only if they fail."""

import os
import sys
import warnings
from io import StringIO
from pathlib import Path
from types import ModuleType

from twisted.internet.task import Clock
from twisted.trial.reporter import TestResult
from twisted.trial.unittest import SynchronousTestCase

from tests import tiers
from tests.runner import SLOWEST_COUNT, BriefReporter, TimingDistReporter, Timings, describe_empty_selection
from tests.tiers import extended, if_long, long, quick, tier_of


class TierTests(SynchronousTestCase):
    def test_nearest_tier_counts_and_the_default_is_quick(self):
        package, module = ModuleType("package"), ModuleType("package.module")
        for one in (package, module):
            sys.modules[one.__name__] = one
            self.addCleanup(sys.modules.pop, one.__name__)
        case_type = type(
            "Case", (SynchronousTestCase,), {"__module__": module.__name__, "test": lambda _: None}
        )
        self.assertIs(quick, tier_of(case_type("test")))
        for owner, tier in zip(
            (package, module, case_type, case_type.test), [extended, quick] * 2, strict=True
        ):
            tier(owner)
            self.assertIs(tier, tier_of(case_type("test")))

    def test_selection_with_only_tests_of_another_tier_names_their_command(self):
        self.assertEqual(
            "No quick tests in tests.a; run `make test-extended T=tests.a`.",
            describe_empty_selection(["tests.a"], [quick], [extended.command]),
        )

    def test_long_test_joins_its_other_tier_only_with_interop_long(self):
        for is_long, expected in ((False, long), (True, extended)):
            self.patch(tiers, "LONG", is_long)
            case_type = type("Case", (SynchronousTestCase,), {"test": if_long(extended(lambda _: None))})
            self.assertIs(expected, tier_of(case_type("test")))


class SlowestModulesTests(SynchronousTestCase):
    def setUp(self):
        self.clock = Clock()
        self.output = StringIO()
        self.timings = Timings(self.clock.seconds)
        self.reporter = BriefReporter(self.output, total=0, timings=self.timings)

    def make_test(self, module):
        return type("Case", (SynchronousTestCase,), {"__module__": module, "test": lambda _: None})("test")

    def report(self):
        """Return the seconds and the name of each module that the report lists."""
        self.reporter.done()
        _, modules = self.output.getvalue().split("Slowest modules:")
        rows = [line.partition(" s  ") for line in modules.splitlines()]
        return [(float(seconds), module) for seconds, separator, module in rows if separator]

    def test_report_lists_the_modules_whose_tests_took_longest_in_total(self):
        modules = [f"tests.module_{number}" for number in range(SLOWEST_COUNT + 1)]
        for module, seconds in [*((module, 2) for module in modules), (modules[-1], 1)]:
            test = self.make_test(module)
            self.reporter.startTest(test)
            self.clock.advance(seconds)
            self.reporter.stopTest(test)
        others = [(2, module) for module in modules[: SLOWEST_COUNT - 1]]
        self.assertEqual([(3, modules[-1]), *others], self.report())

    def test_report_lists_the_slowest_tests_first(self):
        for module, seconds in (("fast", 1), ("slow", 2)):
            test = self.make_test(module)
            self.reporter.startTest(test)
            self.clock.advance(seconds)
            self.reporter.stopTest(test)
        self.reporter.done()
        lines = [line.strip() for line in self.output.getvalue().splitlines()]
        self.assertEqual(["Slowest tests:", "2.0 s  slow.Case.test", "1.0 s  fast.Case.test"], lines[:3])

    def test_parallel_test_is_timed_from_when_a_worker_receives_it(self):
        parallel = TimingDistReporter(self.reporter, self.timings)
        slow = self.make_test("slow")
        fast = self.make_test("fast")
        parallel.startTest(slow)
        self.clock.advance(1)
        parallel.startTest(fast)
        self.clock.advance(2)
        parallel.stopTest(fast)
        self.clock.advance(4)
        parallel.stopTest(slow)
        self.assertEqual([(7, "slow"), (2, "fast")], self.report())


class ScratchTests(SynchronousTestCase):
    def run_test(self, *cleanup):
        """Run a test that writes a file into a write-protected directory, and return the file."""
        files = []

        class Case(SynchronousTestCase):
            def test(self):
                files.append(Path(self.mktemp(), "file").absolute())
                files[0].parent.mkdir()
                files[0].touch()
                os.chmod(files[0].parent, 0o500)
                self.addCleanup(*cleanup)

        Case("test").run(TestResult())
        return files[0]

    def test_passing_test_leaves_nothing(self):
        self.assertFalse(self.run_test(int, "1").parents[1].exists())

    def test_failing_test_keeps_its_files_even_if_only_a_cleanup_fails(self):
        self.assertTrue(self.run_test(int, "not a number").exists())


class WarningTests(SynchronousTestCase):
    def test_test_sees_a_warning_that_python_has_already_shown_once(self):
        def warn():
            warnings.warn("repeated", stacklevel=1)

        seen = []

        class Case(SynchronousTestCase):
            def test(self):
                warn()
                seen.extend(warning["message"] for warning in self.flushWarnings())

        with warnings.catch_warnings(record=True) as shown:
            warnings.simplefilter("default")
            warn()
            warn()
            self.assertEqual(1, len(shown))
            Case("test").run(TestResult())
        self.assertEqual(["repeated"], seen)
