"""Connections that cannot be evicted leave the process its last file descriptors."""

from twisted.trial.unittest import SynchronousTestCase

from tests.logs import captured_logs
from tests.protocols import client as grpc
from tests.protocols.http1.ports import STREAM, PortCase
from twistedetcd.protocols import open_connections
from twistedetcd.protocols.http1.connections import DESCRIPTOR_CHECK_SECONDS
from twistedetcd.protocols.open_connections import LAST_DESCRIPTORS, takes_a_last_descriptor


class PolicyTests(SynchronousTestCase):
    def test_connections_leave_the_last_descriptors_or_as_many_as_they_hold(self):
        for free, open_count, is_refused in (
            (16, 1000, False),
            (15, 1000, True),
            (0, 1000, True),
            (5, 5, False),
            (4, 5, True),
            (0, 1, True),
            (0, 0, False),
        ):
            self.assertEqual(is_refused, takes_a_last_descriptor(free, open_count), (free, open_count))


class LastDescriptorTests(PortCase):
    """The port is below its own limit, but the process has other files open."""

    LAST = 2

    def setUp(self):
        super().setUp()
        self.port.connections_max = 1000
        self.counts = 0
        self.patch(open_connections, "LAST_DESCRIPTORS", self.LAST)
        self.patch(open_connections, "count_free_descriptors", self.count_after_accept)

    def count_after_accept(self, transport, enough):
        self.counts += 1
        return min(enough, self.count_free() - 1)

    def connect_until_refused(self, request=grpc.START):
        clients = []
        while (client := self.try_to_connect()) is not None:
            clients.append(self.send(client, request))
            self.assertGreaterEqual(self.count_free(), 0)
        return clients

    def assert_refused_until_one_closes(self, request):
        self.descriptors_left = 7
        with captured_logs() as events:
            clients = self.connect_until_refused(request)
            self.assertIsNone(self.try_to_connect())
        self.assertEqual((self.LAST, 1), (self.count_free(), len(list(events))))
        self.assertTrue(all(client.is_open for client in clients))
        clients[0].socket.is_input_closed = True
        self.run_reactor()
        self.assertEqual(1, len(self.connect_until_refused(request)))

    def test_idle_grpc_connections_are_refused_until_one_closes(self):
        self.assert_refused_until_one_closes(grpc.START)

    def test_streams_are_refused_until_one_closes(self):
        self.assert_refused_until_one_closes(STREAM)

    def test_idle_connection_makes_way_instead(self):
        self.descriptors_left = 5
        for _ in range(2):
            self.send(self.connect(), grpc.START)
        idle = self.call(self.connect())
        self.call(self.connect())
        self.assertFalse(idle.is_open)

    def test_port_without_a_limit_refuses_nothing(self):
        self.port.connections_max, self.descriptors_left = None, 3
        for _ in range(3):
            self.send(self.connect(), grpc.START)

    def test_metrics_port_answers_when_the_client_port_refuses_and_leaves_half(self):
        self.descriptors_left = 7
        self.connect_until_refused()
        self.factory = self.build_port(self.site)
        self.uses_tls = False
        self.assertEqual((1, 1), (len(self.connect_until_refused()), self.count_free()))

    def test_ports_that_share_a_limit_count_together(self):
        self.descriptors_left = 7
        self.connect_until_refused()
        self.factory = self.build_port(self.site)
        self.factory.connections_max = 1000
        self.factory.share_connection_limit(self.port)
        self.assertIsNone(self.try_to_connect())

    def test_files_that_are_opened_after_a_count_are_noticed(self):
        for _ in range(2):
            self.send(self.connect(), grpc.START)
        self.descriptors_left = 2 + self.LAST
        self.wait(DESCRIPTOR_CHECK_SECONDS)
        self.assertIsNone(self.try_to_connect())

    def test_burst_shares_a_count_and_takes_half_of_the_surplus(self):
        self.patch(open_connections, "LAST_DESCRIPTORS", LAST_DESCRIPTORS)
        self.send(self.connect(), grpc.START)
        for _ in range(1 + LAST_DESCRIPTORS // 2):
            self.factory.buildProtocol(None)
        self.assertEqual(1, self.counts)
        self.factory.buildProtocol(None)
        self.assertEqual(2, self.counts)


class TLSLastDescriptorTests(LastDescriptorTests):
    uses_tls = True
