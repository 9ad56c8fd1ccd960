"""A busy or careless application does not disable its embedded member."""

import asyncio
import os
import subprocess
import sys
from pathlib import Path

from twisted.application.service import Service
from twisted.internet.task import deferLater

from tests.certificates import Authority
from tests.descriptors import open_files
from tests.logs import captured_logs
from tests.service.support import ServiceCase, config_of, our_threads, reactor
from tests.tiers import extended
from twistedetcd import Config, EtcdService, aio
from twistedetcd.client.client import connect
from twistedetcd.errors import ClientClosedError, StoppedError
from twistedetcd.server.host_kind import HostKind
from twistedetcd.testing.ports import free_ports
from twistedetcd.testing.server import temporary_member
from twistedetcd.util import checksum
from twistedetcd.util.turn_share import SHARE_SECONDS

ANY_PORT = {"listen_client_urls": "http://127.0.0.1:0", "advertise_client_urls": "http://127.0.0.1:0"}


class ThreadPoolTests(ServiceCase):
    async def test_start_login_and_backups_do_not_use_the_reactors_thread_pool(self):
        never_run = []
        self.patch(reactor.getThreadPool(), "callInThreadWithCallback", lambda *job: never_run.append(job))
        root = Path(self.directory)
        authority = Authority(root / "certificates")
        cert_file, key_file = authority.issue("peer", ["localhost"])
        (root / "password").write_text("secret")
        ports = free_ports(2)
        for port in ports:
            config = Config.from_options(
                **ANY_PORT,
                name=f"m{port}",
                data_dir=root / str(port),
                listen_peer_urls=f"https://127.0.0.1:{port}",
                initial_advertise_peer_urls=f"https://localhost:{port}",
                initial_cluster=",".join(f"m{one}=https://localhost:{one}" for one in ports),
                peer_client_cert_auth=True,
                peer_cert_file=cert_file,
                peer_key_file=key_file,
                peer_trusted_ca_file=authority.ca_file,
                root_password_file=root / "password",
                bcrypt_cost=4,
                backup_to=str(root / "backups"),
            )
            self.services.append(EtcdService(config, reactor))
            self.services[-1].startService()
        for etcd in self.services:
            await etcd.ready
        url = etcd.client_urls[0].replace("127.0.0.1", "localhost")
        async with connect(url, user="root", password="secret", call_seconds=60) as client:
            self.assertEqual(["root"], list(await client.users()))
        while not any((root / "backups").rglob("*.sha256")):
            await deferLater(reactor, 0.02)
        self.assertEqual([], never_run)


class BurstTests(ServiceCase):
    async def test_single_member_postpones_nothing_behind_the_applications_work(self):
        cert_file, key_file = Authority(Path(self.mktemp())).issue("server", ["localhost"])
        config = config_of(
            self.directory, f"--cert-file={cert_file}", f"--key-file={key_file}", scheme="https"
        )
        etcd = EtcdService(config, reactor)
        self.services.append(etcd)
        etcd.startService()
        await etcd.ready
        handshake_share = etcd.client_ports[0].factory.handshake_share
        member = etcd.member
        for share in (member.input_share, member.read_share, member.apply_loop.turn_share, handshake_share):
            share.spend(SHARE_SECONDS)
            self.assertFalse(share.must_wait())

    async def test_single_member_that_owns_its_process_postpones_work(self):
        etcd = self.build()
        etcd.host_kind = HostKind.STANDALONE
        etcd.startService()
        await etcd.ready
        etcd.member.read_share.spend(SHARE_SECONDS)
        self.assertTrue(etcd.member.read_share.must_wait())
        self.assertTrue(etcd.client_ports[0].factory.input_share.on_busy_read(SHARE_SECONDS))


