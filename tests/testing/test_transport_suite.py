"""`PeerTransportKit` on its simulated network: what it fails, what it skips, and what it must accept."""

import io
import unittest
from unittest import mock

from twisted.trial.reporter import Reporter
from twisted.trial.unittest import SynchronousTestCase
from twistedetcd_parts import framed
from twistedetcd_parts.framed import FramedPeersFactory, FramedTransport, PeerConnection, SnapshotConnection
from twistedetcd_parts.frames import Connection, Kind

from tests.testing.test_wrong_plugins import WrongPluginCase
from tests.tiers import extended
from twistedetcd.config.plugins import select_plugin
from twistedetcd.errors import MemberRemovedError
from twistedetcd.testing.peertransport import PeerTransportKit
from twistedetcd.testing.transport_host import TransportHost


def run(*rules, factory=FramedPeersFactory):
    """Run tests of the suite, by default all of them."""
    suite = type("Suite", (PeerTransportKit, SynchronousTestCase), {"factory": factory()})
    names = [f"test_{rule}" for rule in rules] or [one for one in dir(suite) if one.startswith("test_")]
    result = unittest.TestResult()
    for name in names:
        suite(name).run(result)
    return result


def problems(result):
    return "".join(trace for _, trace in result.errors + result.failures)


def altered(kind, method, replacement):
    """Replace a method with ``replacement(real, *arguments)``."""
    real = getattr(kind, method)
    return mock.patch.object(kind, method, lambda this, *rest: replacement(real.__get__(this), *rest))


class SuiteCase(WrongPluginCase):
    def assert_skips(self, rule, reason, **options):
        result = run(rule, **options)
        self.assertEqual("", problems(result))
        self.assertRegex("".join(text for _, text in result.skipped), reason)

    def assert_rule_fails(self, rule, message):
        result = run(rule)
        self.assertEqual([], result.skipped)
        self.assertRegex(problems(result), message)

    def assert_passes(self, *rules):
        result = run(*rules)
        self.assertEqual(("", []), (problems(result), result.skipped))


@extended
class OptionalCapabilityTests(SuiteCase):
    def test_complete_transport_skips_nothing(self):
        self.assert_passes("http", "peer_network", "lost_data", "separate_restores", "lost_proposals")

    def test_transport_without_optional_interfaces_passes_and_learns_what_it_lacks(self):
        result = run(factory=type(select_plugin("--peer-transport", "plain")[0]))
        self.assertEqual("", problems(result))
        lacking = "IConnectionObserver IDirectoryChecker IHTTPCarrier IOriginChecker IRecipientChecker"
        self.assertEqual(
            [f"without {name}" for name in lacking.split()],
            sorted(reason.partition(",")[0] for _, reason in result.skipped),
        )

    def test_transport_that_ignores_the_reason_of_a_check_fails(self):
        with altered(PeerConnection, "find_refusal", lambda real, hello: real(hello) and ""):
            self.assert_rule_fails("lost_data", "a message arrived")
            self.assert_rule_fails("separate_restores", "a message arrived")

    def test_transport_that_sends_the_identities_but_never_checks_them_fails(self):
        with altered(PeerConnection, "find_refusal", lambda real, hello: ""):
            self.assert_rule_fails("lost_data", "a message arrived")
            self.assert_rule_fails("separate_restores", "a message arrived")

    def test_transport_that_does_not_check_the_connection_of_a_snapshot_fails(self):
        with altered(
            PeerConnection, "find_refusal", lambda real, hello: not hello["snapshot"] and real(hello)
        ):
            self.assert_rule_fails("lost_data", "a snapshot arrived")
            self.assert_rule_fails("separate_restores", "a snapshot arrived")

    def test_transport_that_swaps_the_directory_identities_fails(self):
        def swap(real, hello):
            return real({**hello, "directories": hello["directories"][::-1]})

        with altered(PeerConnection, "find_refusal", swap):
            self.assert_rule_fails("lost_data", "Rule: .*check_directories")

    def test_transport_that_raises_when_it_refuses_a_peer_fails(self):
        with altered(FramedTransport, "log_refusal", lambda real, member, reason: 1 / ("lost" not in reason)):
            self.assert_rule_fails("lost_data", "ZeroDivisionError")

    def test_transport_that_uses_only_one_check_skips_only_the_other(self):
        for interface, skipped, passed in (
            ("IOriginChecker", "separate_restores", "lost_data"),
            ("IDirectoryChecker", "lost_data", "separate_restores"),
        ):
            with mock.patch.object(framed, interface, lambda receiver, default: default):
                self.assert_skips(skipped, f"without {interface}")
                self.assert_passes(passed)

    def test_transport_that_never_reports_lost_proposals_skips(self):
        with altered(FramedTransport, "on_connection_lost", lambda real, member: None):
            self.assert_skips("lost_proposals", "delay later ones")

    def test_transport_that_reports_lost_proposals_for_the_wrong_member_fails(self):
        with altered(FramedTransport, "on_connection_lost", lambda real, member: real(member + 1)):
            self.assert_rule_fails("lost_proposals", "after the peer restarted")

    def test_transport_that_reports_lost_proposals_only_when_it_drops_them_fails(self):
        def report_dropped(real, messages):
            transport, peer = real.__self__, messages[0].to
            if transport.active_since(peer) is None:
                transport.reactor.callLater(0, transport.receiver.proposals_lost, peer)
            real(messages)

        with (
            altered(FramedTransport, "on_connection_lost", lambda real, member: None),
            altered(FramedTransport, "send", report_dropped),
        ):
            self.assert_rule_fails("lost_proposals", "after the peer restarted")

    def test_transport_that_loses_the_first_byte_of_an_http_request_fails(self):
        with altered(Connection, "dataReceived", lambda real, data: real(b"X" if data == b"G" else data)):
            self.assert_rule_fails("http", "waiting for the request")

    def test_transport_that_is_not_at_its_peer_url_skips(self):
        class Elsewhere(FramedPeersFactory):
            def open(self, config, reactor, **options):
                listen, connect = reactor.listenTCP, reactor.connectTCP
                reactor.listenTCP = lambda port, *rest, **more: listen(port + 1, *rest, **more)
                reactor.connectTCP = lambda host, port, *rest, **more: connect(host, port + 1, *rest, **more)
                return super().open(config, reactor)

        self.assert_skips("peer_network", "without TCP or IPeerNetworkFactory", factory=Elsewhere)
        self.assert_skips("http", "without TCP or IPeerNetworkFactory", factory=Elsewhere)


