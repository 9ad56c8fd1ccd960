"""``--restore-if-empty`` with real processes, files and S3."""

import contextlib
import shutil
import time
from itertools import count
from pathlib import Path
from signal import SIGKILL
from threading import Event, Thread
from urllib.error import HTTPError
from urllib.request import urlopen

from twisted.trial.unittest import SynchronousTestCase

from tests.interop.backing_up import SHORT_QUIET_PERIOD, SeaweedFSMixin, put, served_state, wait_for_log
from tests.interop.clusters import ClusterCase
from tests.interop.self_managing import AUTO, HEALING_SECONDS_MAX
from tests.interop.servers import free_ports, our_server, wait_until
from tests.tiers import if_long
from twistedetcd import sync
from twistedetcd.errors import EtcdError


class SingleMemberTests(SynchronousTestCase):
    def setUp(self):
        self.server = our_server(self.mktemp())
        self.addCleanup(self.server.clean_up)
        self.target = Path(self.mktemp()).absolute()
        self.flags = [f"--backup-to={self.target}", "--restore-if-empty"]

    def test_member_waits_for_its_target_while_alive_and_later_restores_itself(self):
        server, [port] = self.server, free_ports(1)
        server.constants = SHORT_QUIET_PERIOD
        server.run(*self.flags, f"--listen-metrics-urls=http://127.0.0.1:{port}")
        wait_for_log(server, "the directory does not exist")
        with urlopen(f"http://127.0.0.1:{port}/livez") as response:
            self.assertEqual(b"ok\n", response.read())
        with self.assertRaises(HTTPError) as refusal:
            urlopen(f"http://127.0.0.1:{port}/readyz")
        refusal.exception.close()
        self.target.mkdir()
        wait_for_log(server, "saved backup snapshot")
        revision = put(server)
        _, *state = served_state(server)
        server.stop()
        shutil.rmtree(server.data)
        server.start(*self.flags)
        restored_revision, *restored = served_state(server)
        self.assertEqual(state, restored)
        self.assertGreater(restored_revision, revision)
        self.assertIn(f"restored revision {revision} as of", server.log.read_text())

    @if_long
    def test_the_quiet_period_does_not_count_against_the_timeout_of_serve(self):
        self.target.mkdir()
        options = {"backup_to": str(self.target), "restore_if_empty": "latest", "timeout": 25}
        with sync.serve(data_dir=self.mktemp(), **options) as member:
            member.client.put("key", "value")
            wait_until(lambda: list(self.target.rglob("log-*-s*")), "a snapshot")
        with sync.serve(data_dir=self.mktemp(), **options) as member:
            self.assertEqual(b"value", member.client.get("key").value)

    @if_long
    def test_restore_into_berkeleydb_and_a_separate_wal_survives_kills(self):
        server, wal = self.server, Path(self.mktemp()).absolute()
        flags = [*self.flags, "--backend=berkeleydb", f"--wal-dir={wal}"]
        self.target.mkdir()
        server.start(*flags)
        wait_for_log(server, "saved backup snapshot")
        for _ in range(40):
            put(server, bytes(1_000_000))
        _, *state = served_state(server)
        server.stop()
        for path in (server.data, wal):
            shutil.rmtree(path)
        for name in ("member.restoring", "member.restoring/snap/*"):
            server.run(*flags)
            wait_until(lambda name=name: list(server.data.glob(name)), name, server.log)
            server.stop(SIGKILL)
        server.constants = SHORT_QUIET_PERIOD
        server.start(*flags)
        self.assertEqual(state, list(served_state(server)[1:]))


@if_long
class TotalLossTests(SeaweedFSMixin, ClusterCase):
    def test_cluster_with_users_returns_twice_and_loses_at_most_ten_seconds(self):
        members = self.create_cluster(flags=[AUTO, f"--backup-to={self.source}", "--restore-if-empty"])
        members.start()
        endpoints = [server.endpoint for server in members.servers.values()]
        with sync.connect(endpoints) as client:
            client.add_user("root", "secret")
            client.grant_role("root", "root")
            client.enable_auth()
        client = self.enterContext(sync.connect(endpoints, user="root", password="secret", call_seconds=2))
        acknowledged_at, stopped = {}, Event()

        def write():
            for number in count():
                if stopped.wait(0.02):
                    return
                with contextlib.suppress(EtcdError):  # The cluster is down for part of the test.
                    client.put(f"load/{number}", "value")
                    acknowledged_at[f"load/{number}".encode()] = time.monotonic()

        def is_whole():
            with contextlib.suppress(EtcdError):
                return sum(not one.isLearner for one in client.members()) == 3

        writer = Thread(target=write)
        writer.start()
        self.addCleanup(writer.join)
        self.addCleanup(stopped.set)
        for _ in range(2):
            began = time.monotonic()
            wait_until(
                lambda began=began: max([0, *list(acknowledged_at.values())]) > began + 16,
                "writes",
                members["m1"].log,
                90,
            )
            lost_at = time.monotonic()
            for name in members.servers:
                members.kill(name)
            before = dict(acknowledged_at)
            for name, server in members.servers.items():
                members.wipe(name)
                server.run()
            wait_until(is_whole, "three voters", members["m1"].log, 2 * HEALING_SECONDS_MAX, poll_seconds=0.5)
            present = {one.key for one in client.scan("load/", "load0")}
            for key in before.keys() - present:
                self.assertGreater(acknowledged_at.pop(key), lost_at - 10, key)
            with sync.connect(endpoints) as anonymous:
                self.assertRaises(EtcdError, anonymous.get, "load/0")
