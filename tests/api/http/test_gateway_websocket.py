"""The JSON gateway over WebSocket, compatible with etcd's WebSocket proxy."""

import json
from typing import Any

from twisted.internet.error import ConnectionDone
from twisted.python.failure import Failure
from wsproto import ConnectionType, WSConnection
from wsproto.events import (
    AcceptConnection,
    BytesMessage,
    CloseConnection,
    Message,
    Ping,
    Pong,
    Request,
    TextMessage,
)

from tests.api.http.gateway_case import MESSAGE_BYTES_MAX, GatewayCase
from twistedetcd.errors import AccessChangedError

CREATE = '{"create_request": {"key": "%s"}}'


class Browser:
    """A WebSocket client on an in-memory transport."""

    def __init__(self, case: GatewayCase, path: str, *protocols: str, **headers: str) -> None:
        self._case = case
        self._connection = WSConnection(ConnectionType.CLIENT)
        self.protocol, self.transport = case.connect()
        more = [(name.encode(), value.encode()) for name, value in headers.items()]
        self.send(Request(host="x", target=path, subprotocols=list(protocols), extra_headers=more))

    def send(self, *events: Any) -> None:
        self.protocol.dataReceived(b"".join(self._connection.send(event) for event in events))
        self._case.running.end_turn()

    def receive(self) -> list[Any]:
        """Return the events received since the previous call, with messages decoded as JSON."""
        self._connection.receive_data(self.transport.value())
        self.transport.clear()
        return [
            json.loads(event.data) if isinstance(event, Message) else event
            for event in self._connection.events()
        ]


