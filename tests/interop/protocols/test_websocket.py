"""The JSON API over WebSocket, with and without TLS."""

import json
import socket
import ssl
from typing import Any

from twisted.trial.unittest import SynchronousTestCase
from wsproto import ConnectionType, WSConnection
from wsproto.events import CloseConnection, Message, Request, TextMessage

from tests.certificates import Authority
from tests.interop.servers import CALL_SECONDS_MAX, free_ports, our_server


class WebSocketClient:
    """A WebSocket connection."""

    def __init__(self, path: str, port: int, context: ssl.SSLContext | None) -> None:
        self.socket = socket.create_connection(("127.0.0.1", port), CALL_SECONDS_MAX)
        if context is not None:
            self.socket = context.wrap_socket(self.socket, server_hostname="127.0.0.1")
        self._connection = WSConnection(ConnectionType.CLIENT)
        self.socket.sendall(self._connection.send(Request(host="127.0.0.1", target=path)))
        self._events = self._read_events()
        next(self._events)

    def _read_events(self) -> Any:
        while True:
            data = self.socket.recv(1 << 16)
            self._connection.receive_data(data or None)
            for event in self._connection.events():
                yield json.loads(event.data) if isinstance(event, Message) else event

    def call(self, request: Any) -> Any:
        """Send a request and return the next message."""
        self.socket.sendall(self._connection.send(TextMessage(json.dumps(request))))
        return self.receive()

    def receive(self) -> Any:
        """Return the next JSON document or WebSocket event."""
        return next(self._events)


class WebSocketTests(SynchronousTestCase):
    def check_watch_and_put(self, context: ssl.SSLContext | None, *flags: str) -> None:
        """Assert that a watch on one connection sees a put on another."""
        scheme = "http" if context is None else "https"
        server = our_server(self.mktemp(), scheme=scheme)
        self.addCleanup(server.clean_up)
        [port] = free_ports(1)
        server.start(f"--listen-client-http-urls={scheme}://127.0.0.1:{port}", *flags)
        watching = WebSocketClient("/v3/watch", port, context)
        self.addCleanup(watching.socket.close)
        for key in ("YQ==", "Yg=="):
            created = watching.call({"create_request": {"key": key}})
            self.assertTrue(created["result"]["created"])
        writing = WebSocketClient("/v3/kv/put", port, context)
        self.addCleanup(writing.socket.close)
        self.assertEqual("2", writing.call({"key": "Yg=="})["header"]["revision"])
        self.assertIsInstance(writing.receive(), CloseConnection)
        self.assertEqual("Yg==", watching.receive()["result"]["events"][0]["kv"]["key"])

    def test_websocket_watch_sees_a_websocket_put(self) -> None:
        self.check_watch_and_put(None)

    def test_websocket_watch_sees_a_websocket_put_over_tls(self) -> None:
        authority = Authority(self.mktemp())
        cert_file, key_file = authority.issue("member", ["127.0.0.1"])
        context = ssl.create_default_context(cafile=authority.ca_file)
        context.set_alpn_protocols(["http/1.1"])  # as browsers do for a WebSocket
        self.check_watch_and_put(context, f"--cert-file={cert_file}", f"--key-file={key_file}")
