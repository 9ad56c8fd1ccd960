"""HTTP/1.1 on the client port."""

import json
from typing import Any

from twisted.internet.error import ConnectionDone
from twisted.internet.testing import StringTransport
from twisted.python.failure import Failure

from tests.api.http.http_case import HTTPCase, Response
from tests.logs import captured_logs
from twistedetcd.api.http.routes import IGNORED_BODY_BYTES_MAX


class HTTPTests(HTTPCase):
    """Paths, methods, headers and bodies are etcd's, to the byte."""

    def test_health_waits_for_a_linearizable_read_unless_serializable(self) -> None:
        for path in ("/health", "/health?serializable=true", "/health?exclude=NOSPACE&exclude=CORRUPT"):
            response = self.fetch(path)
            self.assertEqual((200, b'{"health":"true","reason":""}'), (response.status, response.body))
            self.assertEqual(b"text/plain; charset=utf-8", response.headers[b"Content-Type"])
        self.assertEqual(b"", self.send("/health").value())
        self.assertNotEqual(b"", self.send("/health?serializable=true").value())

    def assert_unhealthy(self, reason: str, response: Response) -> None:
        self.assertEqual(503, response.status)
        self.assertEqual({"health": "false", "reason": reason}, json.loads(response.body))
        self.assertTrue(response.body.endswith(b'"}\n'))
        self.assertEqual(b"nosniff", response.headers[b"X-Content-Type-Options"])

    def test_health_fails_without_a_leader_unless_serializable(self) -> None:
        self.running.raft._raft.lead = 0
        self.assert_unhealthy("RAFT NO LEADER", self.fetch("/health"))
        self.assertEqual(200, self.fetch("/health?serializable=true").status)

    def test_stopping_member_fails_pending_and_new_health_checks(self) -> None:
        waiting = self.send("/health")
        self.successResultOf(self.running.member.stop())
        self.assertIn(
            b'{"health":"false","reason":"RANGE ERROR:etcdserver: server stopped"}\n', waiting.value()
        )
        self.assert_unhealthy("RANGE ERROR:etcdserver: server stopped", self.fetch("/health"))

    def test_nothing_is_written_to_a_client_that_disconnected_during_health(self) -> None:
        protocol, transport = self.connect()
        protocol.dataReceived(b"GET /health HTTP/1.1\r\nHost: x\r\n\r\n")
        protocol.connectionLost(Failure(ConnectionDone()))
        self.running.end_turn()
        self.assertEqual(b"", transport.value())

    def test_version_endpoint_reports_server_cluster_and_storage_versions(self) -> None:
        response = self.fetch("/version")
        self.assertEqual(b'{"etcdserver":"3.6.14","etcdcluster":"3.6.0","storage":"3.6.0"}', response.body)
        self.assertEqual(b"application/json", response.headers[b"Content-Type"])
        self.running.member.cluster.version = ""
        self.assertEqual("not_decided", json.loads(self.fetch("/version").body)["etcdcluster"])

    def test_unknown_path_returns_the_same_404_as_go(self) -> None:
        for path in ("/", "/nope", "/health/", "/version/", "/version/x", "/v2/keys", "/healthy"):
            response = self.fetch(path)
            self.assertEqual((404, b"404 page not found\n"), (response.status, response.body), path)
            self.assertEqual(b"text/plain; charset=utf-8", response.headers[b"Content-Type"])
            self.assertEqual(b"nosniff", response.headers[b"X-Content-Type-Options"])
        self.assertEqual(404, self.fetch("/nope", "POST").status)

    def test_path_with_empty_or_dot_segments_redirects_to_the_clean_path(self) -> None:
        for path, location in (
            ("//health", b"/health"),
            ("//v3/kv/range?a=//b", b"/v3/kv/range?a=//b"),
            ("/x/../health//", b"/health/"),
            ("/./", b"/"),
            ("//", b"/"),
        ):
            for method in ("GET", "POST"):
                response = self.fetch(path, method)
                self.assertEqual((307, location), (response.status, response.headers[b"Location"]), path)

    def test_bare_lf_line_endings_and_absolute_urls_are_accepted(self) -> None:
        for request in (
            b"GET /version HTTP/1.1\nHost: x\n\n",
            b"GET http://x/version HTTP/1.1\r\nHost: x\r\n\r\n",
            b"GET https://x:2379/version?a HTTP/1.1\r\nHost: x\r\n\r\n",
        ):
            protocol, transport = self.connect()
            protocol.dataReceived(request)
            self.assertIn(b"200 OK", transport.value(), request)

    def test_overlong_or_malformed_request_line_closes_the_connection(self) -> None:
        for garbage, status in ((b"GET /" + bytes(20_000), b"431"), (b"GARBAGE\r\n\r\n", b"400")):
            protocol, transport = self.connect()
            protocol.dataReceived(garbage)
            protocol.dataReceived(b"GET /version HTTP/1.1\r\nHost: x\r\n\r\n")
            self.assertTrue(transport.disconnecting)
            self.assertEqual([status], [part[:3] for part in transport.value().split(b"HTTP/1.1 ")[1:]])

    def test_health_and_version_reject_methods_other_than_get(self) -> None:
        for path in ("/health", "/version"):
            for method in ("POST", "PUT", "DELETE", "PATCH"):
                response = self.fetch(path, method)
                self.assertEqual((405, b"Method Not Allowed\n"), (response.status, response.body))
                self.assertEqual(b"GET", response.headers[b"Allow"])

    def test_head_response_has_headers_but_no_body_and_logs_nothing(self) -> None:
        for path, status in (("/health", 405), ("/nope", 404)):
            with captured_logs() as events:
                response = self.fetch(path, "HEAD")
            self.assertEqual((status, b""), (response.status, response.body))
            self.assertEqual(b"19", response.headers[b"Content-Length"])
            self.assertEqual([], list(events))

    def test_head_response_has_no_body_for_a_client_that_accepts_gzip(self) -> None:
        protocol, transport = self.connect()
        protocol.dataReceived(b"HEAD /metrics HTTP/1.1\r\nHost: x\r\nAccept-Encoding: gzip\r\n\r\n")
        head, _, body = transport.value().partition(b"\r\n\r\n")
        self.assertEqual((b"HTTP/1.1 200 ", b""), (head[:13], body))

    def test_options_request_succeeds_on_every_path(self) -> None:
        for path in ("/health", "/version", "/nope", "/"):
            response = self.fetch(path, "OPTIONS")
            self.assertEqual((200, b""), (response.status, response.body), path)

    def test_health_probe_writes_no_access_log_line(self) -> None:
        with captured_logs() as events:
            self.fetch("/health")
        self.assertEqual([], list(events))