@extended
class RuleTests(SuiteCase):
    def test_timeout_names_the_rule_and_what_was_awaited(self):
        with altered(FramedTransport, "send", lambda real, messages: None):
            self.assertRegex(problems(run("order")), "waiting for all messages\nRule: Messages must arrive")

    def test_exception_of_the_transport_names_the_rule(self):
        with altered(FramedTransport, "send", lambda real, messages: messages[len(messages)]):
            self.assertRegex(problems(run("order")), "IndexError.*\nRule: Messages must arrive")

    def test_trial_prints_the_rule_for_an_exception_that_formats_its_own_text(self):
        suite = type("Suite", (PeerTransportKit, SynchronousTestCase), {"factory": FramedPeersFactory()})
        for error in (KeyError(5), OSError(5, "unreadable")):

            def send_wrongly(real, messages, error=error):
                raise error

            output = io.StringIO()
            reporter = Reporter(output)
            with altered(FramedTransport, "send", send_wrongly):
                suite("test_order").run(reporter)
            reporter.done()
            self.assertRegex(output.getvalue(), rf"{type(error).__name__}.*\nRule: Messages must arrive")
            self.assertIn("in send_wrongly", output.getvalue())

    def test_transport_that_closes_connections_for_new_urls_fails(self):
        def reconnect(real, member, urls):
            real.__self__.remove_peer(member)
            real(member, urls)

        with altered(FramedTransport, "add_peer", reconnect):
            self.assertIn("Rule: A peer with new URLs must stay connected", problems(run("moves")))

    def test_transport_that_carries_only_small_rpc_requests_fails(self):
        def truncate(real, member, kind, body, timeout_seconds):
            return real(member, kind, body[:32_000], timeout_seconds)

        with altered(FramedTransport, "ask", truncate):
            self.assert_rule_fails("large_request", "Rule: An RPC request of 32 KiB")

    def test_transport_without_a_timeout_fails_in_a_partition(self):
        with altered(Connection, "_ping", lambda real: None):
            self.assertIn("a silent peer to become inactive", problems(run("active_since")))

    def test_transport_that_never_notifies_a_removed_peer_fails(self):
        with altered(Connection, "close_with", lambda real, kind: real(Kind.REFUSED)):
            self.assertIn("removed() at the sender", problems(run("sender_was_removed")))

    def test_transport_that_never_aborts_a_sink_fails(self):
        def forget_sink(real, reason):
            real.__self__.sink = None
            real(reason)

        with altered(PeerConnection, "connectionLost", forget_sink):
            for rule in ("snapshot_cut_off", "snapshot_that_cannot_be_read"):
                self.assertIn("abort() of the sink", problems(run(rule)))

    def test_snapshot_may_fail_before_the_receiver_has_a_sink(self):
        def read_first(real):
            yield from list(real())

        with altered(SnapshotConnection, "_frames", read_first):
            self.assert_passes("snapshot_that_cannot_be_read", "snapshot_cut_off")

    def test_removed_peer_may_be_notified_only_in_a_handshake(self):
        def drop_messages(real, kind, number, body):
            try:
                real(kind, number, body)
            except MemberRemovedError:
                real.__self__.abort()

        with altered(PeerConnection, "on_frame", drop_messages):
            self.assert_passes("sender_was_removed")

    def test_later_base_class_may_supply_the_factory(self):
        class Settings:
            factory = FramedPeersFactory()

        result = unittest.TestResult()
        type("Suite", (PeerTransportKit, Settings, SynchronousTestCase), {})("test_order").run(result)
        self.assertEqual("", problems(result))

    def test_own_network_may_be_assigned_in_set_up(self):
        class Suite(PeerTransportKit, SynchronousTestCase):
            def setUp(self):
                host = TransportHost(FramedPeersFactory(), {})
                self.make = host.open
                self.urls = lambda member: [host.url(member)]
                self.advance = host.network.clock.advance
                super().setUp()

        result = unittest.TestResult()
        for name in ("test_peer_network", "test_http"):
            Suite(name).run(result)
        self.assertEqual(("", 2), (problems(result), len(result.skipped)))
