"""A member never starts an empty store silently beside existing data."""

import errno
import os
import shutil
import subprocess
import sys
from pathlib import Path
from unittest import mock

from twisted.internet.defer import inlineCallbacks
from twisted.logger import formatEvent
from twisted.trial.unittest import SynchronousTestCase

from tests.logs import captured_logs
from tests.service.support import ServiceCase, config_of, no_file, reactor
from tests.tiers import extended
from twistedetcd.backends.locking import LOCK_FILE, locked
from twistedetcd.config import parse
from twistedetcd.errors import MemberError
from twistedetcd.files.local import LocalFiles
from twistedetcd.member_data import nearby_data
from twistedetcd.service import EtcdService


class NearbyDataTests(ServiceCase):
    def setUp(self):
        super().setUp()
        self.top = Path(self.directory).absolute()

    def create_member(self, name, file="snap/db.lmdb"):
        path = self.top / name / "member" / file
        path.parent.mkdir(parents=True)
        path.write_bytes(b"data")
        return str(self.top / name)

    def warnings(self, events):
        return [text for text in map(formatEvent, events) if "empty data directory" in text]

    def check(self, name="", *flags):
        with captured_logs() as events:
            nearby_data.check_nearby_data(config_of(str(self.top / name), *flags), LocalFiles())
        return self.warnings(events)

    @inlineCallbacks
    def test_only_the_first_start_warns_of_a_child(self):
        child = self.create_member("data")
        with captured_logs() as events:
            for _ in range(2):
                etcd = yield self.started()
                yield etcd.stopService()
        [warning] = self.warnings(events)
        self.assertIn(child, warning)

    @extended
    def test_serve_warns_a_program_that_has_configured_no_logging(self):
        child = self.create_member("data")
        options = {"data_dir": str(self.top), "peer_transport": "none"}
        options |= dict.fromkeys(("listen_client_urls", "advertise_client_urls"), "http://127.0.0.1:0")
        program = f"from twistedetcd.sync import serve\nwith serve(**{options!r}): pass"
        result = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, check=True)
        self.assertIn(f"a member's data in {child}", result.stderr)

    def test_sibling_counts_only_for_the_default_name(self):
        sibling = self.create_member("data")
        [warning] = self.check("one.etcd")
        self.assertIn(sibling, warning)
        self.assertEqual([], self.check("chosen"))

    def test_directory_that_is_named_after_another_initial_member_is_not_suggested(self):
        own, _, _, unknown = map(self.create_member, ("one", "two.etcd", "two", "unknown.etcd"))
        members = "--initial-cluster=one=http://127.0.0.1:1,two=http://127.0.0.1:2"
        [warning] = self.check("one.etcd", members, "--initial-advertise-peer-urls=http://127.0.0.1:1")
        self.assertIn(f"data in {own}, {unknown};", warning)

    @inlineCallbacks
    def test_directory_is_suggested_only_once_its_member_has_stopped(self):
        """Only the store is locked if the WAL is elsewhere, and only the WAL if the store is in memory."""
        for flag in (f"--wal-dir={self.mktemp()}", "--backend=memory"):
            sibling = self.top / "data"
            etcd = EtcdService(config_of(str(sibling), flag), reactor)
            self.services.append(etcd)
            etcd.startService()
            yield etcd.ready
            self.assertEqual([], self.check("one.etcd"))
            yield etcd.stopService()
            self.assertEqual(1, len(self.check("one.etcd")))
            shutil.rmtree(sibling)

    def test_directory_with_a_locked_store_in_a_subdirectory_is_not_suggested(self):
        lock = f"{self.create_member('data', 'snap/store-1/records')}/member/snap/store-1/{LOCK_FILE}"
        self.addCleanup(os.close, locked(lock, "the store"))
        self.assertEqual([], self.check("one.etcd"))

    def test_data_of_debians_etcd_is_refused_while_that_runs_too(self):
        database = f"{self.create_member('default', 'snap/db')}/member/snap/db"
        self.addCleanup(os.close, locked(database, database))
        self.assertRaises(MemberError, self.check)

    def test_copies_and_unrelated_entries_are_not_data_directories(self):
        for name in ("member.damaged-1", "member.replaced-1", "lost+found"):
            self.create_member(name)
        (self.top / "file").touch()
        (self.top / "unused/member/snap").mkdir(parents=True)
        self.assertEqual([], self.check())
        self.assertEqual([], self.check("one.etcd"))

    def test_data_of_debians_etcd_is_refused_with_the_remedy_before_anything_is_created(self):
        debian = self.create_member("default", "snap/db")
        error = self.assertRaises(MemberError, self.started)
        self.assertIn(f"ETCD_DATA_DIR={debian}", str(error))
        self.assertEqual([Path(debian)], list(self.top.iterdir()))
        shutil.move(debian, self.mktemp())
        self.assertEqual([], self.check())

    def test_io_error_does_not_hide_the_data_of_debians_etcd(self):
        self.create_member("default", "snap/db")
        with mock.patch("os.listdir", side_effect=OSError(errno.EIO, "Input/output error")):
            self.assertRaises(OSError, self.check)

    def test_converted_child_named_default_is_refused_only_in_the_directory_of_the_systemd_unit(self):
        self.create_member("default")
        self.assertEqual(1, len(self.check()))
        self.patch(nearby_data, "SYSTEMD_DATA_DIRECTORY", str(self.top))
        self.assertRaises(MemberError, self.check)


