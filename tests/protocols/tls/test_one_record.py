"""The fast path for one TLS record does what Twisted's general path does."""

from itertools import permutations, product
from random import Random
from unittest import mock

from OpenSSL import SSL
from twisted.internet.ssl import CertificateOptions
from twisted.protocols.tls import BufferingTLSTransport, TLSMemoryBIOProtocol
from twisted.trial.unittest import SynchronousTestCase

from tests.protocols.tls.record_peer import ALERT, DATA, HANDSHAKE, UNLIMITED, Session
from tests.protocols.tls.support import TLSCase
from tests.tiers import extended
from twistedetcd.protocols.tls.handshakes import UnbufferedTLSTransport
from twistedetcd.protocols.tls.one_record import RecordBoundaries
from twistedetcd.protocols.writing import write_and_flush
from twistedetcd.util.twisted_private import (
    AcyclicTLSMixin,
    PromptCloseTLSMixin,
    get_idle_socket,
    get_steady_tls_connection,
)

VERSIONS = (SSL.TLS1_2_VERSION, SSL.TLS1_3_VERSION)
# Around the lengths whose high byte changes, with each version's overhead, and around the largest record.
SIZES = (1, 2, 231, 232, 238, 239, 255, 256, 16383, 16384)
WRITE_SIZES = (0, *SIZES, 16385, 32768, 32769)
KEY_UPDATE = b"\x18\0\0\x01"
"""The header of the message, whose one byte says whether the receiver must update its key too."""


class GeneralTransport(PromptCloseTLSMixin, AcyclicTLSMixin, BufferingTLSTransport):
    """The transport without the fast path."""

    def write_now(self, data):
        return write_and_flush(self.transport, lambda: TLSMemoryBIOProtocol.write(self, data))


class ApplicationError(Exception):
    pass


def fail():
    raise ApplicationError


def corrupt(record):
    return record[:-1] + bytes([record[-1] ^ 1])


def split_records(wire):
    while wire:
        end = 5 + int.from_bytes(wire[3:5])
        yield wire[:end]
        wire = wire[end:]


