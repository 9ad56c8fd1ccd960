"""A TLS transport on a fake socket, and a peer that produces its input record by record."""

from contextlib import suppress

from cryptography.hazmat.primitives.ciphers.aead import AESGCM
from cryptography.hazmat.primitives.hashes import SHA384
from cryptography.hazmat.primitives.kdf.hkdf import HKDFExpand
from OpenSSL import SSL
from twisted.internet.protocol import Factory, Protocol
from twisted.internet.tcp import Connection
from twisted.internet.testing import MemoryReactorClock
from twisted.protocols.tls import TLSMemoryBIOFactory
from twisted.python.failure import Failure

from tests.protocols.test_writing import Socket
from twistedetcd.protocols.tls.handshakes import UnbufferedTLSTransport

ALERT, HANDSHAKE, DATA = 21, 22, 23
UNLIMITED = 1 << 30


class RecordWriter:
    """Encrypts TLS 1.3 records (RFC 8446, 5.2), since pyOpenSSL can neither pad them nor update keys."""

    def __init__(self, secret):
        self._secret, self._sequence = secret, 0

    def _derive(self, label, size):
        label = b"tls13 " + label
        return HKDFExpand(SHA384(), size, bytes([0, size, len(label)]) + label + b"\0").derive(self._secret)

    def update_key(self):
        self._secret, self._sequence = self._derive(b"traffic upd", 48), 0

    def encrypt(self, kind, content, padding=0):
        inner = content + bytes([kind]) + bytes(padding)
        header = b"\x17\x03\x03" + (len(inner) + 16).to_bytes(2)
        nonce = (int.from_bytes(self._derive(b"iv", 12)) ^ self._sequence).to_bytes(12)
        self._sequence += 1
        return header + AESGCM(self._derive(b"key", 32)).encrypt(nonce, inner, header)


class ClosableSocket(Socket):
    def shutdown(self, how):
        pass

    def setsockopt(self, *option):
        pass

    def close(self):
        pass


class Application(Protocol):
    """Records what happens to it, and runs ``reaction`` once, on the next data."""

    reaction = None

    def __init__(self):
        self.events = []

    def dataReceived(self, data):
        self.events.append(data)
        reaction, self.reaction = self.reaction, None
        if reaction:
            reaction()

    def connectionLost(self, reason):
        self.events.append((reason.type, reason.value.args))

    def pauseProducing(self):
        self.events.append("paused")

    def resumeProducing(self):
        self.events.append("resumed")

    def stopProducing(self):
        self.events.append("stopped")


class Session:
    """
    A connection before its handshake.

    Attributes:
        tls: The transport under test, between ``application`` and ``tcp``.
        peer: The OpenSSL connection at the other end.
        writer: After the handshake of a TLS 1.3 client as the peer, what encrypts in its place.
    """

    def __init__(self, creator, version, server_files=None, transport_class=UnbufferedTLSTransport):
        """The peer is the server if ``server_files`` has its certificate and key."""
        self.writer, self.peer_received, self.peer_error = None, b"", None
        self._secrets = secrets = {}
        context = SSL.Context(SSL.TLS_METHOD)
        context.set_max_proto_version(version)
        if server_files:
            context.use_certificate_file(server_files[0])
            context.use_privatekey_file(server_files[1])
        else:
            context.set_keylog_callback(lambda _, line: secrets.update([line.split()[::2]]))
        self.peer = SSL.Connection(context, None)
        (self.peer.set_accept_state if server_files else self.peer.set_connect_state)()

        self.reactor, self.socket, self.application = MemoryReactorClock(), ClosableSocket(), Application()
        self.socket.room = UNLIMITED
        wrapped = Factory.forProtocol(lambda: self.application)
        factory = TLSMemoryBIOFactory(creator, bool(server_files), wrapped, self.reactor)
        factory.protocol = transport_class
        self.tls = factory.buildProtocol(None)
        self.tcp = Connection(self.socket, self.tls, self.reactor)
        self.tcp.connected = True
        self.tls.makeConnection(self.tcp)
        self.tls.registerProducer(self.application, True)

    def handshake(self, split=lambda wire: [wire]):
        for _ in range(3):
            with suppress(SSL.WantReadError):
                self.peer.do_handshake()
            self.receive(*split(self.take_peer_output()))
            self.run_reactor()
            self.read_at_peer()
        if secret := self._secrets.get(b"CLIENT_TRAFFIC_SECRET_0"):
            assert self.peer.get_cipher_name() == "TLS_AES_256_GCM_SHA384"
            self.writer = RecordWriter(bytes.fromhex(secret.decode()))
        return self

    def take_peer_output(self):
        try:
            return self.peer.bio_read(1 << 20)
        except SSL.WantReadError:
            return b""

    def encrypt(self, data):
        """Return the peer's next record."""
        if self.writer:
            return self.writer.encrypt(DATA, data)
        self.peer.sendall(data)
        return self.take_peer_output()

    def receive(self, *chunks):
        for chunk in chunks:
            if chunk and self.tcp.connected:
                self.tls.dataReceived(chunk)

    def run_reactor(self):
        self.reactor.advance(0)
        if self.tcp in self.reactor.getWriters() and (reason := self.tcp.doWrite()):
            self.tcp.connectionLost(Failure(reason))

    def read_at_peer(self):
        sent, self.socket.sent = self.socket.sent, b""
        if sent and not self.peer_error:
            self.peer.bio_write(sent)
            try:
                while True:
                    self.peer_received += self.peer.recv(1 << 14)
            except SSL.WantReadError:
                pass
            except SSL.Error as error:
                self.peer_error = type(error), error.args
