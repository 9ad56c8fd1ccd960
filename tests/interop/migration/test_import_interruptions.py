"""A live import blocks its source only when asked, and never leaves it blocked without saying so."""

import shutil
import signal
import subprocess
import sys
import time
from functools import partial
from itertools import count
from pathlib import Path

from tests.interop.clusters import RANGE, ClusterCase, Load
from tests.interop.proxy import Proxy
from tests.interop.servers import (
    ENVIRONMENT,
    QUICK_START,
    open_channel,
    our_server,
    reference_etcd,
    reference_tool,
    run,
    script,
    wait_until,
)
from tests.tiers import if_long
from twistedetcd.pb.rpc_pb2 import RangeRequest

STEPPED_IMPORT = (sys.executable, str(Path(__file__).with_name("stepped_import.py")))
REMEDY = "`etcdctl alarm disarm`"
INTERRUPTED = "Error: interrupted; nothing has changed"
EXIT_SECONDS_MAX = 90
TOKEN_SECONDS = 3
EXPIRY_SECONDS = TOKEN_SECONDS + 2  # etcd looks for expired tokens once a second


class LoadBalancer(Proxy):
    """Sends each connection to the next member, or resets it while ``is_down``."""

    def __init__(self, ports):
        super().__init__(dict)
        self.is_down = False
        self._ports = ports
        self.port = self.before("etcd", ports[0])

    async def _dialed(self, target, port, reader, writer):
        if self.is_down:
            writer.transport.abort()
            return
        self._ports.append(self._ports.pop(0))
        await super()._dialed(target, self._ports[0], reader, writer)

    def go_down(self):
        self.is_down = True
        self.reset("etcd")


class ImportCase(ClusterCase):
    """The source is Go etcd behind a load balancer, with TLS, users, a lease and a writer on each member."""

    def start_source(self, *flags, names=("m1", "m2", "m3")):
        flags = ["--bcrypt-cost=4", "--unsafe-no-fsync", *flags]
        members = self.create_cluster(names, flags, [reference_etcd()], client_tls=True)
        members.start()
        cert, key = members.authority.issue("importer")  # has no user, so only the password gives access
        ca = members.authority.ca_file
        self.access = [f"--cacert={ca}", f"--cert={cert}", f"--key={key}", "--user=root:pw"]
        for user in ("root", "m1-client"):
            self.etcdctl("user", "add", f"{user}:pw")
            self.etcdctl("user", "grant-role", user, "root")
        self.etcdctl("lease", "grant", "3600")
        self.etcdctl("auth", "enable")
        self.balancer = LoadBalancer([members[name].port for name in names])
        self.addCleanup(self.balancer.close)
        self.load = Load(members, partial(open_channel, credentials=members["m1"].credentials))
        self.addCleanup(self.load.stop)
        self.load.wait_for_more(1)
        self.target = our_server(self.mktemp())
        self.addCleanup(self.target.clean_up)
        self.log = self.target.directory / "import.log"

    def etcdctl(self, *words):
        endpoint = f"--endpoints=https://{self.members['m1'].endpoint}"
        return run(reference_tool("etcdctl"), endpoint, *self.access, *words)

    def start_import(self, *flags, program=(), stdin=subprocess.PIPE):
        shutil.rmtree(self.target.data, ignore_errors=True)
        command = [
            *(program or [script("twistedetcdutl")]),
            "import",
            f"--from=https://127.0.0.1:{self.balancer.port}",
            f"--data-dir={self.target.data}",
            "--name=m1",
            f"--initial-advertise-peer-urls={self.target.flag('initial-advertise-peer-urls')}",
            *self.access,
            *flags,
        ]
        with self.log.open("w") as log:
            self.job = subprocess.Popen(
                command, stdin=stdin, stdout=subprocess.PIPE, stderr=log, text=True, env=ENVIRONMENT
            )
        self.addCleanup(self.job.wait)
        self.addCleanup(self.job.kill)

    def steps(self):
        """Start an import, and yield the name of each step while the import pauses after it."""
        self.start_import("--yes", program=STEPPED_IMPORT)
        while (line := self.job.stdout.readline()).startswith("step "):
            yield line.split()[1]
            print(file=self.job.stdin, flush=True)

    def run_until(self, *names):
        """Start an import, let it pass these steps in order, and leave it paused after the last."""
        steps = self.steps()
        for name in names:
            self.assertTrue(name in steps, self.log.read_text())

    def wait_until_caught_up(self):
        wait_until(lambda: "ready for the cutover" in self.log.read_text(), "the copy", self.log)

    def finish(self, text=None):
        """Close the import's input after ``text``, and return the last line of its log once it has exited."""
        self.job.communicate(text, EXIT_SECONDS_MAX)
        self.assertNotIn("Traceback", self.log.read_text())
        return self.log.read_text().rstrip().rpartition("\n")[2]

    def is_blocked(self):
        return "CORRUPT" in self.etcdctl("alarm", "list")

    def assert_source_accepts_writes(self):
        self.assertFalse(self.is_blocked(), self.log.read_text())
        self.load.wait_for_more(2, *self.members.live)

    def assert_nothing_changed(self):
        self.assertNotEqual(0, self.job.returncode)
        self.assertFalse(self.target.data.exists())
        self.assert_source_accepts_writes()

    def assert_blocked_until_disarmed(self):
        self.assertTrue(self.is_blocked())
        self.etcdctl("alarm", "disarm")
        self.assert_source_accepts_writes()

    def assert_imported(self):
        """Assert that the copy has every acknowledged write, and that the alarm has remained."""
        self.assertEqual(0, self.job.returncode, self.log.read_text())
        self.target.start()
        endpoint = f"--endpoints={self.target.endpoint}"
        run(reference_tool("etcdctl"), endpoint, "--user=root:pw", "auth", "disable")
        copied = self.target.call(RANGE, RangeRequest(key=b"\0", range_end=b"\0")).kvs
        self.target.stop()
        self.assertEqual(set(), set(self.load.acknowledged) - {kv.key for kv in copied})
        self.assert_blocked_until_disarmed()


