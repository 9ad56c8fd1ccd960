"""Client URLs with port 0."""

import socket

from twisted.trial.unittest import SynchronousTestCase

from twistedetcd.config import Config, parse
from twistedetcd.runtime.lifecycle.freeports import allocate_free_client_ports


class FreePortTests(SynchronousTestCase):
    def config_with_ports(self, listen: str, advertise: str) -> Config:
        flags = [f"--listen-client-urls={listen}", f"--advertise-client-urls={advertise}"]
        config, sockets = allocate_free_client_ports(parse(flags, {}, open))
        for reserved in sockets:
            self.addCleanup(reserved.close)
        return config

    def test_port_zero_is_replaced_by_a_reserved_port_in_all_client_urls(self) -> None:
        config = self.config_with_ports("http://127.0.0.1:0", "http://127.0.0.1:0,http://etcd.example:0")
        [listening] = config.listen_client_urls
        port = int(listening.removeprefix("http://127.0.0.1:"))
        self.assertGreater(port, 0)
        self.assertEqual((listening, f"http://etcd.example:{port}"), config.advertise_client_urls)
        with self.assertRaises(OSError), socket.socket() as other:
            other.bind(("127.0.0.1", port))

    def test_explicit_ports_and_unix_sockets_are_left_unchanged(self) -> None:
        urls = "http://127.0.0.1:2379,unix://x.sock"
        config = self.config_with_ports(urls, urls)
        self.assertEqual(tuple(urls.split(",")), config.listen_client_urls)
        self.assertEqual(config.listen_client_urls, config.advertise_client_urls)
