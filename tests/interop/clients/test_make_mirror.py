"""``make-mirror`` between member processes, resumed as its messages say."""

import re
import shutil
import signal
import subprocess
from pathlib import Path

from twisted.trial.unittest import SynchronousTestCase

from tests.interop.servers import (
    ENVIRONMENT,
    STOP_SECONDS_MAX,
    our_server,
    reference_server,
    script,
    wait_until,
)
from tests.tiers import if_long
from twistedetcd import sync
from twistedetcd.client.txn import prefix, put

NEW_COPY = "A new copy is needed"


def read_keys(server):
    with sync.connect(server.endpoint) as client:
        return {record.key: record.value for record in client.range(*prefix("app/")).kvs}


class MirrorCase(SynchronousTestCase):
    create_source = create_destination = staticmethod(our_server)

    def setUp(self):
        self.source = self.create_source(self.mktemp())
        self.destination = self.create_destination(self.mktemp())
        for server in (self.source, self.destination):
            self.addCleanup(server.clean_up)
            server.start()
        self.client = sync.connect(self.source.endpoint)
        self.addCleanup(self.client.close)
        self.log = Path(self.mktemp())
        self.client.put("app/first", "1")

    def start_mirror(self, *flags):
        command = [script("twistedetcdctl"), f"--endpoints={self.source.endpoint}", "make-mirror"]
        with self.log.open("wb") as log:
            self.mirror = subprocess.Popen(
                [*command, "--prefix=app/", self.destination.endpoint, *flags],
                stdout=subprocess.DEVNULL,
                stderr=log,
                env=ENVIRONMENT,
            )
        self.addCleanup(self.mirror.wait)
        self.addCleanup(self.mirror.kill)

    def wait_until_equal(self):
        wait_until(lambda: read_keys(self.source) == read_keys(self.destination), "equal keys", self.log)

    def follow(self, *flags):
        """Start the command, and wait until it follows changes."""
        self.start_mirror(*flags)
        self.wait_until_equal()
        self.client.put("app/followed", str(self.mirror.pid))
        self.wait_until_equal()

    def wait_for_exit(self, status):
        """Return the flag with which to resume, or ``None``."""
        self.assertEqual(status, self.mirror.wait(STOP_SECONDS_MAX), self.log.read_text())
        self.assertNotIn("Traceback", self.log.read_text())
        found = re.search(r"--rev=\d+", self.log.read_text())
        return found and found[0]

    def wait_for_message(self, text):
        wait_until(lambda: text in self.log.read_text(), repr(text), self.log)


class SignalTests(MirrorCase):
    def test_signal_ends_the_command_and_the_printed_revision_resumes_it(self):
        flags = []
        for number in (signal.SIGINT, signal.SIGTERM):
            self.follow(*flags)
            self.mirror.send_signal(number)
            flags = [self.wait_for_exit(-number)]
            self.client.delete("app/followed")
        self.start_mirror(*flags)
        self.wait_until_equal()


@if_long
class FailureTests(MirrorCase):
    create_source = staticmethod(reference_server)

    def test_large_values_are_copied_to_a_destination_with_a_lower_limit(self):
        self.destination.stop()
        self.destination.start("--max-request-bytes=100000")
        for number in range(150):
            self.client.put(f"app/{number}", bytes(20_000))
        self.follow()
        self.client.txn([], [put(f"app/{number}", b"x" * 20_000) for number in range(70)])
        self.wait_until_equal()

    def test_deletion_arrives_after_an_outage_of_the_destination(self):
        self.follow()
        self.destination.stop()
        self.client.delete("app/first")
        self.wait_for_message("Waiting for the destination")
        self.destination.start()
        self.wait_until_equal()
        self.assertIsNone(self.mirror.poll())

    def test_revision_that_was_interrupted_between_its_transactions_is_resumed(self):
        for start in range(0, 1000, 100):
            self.client.txn([], [put(f"app/many/{start + number}", "v") for number in range(100)])
        self.follow()
        self.mirror.terminate()
        self.start_mirror(self.wait_for_exit(-signal.SIGTERM), "--max-txn-ops=1")
        self.client.delete(*prefix("app/many/"))
        with sync.connect(self.destination.endpoint) as destination:
            wait_until(lambda: destination.get("app/many/0") is None, "the first deletion", self.log)
        self.mirror.terminate()
        flag = self.wait_for_exit(-signal.SIGTERM)
        self.assertIn(b"app/many/999", read_keys(self.destination))
        self.follow(flag)

    def test_write_of_unknown_outcome_ends_the_command_and_can_be_resumed(self):
        self.follow()
        self.destination.process.send_signal(signal.SIGSTOP)
        self.client.delete("app/first")
        flag = self.wait_for_exit(1)
        self.destination.stop(signal.SIGKILL)
        self.destination.start()
        self.assertIn(b"app/first", read_keys(self.destination))
        self.follow(flag)

    def test_compacted_source_needs_a_new_copy(self):
        self.follow()
        self.mirror.terminate()
        flag = self.wait_for_exit(-signal.SIGTERM)
        self.client.delete("app/first")
        self.client.compact(self.client.put("other", "v"))
        self.start_mirror(flag)
        self.assertIsNone(self.wait_for_exit(1))
        self.assertIn(NEW_COPY, self.log.read_text())

    def test_source_that_went_back_needs_a_new_copy(self):
        self.follow()
        self.mirror.terminate()
        flag = self.wait_for_exit(-signal.SIGTERM)
        self.follow(flag)
        self.source.stop(signal.SIGKILL)
        shutil.rmtree(self.source.data)
        self.source.start()
        self.assertIsNone(self.wait_for_exit(1))
        self.assertIn(NEW_COPY, self.log.read_text())
        self.start_mirror(flag)
        self.wait_for_message(NEW_COPY)


@if_long
class EtcdDestinationTests(FailureTests):
    create_source = staticmethod(our_server)
    create_destination = staticmethod(reference_server)
