"""A revocation reaches every kind of client connection of a running member."""

import contextlib
import socket
import ssl
from dataclasses import replace

from twisted.internet.threads import deferToThread

from tests.certificates import Authority
from tests.service.support import ServiceCase, config_of, reactor
from tests.tiers import extended
from twistedetcd.protocols.tls import revocation_monitor
from twistedetcd.service import EtcdService

WATCH = b'{"create_request":{"key":"aw=="}}'
JSON_WATCH = b"POST /v3/watch HTTP/1.1\r\nHost: localhost\r\nContent-Length: %d\r\n\r\n%b" % (
    len(WATCH),
    WATCH,
)
WEBSOCKET = (
    b"GET /v3/watch HTTP/1.1\r\nHost: localhost\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n"
    b"Sec-WebSocket-Version: 13\r\nSec-WebSocket-Key: AAAAAAAAAAAAAAAAAAAAAA==\r\n\r\n"
)
SCRAPE = b"GET /metrics HTTP/1.1\r\nHost: localhost\r\n\r\n"


class RevocationTests(ServiceCase):
    @extended
    async def test_json_watch_websocket_and_metrics_connection_close(self):
        self.patch(revocation_monitor, "POLL_SECONDS", 0.05)
        authority = Authority(self.mktemp())
        cert_file, key_file = authority.issue("server", ["127.0.0.1"])
        client_files = authority.issue("client")
        config = replace(
            config_of(self.directory, scheme="https"),
            cert_file=cert_file,
            key_file=key_file,
            trusted_ca_file=authority.ca_file,
            client_crl_file=authority.crl_file(),
            listen_metrics_urls=("https://127.0.0.1:0",),
        )
        etcd = EtcdService(config, reactor)
        self.services.append(etcd)
        etcd.startService()
        await etcd.ready
        [client_port], [metrics_port] = etcd.client_ports, etcd._opened.client_ports.metrics
        context = ssl.create_default_context(cafile=authority.ca_file)
        context.load_cert_chain(*client_files)
        cases = (client_port, JSON_WATCH, 200), (client_port, WEBSOCKET, 101), (metrics_port, SCRAPE, 200)

        def connect_revoke_and_read_to_the_end(stack):
            connections = []
            for port, request, status in cases:
                plain = socket.create_connection(("127.0.0.1", port.getHost().port), timeout=30)
                connection = stack.enter_context(context.wrap_socket(plain, server_hostname="127.0.0.1"))
                connection.sendall(request)
                self.assertEqual(b"HTTP/1.1 %d" % status, connection.recv(12))
                connections.append(connection)
            authority.revoke(client_files[0])
            authority.crl_file()
            for connection in connections:
                with contextlib.suppress(ConnectionResetError):  # An open connection raises `TimeoutError`.
                    while connection.recv(65536):
                        pass

        with contextlib.ExitStack() as stack:
            await deferToThread(connect_revoke_and_read_to_the_end, stack)