class ClosedClientTests(ServiceCase):
    """A closed client stays closed, because that is how an application ends the loops that use it."""

    async def test_service_replaces_a_closed_client(self):
        etcd = await self.started()
        async with etcd.client as first:
            await first.register("a", "1")
        self.assertIsNone(await etcd.client.get("a"))
        self.assertIs(etcd.client, etcd.client)
        await self.assertFailure(first.get("a"), StoppedError)

    def test_blocking_member_replaces_a_closed_client(self):
        with temporary_member() as member:
            for _ in range(2):
                with member.client as closed:
                    closed.register("a", "1")
                self.assertIsNone(member.client.get("a"))
                self.assertIs(member.client, member.client)
                self.assertRaises(StoppedError, closed.get, "a")
            member.client.close()
        self.assertRaises(ClientClosedError, member.client.get, "a")
        member.client.close()

    def test_asyncio_member_replaces_a_closed_client(self):
        async def read_after_close():
            async with aio.serve(data_dir=self.directory, peer_transport="none", **ANY_PORT) as member:
                async with member.client as first:
                    await first.put("a", "1")
                return await member.client.get("a")

        self.assertEqual(b"1", asyncio.run(read_after_close()).value)


class LibraryTests(ServiceCase):
    async def test_member_without_a_compiled_checksum_logs_what_to_install(self):
        self.patch(checksum, "IS_COMPILED", False)
        with captured_logs() as events:
            await self.started()
        self.assertIn(checksum.SLOW_CHECKSUM_ADVICE, [event["log_format"] for event in events])

    def test_member_refuses_to_start_without_the_compiled_key_index(self):
        command = [Path(sys.executable).with_name("twistedetcd"), f"--data-dir={self.directory}"]
        environment = {**os.environ, "PURE_PYTHON": "1"}
        done = subprocess.run(command, env=environment, capture_output=True, text=True, timeout=60)
        self.assertEqual(1, done.returncode)
        self.assertIn("unset PURE_PYTHON", done.stderr)

    @extended
    def test_only_backups_need_zstd(self):
        program = """if True:
            import sys
            sys.modules["_zstd"] = None
            from twistedetcd import sync
            from twistedetcd.cli.utl.main import run
            from twistedetcd.errors import MemberError

            data, backups, url = *sys.argv[1:], "http://127.0.0.1:0"
            options = dict(data_dir=data, listen_client_urls=url, advertise_client_urls=url)
            options["peer_transport"] = "none"
            with sync.serve(**options):
                pass
            assert run(["defrag", f"--data-dir={data}"]) == 0
            assert run(["backup", "list", backups]) == 1
            try:
                sync.serve(**options, backup_to=backups).__enter__()
            except MemberError as error:
                print(error)
        """
        command = [sys.executable, "-c", program, self.directory, self.mktemp()]
        done = subprocess.run(command, capture_output=True, text=True, timeout=60)
        self.assertEqual(0, done.returncode, done.stderr)
        self.assertIn("backups need compression.zstd", done.stdout)
        self.assertIn("Error: backups need compression.zstd", done.stderr)


class Child(Service):
    is_broken = False
    stop_count = 0

    def startService(self):
        if self.is_broken:
            raise PermissionError("the child cannot start")
        super().startService()

    def stopService(self):
        super().stopService()
        self.stop_count += 1


class FailedChildTests(ServiceCase):
    def fail_to_start(self):
        etcd = self.build()
        self.broken = Child()
        self.broken.is_broken = True
        for child in (Child(), self.broken, Child()):
            child.setServiceParent(etcd)
        self.assertRaises(PermissionError, etcd.startService)
        self.assertFalse(etcd.running)
        return etcd

    async def test_member_and_started_children_stop_by_themselves(self):
        etcd = self.fail_to_start()
        while our_threads() or open_files(self.directory):
            await deferLater(reactor, 0.01)
        self.assertEqual([1, 0, 0], [child.stop_count for child in etcd])

    async def test_ready_keeps_the_childs_error(self):
        etcd = self.fail_to_start()
        await etcd.stopService()
        self.failureResultOf(etcd.ready, PermissionError)

    async def test_start_can_be_repeated_at_once(self):
        etcd = self.fail_to_start()
        self.broken.is_broken = False
        etcd.startService()
        await etcd.ready
        self.assertIsNone(await etcd.client.get("a"))

    async def test_children_stop_also_if_the_member_was_waiting_for_its_data_directory(self):
        await self.started()
        etcd = self.fail_to_start()
        self.assertEqual([1, 0, 0], [child.stop_count for child in etcd])
