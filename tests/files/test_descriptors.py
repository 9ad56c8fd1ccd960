"""The count of open file descriptors."""

import errno
from unittest import skipUnless
from unittest.mock import patch

from twisted.trial.unittest import SynchronousTestCase

from tests.descriptors import HAS_PROC
from twistedetcd.files.descriptors import descriptor_soft_limit, open_descriptor_count


class DescriptorTests(SynchronousTestCase):
    def test_count_is_the_limit_if_no_descriptor_is_left_for_counting(self) -> None:
        with patch("os.listdir", side_effect=OSError(errno.EMFILE, "Too many open files")):
            self.assertEqual(descriptor_soft_limit(), open_descriptor_count())

    @skipUnless(HAS_PROC, "needs /proc, from which the process metrics are read")
    def test_opening_a_file_increases_the_descriptor_count(self) -> None:
        before = open_descriptor_count()
        with open(__file__, "rb"):
            self.assertEqual((before or 0) + 1, open_descriptor_count())
        self.assertLess(0, descriptor_soft_limit())
