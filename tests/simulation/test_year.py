"""A self-managing cluster that is left alone keeps accepting writes, in bounded space."""

from twisted.trial.unittest import SynchronousTestCase

from tests.interop.servers import if_long
from twistedetcd.server.space import space_policy
from twistedetcd.server.storage import long_reads
from twistedetcd.server.storage.revision_ages import RevisionAges
from twistedetcd.testing.simulate import describe
from twistedetcd.testing.simulation.year import scenario, workload
from twistedetcd.testing.simulation.year.scenario import YearSimulation


class YearTests(SynchronousTestCase):
    def test_two_months_pass_without_a_refused_write(self):
        result = YearSimulation(2).run(60)
        self.assertTrue(result.passed, describe(result))
        for event in "compact_history", "defragment", "restarts":
            self.assertGreater(result.counts[event], 0, event)

    def test_writes_are_refused_without_quota_auto_compact(self):
        result = YearSimulation(1, extra_flags=["--quota-auto-compact=off"]).run()
        self.assertIn("refused a write for space", str(result.problems))

    @if_long
    def test_writes_are_refused_without_defragmentation(self):
        result = YearSimulation(1, extra_flags=["--auto-defrag-threshold=0"]).run()
        self.assertIn("refused a write for space", str(result.problems))

    def test_deleted_keys_that_stay_in_memory_are_detected(self):
        # Little else is written, or the compactions for space would free the memory too.
        self.patch(workload, "TENANT_KEYS_PER_DAY", 0)
        self.patch(workload, "STATUS_VALUE_BYTES", [10])
        self.patch(workload, "LOCKS_PER_STORM", 100)
        self.assertEqual([], YearSimulation(2).run(30).problems)
        self.patch(space_policy, "INDEX_SHARE", 100)
        self.assertIn("index_history_bytes", str(YearSimulation(2).run(30).problems))

    def test_a_reader_that_is_never_ended_is_detected(self):
        self.patch(long_reads, "reason_to_end", lambda read: "")
        self.patch(scenario, "MEAN_DAYS_BETWEEN_HUNG_READERS", 1)
        self.assertIn("reader_days", str(YearSimulation(1).run(30).problems))

    def test_a_leak_of_memory_is_detected(self):
        def leak(ages):
            ages.__dict__.setdefault("leaked", []).append(bytes(20_000))

        self.patch(RevisionAges, "_sample_and_save", leak)
        self.assertIn("memory_bytes", str(YearSimulation(1).run(10).problems))


def _year_test(seed):
    @if_long
    def test(self):
        result = YearSimulation(seed).run()
        self.assertTrue(result.passed, describe(result))

    return test


# One test per seed, so that they run in parallel.
for _seed in range(1, 21):
    setattr(YearTests, f"test_a_year_passes_without_a_refused_write_with_seed_{_seed:02d}", _year_test(_seed))
