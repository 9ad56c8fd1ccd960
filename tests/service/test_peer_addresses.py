"""A new or restored member rejects a peer whose certificate names another address; an old one only warns."""

import os
import socket
import ssl
from contextlib import redirect_stderr, redirect_stdout
from dataclasses import replace
from http.client import HTTPSConnection
from io import StringIO

from twisted.internet.threads import deferToThread
from twisted.logger import formatEvent

from tests.logs import captured_logs
from tests.protocols.tls.comparison.cases import BASE, ip, sans
from tests.service.support import ServiceCase, config_of, reactor
from twistedetcd.cli.utl.main import run
from twistedetcd.errors import MemberError
from twistedetcd.files.data_directory import DataDirectory
from twistedetcd.service import EtcdService


class PeerAddressTests(ServiceCase):
    def setUp(self):
        super().setUp()
        self.matching = BASE.write(self.mktemp())
        self.other = BASE.changed("leaf", sans=sans(ip("127.0.0.99"))).write(self.mktemp())
        self.wal_directory = self.mktemp()
        os.makedirs(self.wal_directory)

    async def start(self, *flags):
        cert, key, ca = self.matching
        tls = f"--peer-cert-file={cert}", f"--peer-key-file={key}", f"--peer-trusted-ca-file={ca}"
        config = config_of(self.directory, f"--wal-dir={self.wal_directory}", *tls, *flags)
        etcd = EtcdService(replace(config, listen_peer_urls=("https://127.0.0.1:0",)), reactor)
        self.services.append(etcd)
        etcd.startService()
        await etcd.ready
        return etcd

    def is_served(self, etcd, files):
        [port] = etcd.member.clustering.peers._transport.listening_ports
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.load_verify_locations(files[2])
        context.load_cert_chain(*files[:2])
        connection = HTTPSConnection("127.0.0.1", port.getHost().port, context=context, timeout=60)

        def request():
            try:
                connection.request("GET", "/members")
                return connection.getresponse().status == 200
            except ConnectionError, ssl.SSLEOFError:
                return False
            finally:
                connection.close()

        return deferToThread(request)

    def warnings(self, etcd):
        etcd.member.warnings.poll()
        return [one.message for one in etcd.member.warnings.current() if one.subject == "peer address"]

    async def create_directory_without_the_check(self):
        await (await self.start()).stopService()
        os.remove(DataDirectory(self.directory).peer_address_check_marker)

    async def test_new_member_with_an_empty_wal_directory_rejects_another_address(self):
        etcd = await self.start()
        self.assertTrue(await self.is_served(etcd, self.matching))
        self.assertFalse(await self.is_served(etcd, self.other))
        self.assertEqual([], self.warnings(etcd))

    async def test_first_start_that_fails_does_not_turn_the_check_off(self):
        with socket.create_server(("127.0.0.1", 0)) as taken, self.assertRaises(MemberError):
            await self.start(f"--listen-metrics-urls=http://127.0.0.1:{taken.getsockname()[1]}")
        self.assertFalse(await self.is_served(await self.start(), self.other))

    async def test_restored_member_rejects_another_address_and_names_the_flag_that_accepts_it(self):
        await self.create_directory_without_the_check()
        snapshot = self.mktemp()
        source = f"--data-dir={self.directory}", f"--wal-dir={self.wal_directory}"
        self.directory, self.wal_directory = self.mktemp(), self.mktemp()
        target = f"--data-dir={self.directory}", f"--wal-dir={self.wal_directory}"
        names = "--name=one", "--initial-cluster=one=http://localhost:2380"
        with redirect_stdout(StringIO()), redirect_stderr(StringIO()):
            self.assertEqual(0, run(["export", snapshot, *source]))
            self.assertEqual(0, run(["snapshot", "restore", snapshot, *target, *names]))
        etcd = await self.start()
        self.assertTrue(await self.is_served(etcd, self.matching))
        with captured_logs() as events:
            self.assertFalse(await self.is_served(etcd, self.other))
        [rejection] = [text for text in map(formatEvent, events) if "rejected connection" in text]
        self.assertIn("--peer-skip-client-san-verification=true", rejection)

    async def test_existing_member_warns_once_it_has_served_another_address(self):
        await self.create_directory_without_the_check()
        for transport in ("auto", "tcp", "rafthttp"):
            etcd = await self.start(f"--peer-transport={transport}")
            self.assertTrue(await self.is_served(etcd, self.matching))
            self.assertEqual([], self.warnings(etcd))
            self.assertTrue(await self.is_served(etcd, self.other))
            [warning] = self.warnings(etcd)
            self.assertIn("a peer at 127.0.0.1:", warning)
            await etcd.stopService()

    async def test_either_value_of_the_flag_ends_the_warning(self):
        await self.create_directory_without_the_check()
        for is_skipped in (False, True):
            etcd = await self.start(f"--peer-skip-client-san-verification={str(is_skipped).lower()}")
            self.assertEqual(is_skipped, await self.is_served(etcd, self.other))
            self.assertEqual([], self.warnings(etcd))
            await etcd.stopService()
