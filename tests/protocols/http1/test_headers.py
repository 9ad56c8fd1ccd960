"""Requests that Go's HTTP server accepts are accepted here too."""

from itertools import product

from tests.protocols.http1.ports import PROBE, PortCase
from tests.tiers import extended

LINE_ENDINGS = (b"\r\n", b"\n")
BODY = b"a\nb\n\nc\r\n\r\nd\n\r\n"


class HeaderTests(PortCase):
    @extended
    def test_each_line_may_end_in_crlf_or_lf_however_it_arrives_and_the_body_is_unchanged(self):
        bodies = []

        def serve_cached(request, body):
            bodies.append(body)
            request.finish()

        def render(request):
            request.cache_headers(serve_cached)
            bodies.append(request.content.read())
            return b""

        self.application.render = render
        client = self.send(self.connect(), PROBE)
        lines = [b"POST /call HTTP/1.1", b"Content-Length: %d" % len(BODY), b""]
        for endings in product(LINE_ENDINGS, repeat=len(lines)):
            request = b"".join(line + ending for line, ending in zip(lines, endings, strict=True)) + BODY
            # The first is followed by other input, which must not be mistaken for the end of its body.
            for sent, count in ((request * 2, 2), (request, 1)):
                for cut in range(len(request)):
                    bodies.clear()
                    for piece in (sent[:cut], sent[cut:]):
                        client.lifecycle.on_input(piece)
                        self.reactor.advance(0)
                    self.assertEqual([BODY] * count, bodies, (request, cut))
                self.run_reactor()  # sends the responses, which would otherwise fill the buffer

    def test_connection_is_closed_wherever_its_header_lists_close(self):
        for value in (b"close, TE", b"TE,close", b"TE,\tClose", b"TE\r\nConnection: close", b"TE close"):
            client = self.send(self.connect(), PROBE.replace(b"Host: x", b"Connection: " + value))
            self.respond()
            self.run_reactor()
            self.assertIn(b"Connection: close\r\n", client.receive())
            self.assertFalse(client.is_open, value)

    def test_connection_stays_open_if_another_token_only_contains_close(self):
        client = self.send(self.connect(), PROBE.replace(b"Host: x", b"Connection: keep-alive, closed"))
        self.respond()
        self.run_reactor()
        self.assertTrue(client.is_open)
