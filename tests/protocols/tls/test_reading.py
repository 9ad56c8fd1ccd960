"""The records that arrive together are read together, and nothing else changes."""

from random import Random

from OpenSSL import SSL

from tests.protocols.tls.handshake import TLSHarness
from tests.protocols.tls.support import TLSCase
from tests.tiers import extended


class BatchReadingTests(TLSCase):
    def connect(self):
        """Return a client's TLS connection, and the server's protocol."""
        server, client = TLSHarness(self.server()).connect_client(self.client())
        return client.transport.getHandle(), server

    def encrypt(self, connection, *records):
        for record in records:
            connection.sendall(record)
        return connection.bio_read(1 << 20)

    def test_records_of_one_socket_read_reach_the_protocol_in_one_call(self):
        client, server = self.connect()
        calls = []
        self.patch(server, "dataReceived", calls.append)
        server.transport.dataReceived(self.encrypt(client, b"a", b"b", b"c"))
        server.transport.dataReceived(self.encrypt(client, b"d"))
        self.assertEqual([b"abc", b"d"], calls)

    @extended
    def test_data_and_its_end_are_those_of_reading_record_by_record(self):
        """For each size of record and read, each cut of the input, a close_notify and a corrupt record."""

        def read(recv, seed):
            random = Random(seed)
            client, server = self.connect()
            connection = server.transport.getHandle()
            records = [random.randbytes(random.choice((1, 100, 16383, 16384, 16385))) for _ in range(5)]
            wire = self.encrypt(client, *records)
            if seed % 3 == 1:
                client.shutdown()
                wire += client.bio_read(1 << 20)
            elif seed % 3 == 2:
                last = self.encrypt(client, b"corrupt")
                wire += last[:-1] + bytes([last[-1] ^ 1])
            size, data, end = random.choice((100, 16384, 32768)), b"", None
            cuts = sorted(random.sample(range(1, len(wire)), 3))
            for first, last in zip([0, *cuts], [*cuts, len(wire)], strict=True):
                connection.bio_write(wire[first:last])
                try:
                    while part := recv(connection, size):
                        self.assertLessEqual(len(part), size)
                        data += part
                except SSL.Error as error:
                    end = type(error), error.args
            self.assertEqual(b"".join(records), data)
            return end

        for seed in range(24):
            end = read(lambda connection, size: connection.recv(size), seed)
            self.assertEqual(read(SSL.Connection.recv, seed), end, seed)
            self.assertIs((SSL.WantReadError, SSL.ZeroReturnError, SSL.Error)[seed % 3], end[0])

    def test_new_input_is_read_even_if_the_caller_did_not_read_to_the_end_of_the_last(self):
        client, server = self.connect()
        connection = server.transport.getHandle()
        for word in (b"one", b"two"):
            connection.bio_write(self.encrypt(client, word))
            self.assertEqual(word, connection.recv(100))
