"""Tables as etcd's tools draw them."""

from __future__ import annotations

from twisted.trial.unittest import SynchronousTestCase

from twistedetcd.cli.printing import align_columns, format_table


class TableTests(SynchronousTestCase):
    """The expected output was produced by the library that etcdctl uses."""

    def test_table_centers_titles_right_aligns_cells_and_wraps_long_text(self) -> None:
        rendered = format_table(
            ("endpoint", "errors", "x_y"),
            [
                ("a", "memberID:13803658152347727308 alarm:NOSPACE ", "1"),
                ("b", "", "22222"),
                ("c", "the quick brown fox jumps over the lazy dog and runs away from here", "4"),
            ],
        )
        expected = """\
+----------+--------------------------------+-------+
| ENDPOINT |             ERRORS             |  X Y  |
+----------+--------------------------------+-------+
|        a |  memberID:13803658152347727308 |     1 |
|          |                 alarm:NOSPACE  |       |
|        b |                                | 22222 |
|        c | the quick brown fox jumps over |     4 |
|          |     the lazy dog and runs away |       |
|          |                      from here |       |
+----------+--------------------------------+-------+"""
        self.assertEqual(expected, rendered)

    def test_tab_separated_columns_are_aligned_separately_in_each_block_of_lines(self) -> None:
        text = "a\tfirst\nlonger than that\tsecond\n\nb\tthird"
        self.assertEqual("a\t\t\tfirst\nlonger than that\tsecond\n\nb\tthird", align_columns(text))