class BodyTests(HTTPCase):
    """Request bodies sent to endpoints that take none."""

    def assert_refused(self, transport: StringTransport) -> None:
        """Check for a single 413 response and a closed connection."""
        self.assertTrue(transport.value().startswith(b"HTTP/1.1 413 "), transport.value())
        self.assertEqual(1, transport.value().count(b"HTTP/1.1"))
        self.assertTrue(transport.disconnecting)

    def test_small_body_is_skipped_and_the_next_request_is_served(self) -> None:
        for kind in ("application/x-www-form-urlencoded", "multipart/form-data; boundary=x"):
            protocol, transport = self.connect()
            body = b"a=" + bytes(IGNORED_BODY_BYTES_MAX - 2)
            head = f"POST /version HTTP/1.1\r\nHost: x\r\nContent-Type: {kind}\r\nContent-Length: {len(body)}"
            protocol.dataReceived(head.encode() + b"\r\n\r\n")
            self.assertEqual(b"", transport.value())
            protocol.dataReceived(body)
            self.assertTrue(transport.value().startswith(b"HTTP/1.1 405 "))
            protocol.dataReceived(b"GET /version HTTP/1.1\r\nHost: x\r\n\r\n")
            self.assertIn(b"HTTP/1.1 200 ", transport.value())
            self.assertFalse(transport.disconnecting)

    def test_form_body_is_not_parsed_into_query_arguments(self) -> None:
        protocol, _ = self.connect()
        seen: list[Any] = []
        self.patch(
            self.site, "getResourceFor", lambda request: seen.append(request.args) or self.site.resource
        )
        body = b"serializable=true"
        protocol.dataReceived(
            b"POST /health HTTP/1.1\r\nHost: x\r\nContent-Type: application/x-www-form-urlencoded\r\n"
            b"Content-Length: %d\r\n\r\n%s" % (len(body), body)
        )
        self.assertEqual([{}], seen)

    def test_oversized_content_length_gets_413_before_the_body_arrives(self) -> None:
        for more in (b"", b"Expect: 100-continue\r\n"):
            protocol, transport = self.connect()
            protocol.dataReceived(
                b"POST /health HTTP/1.1\r\nHost: x\r\n%sContent-Length: %d\r\n\r\n"
                % (more, IGNORED_BODY_BYTES_MAX + 1)
            )
            self.assert_refused(transport)

    def test_request_pipelined_after_an_oversized_body_is_not_served(self) -> None:
        protocol, transport = self.connect()
        protocol.dataReceived(
            b"POST /health HTTP/1.1\r\nHost: x\r\nContent-Length: %d\r\n\r\n" % (IGNORED_BODY_BYTES_MAX + 1)
            + bytes(IGNORED_BODY_BYTES_MAX + 1)
            + b"GET /version HTTP/1.1\r\nHost: x\r\n\r\n"
        )
        self.assert_refused(transport)

    def test_chunked_body_gets_413_once_it_exceeds_the_limit(self) -> None:
        protocol, transport = self.connect()
        protocol.dataReceived(b"POST /health HTTP/1.1\r\nHost: x\r\nTransfer-Encoding: chunked\r\n\r\n")
        chunk = b"4000\r\n" + bytes(0x4000) + b"\r\n"
        for _ in range(IGNORED_BODY_BYTES_MAX // 0x4000):
            protocol.dataReceived(chunk)
        self.assertEqual(b"", transport.value())
        protocol.dataReceived(b"1\r\nx\r\n0\r\n\r\n")
        self.assert_refused(transport)


class HalfCloseTests(HTTPCase):
    """A client may half-close after sending its request."""

    def test_half_closed_client_gets_its_response_before_the_connection_closes(self) -> None:
        protocol, transport = self.connect()
        protocol.dataReceived(b"GET /health HTTP/1.1\r\nHost: x\r\n\r\n")
        protocol.readConnectionLost()
        self.assertFalse(transport.disconnecting)
        self.running.end_turn()
        self.assertIn(b'"health":"true"', transport.value())
        self.assertTrue(transport.disconnecting)

    def test_half_close_with_no_pending_request_closes_the_connection(self) -> None:
        for sent in (b"GET / HT", b"POST / HTTP/1.1\r\nContent-Length: 9\r\n\r\n", b"GET / HTTP/1.1\r\n\r\n"):
            protocol, transport = self.connect()
            protocol.dataReceived(sent)
            protocol.readConnectionLost()
            self.assertTrue(transport.disconnecting)
