"""Tables as etcd's tools draw them."""

from __future__ import annotations

from twisted.trial.unittest import SynchronousTestCase

from twistedetcd.cli.printing import columns, table


class TableTests(SynchronousTestCase):
    """The expected ones were drawn by etcdctl's own library."""

    def test_table(self) -> None:
        """Titles are in the middle, cells at the right; long ones are cut at blanks into even lines."""
        drawn = table(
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
        self.assertEqual(expected, drawn)

    def test_columns(self) -> None:
        """Neighbouring lines have their second part at the same place; a line without one comes between."""
        text = "a\tfirst\nlonger than that\tsecond\n\nb\tthird"
        self.assertEqual("a\t\t\tfirst\nlonger than that\tsecond\n\nb\tthird", columns(text))
