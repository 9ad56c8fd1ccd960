"""The name that is verified in the certificate of a server on a Unix socket."""

from twisted.trial.unittest import SynchronousTestCase

from twistedetcd.conventions.unix_sockets import socket_server_name


class ServerNameTests(SynchronousTestCase):
    """Clients and peers use the same name."""

    def test_server_name_is_the_file_name_without_a_port(self) -> None:
        names = {"m1:2380": "m1", "/run/etcd.sock": "etcd.sock", "127.0.0.1:1": "127.0.0.1", "[::1]:1": "::1"}
        self.assertEqual(names, {path: socket_server_name(path) for path in names})
