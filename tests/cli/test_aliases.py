"""etcd's names for our programs."""

from __future__ import annotations

import os
from pathlib import Path

from twisted.trial.unittest import SynchronousTestCase

from twistedetcd.cli.aliases import alias
from twistedetcd.errors import ConfigError, UsageError


class AliasTests(SynchronousTestCase):
    """A directory with two programs of ours, and one that is on the path."""

    def setUp(self) -> None:
        self.programs, self.path = Path(self.mktemp()).absolute(), Path(self.mktemp()).absolute()
        self.programs.mkdir()
        self.path.mkdir()
        for name in ("twistedetcd", "twistedetcdutl"):
            (self.programs / name).touch()

    def alias(self, *words: str) -> list[str]:
        return alias(words or [str(self.path)], str(self.programs / "twistedetcd")).splitlines()

    def test_made(self) -> None:
        """Each name leads to our program; one that has none is left out, and told."""
        made, left_out, last = self.alias()
        self.assertEqual(f"{self.path}/etcd -> {self.programs}/twistedetcd", made)
        self.assertIn("etcdctl skipped: twistedetcdctl is not installed", left_out)
        self.assertEqual(f"{self.path}/etcdutl -> {self.programs}/twistedetcdutl", last)
        self.assertEqual(["etcd", "etcdutl"], sorted(os.listdir(self.path)))
        self.assertTrue((self.path / "etcd").samefile(self.programs / "twistedetcd"))

    def test_again(self) -> None:
        """Our own are replaced, also those of an installation that is gone; and they may be called for it."""
        (self.path / "etcd").symlink_to("/gone/twistedetcd")
        self.alias()
        again = alias([str(self.path)], str(self.path / "etcd"))
        self.assertIn(f"{self.path}/etcd -> {self.programs}/twistedetcd\n", again)

    def test_taken(self) -> None:
        """What is somebody else's stays; then nothing is done at all."""
        (self.path / "etcdutl").write_text("etcd's own")
        self.assertIn(f"{self.path}/etcdutl", str(self.assertRaises(ConfigError, self.alias)))
        self.assertEqual(["etcdutl"], os.listdir(self.path))
        (self.path / "etcdutl").unlink()
        (self.path / "etcdutl").symlink_to("/opt/etcd/etcdutl")
        self.assertRaises(ConfigError, self.alias)

    def test_refused(self) -> None:
        """One directory, which exists, and programs beside the one that was called."""
        for words in (["a", "b"], ["--help"]):
            self.assertRaises(UsageError, self.alias, *words)
        self.assertIn("No such file", str(self.assertRaises(ConfigError, self.alias, str(self.path / "a"))))
        self.assertRaises(ConfigError, alias, [str(self.path)], str(self.path / "python"))
