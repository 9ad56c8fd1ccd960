"""A port under random connections, stalls and closes keeps the invariants of its table."""

from random import Random

from twisted.internet.abstract import FileDescriptor
from twisted.internet.error import ConnectionLost
from twisted.python.failure import Failure

from tests.protocols.http1.ports import (
    CALL,
    HUGE_BYTES,
    LAST_CALL,
    OVERSIZED,
    PROBE,
    STREAM,
    WEBSOCKET,
    PortCase,
)
from tests.tiers import LONG, extended
from twistedetcd.protocols.grpc import response_buffers
from twistedetcd.protocols.http1.lifecycle import REQUEST_STALL_SECONDS, Lifecycle, State
from twistedetcd.protocols.port_memory import Reservation
from twistedetcd.protocols.writing import measure_send_buffer

SEEDS = 100 if LONG else 4
STEPS = 150
CONNECTIONS_MAX = 5
FILLING_BYTES = 100_000
"""More than Twisted's send buffer."""
REQUESTS = (CALL, CALL, CALL * 3, LAST_CALL, PROBE, PROBE, STREAM, WEBSOCKET, OVERSIZED)
IN_PROGRESS = {State.SERVING_API, State.SERVING_HTTP, State.HALF_CLOSED, State.STREAMING}


@extended
class RandomClientTests(PortCase):
    """Even seeds stay below the limits.  In odd ones, the port runs out of slots and of memory."""

    def run_seed(self, seed):
        self.random = Random(seed)
        self.has_limits = seed % 2 == 1
        self.port.connections_max = CONNECTIONS_MAX if self.has_limits else None
        if self.has_limits:
            self.patch(response_buffers, "UNREAD_RESPONSE_BYTES_MAX", FILLING_BYTES)
        self.clients, self.waiting = [], []
        actions = [self.add_client] * 2 + [self.send_more] * 6 + [self.answer] * 4
        actions += [self.stall_or_resume] * 2 + [self.pass_time] * 2 + [self.half_close] * 2 + [self.reset]
        for _ in range(STEPS):
            action = self.random.choice(actions) if self.open_clients() else self.add_client
            before = {client: client.lifecycle.state for client in self.served_clients()}
            actor = action()
            self.run_reactor()
            self.check_sets()
            self.check_bystanders(before, actor, action)
        self.check_nothing_is_left()

    def open_clients(self):
        return [client for client in self.clients if not client.socket.is_closed]

    def served_clients(self):
        return [client for client in self.clients if client.lifecycle is not None]

    # Each action returns the client whose own connection it may end.

    def add_client(self):
        if (client := self.try_to_connect()) is not None:
            client.unsent = b""
            self.clients.append(client)

    def send_more(self):
        client = self.random.choice(self.open_clients())
        if not client.socket.is_input_closed and client.is_open:
            data = client.unsent or self.random.choice(REQUESTS)
            # The port recognizes the protocol by the first two bytes.
            cut = self.random.choice((len(data), len(data), self.random.randint(2, len(data) + 1)))
            client.unsent = data[cut:]
            self.send(client, data[:cut])
        return client

    def answer(self):
        serving = [one for one in self.served_clients() if one.lifecycle.state in IN_PROGRESS]
        if not serving:
            return None
        client = self.random.choice(serving)
        request = client.channel.request
        if client not in self.waiting and self.random.random() < 0.3:
            self.waiting.append(client)
            if request.reserve(HUGE_BYTES, lambda: self.waiting.remove(client)) is Reservation.MADE:
                self.waiting.remove(client)
        elif client not in self.waiting:
            request.write(bytes(self.random.choice((1, FILLING_BYTES))))
            if self.random.random() < 0.7:
                request.finish()
                return client
        return None

    def stall_or_resume(self):
        client = self.random.choice(self.open_clients())
        client.socket.send_window = self.random.choice((0, 0, 1000, 1 << 40))
        return client if client.socket.send_window else None  # Its unread input may end the connection.

    def pass_time(self):
        seconds = self.random.choice((0.5, 5, REQUEST_STALL_SECONDS))
        self.wait(seconds, seconds / 10)

    def half_close(self):
        client = self.random.choice(self.open_clients())
        client.socket.is_input_closed = True
        return client

    def reset(self, client=None):
        client = client or self.random.choice(self.open_clients())
        client.transport.connectionLost(Failure(ConnectionLost()))
        return client

    # The invariants.

    def check_sets(self):
        def having(*states):
            return {one.lifecycle for one in self.served_clients() if one.lifecycle.state in states}

        idle = self.port.idle_connections
        evictable = {one for one in idle._connections if isinstance(one, Lifecycle)}
        self.assertEqual(having(State.IDLE, State.HALF_CLOSED), evictable)
        silent = {one for one in self.port.sniffing_connections if not one.transport.disconnecting}
        self.assertEqual(silent, set(idle._connections) - evictable)
        only_sending = having(State.IDLE, State.BLOCKED, State.LINGERING, State.CLOSING)
        self.assertEqual(only_sending, set(idle._responded_at))
        blocked = set(self.port.blocked_connections._backlogs)
        self.assertLessEqual(having(State.BLOCKED), blocked)
        self.assertEqual(set(), blocked & having(State.IDLE, State.RECEIVING, State.CLOSED))
        for lifecycle in having(*IN_PROGRESS, State.BLOCKED):
            held_bytes, _ = measure_send_buffer(lifecycle.transport)
            self.assertEqual(held_bytes > FileDescriptor.bufferSize, lifecycle in blocked)
        reserving = {*self.port.reservations._reserved, *self.port.reservations._waiting}
        self.assertLessEqual(reserving, having(State.SERVING_API, State.STREAMING))
        self.assertEqual(len(self.open_clients()), self.port.open_connections)
        for client in self.served_clients():
            self.assertEqual(client.socket.is_closed, client.lifecycle.state is State.CLOSED)
            if client.lifecycle.state in (State.IDLE, State.RECEIVING):
                self.assertEqual(b"", client.socket.input, "its reading must not stay paused")

    def check_bystanders(self, before, actor, action):
        """Only the memory limit ends a call in progress, and only that of a client that has stalled."""
        for client, state in before.items():
            if client is actor or client.lifecycle.state is not State.CLOSED:
                continue
            if not self.has_limits:
                self.assertNotIn(state, {*IN_PROGRESS, State.IDLE, State.BLOCKED})
            elif state in IN_PROGRESS - {State.HALF_CLOSED}:
                self.assertEqual((self.pass_time, 0), (action, client.socket.send_window))

    def check_nothing_is_left(self):
        for client in self.open_clients():
            self.reset(client)
        self.run_reactor()
        self.check_sets()
        self.wait(1)
        self.assertEqual(0, self.port.buffers.responses.budget.used_bytes)
        self.assertEqual(0, self.site.buffered_body_bytes)
        self.port.doStop()
        self.addCleanup(self.port.doStart)
        self.assertEqual([], self.reactor.getDelayedCalls())


def _add_seed_test(seed):
    setattr(
        RandomClientTests,
        f"test_port_keeps_its_invariants_with_seed_{seed}",
        lambda self: self.run_seed(seed),
    )


for _seed in range(SEEDS):
    _add_seed_test(_seed)


@extended
class TLSRandomClientTests(RandomClientTests):
    uses_tls = True
