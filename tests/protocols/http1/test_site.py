"""An HTTP listener without connections costs nothing, and a draining connection finishes its request."""

from twisted.internet.task import Clock
from twisted.internet.testing import StringTransport
from twisted.trial.unittest import SynchronousTestCase
from twisted.web.resource import Resource
from twisted.web.server import NOT_DONE_YET

from twistedetcd.protocols.http1.header_cache import CachedHeadersRequest
from twistedetcd.protocols.http1.site import BodyLimitingSite

REQUEST = b"POST / HTTP/1.1\r\nHost: x\r\nContent-Length: 2\r\n\r\n{}"


class IdleSiteTests(SynchronousTestCase):
    def test_listening_site_has_no_timer(self):
        clock = Clock()
        site = BodyLimitingSite(Resource(), clock)
        site.doStart()
        self.addCleanup(site.doStop)
        self.assertEqual([], clock.getDelayedCalls())


class SlowResource(Resource):
    isLeaf = True

    def __init__(self):
        super().__init__()
        self.requests = []

    def render(self, request):
        request.cache_headers(lambda cached, body: self.requests.append(cached))
        self.requests.append(request)
        return NOT_DONE_YET


class DrainTests(SynchronousTestCase):
    def setUp(self):
        self.clock, self.resource, self.transport = Clock(), SlowResource(), StringTransport(lenient=True)
        self.channel = BodyLimitingSite(self.resource, self.clock).buildProtocol(None)
        self.channel.makeConnection(self.transport)

    def complete_a_request(self):
        self.channel.dataReceived(REQUEST)
        self.resource.requests.pop().finish()
        self.transport.clear()

    def assert_closes_after_one_response(self):
        self.assertFalse(self.transport.disconnecting)
        self.resource.requests.pop().finish()
        self.clock.advance(0)
        self.assertIn(b"200 OK", self.transport.value())
        self.assertIn(b"Connection: close", self.transport.value())
        self.assertTrue(self.transport.disconnecting)
        self.assertEqual([], self.resource.requests)

    def test_idle_connection_closes_at_once(self):
        self.complete_a_request()
        self.channel.drain()
        self.assertTrue(self.transport.disconnecting)

    def test_request_finishes_however_much_of_it_has_followed_its_first_line(self):
        for arrived in range(REQUEST.index(b"Host"), len(REQUEST) + 1):
            self.setUp()
            self.channel.dataReceived(REQUEST[:arrived])
            self.channel.drain()
            self.channel.dataReceived(REQUEST[arrived:])
            self.assert_closes_after_one_response()

    def test_pipelined_request_is_not_started(self):
        self.channel.dataReceived(REQUEST * 2)
        self.channel.drain()
        self.assert_closes_after_one_response()

    def test_request_with_cached_headers_finishes(self):
        self.complete_a_request()
        self.channel.dataReceived(REQUEST * 2)
        self.assertIsInstance(self.resource.requests[0], CachedHeadersRequest)
        self.channel.drain()
        self.assert_closes_after_one_response()
