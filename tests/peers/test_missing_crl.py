"""A member whose ``--peer-crl-file`` does not exist yet."""

from pathlib import Path
from unittest.mock import Mock

from twisted.internet.error import ConnectError
from twisted.internet.protocol import Factory
from twisted.internet.testing import MemoryReactorClock
from twisted.logger import LogLevel, formatEvent
from twisted.trial.unittest import SynchronousTestCase

from tests.certificates import Authority
from tests.logs import captured_logs
from twistedetcd.config import parse
from twistedetcd.errors import MemberError
from twistedetcd.peers import tcp


class MissingCRLTests(SynchronousTestCase):
    def setUp(self):
        self.authority = Authority(self.mktemp())
        self.crl_file = Path(self.authority.crl_file())
        self.crl_file.unlink()
        self.reactor = MemoryReactorClock()
        self.patch(tcp, "listen", Mock())
        (self.authority.directory / "member").mkdir()

    def start(self, *flags):
        common = [
            f"--data-dir={self.authority.directory}",
            f"--peer-trusted-ca-file={self.authority.ca_file}",
            f"--peer-crl-file={self.crl_file}",
        ]
        network = tcp.TCPNetwork(parse([*common, *flags], {}, Path.read_text), self.reactor)
        network.listen(Factory())
        return network

    def test_member_with_http_urls_warns_and_dials_http_peers(self):
        with captured_logs() as events:
            network = self.start()
        [warning] = [formatEvent(one) for one in events if one["log_level"] is LogLevel.warn]
        self.assertRegex(warning, "revoked.crl.* dials no https peer")
        network.endpoint("http://127.0.0.1:1").connect(Factory())
        self.assertEqual(1, len(self.reactor.tcpClients))

    def test_https_peer_is_dialed_only_once_the_list_is_readable(self):
        endpoint = self.start().endpoint("https://127.0.0.1:1")
        failure = self.failureResultOf(endpoint.connect(Factory()), ConnectError)
        self.assertIn(f"cannot read {self.crl_file}", str(failure.value))
        self.crl_file.touch()
        self.failureResultOf(endpoint.connect(Factory()), ConnectError)
        self.assertEqual([], self.reactor.tcpClients)
        self.authority.crl_file()
        self.assertNoResult(endpoint.connect(Factory()))
        self.assertEqual(1, len(self.reactor.tcpClients))

    def test_member_with_a_peer_certificate_or_an_https_url_does_not_start(self):
        cert_file, key_file = self.authority.issue("m1")
        for flags in (
            [f"--peer-cert-file={cert_file}", f"--peer-key-file={key_file}"],
            ["--initial-advertise-peer-urls=http://127.0.0.1:1,https://127.0.0.1:2"],
        ):
            self.assertIn("revoked.crl", str(self.assertRaises(MemberError, self.start, *flags)))

    def test_missing_ca_file_stops_the_member(self):
        Path(self.authority.ca_file).unlink()
        self.assertIn(self.authority.ca_file, str(self.assertRaises(MemberError, self.start)))
