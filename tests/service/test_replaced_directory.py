"""Damage that a member finds in its open files says nothing about a directory that has taken their path."""

import os
import shutil
from dataclasses import replace

from twisted.application.service import Service
from twisted.python.failure import Failure

from tests.service.support import reactor
from tests.service.test_reopening import AutoCase
from twistedetcd.errors import DataDamagedError
from twistedetcd.files.damage import read_damage
from twistedetcd.files.data_directory import DataDirectory
from twistedetcd.member_data import volume
from twistedetcd.service import EtcdService


class ReplacedDirectoryTests(AutoCase):
    async def start_and_copy(self):
        """Return a stopped self-managing member, whose directory has an intact copy."""
        self.patch(volume, "SETTLE_SECONDS", 0)
        [self.config] = self.configure_seeds(1)
        static = self.start(replace(self.config, initial_cluster_state="new"))
        await static.ready
        await static.client.put("key", "value")
        await static.stopService()
        shutil.copytree(self.config.data_dir, f"{self.directory}/intact")
        etcd = EtcdService(self.config, reactor, on_fatal=self.failures.append)
        self.services.append(etcd)
        return etcd

    def replace_directory_and_find_damage(self, etcd):
        os.rename(self.config.data_dir, f"{self.directory}/damaged")
        os.rename(f"{self.directory}/intact", self.config.data_dir)
        etcd.member.failed(Failure(DataDamagedError("a bit has flipped")))

    def assert_no_damage_record(self):
        self.assertIsNone(read_damage(DataDirectory(self.config.data_dir)))

    async def test_member_reopens_on_the_intact_directory(self):
        etcd = await self.start_and_copy()
        etcd.startService()
        await etcd.ready
        await etcd.client.put("other", "")
        self.replace_directory_and_find_damage(etcd)
        self.assert_no_damage_record()
        await etcd.ready
        self.assertEqual(b"value", (await etcd.client.get("key")).value)

    async def test_member_that_does_not_reopen_leaves_the_intact_directory_unmarked(self):
        etcd = await self.start_and_copy()
        etcd.startService()
        await etcd.ready
        child = Service()
        child.stopService = lambda: self.replace_directory_and_find_damage(etcd)
        child.setServiceParent(etcd)
        await etcd.stopService()
        self.assertEqual([DataDamagedError], [failure.type for failure in self.failures])
        self.assert_no_damage_record()
