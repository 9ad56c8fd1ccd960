"""The example transport with a protocol of its own honors the peer TLS flags, through `peer_tls_options`."""

from twisted.internet.defer import Deferred, gatherResults
from twisted.internet.task import deferLater
from twisted.logger import formatEvent
from twistedetcd_parts.framed import FramedPeersFactory

from tests.certificates import Authority
from tests.examples import install_plugins
from tests.logs import captured_logs
from tests.service.support import ServiceCase, reactor
from tests.tiers import extended
from twistedetcd.config import Config
from twistedetcd.errors import MemberError
from twistedetcd.service import EtcdService
from twistedetcd.testing.ports import free_ports


@extended
class FramedTLSTests(ServiceCase):
    def setUp(self):
        super().setUp()
        install_plugins(self)
        self.authority = Authority(self.mktemp())
        self.urls = {
            name: f"https://127.0.0.1:{port}" for name, port in zip("ab", free_ports(2), strict=True)
        }
        self.files = {name: self.authority.issue(name, ["127.0.0.1"]) for name in self.urls}

    async def start(self, name, **options):
        """Return a member once its transport listens."""
        defaults = {
            "name": name,
            "data_dir": f"{self.directory}/{name}",
            "listen_client_urls": "http://127.0.0.1:0",
            "advertise_client_urls": "http://127.0.0.1:0",
            "listen_peer_urls": self.urls[name],
            "initial_advertise_peer_urls": self.urls[name],
            "initial_cluster": ",".join(map("=".join, self.urls.items())),
            "heartbeat_interval": 20,
            "election_timeout": 200,
            "peer_transport": "framed",
            "peer_cert_file": self.files[name][0],
            "peer_key_file": self.files[name][1],
            "peer_trusted_ca_file": self.authority.ca_file,
        }
        etcd = EtcdService(Config.from_options(**defaults | options), reactor)
        self.services.append(etcd)
        opened = Deferred()
        etcd.on_waiting = lambda step: opened.callback(None) if step == "quorum" else None
        etcd.startService()
        await opened
        return etcd

    async def assert_refused_in_both_directions(self, **options):
        """Start ``a`` with these options, and wait until it has refused ``b`` as a client and as a server."""
        with captured_logs() as events:
            members = [await self.start("a", **options), await self.start("b")]
            while True:
                reasons = [one["reason"] for one in events if "rejected a peer" in formatEvent(one)]
                # The listener of b only gets an alert, whereas that of a names the certificate.
                is_refused_as_client = any("CN=b" in reason for reason in reasons)
                is_refused_as_server = any("remote error" in reason for reason in reasons)
                for etcd in members:
                    self.assertEqual(
                        1, len(etcd.member.clustering.peers.connected()), "only the member itself"
                    )
                if is_refused_as_client and is_refused_as_server:
                    return
                await deferLater(reactor, 0.02)

    async def test_members_replicate_over_tls(self):
        first, second = await self.start("a"), await self.start("b")
        await gatherResults([first.ready, second.ready])
        await first.client.put("key", "value")
        self.assertEqual(b"value", (await second.client.get("key")).value)

    async def test_revoked_peer_is_refused_in_both_directions(self):
        self.authority.revoke(self.files["b"][0])
        await self.assert_refused_in_both_directions(peer_crl_file=self.authority.crl_file())

    async def test_peer_with_another_common_name_is_refused_in_both_directions(self):
        await self.assert_refused_in_both_directions(peer_cert_allowed_cn="a")

    def test_unusable_file_stops_the_start(self):
        config = Config.from_options(
            listen_peer_urls=self.urls["a"], peer_cert_file="absent.pem", peer_key_file="absent.key"
        )
        transport = FramedPeersFactory().open(config, reactor)
        self.assertIn("absent", str(self.assertRaises(MemberError, transport.start, object())))
