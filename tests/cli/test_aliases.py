"""Symlinks that install our programs under etcd's names."""

import os
from pathlib import Path

from twisted.trial.unittest import SynchronousTestCase

from twistedetcd.cli.aliases import create_aliases
from twistedetcd.errors import ConfigError, UsageError


class AliasTests(SynchronousTestCase):
    """One directory holds two of our programs; another receives the symlinks."""

    def setUp(self) -> None:
        self.programs, self.path = Path(self.mktemp()).absolute(), Path(self.mktemp()).absolute()
        self.programs.mkdir()
        self.path.mkdir()
        for name in ("twistedetcd", "twistedetcdutl"):
            (self.programs / name).touch()

    def create_aliases(self, *words: str) -> list[str]:
        return create_aliases(words or [str(self.path)], str(self.programs / "twistedetcd")).splitlines()

    def test_alias_command_creates_etcd_named_symlinks_and_reports_missing_programs(self) -> None:
        created, skipped, last = self.create_aliases()
        self.assertEqual(f"{self.path}/etcd -> {self.programs}/twistedetcd", created)
        self.assertIn("etcdctl skipped: twistedetcdctl is not installed", skipped)
        self.assertEqual(f"{self.path}/etcdutl -> {self.programs}/twistedetcdutl", last)
        self.assertEqual(["etcd", "etcdutl"], sorted(os.listdir(self.path)))
        self.assertTrue((self.path / "etcd").samefile(self.programs / "twistedetcd"))

    def test_alias_replaces_its_own_symlinks_even_when_run_through_one(self) -> None:
        (self.path / "etcd").symlink_to("/gone/twistedetcd")
        self.create_aliases()
        again = create_aliases([str(self.path)], str(self.path / "etcd"))
        self.assertIn(f"{self.path}/etcd -> {self.programs}/twistedetcd\n", again)

    def test_alias_changes_nothing_if_another_program_has_the_name(self) -> None:
        (self.path / "etcdutl").write_text("etcd's own")
        self.assertIn(f"{self.path}/etcdutl", str(self.assertRaises(ConfigError, self.create_aliases)))
        self.assertEqual(["etcdutl"], os.listdir(self.path))
        (self.path / "etcdutl").unlink()
        (self.path / "etcdutl").symlink_to("/opt/etcd/etcdutl")
        self.assertRaises(ConfigError, self.create_aliases)

    def test_alias_rejects_bad_arguments_missing_directory_and_missing_programs(self) -> None:
        for words in (["a", "b"], ["--help"]):
            self.assertRaises(UsageError, self.create_aliases, *words)
        self.assertIn(
            "No such file", str(self.assertRaises(ConfigError, self.create_aliases, str(self.path / "a")))
        )
        self.assertRaises(ConfigError, create_aliases, [str(self.path)], str(self.path / "python"))
