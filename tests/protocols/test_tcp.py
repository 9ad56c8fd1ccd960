"""Socket options are not needed on a connection that was reset."""

import errno
from itertools import product
from unittest.mock import Mock

from twisted.internet.interfaces import ITCPTransport
from twisted.trial.unittest import SynchronousTestCase
from zope.interface import implementer

from twistedetcd.protocols.tcp import disable_nagle, enable_tcp_keepalive


@implementer(ITCPTransport)
class FailingTransport:
    """A connection on which ``accepted_count`` options can be set, and every further one fails."""

    def __init__(self, error_number, accepted_count=0):
        self.setsockopt = Mock(side_effect=[None] * accepted_count + [OSError(error_number, "refused")])
        self.setTcpNoDelay = self.setTcpKeepAlive = self.setsockopt

    def getHandle(self):
        return self


class SocketOptionTests(SynchronousTestCase):
    def test_reset_before_or_between_the_options_is_no_error(self):
        moments = (disable_nagle, 0), (enable_tcp_keepalive, 0), (enable_tcp_keepalive, 1)
        for (set_options, accepted_count), error_number in product(moments, (errno.EINVAL, errno.ECONNRESET)):
            transport = FailingTransport(error_number, accepted_count)
            set_options(transport)
            self.assertEqual(accepted_count + 1, transport.setsockopt.call_count)

    def test_other_failures_are_raised(self):
        for set_options in disable_nagle, enable_tcp_keepalive:
            self.assertRaises(OSError, set_options, FailingTransport(errno.EBADF))
