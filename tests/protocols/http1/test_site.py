"""An HTTP listener without connections costs nothing."""

from twisted.internet.task import Clock
from twisted.trial.unittest import SynchronousTestCase
from twisted.web.resource import Resource

from twistedetcd.protocols.http1.site import BodyLimitingSite


class IdleSiteTests(SynchronousTestCase):
    def test_listening_site_has_no_timer(self):
        clock = Clock()
        site = BodyLimitingSite(Resource(), clock)
        site.doStart()
        self.addCleanup(site.doStop)
        self.assertEqual([], clock.getDelayedCalls())
