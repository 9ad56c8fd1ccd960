"""The Compose file, as far as it can be checked without containers."""

import re
from pathlib import Path

import yaml
from twisted.trial.unittest import SynchronousTestCase

from twistedetcd.config import parse
from twistedetcd.config.parsing import find_open_peer_urls

ROOT = Path(__file__).parents[2]


class ComposeTests(SynchronousTestCase):
    def test_members_serve_their_published_port_without_the_defaults_of_the_entry_point(self):
        """The entry point sets none once a service has a flag."""
        for service in yaml.safe_load((ROOT / "deploy/compose.yaml").read_text())["services"].values():
            config = parse(["--enable-console"], service["environment"], open)
            self.assertEqual(("http://0.0.0.0:2379",), config.listen_client_urls)

    def test_members_accept_the_root_password_once_the_commented_variables_are_set(self):
        text = re.sub(r"# (?=ETCD_\w+:)", "", (ROOT / "deploy/compose.yaml").read_text())
        for service in yaml.safe_load(text)["services"].values():
            config = parse([], service["environment"], open)
            self.assertTrue(config.root_password_file)
            self.assertEqual([], find_open_peer_urls(config))

    def test_password_file_is_neither_committed_nor_packaged(self):
        self.assertIn("file: ./root-password", (ROOT / "deploy/compose.yaml").read_text())
        self.assertIn("/deploy/root-password", (ROOT / ".gitignore").read_text().splitlines())
        self.assertIn("exclude deploy/root-password", (ROOT / "MANIFEST.in").read_text().splitlines())
