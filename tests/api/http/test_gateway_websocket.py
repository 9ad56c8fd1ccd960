"""The JSON API for browsers that want to hear and say more: by WebSocket, as etcd's proxy has it."""

from __future__ import annotations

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

from tests.api.http.test_gateway import MESSAGE_BYTES_MAX, GatewayCase

CREATE = '{"create_request": {"key": "%s"}}'


class Browser:
    """One client, on a transport in memory."""

    def __init__(self, case: GatewayCase, path: str, *protocols: str, **headers: str) -> None:
        self._case = case
        self._connection = WSConnection(ConnectionType.CLIENT)
        self.protocol, self.transport = case.connect()
        more = [(name.encode(), value.encode()) for name, value in headers.items()]
        self.say(Request(host="x", target=path, subprotocols=list(protocols), extra_headers=more))

    def say(self, *events: Any) -> None:
        """Send."""
        self.protocol.dataReceived(b"".join(self._connection.send(event) for event in events))
        self._case.running.end_turn()

    def hear(self) -> list[Any]:
        """What came since the last time; documents as such."""
        self._connection.receive_data(self.transport.value())
        self.transport.clear()
        return [
            json.loads(event.data) if isinstance(event, Message) else event
            for event in self._connection.events()
        ]


class WebSocketTests(GatewayCase):
    """Each message is a line of the request or the answer."""

    def browser(self, path: str, *protocols: str, **headers: str) -> Browser:
        """A client whose wish was granted."""
        browser = Browser(self, path, *protocols, **headers)
        [accepted] = browser.hear()
        self.assertIsInstance(accepted, AcceptConnection)
        return browser

    def test_watch(self) -> None:
        """A page asks for a watch, hears of it, and asks for another one."""
        browser = self.browser("/v3/watch")
        for number, key in enumerate(("YQ==", "Yg==")):
            browser.say(TextMessage(CREATE % key))
            [created] = browser.hear()
            self.assertEqual(
                (True, str(number)), (created["result"]["created"], created["result"].get("watch_id", "0"))
            )
        self.post("/v3/kv/put", {"key": "Yg=="})
        [told] = browser.hear()
        self.assertEqual("Yg==", told["result"]["events"][0]["kv"]["key"])
        browser.say(CloseConnection(1000))
        self.assertEqual([1000], [event.code for event in browser.hear()])
        self.assertTrue(browser.transport.disconnecting)
        self.post("/v3/kv/put", {"key": "Yg=="})
        browser.protocol.connectionLost(Failure(ConnectionDone()))
        self.assertEqual({}, self.running.member.streams._streams)

    def test_unary(self) -> None:
        """Any path will do; the answer to a unary call ends the connection, as does an error."""
        for path, request, expected in (
            ("/v3/kv/put", '{"key": "YQ=="}', '"revision": "2"'),
            ("/v3beta/kv/put", "{", ""),
            ("/v3/kv/put", "{}", "key is not provided"),
            ("/v3/kv/put", "x", "JSON"),
            ("/v3/nothing", "", "Not Found"),
        ):
            browser = self.browser(path) if request else Browser(self, path)
            if request:
                browser.say(TextMessage(request))
            if not expected:  # half a document: the other half comes in another message, cut anywhere
                self.assertEqual([], browser.hear())
                browser.say(BytesMessage(b'"key": "Y', message_finished=False), BytesMessage(b'Q=="}'))
                expected = '"revision": "3"'
            *_, answer, end = browser.hear()
            self.assertIn(expected, json.dumps(answer))
            self.assertEqual(1000, end.code)
            self.assertTrue(browser.transport.disconnecting)

    def test_token(self) -> None:
        """The token comes as a subprotocol, or in a cookie; a browser can send no header of its own."""
        auth = self.running.auth
        auth.add_user("root", b"", True)
        auth.grant_role("root", "root")
        auth.enable()
        auth.sessions.begin("t.1", "root")
        for protocols, headers, subprotocol, is_known in (
            (("Bearer", "t.1"), {}, "Bearer", True),
            ((), {"Cookie": "a=b; token=t.1"}, None, True),
            (("Bearer", "no"), {}, "Bearer", False),
            (("other",), {}, None, False),
            ((), {"Authorization": "t.1"}, None, False),
        ):
            browser = Browser(self, "/v3/kv/put", *protocols, **headers)
            [accepted] = browser.hear()
            self.assertEqual(subprotocol, accepted.subprotocol)
            browser.say(TextMessage('{"key": "YQ=="}'))
            self.assertEqual(is_known, "header" in browser.hear()[0], (protocols, headers))

    def test_no_websocket(self) -> None:
        """A handshake must be right; what is none is an ordinary request."""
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

    def test_pings(self) -> None:
        """A ping is answered, also within a message; who does not read is not read."""
        browser = self.browser("/v3/watch")
        browser.say(
            TextMessage('{"create', message_finished=False), Ping(b"x"), TextMessage('_request": {}}')
        )
        pong, created = browser.hear()
        self.assertEqual(Pong(b"x"), pong)
        self.assertTrue(created["result"]["created"])
        browser.transport.producer.pauseProducing()
        self.assertEqual("paused", browser.transport.producerState)

    def test_nonsense(self) -> None:
        """Frames that break a rule end the connection with the reason."""
        browser = self.browser("/v3/watch")
        browser.protocol.dataReceived(b"\xff" * 100 + b"\x81\x01x")
        [end] = browser.hear()
        self.assertEqual(1002, end.code)
        self.assertTrue(browser.transport.disconnecting)

    def test_long(self) -> None:
        """What is kept of a message has a limit."""
        browser = self.browser("/v3/watch")
        browser.say(TextMessage(CREATE % "YQ=="))
        browser.say(TextMessage('{"a": "', message_finished=False))
        browser.say(Ping())
        self.assertEqual(7, self.site.held)
        for _ in range(4):
            browser.say(TextMessage("A" * (MESSAGE_BYTES_MAX // 2), message_finished=False))
            self.running.clock.advance(0)
        *_, error, end = browser.hear()
        self.assertEqual((8, 1000), (error["error"]["code"], end.code))
        self.assertEqual(0, self.site.held)
        self.assertEqual({}, self.running.member.streams._streams)
