"""Which seeds count as absent.  `tests.simulation.auto.test_seed_warnings` has the timing."""

from twisted.trial.unittest import SynchronousTestCase

from twistedetcd.cluster.member import Member
from twistedetcd.server.auto.absent_seeds import find_absent_seeds

ELSEWHERE = ("http://elsewhere:2380",)


class AbsenceTests(SynchronousTestCase):
    def test_seed_is_absent_unless_a_member_has_one_of_its_urls_in_some_spelling(self) -> None:
        for seed_urls, member_urls, is_absent in (
            (("http://a:2380",), ("http://a:2380",), False),
            (("http://a.test:2380",), ("http://A.Test.:2380",), False),
            (("http://[::1]:2380",), ("http://[0:0:0:0:0:0:0:1]:2380",), False),
            (("unix://a:2380",), ("unix://a:2380",), False),
            (("http://a:2380", "http://b:2380"), ("http://b:2380", "http://c:2380"), False),
            (("http://a:2380",), ("http://a:2381",), True),
            (("http://a:2380",), ("https://a:2380",), True),
            (("http://localhost:2380",), ("http://127.0.0.1:2380",), True),
        ):
            absent = find_absent_seeds({"a": seed_urls}, [Member(1, member_urls)], ELSEWHERE)
            self.assertEqual(["a"] if is_absent else [], absent, (seed_urls, member_urls))

    def test_learner_counts_before_it_has_started(self) -> None:
        urls = ("http://a:2380",)
        self.assertEqual([], find_absent_seeds({"a": urls}, [Member(1, urls, is_learner=True)], ELSEWHERE))

    def test_name_does_not_count(self) -> None:
        moved = Member(1, ELSEWHERE, name="a")
        self.assertEqual(["a"], find_absent_seeds({"a": ("http://a:2380",)}, [moved], ELSEWHERE))

    def test_single_member_that_lists_its_detected_address_is_still_the_default_seed(self) -> None:
        default = ("http://localhost:2380",)
        self.assertEqual([], find_absent_seeds({"default": default}, [Member(1, ELSEWHERE)], default))
