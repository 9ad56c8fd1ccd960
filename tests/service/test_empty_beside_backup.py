"""A single member searches its backup target before its first start."""

import shutil
from dataclasses import replace
from pathlib import Path
from threading import Event
from unittest.mock import Mock

from twisted.internet.task import deferLater

from tests.service.support import ServiceCase, config_of, reactor
from tests.tiers import extended
from twistedetcd.backup.targets import DirectoryTarget
from twistedetcd.errors import MemberError, StoppedError
from twistedetcd.runtime.joining.restoring import own_backup
from twistedetcd.service import EtcdService


@extended
class EmptyBesideBackupTests(ServiceCase):
    def setUp(self):
        super().setUp()
        self.target = Path(self.mktemp()).absolute()
        self.target.mkdir()
        self.flag = f"--backup-to={self.target}"

    def silence_target(self):
        """Make listings hang until the returned event is set."""
        responds = Event()
        self.addCleanup(responds.set)
        self.patch(DirectoryTarget, "names", lambda *_, **__: iter(()) if responds.wait(60) else None)
        return responds

    async def test_lost_data_is_refused_whatever_address_was_detected_until_the_target_is_new(self):
        def build(address, target):
            url = f"http://{address}:2380"
            flags = f"--initial-advertise-peer-urls={url}", f"--backup-to={target}"
            config = replace(config_of(self.directory, *flags), has_detected_peer_url=True)
            self.services.append(EtcdService(config, reactor, on_fatal=on_fatal))
            self.services[-1].startService()
            return self.services[-1]

        on_fatal = Mock()
        etcd = build("127.0.0.1", self.target)
        await etcd.client.put("key", "value")
        while not any(self.target.rglob("*.sha256")):
            await deferLater(reactor, 0.02)
        await etcd.stopService()
        shutil.rmtree(self.directory)
        for volume in ("snap", "wal"):
            Path(self.directory, "member", volume, "lost+found").mkdir(parents=True)
        for address in ("127.0.0.1", "127.0.0.2"):
            etcd = build(address, self.target)
            with self.assertRaisesRegex(MemberError, "has a backup.*add --restore-if-empty.*new --backup-to"):
                await etcd.ready
            await etcd.stopService()
        self.assertEqual(2, on_fatal.call_count)
        self.assertIsNone(await build("127.0.0.1", self.mktemp()).client.get("key"))

    async def test_member_that_has_its_store_but_no_wal_is_not_called_empty(self):
        etcd = self.build(self.flag, f"--wal-dir={Path(self.mktemp()).absolute()}")
        etcd.startService()
        await etcd.client.put("key", "value")
        while not any(self.target.rglob("*.sha256")):
            await deferLater(reactor, 0.02)
        await etcd.stopService()
        self.services.append(EtcdService(config_of(self.directory, self.flag), reactor, on_fatal=Mock()))
        self.services[-1].startService()
        with self.assertRaisesRegex(MemberError, "holds no WAL; check --wal-dir"):
            await self.services[-1].ready

    async def test_call_right_after_the_start_succeeds_although_the_target_is_silent(self):
        self.patch(own_backup, "STATIC_SEARCH_SECONDS_MAX", 0.05)
        responds = self.silence_target()
        etcd = self.build(self.flag)
        etcd.startService()
        self.assertEqual(2, await etcd.client.put("key", "value"))
        responds.set()

    async def test_stop_during_the_search_creates_no_store(self):
        responds = self.silence_target()
        etcd = self.build(self.flag)
        etcd.startService()
        ready = etcd.ready
        await etcd.stopService()
        responds.set()
        self.failureResultOf(ready, StoppedError)
        self.assertFalse(Path(self.directory, "member").exists())
