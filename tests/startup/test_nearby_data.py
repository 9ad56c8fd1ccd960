"""A member never starts an empty store silently beside existing data."""

import shutil
import subprocess
import sys
from pathlib import Path

from twisted.internet.defer import inlineCallbacks
from twisted.logger import capturedLogs, formatEvent

from tests.service.support import ServiceCase, config_of
from twistedetcd.errors import MemberError
from twistedetcd.files.local import LocalFiles
from twistedetcd.startup import nearby_data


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

    def check(self, name=""):
        with capturedLogs() as events:
            nearby_data.check_nearby_data(config_of(str(self.top / name)), LocalFiles())
        return self.warnings(events)

    @inlineCallbacks
    def test_only_the_first_start_warns_of_a_child(self):
        child = self.create_member("data")
        with capturedLogs() as events:
            for _ in range(2):
                etcd = yield self.started()
                yield etcd.stopService()
        [warning] = self.warnings(events)
        self.assertIn(child, warning)

    def test_serve_warns_a_program_that_has_configured_no_logging(self):
        child = self.create_member("data")
        program = f"from twistedetcd.sync import serve\nwith serve(data_dir={str(self.top)!r}): pass"
        result = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, check=True)
        self.assertIn(f"a member's data in {child}", result.stderr)

    def test_sibling_counts_only_for_the_default_name(self):
        sibling = self.create_member("data")
        [warning] = self.check("one.etcd")
        self.assertIn(sibling, warning)
        self.assertEqual([], self.check("chosen"))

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

    def test_converted_child_named_default_is_refused_only_in_the_directory_of_the_systemd_unit(self):
        self.create_member("default")
        self.assertEqual(1, len(self.check()))
        self.patch(nearby_data, "SYSTEMD_DATA_DIRECTORY", str(self.top))
        self.assertRaises(MemberError, self.check)
