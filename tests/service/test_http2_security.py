"""A request over HTTP/2 counts as secure exactly if its connection has TLS."""

import json
import socket
import ssl
from pathlib import Path

from twisted.web.resource import Resource

from tests.certificates import Authority
from tests.protocols.client import START, Responses, data, headers
from tests.service.support import ServiceCase, reactor
from twistedetcd import Config, EtcdService
from twistedetcd.util.daemon_thread import run_in_daemon_thread


class Greeting(Resource):
    def render_GET(self, request):
        if not request.isSecure():
            return b"plaintext"
        return request.transport.getPeerCertificate().to_cryptography().subject.rfc4514_string().encode()


class SecurityTests(ServiceCase):
    async def start(self, scheme):
        root = Path(self.directory)
        self.scheme = scheme
        self.authority = Authority(root / "certificates")
        cert_file, key_file = self.authority.issue("server", ["127.0.0.1"])
        (root / "password").write_text("secret")
        config = Config.from_options(
            data_dir=root / "data",
            listen_client_urls=f"{scheme}://127.0.0.1:0",
            advertise_client_urls=f"{scheme}://127.0.0.1:0",
            peer_transport="none",
            cert_file=cert_file,
            key_file=key_file,
            trusted_ca_file=self.authority.ca_file,
            client_cert_auth=scheme == "https",
            root_password_file=root / "password",
            bcrypt_cost=4,
            host_whitelist="listed.test",
            cors="https://listed.test",
            enable_console=True,
        )
        etcd = EtcdService(config, reactor, pages={b"greeting": Greeting()})
        self.services.append(etcd)
        etcd.startService()
        await etcd.ready
        self.port = etcd.client_ports[0].getHost().port

    def fetch(self, path, body=b"", **fields):
        return run_in_daemon_thread(reactor, lambda: self.exchange(path, body, fields))

    def exchange(self, path, body, fields):
        """Return the response's body.  The request always claims the scheme https."""
        method = "POST" if body else "GET"
        fields = {":method": method, ":scheme": "https", ":authority": "other.test", ":path": path, **fields}
        encoded = [(name.encode(), value.encode()) for name, value in fields.items()]
        connection = socket.create_connection(("127.0.0.1", self.port))
        if self.scheme == "https":
            context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
            context.load_verify_locations(self.authority.ca_file)
            context.load_cert_chain(*self.authority.issue("client", ["client.test"], cn="visitor"))
            context.set_alpn_protocols(["h2"])
            connection = context.wrap_socket(connection, server_hostname="127.0.0.1")
        responses = Responses()
        with connection, connection.makefile("rb") as file:
            connection.sendall(START + headers(1, encoded) + data(1, body, end=True))
            while not responses[1].ended and (frame_header := file.read(9)):
                responses.take(frame_header + file.read(int.from_bytes(frame_header[:3])))
        return responses[1].body

    async def test_tls_request_is_secure_and_needs_no_listed_host_but_a_listed_origin(self):
        await self.start("https")
        self.assertIn(b"CN=visitor", await self.fetch("/greeting"))
        self.assertEqual(b"ok\n", await self.fetch("/livez"))
        self.assertIn(b"--cors", await self.fetch("/livez", origin="https://foreign.test"))

    async def test_plaintext_request_is_insecure_whatever_scheme_it_claims(self):
        await self.start("http")
        self.assertEqual(b"plaintext", await self.fetch("/greeting"))
        self.assertIn(b"--host-whitelist", await self.fetch("/livez"))

    async def test_json_api_neither_refuses_nor_trusts_the_common_name_of_a_certificate(self):
        await self.start("https")
        login = json.dumps({"name": "root", "password": "secret"}).encode()
        self.assertIn(b'"token"', await self.fetch("/v3/auth/authenticate", login))
        self.assertIn(b"user name is empty", await self.fetch("/v3/kv/range", b'{"key": "YQ=="}'))
