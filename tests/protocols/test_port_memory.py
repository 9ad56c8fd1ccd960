"""Large reads wait for a port's memory, in order, and nothing else waits for them."""

from twisted.trial.unittest import SynchronousTestCase

from tests.protocols import client as grpc
from tests.protocols.http1.ports import CALL, HUGE_BYTES, LAST_CALL, STALL_SECONDS, PortCase
from twistedetcd.protocols.grpc import response_buffers
from twistedetcd.protocols.grpc.calls import Method
from twistedetcd.protocols.grpc.counting import CallCounters
from twistedetcd.protocols.grpc.response_buffers import PortResponseBuffers
from twistedetcd.protocols.port_memory import ENCODING_FACTOR, PortMemory, Reservation
from twistedetcd.protocols.timeouts import CHECK_INTERVAL_SECONDS


class Connection:
    was_reset = False

    def abortConnection(self):
        self.was_reset = True


class ReservationTests(SynchronousTestCase):
    """The port has space for one huge response."""

    def setUp(self):
        self.patch(response_buffers, "UNREAD_RESPONSE_BYTES_MAX", ENCODING_FACTOR * HUGE_BYTES)
        self.buffers = PortResponseBuffers()
        self.memory = PortMemory(self.buffers, lambda: None, CallCounters())
        self.reservations = self.memory.reservations
        self.repeated = []
        self.check()
        self.first = self.read()

    def check(self):
        self.memory.check(0, [])

    def read(self):
        connection = Connection()
        connection.is_reserved = self.reservations.reserve(
            connection, HUGE_BYTES, lambda: self.repeated.append(connection)
        )
        return connection

    def test_response_counts_before_the_next_check(self):
        self.assertEqual((True, False), (self.first.is_reserved, self.read().is_reserved))

    def test_reads_are_repeated_in_order_and_a_new_one_does_not_overtake_them(self):
        second = self.read()
        self.reservations.discard(self.first)
        self.buffers.admit("a gRPC connection", ENCODING_FACTOR * HUGE_BYTES)
        self.reservations.on_check()
        self.buffers.budget.release("a gRPC connection")
        third = self.read()
        self.assertFalse(third.is_reserved)
        self.check()
        self.assertEqual([second], self.repeated)
        self.reservations.discard(second)
        self.check()
        self.assertEqual([second, third], self.repeated)

    def test_repeated_read_does_not_wait_again_even_if_it_has_grown(self):
        second, _ = self.read(), self.read()
        self.reservations.discard(self.first)
        self.check()
        self.assertTrue(self.reservations.reserve(second, 2 * HUGE_BYTES, self.fail))

    def test_ordinary_read_and_a_write_never_wait(self):
        self.read()
        self.assertTrue(self.reservations.reserve(Connection(), HUGE_BYTES - 1, self.fail))
        self.assertTrue(self.reservations.reserve(Connection(), HUGE_BYTES, None))

    def test_ordinary_reads_take_no_space_from_one_that_waits(self):
        second = self.read()
        for _ in range(10):
            self.reservations.reserve(Connection(), HUGE_BYTES - 1, self.fail)
        self.reservations.discard(self.first)
        self.check()
        self.assertEqual([second], self.repeated)

    def test_grpc_read_does_not_wait_for_responses_that_are_being_encoded_or_wait(self):
        self.read()
        self.assertTrue(self.buffers.has_space(HUGE_BYTES))
        self.check()
        self.assertTrue(self.buffers.has_space(HUGE_BYTES))

    def test_encoded_response_counts_until_a_check_has_found_it_in_its_transport(self):
        self.reservations.discard(self.first)
        self.assertFalse(self.read().is_reserved)

    def test_handler_that_fails_when_it_is_repeated_costs_only_its_own_connection(self):
        broken = Connection()
        self.reservations.reserve(broken, HUGE_BYTES, lambda: 1 / 0)
        other = self.read()
        self.reservations.discard(self.first)
        self.check()
        self.assertEqual((True, 1), (broken.was_reset, len(self.flushLoggedErrors(ZeroDivisionError))))
        self.reservations.discard(broken)
        self.check()
        self.assertEqual([other], self.repeated)


