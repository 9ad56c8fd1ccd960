"""In the container image, a member follows the conventions of Bitnami's."""

from __future__ import annotations

import os
from pathlib import Path

from twisted.trial.unittest import SkipTest, SynchronousTestCase

from twistedetcd.config import Config, parse
from twistedetcd.errors import ConfigError
from twistedetcd.startup import image


class ImageTests(SynchronousTestCase):
    def setUp(self) -> None:
        root = Path(self.mktemp()).absolute()
        self.ours, self.bitnami, self.mounts = root / "ours", root / "bitnami/etcd/data", root / "mounts"
        self.bitnami.parent.mkdir(parents=True)
        self.patch(image, "BITNAMI_DATA", self.bitnami)
        self.patch(image, "_MOUNTS", self.mounts)

    def configure(self, **variables: str) -> Config:
        environment = {image.DATA_DIRS_VARIABLE: str(self.ours), **variables}
        return image.with_image_settings(parse([], image.flag_variables(environment), open), environment)

    def add_data(self, directory: Path) -> None:
        (directory / "member/wal").mkdir(parents=True)
        (directory / "member/wal/0.wal").touch()

    def test_empty_volume_is_used_only_if_it_would_hold_the_data_directory(self) -> None:
        for mount, expected in (
            ("/", self.ours),
            (self.bitnami.parent / "conf", self.ours),
            (self.bitnami.parent, self.bitnami),
            (self.bitnami.parent.parent, self.bitnami),
        ):
            self.mounts.write_text(f"/dev/sda {mount} ext4 rw 0 0\n")
            self.assertEqual(str(expected), self.configure().data_dir)

    def test_directory_that_is_named_or_holds_data_comes_before_the_volume(self) -> None:
        self.add_data(self.bitnami)
        self.assertEqual(str(self.bitnami), self.configure().data_dir)
        self.assertEqual("named", self.configure(ETCD_DATA_DIR="named").data_dir)
        self.add_data(self.ours)
        config = self.configure()
        self.assertEqual(str(self.ours), config.data_dir)
        self.assertIn(str(self.bitnami), config.warnings[0])

    def test_password_variable_applies_unless_it_is_empty_or_there_is_a_file(self) -> None:
        config = self.configure(ETCD_ROOT_PASSWORD="hunter2\n")
        self.assertEqual("hunter2", config.root_password)
        self.assertEqual((), config.warnings)
        self.assertEqual("", self.configure(ETCD_ROOT_PASSWORD="").root_password)
        self.assertEqual(
            "", self.configure(ETCD_ROOT_PASSWORD="a", ETCD_ROOT_PASSWORD_FILE="b").root_password
        )
        self.assertRaises(ConfigError, self.configure, ETCD_ROOT_PASSWORD="x" * 73)

    def test_start_from_a_snapshot_is_refused_while_there_is_no_data(self) -> None:
        self.configure(ETCD_START_FROM_SNAPSHOT="no")
        for value in ("yes", "TRUE", "1"):
            self.assertRaises(ConfigError, self.configure, ETCD_START_FROM_SNAPSHOT=value)
        self.add_data(self.ours)
        self.configure(ETCD_START_FROM_SNAPSHOT="yes")

    def test_owner_is_that_of_the_innermost_directory_unless_root_has_files_there(self) -> None:
        if os.geteuid() != 0:
            raise SkipTest("needs root, to change the owner of files")
        os.chown(self.bitnami.parent, 5, 6)
        self.assertEqual((5, 6), image.bitnami_volume_owner(str(self.bitnami)))
        self.assertIsNone(image.bitnami_volume_owner(str(self.ours)))
        self.add_data(self.bitnami)
        for path in self.bitnami.rglob("*"):
            os.chown(path, 1001, 0)
        self.assertEqual((1001, 0), image.bitnami_volume_owner(str(self.bitnami)))
        (self.bitnami / "member/wal/1.wal").touch()
        self.assertIsNone(image.bitnami_volume_owner(str(self.bitnami)))