class SingleMemberTests(ImportCase):
    def setUp(self):
        self.start_source(*QUICK_START, names=["m1"])

    @if_long
    def test_ended_input_fails_before_the_download_but_a_piped_line_cuts_over(self):
        self.start_import(stdin=subprocess.DEVNULL)
        self.assertIn("pass --yes", self.finish())
        self.assertNotIn("Snapshot", self.log.read_text())
        self.assert_nothing_changed()
        self.start_import()
        self.finish("\n")
        self.assert_imported()

    def test_sigterm_clears_the_alarm_although_the_token_is_no_longer_valid(self):
        self.run_until("ACTIVATE")
        change = [reference_tool("etcdctl"), f"--endpoints=https://{self.members['m1'].endpoint}"]
        change += [*self.access, "user", "passwd", "root", "--interactive=false"]
        subprocess.run(change, input=b"pw\n", capture_output=True, env=ENVIRONMENT, check=True)
        self.job.terminate()
        self.assertEqual(INTERRUPTED, self.finish())
        self.assert_nothing_changed()

    def test_import_fails_if_its_alarm_is_disarmed_during_the_cutover(self):
        self.run_until("restore_into_staging_dir")
        self.assert_blocked_until_disarmed()
        self.assertIn("alarm was cleared", self.finish())
        self.assert_nothing_changed()


@if_long
class InputTests(ImportCase):
    def setUp(self):
        self.start_source()

    def test_yes_needs_no_input(self):
        self.start_import("--yes", stdin=subprocess.DEVNULL)
        self.finish()
        self.assert_imported()

    def test_input_that_ends_later_does_not_cut_over(self):
        self.start_import()
        self.wait_until_caught_up()
        self.assertIn("pass --yes", self.finish())
        self.assert_nothing_changed()

    def test_sighup_is_ignored_under_nohup(self):
        self.start_import(program=["nohup", script("twistedetcdutl")])
        self.wait_until_caught_up()
        self.job.send_signal(signal.SIGHUP)
        self.finish("\n")
        self.assert_imported()


