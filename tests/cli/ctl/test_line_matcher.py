"""The comparison of long text values."""

from difflib import SequenceMatcher
from random import Random
from types import SimpleNamespace

from twisted.trial.unittest import SynchronousTestCase

from tests.tiers import extended
from twistedetcd.cli.ctl.inspection_common import key_difference_lines
from twistedetcd.cli.ctl.line_matcher import STEPS_PER_LINE, BoundedLineMatcher
from twistedetcd.client.inspection import Difference
from twistedetcd.pb.kv_pb2 import KeyValue


class CountedLine(str):
    """A line that counts how often it is looked up."""

    lookups = 0

    def __hash__(self):
        CountedLine.lookups += 1
        return super().__hash__()


def inventory(hosts, release):
    return [line for number in range(hosts) for line in (f"host{number}:", f"  release: {release}")]


def spaced_settings(value):
    """Return a text that is too short for difflib to ignore its frequent empty lines."""
    return [line for number in range(99) for line in (f"setting{number} = {value}", "")]


def printed(old, new):
    invocation = SimpleNamespace(display=SimpleNamespace(is_hex_output=False))
    before, after = (KeyValue(value="\n".join(lines).encode()) for lines in (old, new))
    return list(key_difference_lines(invocation, [Difference(b"key", before, after)]))


@extended
class LineMatcherTests(SynchronousTestCase):
    def test_work_is_linear_and_the_result_is_correct_for_every_shape_of_change(self):
        numbers, random = [str(number) for number in range(3000)], Random(0)
        shapes = {
            "every other line": (inventory(1500, 1), inventory(1500, 2)),
            "reversed": (numbers, numbers[::-1]),
            "swapped pairs": (numbers, [numbers[index ^ 1] for index in range(len(numbers))]),
            "shuffled": (numbers, random.sample(numbers, len(numbers))),
            "repeated lines": (random.choices(numbers[:150], k=3000), random.choices(numbers[:150], k=3000)),
        }
        for shape, (old, new) in shapes.items():
            CountedLine.lookups = 0
            opcodes = BoundedLineMatcher([*map(CountedLine, old)], new).get_opcodes()
            self.assertLess(CountedLine.lookups, (STEPS_PER_LINE + 2) * (len(old) + len(new)), shape)
            rebuilt = []
            for tag, old_start, old_end, new_start, new_end in opcodes:
                rebuilt += old[old_start:old_end] if tag == "equal" else new[new_start:new_end]
            self.assertEqual(new, rebuilt, shape)

    def test_ordinary_change_is_compared_in_full(self):
        long = inventory(5000, 1)
        for old, new in (
            (inventory(500, 1), inventory(500, 2)),
            (spaced_settings(1), spaced_settings(2)),
            (long, ["a", *long[:4000], *long[4001:], "z"]),
        ):
            matcher = BoundedLineMatcher(old, new)
            self.assertEqual(SequenceMatcher(None, old, new).get_opcodes(), matcher.get_opcodes())
            self.assertFalse(matcher.is_shortened)

    def test_one_change_is_found_among_lines_that_are_too_repetitive_to_search(self):
        old = [str(number % 101) for number in range(60_000)]
        lines = printed(old, [*old[:10_100], "new", *old[10_101:]])
        self.assertEqual(
            ["  @@ line 10099", "    99", "    100", "  - 0", "  + new", "    1", "    2"], lines[1:]
        )

    def test_output_says_when_the_comparison_was_shortened(self):
        self.assertIn("the comparison was shortened", printed(inventory(2000, 1), inventory(2000, 2))[-1])
