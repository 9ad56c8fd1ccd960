"""The JSON gateway does not take a user from a client certificate."""

import json
import ssl
from contextlib import closing
from http.client import HTTPSConnection
from pathlib import Path

from tests.certificates import Authority
from tests.service.support import ServiceCase, reactor
from twistedetcd import Config, EtcdService
from twistedetcd.util.daemon_thread import run_in_daemon_thread


class CommonNameTests(ServiceCase):
    async def test_with_users_only_a_certificate_without_a_common_name_is_accepted(self):
        root = Path(self.directory)
        authority = Authority(root / "certificates")
        cert_file, key_file = authority.issue("server", ["127.0.0.1"])
        (root / "password").write_text("secret")
        config = Config.from_options(
            data_dir=root / "data",
            listen_client_urls="https://127.0.0.1:0",
            advertise_client_urls="https://127.0.0.1:0",
            peer_transport="none",
            cert_file=cert_file,
            key_file=key_file,
            trusted_ca_file=authority.ca_file,
            client_cert_auth=True,
            root_password_file=root / "password",
            bcrypt_cost=4,
        )
        etcd = EtcdService(config, reactor)
        self.services.append(etcd)
        etcd.startService()
        await etcd.ready
        port = etcd.client_ports[0].getHost().port

        def log_in(common_name):
            context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
            context.load_verify_locations(authority.ca_file)
            context.load_cert_chain(*authority.issue("client", ["client.test"], cn=common_name))
            with closing(HTTPSConnection("127.0.0.1", port, context=context)) as connection:
                body = json.dumps({"name": "root", "password": "secret"})
                connection.request("POST", "/v3/auth/authenticate", body)
                return connection.getresponse().read()

        self.assertIn(b'"token"', await run_in_daemon_thread(reactor, lambda: log_in("")))
        self.assertIn(b"CommonName", await run_in_daemon_thread(reactor, lambda: log_in("root")))