class WebSocketTests(GatewayCase):
    """Each WebSocket message is one line of the request or the response."""

    def browser(self, path: str, *protocols: str, **headers: str) -> Browser:
        """Connect a client and check that its handshake is accepted."""
        browser = Browser(self, path, *protocols, **headers)
        [accepted] = browser.receive()
        self.assertIsInstance(accepted, AcceptConnection)
        return browser

    def test_one_websocket_can_create_several_watches_and_receive_events(self) -> None:
        browser = self.browser("/v3/watch")
        for number, key in enumerate(("YQ==", "Yg==")):
            browser.send(TextMessage(CREATE % key))
            [created] = browser.receive()
            self.assertEqual(
                (True, str(number)), (created["result"]["created"], created["result"].get("watch_id", "0"))
            )
        self.post("/v3/kv/put", {"key": "Yg=="})
        [response] = browser.receive()
        self.assertEqual("Yg==", response["result"]["events"][0]["kv"]["key"])
        browser.send(CloseConnection(1000))
        self.assertEqual([1000], [event.code for event in browser.receive()])
        self.assertTrue(browser.transport.disconnecting)
        self.post("/v3/kv/put", {"key": "Yg=="})
        browser.protocol.connectionLost(Failure(ConnectionDone()))
        self.assertEqual({}, self.running.member.streams._streams)

    def test_unary_response_or_error_closes_the_websocket(self) -> None:
        for path, request, expected in (
            ("/v3/kv/put", '{"key": "YQ=="}', '"revision": "2"'),
            ("/v3beta/kv/put", "{", ""),
            ("/v3/kv/put", "{}", "key is not provided"),
            ("/v3/kv/put", "x", "JSON"),
            ("/v3/nothing", "", "Not Found"),
        ):
            browser = self.browser(path) if request else Browser(self, path)
            if request:
                browser.send(TextMessage(request))
            if not expected:  # half a document: the other half comes in another message, cut anywhere
                self.assertEqual([], browser.receive())
                browser.send(BytesMessage(b'"key": "Y', message_finished=False), BytesMessage(b'Q=="}'))
                expected = '"revision": "3"'
            *_, response, end = browser.receive()
            self.assertIn(expected, json.dumps(response))
            self.assertEqual(1000, end.code)
            self.assertTrue(browser.transport.disconnecting)

    def test_websocket_token_is_read_from_subprotocol_or_cookie_only(self) -> None:
        """A browser cannot set headers on a WebSocket."""
        auth = self.running.auth
        auth.add_user("root", b"", True)
        auth.grant_role("root", "root")
        auth.enable()
        auth.sessions.begin("t.1", "root")
        for protocols, headers, subprotocol, is_authenticated in (
            (("Bearer", "t.1"), {}, "Bearer", True),
            ((), {"Cookie": "a=b; token=t.1"}, None, True),
            (("Bearer", "no"), {}, "Bearer", False),
            (("other",), {}, None, False),
            ((), {"Authorization": "t.1"}, None, False),
        ):
            browser = Browser(self, "/v3/kv/put", *protocols, **headers)
            [accepted] = browser.receive()
            self.assertEqual(subprotocol, accepted.subprotocol)
            browser.send(TextMessage('{"key": "YQ=="}'))
            self.assertEqual(is_authenticated, "header" in browser.receive()[0], (protocols, headers))

    def test_websocket_watch_ends_instead_of_delivering_after_auth_is_enabled(self) -> None:
        browser = self.browser("/v3/watch")
        browser.send(TextMessage(CREATE % "YQ=="))
        browser.receive()
        auth = self.running.auth
        auth.add_user("root", b"", True)
        auth.grant_role("root", "root")
        auth.enable()
        auth.sessions.begin("t.1", "root")
        self.browser("/v3/kv/put", "Bearer", "t.1").send(TextMessage('{"key": "YQ=="}'))
        self.running.end_turn()
        progress, response, end = browser.receive()
        # The watch may resume after this revision, so the withheld put must lie beyond it.
        self.assertEqual(["header"], list(progress["result"]))
        self.assertEqual("1", progress["result"]["header"]["revision"])
        self.assertEqual(AccessChangedError.message, response["error"]["message"])
        self.assertIsInstance(end, CloseConnection)

    def test_bad_handshake_gets_400_and_other_upgrades_are_plain_requests(self) -> None:
        begin = "/v3/watch HTTP/1.1\r\nHost: x\r\nConnection: keep-alive, Upgrade\r\nUpgrade: websocket\r\n"
        key = "Sec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\n"
        for request, status in (
            (f"GET {begin}{key}Sec-WebSocket-Version: 13\r\n", 101),
            (f"GET {begin}{key}Sec-WebSocket-Version: 8\r\n", 400),
            (f"GET {begin}Sec-WebSocket-Version: 13\r\n", 400),
            (f"GET {begin}{key}Sec-WebSocket-Version: 13\r\nX: a\vb\r\n", 400),
            (f"POST {begin}{key}Sec-WebSocket-Version: 13\r\n", 400),
            (f"GET {begin.replace('websocket', 'h2c')}{key}Sec-WebSocket-Version: 13\r\n", 501),
            (f"GET {begin.replace('/v3/watch', '/version')}{key}Sec-WebSocket-Version: 13\r\n", 200),
        ):
            protocol, transport = self.connect()
            protocol.dataReceived(request.encode() + b"\r\n")
            self.assertEqual(status, int(transport.value().split()[1]), request)
            self.assertEqual(status == 400, b"Sec-Websocket-Version: 13" in transport.value())

    def test_ping_between_message_fragments_gets_a_pong(self) -> None:
        """Input is paused while the client does not read."""
        browser = self.browser("/v3/watch")
        browser.send(
            TextMessage('{"create', message_finished=False), Ping(b"x"), TextMessage('_request": {}}')
        )
        pong, created = browser.receive()
        self.assertEqual(Pong(b"x"), pong)
        self.assertTrue(created["result"]["created"])
        browser.transport.producer.pauseProducing()
        self.assertEqual("paused", browser.transport.producerState)

    def test_invalid_frame_closes_the_websocket_with_a_protocol_error(self) -> None:
        browser = self.browser("/v3/watch")
        browser.protocol.dataReceived(b"\xff" * 100 + b"\x81\x01x")
        [end] = browser.receive()
        self.assertEqual(1002, end.code)
        self.assertTrue(browser.transport.disconnecting)

    def test_oversized_websocket_message_ends_the_stream_and_frees_its_buffer(self) -> None:
        browser = self.browser("/v3/watch")
        browser.send(TextMessage(CREATE % "YQ=="))
        browser.send(TextMessage('{"a": "', message_finished=False))
        browser.send(Ping())
        self.assertEqual(7, self.site.buffered_body_bytes)
        for _ in range(4):
            browser.send(TextMessage("A" * (MESSAGE_BYTES_MAX // 2), message_finished=False))
            self.running.clock.advance(0)
        *_, error, end = browser.receive()
        self.assertEqual((8, 1000), (error["error"]["code"], end.code))
        self.assertEqual(0, self.site.buffered_body_bytes)
        self.assertEqual({}, self.running.member.streams._streams)