class Scenario:
    """Steps on one connection, with everything that the application, the reactor and the peer can observe."""

    def __init__(self, session, seed):
        self.session, self.random, self.trace = session, Random(seed), []

    def observe(self):
        session = self.session
        events, session.application.events = session.application.events, []
        is_writing = session.tcp in session.reactor.getWriters()
        self.trace.append((events, len(session.socket.sent), is_writing, session.tcp.disconnecting))

    def finish(self):
        self.drain()
        self.session.read_at_peer()
        return [*self.trace, self.session.peer_received, self.session.peer_error, self.session.tcp.connected]

    def record(self):
        return self.session.encrypt(self.random.randbytes(self.random.choice(SIZES)))

    def receive(self, *records):
        """Deliver records one by one, together, or cut at random."""
        wire = b"".join(records)
        cut = self.random.choice((1, 4, 5, 6, len(wire) - 1, self.random.randrange(len(wire))))
        for chunk in self.random.choice((records, records, [wire], [wire[:cut], wire[cut:]])):
            try:
                self.session.receive(chunk)
            except ApplicationError:
                self.trace.append("raised")
            self.observe()

    def read(self):
        self.receive(*(self.record() for _ in range(self.random.choice((1, 1, 1, 2, 4)))))

    def write(self):
        data = self.random.randbytes(self.random.choice(WRITE_SIZES))
        if self.session.tcp.connected:
            self.trace.append(self.session.tls.write_now(data))
        self.observe()

    def write_to_full_socket(self):
        """The transport counts sent bytes until its buffer is empty, so stay below where it pauses."""
        self.drain()
        size = self.random.choice(SIZES)
        self.session.socket.room = self.random.choice((0, 1, 5, size, size + 22, size + 29))
        self.trace.append(self.session.tls.write_now(self.random.randbytes(size)))
        self.observe()
        if self.random.random() < 0.5:
            self.session.run_reactor()  # It moves the remainder to the transport's other buffer.
        self.session.socket.room = self.random.choice((0, UNLIMITED))
        self.write()
        self.drain()

    def drain(self):
        self.session.socket.room = UNLIMITED
        for _ in range(3):
            self.session.run_reactor()
        self.observe()

    def react(self):
        tls = self.session.tls
        self.session.application.reaction = self.random.choice((self.write, fail, tls.pauseProducing))
        self.read()

    def read_unusual_record(self):
        """An empty record, or a padded one."""
        if writer := self.session.writer:
            self.receive(writer.encrypt(DATA, self.random.choice((b"", b"x")), self.random.choice((0, 300))))

    def update_key(self):
        """Between the halves of a message, OpenSSL cannot write, and Twisted keeps the data."""
        if writer := self.session.writer:
            message = KEY_UPDATE + bytes([self.random.randrange(2)])
            if cut := self.random.choice((0, 2, 4)):
                self.receive(writer.encrypt(HANDSHAKE, message[:cut]))
                self.write()
            self.receive(writer.encrypt(HANDSHAKE, message[cut:]))
            writer.update_key()
            self.random.choice((self.read, self.write))()

    STEPS = (read, read, write, write_to_full_socket, react, read_unusual_record, update_key)

    def close_notify(self):
        if writer := self.session.writer:
            return self.receive(writer.encrypt(ALERT, b"\x01\0"))
        self.session.peer.shutdown()
        return self.receive(self.session.take_peer_output())

    def alert_or_renegotiation(self):
        session = self.session
        if session.writer:
            self.receive(session.writer.encrypt(ALERT, b"\x02\x50"))
        elif session.peer.get_protocol_version() == SSL.TLS1_2_VERSION:
            session.peer.renegotiate()
            try:
                session.peer.do_handshake()
            except SSL.WantReadError:
                self.trace.append("waits for the refusal")
            self.receive(session.take_peer_output())

    def corrupt_record(self):
        self.receive(corrupt(self.record()))

    def write_after_unreported_error(self):
        self.session.application.reaction = lambda: self.trace.append(self.session.tls.write_now(b"reply"))
        self.session.receive(self.session.encrypt(b"request") + corrupt(self.record()))

    def error_with_unsent_data(self):
        self.session.socket.room = 3
        self.session.tls.write_now(b"unsent")
        self.corrupt_record()

    def lose_connection(self):
        self.session.tls.unregisterProducer()
        self.session.tls.loseConnection()

    def abort(self):
        self.session.tls.abortConnection()

    def abort_while_reading(self):
        self.session.application.reaction = self.session.tls.abortConnection
        self.read()

    def lose_tcp(self):
        self.session.tcp.loseConnection()

    def abort_tcp(self):
        self.session.tcp.abortConnection()

    def half_close_tcp(self):
        self.session.tcp.loseWriteConnection()
        self.drain()

    def read_after_end(self):
        if self.session.writer:  # OpenSSL as the peer would refuse to write.
            self.receive(self.record())

    ENDINGS = (
        *(close_notify, alert_or_renegotiation, corrupt_record, write_after_unreported_error),
        *(error_with_unsent_data, lose_connection, abort, abort_while_reading),
        *(lose_tcp, abort_tcp, half_close_tcp),
    )


