"""The syntax for a range of seeds."""

from argparse import ArgumentTypeError

from twisted.trial.unittest import SynchronousTestCase

from twistedetcd.testing import simulate
from twistedetcd.testing.raftsim.__main__ import build_argument_parser
from twistedetcd.testing.seeds import parse_seeds


class SeedTests(SynchronousTestCase):
    def test_simulators_take_a_range_or_a_count(self):
        for parser in simulate.parser(), build_argument_parser():
            for text, seeds in {"1-3": [1, 2, 3], "1..3": [1, 2, 3], "7-7": [7], "2": [0, 1]}.items():
                self.assertEqual(seeds, list(parser.parse_args(["--seeds", text]).seeds))

    def test_text_that_names_no_seed_is_refused(self):
        for text in "", "0", "-1", "5..1", "5-1", "0..-500", "1-", "a":
            self.assertRaises(ArgumentTypeError, parse_seeds, text)
