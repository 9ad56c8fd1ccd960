"""A printed command that needs one endpoint works in a shell in which several are configured."""

import os
import re
import subprocess

from twisted.trial.unittest import SynchronousTestCase

from twistedetcd.server.warnings.commands import format_member_command
from twistedetcd.server.warnings.conditions import deletion_warnings

ALL_ENDPOINTS = "https://10.0.0.1:2379,https://10.0.0.2:2379,https://10.0.0.3:2379"


def paste(command):
    """Return the endpoints and the arguments that the program gets from a shell."""
    script = f'twistedetcdctl() {{ echo "$ETCDCTL_ENDPOINTS" "$@"; }}; {command}'
    environment = {**os.environ, "ETCDCTL_ENDPOINTS": ALL_ENDPOINTS}
    return subprocess.check_output(["sh", "-c", script], env=environment, text=True).split()


class MemberCommandTests(SynchronousTestCase):
    def test_command_reaches_only_the_first_client_url_of_the_member(self):
        for url in "https://10.0.0.2:2379", "http://[::1]:2379", "unix:///run/$etcd;1":
            command = format_member_command((url, "http://other:2379"), "backup now")
            self.assertEqual([url, "backup", "now"], paste(command))

    def test_member_without_a_client_url_prints_a_placeholder(self):
        self.assertEqual("URL_OF_THIS_MEMBER", paste(format_member_command((), "backup now"))[0])

    def test_snapshot_of_deleted_data_is_saved_from_the_member_that_warns(self):
        [warning] = deletion_warnings("/data/member", ("https://10.0.0.2:2379",))
        [command] = re.findall("`(.*?)`", warning.message)
        self.assertEqual(["https://10.0.0.2:2379", "snapshot", "save", "snapshot.db"], paste(command))
