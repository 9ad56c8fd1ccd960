"""What a test does to its client of a shared member does not reach the next test."""

import subprocess
import sys
from pathlib import Path

from twisted.trial.unittest import SynchronousTestCase

TESTS = """
import pytest
from twistedetcd import errors
from twistedetcd.testing.fixtures import emptied_fixture, server_fixture

shared_etcd = server_fixture(scope="session")
etcd = emptied_fixture("shared_etcd")
left_open = {}

def test_closes_its_client_and_the_shared_one(etcd, shared_etcd):
    etcd.client.close()
    shared_etcd.client.put("a", "1")
    shared_etcd.client.close()

def test_leaves_everything_open(etcd):
    client = left_open["client"] = etcd.client
    left_open["watch"] = client.watch("a")
    left_open["lease"] = client.lease(600)
    left_open["lock"] = client.lock("lock").acquire()
    left_open["registration"] = client.register("service", "up")
    left_open["prefixed"] = client.prefixed("app/")
    left_open["recipes"] = client.lock("l"), client.semaphore("s", 1), client.election("e"), client.queue("q")
    client.get = None

def test_finds_nothing_of_it(etcd):
    assert etcd.client.get("a") is None
    assert not etcd.client.range(b"\\0", b"\\0").kvs
    etcd.client.put("a", "1")
    with pytest.raises(errors.ClientClosedError):
        left_open["watch"].next(60)
    assert left_open["lease"].is_over
    with etcd.client.lock("lock"):
        pass

def test_uses_what_an_earlier_test_kept(etcd):
    left_open["client"].put("late", "1")
    left_open["prefixed"].put("late", "1")
    assert [one.key for one in etcd.client.range("a", "z").kvs] == [b"app/late", b"late"]
    lock, semaphore, election, queue = left_open["recipes"]
    with lock, semaphore:
        queue.put("job")
        assert election.leader() is None

def test_stops_the_member(etcd):
    etcd.close()
    with pytest.raises(errors.ClientClosedError):
        left_open["client"].put("late", "2")
"""


class SharedFixtureTests(SynchronousTestCase):
    def test_each_test_has_its_own_client(self):
        directory = Path(self.mktemp())
        directory.mkdir()
        (directory / "test_application.py").write_text(TESTS)
        (directory / "pytest.ini").touch()  # Otherwise pytest finds this project's settings.
        command = [sys.executable, "-m", "pytest", "-p", "no:cacheprovider", "--assert=plain"]
        done = subprocess.run(command, cwd=directory, capture_output=True, text=True, timeout=120)
        self.assertIn("= 5 passed in", done.stdout, done.stdout + done.stderr)