@if_long
class TokenTests(ImportCase):
    def check_expiry(self):
        self.start_import()
        self.wait_until_caught_up()
        time.sleep(EXPIRY_SECONDS)
        self.finish("\n")
        self.assert_imported()

        self.run_until("Lease/LeaseTimeToLive", "Maintenance/Status")  # The next step opens a watch.
        time.sleep(EXPIRY_SECONDS)
        self.finish()
        self.assert_imported()

        self.run_until("ACTIVATE")
        time.sleep(EXPIRY_SECONDS)
        self.job.terminate()
        self.assertEqual(INTERRUPTED, self.finish())
        self.assert_nothing_changed()

    def test_expired_simple_token_is_replaced(self):
        self.start_source(f"--auth-token-ttl={TOKEN_SECONDS}")
        self.check_expiry()

    def test_expired_or_outdated_jwt_is_replaced(self):
        key = Path(self.mktemp()).absolute()
        key.write_text("a secret that all members of the source share")
        self.start_source(f"--auth-token=jwt,sign-method=HS256,priv-key={key},ttl={TOKEN_SECONDS}s")
        self.check_expiry()
        self.run_until("ACTIVATE")
        self.etcdctl("user", "add", "ann:pw")
        self.assertIn("users or roles changed", self.finish())
        self.assert_nothing_changed()


@if_long
class InterruptionTests(ImportCase):
    def setUp(self):
        self.start_source()

    def each_step(self):
        """Start one import for each step, and yield the steps that it has taken while it pauses."""
        for length in count(1):
            steps = self.steps()
            taken = [next(steps) for _ in range(length)]
            yield taken
            if taken[-1] == "rename_durably":
                self.assertIn("ACTIVATE", taken)
                return

    def check_signal(self, number):
        for taken in self.each_step():
            self.job.send_signal(number)
            last_line = self.finish()
            if taken[-1] == "rename_durably":
                self.assert_imported()
            else:
                self.assertEqual(INTERRUPTED, last_line, taken)
                self.assert_nothing_changed()

    def test_sigint_changes_nothing_until_the_commit(self):
        self.check_signal(signal.SIGINT)

    def test_sigterm_changes_nothing_until_the_commit(self):
        self.check_signal(signal.SIGTERM)

    def test_sighup_changes_nothing_until_the_commit(self):
        self.check_signal(signal.SIGHUP)

    def test_sigkill_leaves_the_source_writable_or_the_remedy_as_the_last_line(self):
        for taken in self.each_step():
            self.job.kill()
            last_line = self.finish()
            if "GET" in taken:
                self.assertIn(REMEDY, last_line)
            if "ACTIVATE" in taken:
                self.assert_blocked_until_disarmed()
            else:
                self.assert_source_accepts_writes()

    def test_short_outage_changes_nothing_unless_the_import_succeeds(self):
        for _ in self.each_step():
            self.balancer.go_down()
            print("\n" * 100, file=self.job.stdin, flush=True)  # more lines than there are steps
            time.sleep(1)
            self.balancer.is_down = False
            self.finish()
            if self.job.returncode:
                self.assert_nothing_changed()
            else:
                self.assert_imported()

    def test_long_outage_ends_with_the_remedy_despite_a_signal(self):
        self.run_until("ACTIVATE")
        self.balancer.go_down()
        print(file=self.job.stdin, flush=True)
        wait_until(lambda: not self.target.data.exists(), "the clean-up", self.log)
        self.job.terminate()
        self.assertRegex(self.finish(), f"^Error: .*still blocked.*{REMEDY}")
        self.assert_blocked_until_disarmed()

    def test_silent_network_ends_with_the_remedy(self):
        self.run_until("ACTIVATE")
        self.balancer.isolate("etcd", "")  # The proxy has no name for the import's process.
        self.job.terminate()
        self.assertRegex(self.finish(), rf"\(interrupted\).*still blocked.*{REMEDY}")
        self.assert_blocked_until_disarmed()

    def test_alarm_is_cleared_after_the_member_that_raised_it_has_died(self):
        self.run_until("ACTIVATE")
        self.assertIn(str(self.members.id("m2")), self.etcdctl("alarm", "list"))
        self.members.kill("m2")
        self.job.terminate()
        self.assertEqual(INTERRUPTED, self.finish())
        self.assert_nothing_changed()
