"""h2spec, an independent HTTP/2 conformance suite, if it is installed."""

import re
import shutil
from typing import Any

from twisted.internet import reactor as installed_reactor
from twisted.internet.protocol import Factory, Protocol
from twisted.internet.utils import getProcessOutput
from twisted.trial.unittest import TestCase

from twistedetcd.protocols.http2.framing import EventKind, ResponseTemplate
from twistedetcd.protocols.http2.hpack import encode
from twistedetcd.protocols.http2.server import ServerConnection

reactor: Any = installed_reactor
HELLO = ResponseTemplate(encode([(b":status", b"200")]), encode([(b"checksum", b"0")]))
SUMMARY = re.compile(r"(\d+) tests, (\d+) passed, (\d+) skipped, (\d+) failed")
PASSED_MIN = 140


class Hello(Protocol):
    """Responds to every request with a body, which the flow control cases need."""

    transport: Any

    def connectionMade(self) -> None:
        self.http2 = ServerConnection(tuple)
        self.write()

    def dataReceived(self, data: bytes) -> None:
        for kind, stream, argument in self.http2.receive(data, reactor.seconds()):
            if kind == EventKind.DATA:
                self.http2.acknowledge_data(stream, len(argument))
            elif kind in (EventKind.WHOLE, EventKind.ENDED):
                self.http2.respond(stream, HELLO, b"", b"hello")
        self.write()

    def write(self) -> None:
        out, self.http2.out = self.http2.out, []
        self.http2.reset_output_counters()
        self.transport.write(b"".join(out))
        if self.http2.closed:
            self.transport.loseConnection()


class H2SpecTests(TestCase):
    """RFC 9113 and RFC 7541."""

    program = shutil.which("h2spec")
    if program is None:
        skip = "needs h2spec"

    async def test_http2_server_passes_every_strict_h2spec_case(self) -> None:
        port: Any = reactor.listenTCP(0, Factory.forProtocol(Hello), interface="127.0.0.1")
        self.addCleanup(port.stopListening)
        arguments = ["--strict", "--host", "127.0.0.1", "--port", str(port.getHost().port), "--timeout", "1"]
        assert self.program is not None
        output = (await getProcessOutput(self.program, arguments, errortoo=True)).decode()
        found = SUMMARY.search(output)
        assert found is not None, output
        _, passed, _, failed = map(int, found.groups())
        self.assertEqual(0, failed, output)
        self.assertGreaterEqual(passed, PASSED_MIN, output)