class DefaultDirectoryTests(SynchronousTestCase):
    """The container image's choice between ``data`` and ``NAME.etcd``."""

    def setUp(self):
        self.top = Path(self.mktemp()).absolute()
        self.files = LocalFiles()

    def create(self, name, file="wal/0.wal"):
        path = self.top / name / "member" / file
        path.parent.mkdir(parents=True)
        path.touch()

    def choose(self, *flags):
        config = parse(["--name=m1", *flags], {}, no_file)
        candidates = f"{self.top}/data:{self.top}/{{name}}.etcd"
        chosen = nearby_data.with_default_data_directory(config, candidates, self.files)
        return Path(chosen.data_dir).name, chosen.warnings[len(config.warnings) :]

    def test_empty_volume_gets_the_first_candidate(self):
        self.assertEqual(("data", ()), self.choose())

    def test_data_wins_over_an_empty_directory(self):
        (self.top / "data/member/wal").mkdir(parents=True)
        self.create("m1.etcd")
        self.assertEqual(("m1.etcd", ()), self.choose())

    def test_store_counts_as_data_because_the_wal_may_be_elsewhere(self):
        self.create("m1.etcd", "snap/db")
        self.assertEqual(("m1.etcd", ()), self.choose())

    def test_data_of_another_name_is_not_used(self):
        self.create("m2.etcd")
        self.assertEqual(("data", ()), self.choose())

    def test_first_of_two_that_hold_data_is_used_with_a_warning(self):
        self.create("data")
        self.create("m1.etcd")
        name, [warning] = self.choose()
        self.assertEqual("data", name)
        self.assertIn(f"both {self.top}/data and {self.top}/m1.etcd hold", warning)

    def test_flag_wins_unless_it_is_empty(self):
        self.create("data")
        self.assertEqual(("m1.etcd", ()), self.choose("--data-dir=m1.etcd"))
        self.assertEqual(("data", ()), self.choose("--data-dir="))

    def test_io_error_does_not_make_an_empty_directory_the_choice(self):
        self.create("m1.etcd")
        self.patch(self.files, "list", mock.Mock(side_effect=OSError(errno.EIO, "Input/output error")))
        self.assertRaises(OSError, self.choose)

    def test_unreadable_directory_is_not_taken_for_an_empty_one(self):
        def list_directory(path):
            if "m1.etcd" in path:
                raise PermissionError(path)
            return []

        self.patch(self.files, "list", list_directory)
        self.assertEqual(("m1.etcd", ()), self.choose())
