"""A new revocation list applies to the connections that are already open."""

import errno
import gc
import weakref
from pathlib import Path
from unittest.mock import patch

from cryptography.hazmat.primitives.serialization import Encoding
from twisted.internet.protocol import Factory
from twisted.protocols.tls import TLSMemoryBIOFactory
from twisted.test.iosim import FakeTransport, connect

from tests.certificates import Authority
from tests.protocols.tls.handshake import Side, TLSHarness
from tests.protocols.tls.support import TLSCase
from twistedetcd.protocols.tls import revocation_monitor
from twistedetcd.protocols.tls.handshakes import TLSServerProtocol
from twistedetcd.protocols.tls.revocation_monitor import POLL_SECONDS


class RevocationMonitorTests(TLSCase):
    def setUp(self):
        super().setUp()
        self.crl = Path(self.authority.crl_file())
        self.listen()

    def listen(self, **options):
        self.harness = TLSHarness(self.server(crl_file=str(self.crl), **options))
        self.clock = self.harness.clock

    def accept(self, files=None):
        """Return the server's side of a connection, and the pump that has yet to run its handshake."""
        creator = self.client(files).creator("localhost")
        dialer = TLSMemoryBIOFactory(creator, True, Factory.forProtocol(Side), self.clock).buildProtocol(None)
        server = self.harness.port.buildProtocol(None)
        transports = FakeTransport(server, True), FakeTransport(dialer, False)
        return self.harness.last, connect(server, transports[0], dialer, transports[1], greet=False)

    def open(self, files=None):
        side, pump = self.accept(files)
        pump.flush()
        self.assertTrue(side.handshake_completed)
        return pump

    def revoke(self, cert_file):
        self.authority.revoke(cert_file)
        self.authority.crl_file()

    def open_after_poll(self, *pumps):
        self.clock.advance(POLL_SECONDS)
        return [not pump.serverIO.disconnecting for pump in pumps]

    def test_only_the_revoked_client_is_closed_and_reported(self):
        pumps = self.open(), self.open(self.authority.issue("other"))
        self.assertEqual([True, True], self.open_after_poll(*pumps))
        self.revoke(self.client_files[0])
        self.assertEqual([False, True], self.open_after_poll(*pumps))
        [(_, reason)] = self.harness.failures
        self.assertRegex(reason, "revoked.*CN=client")

    def test_revoked_intermediate_ca_closes_its_clients(self):
        for is_in_ca_file in (False, True):
            intermediate = Authority(self.mktemp(), "intermediate", self.authority)
            self.listen(trusted_ca_file=(intermediate if is_in_ca_file else self.authority).ca_file)
            pump = self.open(intermediate.issue("below"))
            self.revoke(intermediate.ca_file)
            self.assertEqual([False], self.open_after_poll(pump))

    def test_same_serial_number_in_the_list_of_another_ca_closes_nothing(self):
        pump, other = self.open(), Authority(self.mktemp(), "other")
        other.revoke(self.client_files[0])
        self.crl.write_bytes(Path(other.crl_file()).read_bytes())
        self.assertEqual([True], self.open_after_poll(pump))

    def test_missing_or_half_written_list_closes_nothing_until_it_is_complete(self):
        pumps = self.open(), self.open(self.authority.issue("other"))
        self.authority.revoke(self.client_files[0])
        contents = [Path(self.authority.crl_file(one)).read_bytes() for one in (Encoding.PEM, Encoding.DER)]
        self.crl.unlink()
        self.assertEqual([True, True], self.open_after_poll(*pumps))
        for content in contents:
            for size in (0, 20, len(content) // 2, len(content) - 5):
                self.crl.write_bytes(content[:size])
                self.assertEqual([True, True], self.open_after_poll(*pumps))
        self.authority.crl_file()
        self.assertEqual([False, True], self.open_after_poll(*pumps))

    def test_list_is_loaded_once_a_file_descriptor_is_free_again(self):
        pump = self.open()
        self.revoke(self.client_files[0])
        with patch("builtins.open", side_effect=OSError(errno.EMFILE, "Too many open files")):
            self.assertEqual([True], self.open_after_poll(pump))
        self.assertEqual([False], self.open_after_poll(pump))

    def test_list_of_an_unknown_version_closes_nothing(self):
        pump = self.open()
        content = Path(self.authority.crl_file(Encoding.DER)).read_bytes()
        version_2, version_9 = b"\x02\x01\x01", b"\x02\x01\x08"
        self.crl.write_bytes(content.replace(version_2, version_9, 1))
        self.assertEqual([True], self.open_after_poll(pump))

    def test_handshake_that_spans_the_revocation_fails_only_for_the_revoked_client(self):
        accepted = self.accept(), self.accept(self.authority.issue("other"))
        self.revoke(self.client_files[0])
        self.clock.advance(POLL_SECONDS)
        for _, pump in accepted:
            pump.flush()
        self.assertEqual([False, True], [side.handshake_completed for side, _ in accepted])

    def test_connection_without_a_certificate_is_checked_once_for_each_list(self):
        checked = []
        self.patch(TLSServerProtocol, "abort_if_revoked", lambda protocol, lists: checked.append(protocol))
        self.accept()
        self.clock.pump([POLL_SECONDS] * 5)
        self.assertEqual(1, len(checked))

    def test_crowd_is_closed_over_several_turns(self):
        self.patch(revocation_monitor, "CHECKS_PER_TURN_MAX", 2)
        pumps = [self.open() for _ in range(5)]
        self.revoke(self.client_files[0])
        closed_by_turn = []
        for _ in range(3):
            call = min(self.clock.getDelayedCalls(), key=lambda one: one.getTime())
            self.clock.calls.remove(call)  # `Clock.advance` would run all turns at once.
            call.called = True
            call.func(*call.args)
            closed_by_turn.append(sum(pump.serverIO.disconnecting for pump in pumps))
        self.assertEqual([2, 4, 5], closed_by_turn)

    def test_last_connection_leaves_no_timer_and_no_reference_cycle(self):
        pump = self.open()
        self.revoke(self.client_files[0])
        self.clock.advance(POLL_SECONDS)
        pump.flush()
        self.assertEqual([], self.clock.getDelayedCalls())
        if gc.isenabled():
            self.addCleanup(gc.enable)
        gc.disable()
        monitor = weakref.ref(self.harness.port._revocation_monitor)
        self.harness.port._revocation_monitor = None
        self.assertIsNone(monitor())

    def test_port_without_a_list_has_no_timer(self):
        harness = TLSHarness(self.server())
        harness.connect_client(self.client())
        self.assertEqual([], harness.clock.getDelayedCalls())