class OneRecordTests(TLSCase):
    def setUp(self):
        super().setUp()
        self.creators = self.server(trusted_ca_file=""), self.client().creator("localhost")

    def session(self, version, is_client=False, transport_class=UnbufferedTLSTransport):
        files = self.server_files if is_client else None
        return Session(self.creators[is_client], version, files, transport_class)

    def assert_paths_agree(self, run, version, is_client=False, seed=0):
        traces = []
        for transport_class in (GeneralTransport, UnbufferedTLSTransport):
            scenario = Scenario(self.session(version, is_client, transport_class), seed)
            run(scenario)
            traces.append(scenario.finish())
        for step, (general, fast) in enumerate(zip(*traces, strict=False)):
            if general != fast:
                self.fail(f"seed {seed}, step {step}: {general!r:.300} became {fast!r:.300}")

    @extended
    def test_random_traffic_and_each_ending_have_the_effects_of_the_general_path(self):
        orders = permutations((Scenario.read_after_end, Scenario.write))
        cases = product(orders, Scenario.ENDINGS, VERSIONS, (False, True))
        for seed, (late_steps, ending, version, is_client) in enumerate(cases):

            def run(scenario, ending=ending, late_steps=late_steps):
                scenario.write()  # It waits for the handshake.
                scenario.session.handshake()
                for step in scenario.random.choices(Scenario.STEPS, k=12):
                    step(scenario)
                scenario.session.application.reaction = None
                scenario.read()  # It reads what an exception has left.
                scenario.drain()
                ending(scenario)
                scenario.observe()
                for step in late_steps:
                    step(scenario)

            self.assert_paths_agree(run, version, is_client, seed)

    @extended
    def test_records_that_are_split_at_any_two_positions_are_delivered_as_soon_as_they_are_complete(self):
        for version in VERSIONS:
            session = self.session(version, is_client=True).handshake()
            session.receive(sample := session.encrypt(b"a"))
            size = len(sample)
            events = session.application.events
            for first in range(size + 1):
                for second in range(first, 2 * size + 1):
                    events.clear()
                    wire = session.encrypt(b"a") + session.encrypt(b"b")
                    for start, end in ((0, first), (first, second), (second, 2 * size)):
                        session.receive(wire[start:end])
                        self.assertEqual(b"ab"[: end // size], b"".join(events), (first, second))

    def test_chunk_that_only_looks_like_one_record_is_read_to_its_end(self):
        """It is the end of one record, which happens to begin like a header, and the whole next record."""
        for version in VERSIONS:
            session = self.session(version).handshake()
            first = session.encrypt(bytes(1000))
            overhead = len(first) - 1000
            sizes = {
                cut: 5 + int.from_bytes(first[cut + 3 : cut + 5]) - len(first[cut:]) - overhead
                for cut in range(5, 1000)
            }
            cut = next(cut for cut, size in sizes.items() if 0 < size <= 16384)
            session.receive(first[:cut], first[cut:] + session.encrypt(bytes(sizes[cut])))
            self.assertEqual([bytes(1000 + sizes[cut])], session.application.events)

    def test_input_that_an_exception_or_a_nested_call_finds_unread_is_delivered_first(self):
        for version, is_nested in product(VERSIONS, (False, True)):
            session = self.session(version).handshake()
            wire = b"".join(session.encrypt(bytes(16384)) for _ in range(4))
            last = session.encrypt(b"last")
            if is_nested:
                session.application.reaction = lambda session=session, last=last: session.receive(last)
                session.receive(wire)
            else:
                session.application.reaction = fail
                self.assertRaises(ApplicationError, session.receive, wire)
                session.receive(last)
            self.assertEqual(bytes(65536) + b"last", b"".join(session.application.events))

    def test_producer_is_paused_while_the_socket_stays_full_and_nothing_is_lost(self):
        session = self.session(SSL.TLS1_3_VERSION).handshake()
        session.socket.room, chunks = 100, [bytes([number]) * 16384 for number in range(5)]
        self.assertEqual([False] * 5, [session.tls.write_now(chunk) for chunk in chunks])
        self.assertEqual(["paused"], session.application.events)
        session.socket.room = UNLIMITED
        session.run_reactor()
        session.read_at_peer()
        self.assertEqual(["paused", "resumed"], session.application.events)
        self.assertEqual(b"".join(chunks), session.peer_received)

    def test_write_that_openssl_takes_in_parts_or_fails_once_has_the_effects_of_the_general_path(self):
        send = SSL.Connection.send
        error = SSL.Error([("SSL routines", "", "the first cause")])
        for effect in (lambda connection, data, flags=0: send(connection, data[:512]), [error, 600]):

            def run(scenario, effect=effect):
                scenario.session.handshake()
                with mock.patch.object(SSL.Connection, "send", autospec=True, side_effect=effect):
                    scenario.trace.append(scenario.session.tls.write_now(scenario.random.randbytes(600)))
                scenario.read()

            self.assert_paths_agree(run, SSL.TLS1_3_VERSION)

    def test_handshake_that_arrives_record_by_record_still_verifies_the_peer(self):
        """A read would also complete the handshake, but without the checks of ``do_handshake``."""
        for version, is_client in product(VERSIONS, (False, True)):
            session = self.session(version, is_client)
            session.handshake(split_records)
            self.assertTrue(session.tls.getHandle().handshake_completed)
            self.assert_exchanges_data(session)

    def test_connection_is_not_steady_before_the_handshake_or_while_twisted_keeps_writes(self):
        session = self.session(SSL.TLS1_3_VERSION)
        self.assertIsNone(get_steady_tls_connection(session.tls))
        session.handshake()
        session.receive(session.writer.encrypt(HANDSHAKE, KEY_UPDATE))
        self.assertIsNotNone(get_steady_tls_connection(session.tls))
        session.tls.write_now(b"kept")
        self.assertIsNone(get_steady_tls_connection(session.tls))

    def test_single_records_bypass_twisted_even_after_a_split_record(self):
        for version, is_client, size in product(VERSIONS, (False, True), (1, 16384)):
            session = self.session(version, is_client).handshake()
            split = session.encrypt(b"split")
            session.receive(split[:3], split[3:9], split[9:])
            with mock.patch.multiple(TLSMemoryBIOProtocol, dataReceived=None, write=None):
                session.receive(session.encrypt(bytes(size)))
                self.assertTrue(session.tls.write_now(bytes(size)))
            session.read_at_peer()
            self.assertEqual([b"split", bytes(size)], session.application.events)
            self.assertEqual(bytes(size), session.peer_received)

    def assert_exchanges_data(self, session):
        session.receive(session.encrypt(b"request"))
        self.assertTrue(session.tls.write_now(b"response"))
        session.read_at_peer()
        self.assertEqual(([b"request"], b"response"), (session.application.events, session.peer_received))

    def test_connection_of_another_creator_takes_the_general_path(self):
        self.assert_exchanges_data(
            Session(CertificateOptions(), SSL.TLS1_3_VERSION, self.server_files).handshake()
        )

    def test_general_path_is_taken_if_twisted_renames_its_private_attributes(self):
        class Renamed:
            disconnecting = False

        self.assertEqual((None, None), (get_steady_tls_connection(Renamed()), get_idle_socket(Renamed())))
        for name in ("get_steady_tls_connection", "get_idle_socket"):
            with mock.patch(f"twistedetcd.protocols.tls.handshakes.{name}", return_value=None):
                self.assert_exchanges_data(self.session(SSL.TLS1_3_VERSION).handshake())


class RecordBoundariesTests(SynchronousTestCase):
    def test_boundaries_are_found_wherever_the_input_is_cut(self):
        lookalike = b"\x17\x03\x03\0\x01x"
        records = [b"\x17\x03\x03" + len(body).to_bytes(2) + body for body in (b"", lookalike, bytes(256))]
        wire, ends = b"".join(records), (0, 5, 16, 277)
        for first, second in product(range(25), range(len(wire) + 1)):
            if first <= second:
                boundaries = RecordBoundaries()
                for start, end in ((0, first), (first, second), (second, len(wire))):
                    boundaries.advance(wire[start:end])
                    self.assertEqual(end in ends, boundaries.is_at_boundary, (first, second))

    def test_no_boundary_is_trusted_after_a_hello_with_the_header_of_ssl_2(self):
        boundaries = RecordBoundaries()
        for chunk in (b"\x80\x2e\x01\x03\x03" + bytes(0x303), b"\x17\x03\x03\0\x01x"):
            boundaries.advance(chunk)
            self.assertFalse(boundaries.is_at_boundary)
