"""The manual and the README have the tables that ``make figures`` writes."""

from pathlib import Path

from twisted.trial.unittest import SynchronousTestCase

from benchmarks.figures import pages, tables

CHECKOUT = Path(__file__).parents[2]


class PageTests(SynchronousTestCase):
    def test_each_generated_block_is_marked_once_and_filled(self):
        texts = [(CHECKOUT / name).read_text() for name in (pages.MANUAL, pages.RESULTS, pages.README)]
        filled = [name for text in texts for name, content in pages.BLOCK.findall(text) if content.strip()]
        self.assertEqual(sorted(tables.BLOCKS), sorted(filled))
