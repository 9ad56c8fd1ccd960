"""``check cluster`` against member processes that are damaged or have lost their quorum."""

import json
import os
import re
import shutil
import subprocess
import sys
from functools import partial
from urllib.request import urlopen

from twisted.trial.unittest import SynchronousTestCase

from tests.interop.clusters import PUT, Members
from tests.interop.servers import ENVIRONMENT, our_server, read_complete_lines, script, wait_until
from tests.tiers import if_long
from twistedetcd import sync
from twistedetcd.pb.rpc_pb2 import PutRequest

VALUE = b"a value that occurs nowhere else in the file"
REPORT_FREED_MEMBERS = """
import weakref
from twistedetcd.server.member import EtcdServer
from twistedetcd.tap import main
start = EtcdServer.start
def start_and_watch(member):
    weakref.finalize(member, print, "a member was freed", flush=True)
    return start(member)
EtcdServer.start = start_and_watch
main()
"""


def flip_bit(data):
    """Damage `VALUE` in the store of a running member."""
    path = data / "member" / "snap" / "db"
    with path.open("r+b", buffering=0) as file:
        read = partial(os.pread, file.fileno(), 1_000_000, 0)  # The file is sparse, and huge.
        wait_until(lambda: VALUE in read(), "the value to be committed")
        for found in re.finditer(VALUE, read()):  # Free pages have copies.
            file.seek(found.start())
            file.write(bytes([VALUE[0] ^ 1]))


class DamageTests(SynchronousTestCase):
    def start(self, *flags, program=()):
        flags = ["--checksum-verify-interval=2s", "--quota-backend-bytes=10000000", *flags]
        self.members = Members(self.mktemp(), flags=flags, program=program, tls=False)
        self.addCleanup(self.members.clean_up)
        self.members.start()
        self.damaged = self.members[self.members.leader()]
        with sync.connect(self.damaged.endpoint) as client:
            client.put("key", VALUE)
        self.assertEqual((0, []), self.check())

    def check(self):
        """Return the exit status of ``check cluster``, and the kinds of warning."""
        command = [
            script("twistedetcdctl"),
            f"--endpoints={self.damaged.endpoint}",
            "check",
            "cluster",
            "-w=json",
        ]
        done = subprocess.run(command, capture_output=True, text=True, env=ENVIRONMENT, check=False)
        members = json.loads(done.stdout)["members"] if done.stdout else []
        return done.returncode, [warning["kind"] for member in members for warning in member["warnings"]]

    @if_long
    def test_flipped_bit_causes_a_warning_that_fails_no_probe(self):
        self.start()
        flip_bit(self.damaged.data)
        wait_until(lambda: self.check() == (1, ["damage"]), "the warning", self.damaged.log)
        wait_until(lambda: self.members[self.members.leader()] is not self.damaged, "another leader")
        for path in ("livez", "readyz", "health"):
            with urlopen(f"http://{self.damaged.endpoint}/{path}") as response:
                self.assertEqual(200, response.status)

    @if_long
    def test_self_managing_member_with_a_flipped_bit_replaces_itself_in_the_same_process(self):
        self.start("--initial-cluster-state=auto", program=[sys.executable, "-c", REPORT_FREED_MEMBERS])
        flip_bit(self.damaged.data)
        wait_until(lambda: "set_data_aside" in self.damaged.log.read_text(), "the removal", self.damaged.log)
        wait_until(
            lambda: [member.isLearner for member in self.members.members().values()] == [False] * 3,
            "the promotion",
        )
        wait_until(lambda: self.check() == (0, []), "a healthy cluster", self.damaged.log)
        with sync.connect(self.damaged.endpoint) as client:
            self.assertEqual(VALUE, client.get("key").value)
        wait_until(lambda: "a member was freed" in self.damaged.log.read_text(), "the closed member to go")


class DeletionTests(SynchronousTestCase):
    def test_command_in_the_warning_saves_the_writes_of_a_member_whose_directory_is_gone(self):
        server = our_server(self.mktemp())
        self.addCleanup(server.clean_up)
        server.constants = {
            "twistedetcd.server.warnings.sampling.SAMPLE_SECONDS": 0.1,
            "twistedetcd.server.warning_list.POLL_SECONDS": 0.1,
        }
        server.start()
        server.call(PUT, PutRequest(key=b"key", value=VALUE))
        # Moved first, because a new member still creates and renames files, which would make rmtree fail.
        shutil.rmtree(server.data.rename(server.directory / "deleted"))
        wait_until(lambda: "was deleted" in read_complete_lines(server.log), "the warning", server.log)
        command = re.findall(r"was deleted[^`]*`([^`]*)`", server.log.read_text())[0]
        operator_environment = {
            **ENVIRONMENT,
            "PATH": os.path.dirname(script("twistedetcdctl")),
            "ETCDCTL_ENDPOINTS": ",".join([server.endpoint] * 3),
        }
        run = partial(subprocess.run, cwd=server.directory, capture_output=True, check=True)
        run(command, shell=True, env=operator_environment)
        dump = run([script("twistedetcdutl"), "dump", command.split()[-1], "key"], env=ENVIRONMENT)
        self.assertIn(VALUE, dump.stdout)


class LostQuorumTests(SynchronousTestCase):
    @if_long
    def test_check_cluster_reports_the_lost_quorum_although_it_cannot_log_in(self):
        members = Members(self.mktemp(), flags=["--bcrypt-cost=4"], tls=False)
        self.addCleanup(members.clean_up)
        members.start()
        names = members.live
        endpoints = ",".join(members[name].endpoint for name in names)
        ctl = [script("twistedetcdctl"), f"--endpoints={endpoints}"]
        run = partial(subprocess.run, capture_output=True, text=True, env=ENVIRONMENT)
        for command in ("user add root:dummy", "auth enable"):
            run([*ctl, *command.split()], check=True)
        for name in names[1:]:
            members.kill(name)
        done = run([*ctl, "--user=root:dummy", "check", "cluster", "-w=json"])
        statuses = [one["status"] for one in json.loads(done.stdout)["endpoints"]]
        self.assertEqual(["no_leader", "silent", "silent"], statuses)
        self.assertEqual(1, done.returncode)