class PortTests(PortCase):
    def start_waiting_read(self):
        self.stalled, self.repeated = self.fill_memory(), []
        client = self.send(self.connect(), CALL)
        reservation = self.application.requests[0].reserve(HUGE_BYTES, lambda: self.repeated.append(client))
        self.assertIs(Reservation.POSTPONED, reservation)
        return client

    def test_read_is_not_repeated_after_its_client_has_left(self):
        self.start_waiting_read().socket.is_input_closed = True
        self.run_reactor()
        self.wait(10)
        self.assertEqual(([], 0), (self.repeated, len(self.port.reservations)))

    def test_stalled_clients_make_way_for_all_waiting_reads_at_once(self):
        self.start_waiting_read()
        self.wait(STALL_SECONDS + 1)
        self.assertEqual([True, True], [client.socket.was_reset for client in self.stalled])

    def test_reservations_alone_never_end_a_stalled_client(self):
        self.patch(response_buffers, "UNREAD_RESPONSE_BYTES_MAX", HUGE_BYTES)
        self.port.connections_max = None
        stalled = self.start_download()
        for _ in range(3):
            self.send(self.connect(), CALL)
            self.application.requests.pop().reserve(HUGE_BYTES, None)
        self.wait(2 * STALL_SECONDS)
        self.finish_download(stalled)

    def test_closed_port_frees_the_space_of_reads_that_begin_later_and_then_has_no_timer(self):
        self.patch(response_buffers, "UNREAD_RESPONSE_BYTES_MAX", HUGE_BYTES)
        clients, repeated = [self.send(self.connect(), LAST_CALL) for _ in range(2)], []
        self.wait(1)
        self.port.doStop()
        self.addCleanup(self.port.doStart)
        for _ in clients:
            self.application.requests[-1].reserve(HUGE_BYTES, lambda: repeated.append(True))
            self.wait(1)
            self.respond()
        self.run_reactor()
        self.assertEqual(([True], []), (repeated, self.reactor.getDelayedCalls()))

    def start_grpc_read(self):
        """Return a list with an item for each execution of a read whose client reads nothing."""
        executions = []

        def read(call, request):
            executions.append(call)
            call.again = lambda: read(call, request)
            call.reply(bytes(HUGE_BYTES))

        self.port.methods = {b"/test.Echo/Unary": Method(unary=read)}
        request = grpc.headers(1, grpc.request()) + grpc.data(1, grpc.message(b""))
        self.send(self.connect(), grpc.START + request)
        return executions

    def test_queue_of_slow_downloads_does_not_starve_a_waiting_grpc_read(self):
        self.start_waiting_read()
        self.send(self.connect(), CALL)
        self.application.requests.pop().reserve(HUGE_BYTES, self.fail)
        executions = self.start_grpc_read()
        self.assertEqual(1, len(executions))
        for stalled in self.stalled:
            self.finish_download(stalled)
        self.wait(CHECK_INTERVAL_SECONDS)
        self.assertEqual((1, 2), (len(self.repeated), len(executions)))

    def test_queue_of_grpc_reads_does_not_starve_a_waiting_read(self):
        self.start_waiting_read()
        queue = [self.start_grpc_read() for _ in range(3)]
        for stalled in self.stalled:
            self.finish_download(stalled)
        self.wait(CHECK_INTERVAL_SECONDS)
        self.assertEqual((1, [1, 1, 2]), (len(self.repeated), sorted(map(len, queue))))

    def test_waiting_read_is_repeated_while_the_port_drains(self):
        client = self.start_waiting_read()
        self.port.doStop()
        self.addCleanup(self.port.doStart)
        for stalled in self.stalled:
            self.finish_download(stalled)
            stalled.lifecycle.drain()
        self.run_reactor()
        self.wait(1)
        self.assertEqual([client], self.repeated)
