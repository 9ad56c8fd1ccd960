"""The layout of the data directory is fixed, and only `DataDirectory` knows it."""

import ast
import re
from pathlib import Path
from random import Random

from twisted.trial.unittest import SynchronousTestCase

import twistedetcd
from tests.tiers import extended
from twistedetcd.errors import MemberError
from twistedetcd.files import data_directory
from twistedetcd.files.data_directory import DataDirectory
from twistedetcd.testing.simulated_files import SimulatedFiles

MEMBER_PATH = re.compile(r"(^|/)member(\.unfinished|/(wal|snap|capabilities|revision-|backup-|peer-))")


def builds_member_path(node):
    """Return whether an expression joins ``member`` into a path, or spells out a path below it."""
    match node:
        case ast.Constant(str(text)):
            return " " not in text and bool(MEMBER_PATH.search(text))
        case ast.BinOp(op=ast.Div(), right=ast.Constant("member")):
            return True
        case ast.Call(ast.Attribute(attr="join" | "joinpath" | "child") | ast.Name("Path"), arguments):
            return any(isinstance(one, ast.Constant) and one.value == "member" for one in arguments)
    return False


def has_member_path(source):
    return "member" in source and any(map(builds_member_path, ast.walk(ast.parse(source))))


class OwnershipTests(SynchronousTestCase):
    @extended
    def test_only_the_data_directory_module_builds_paths_to_the_member_directory(self):
        modules = Path(twistedetcd.__file__).parent.rglob("*.py")
        candidates = [path for path in modules if re.search("[\"'/]member[\"'/.]", path.read_text())]
        builders = [path for path in candidates if has_member_path(path.read_text())]
        self.assertEqual([Path(data_directory.__file__)], builders)

    def test_source_scan_for_member_paths_detects_join_slash_operator_and_f_string(self):
        for source in ('join = os.path.join(a, "member", b)', 'a / "member"', 'f"{a}/member/wal"'):
            self.assertTrue(has_member_path(source), source)


class LayoutTests(SynchronousTestCase):
    def test_data_directory_paths_match_those_of_earlier_releases(self):
        directory = DataDirectory("d")
        for path, expected in (
            (directory.wal, "d/member/wal"),
            (directory.store.database, "d/member/snap/db"),
            (directory.store.backend_marker_path, "d/member/snap/backend"),
            (directory.store.staged_store_path, "d/member/snap/conversion.tmp"),
            (directory.lease_deadlines_path, "d/member/lease-deadlines"),
            (directory.capabilities_path, "d/member/capabilities"),
            (directory.revision_times_path, "d/member/revision-times"),
            (directory.backup_timeline_path, "d/member/backup-timeline"),
            (directory.peer_address_check_marker, "d/member/peer-addresses-checked"),
            (directory.auto_tls_directory, "d/fixtures"),
        ):
            self.assertEqual(expected, path)

    def test_marker_of_an_unfinished_restore_prevents_startup_only_if_there_is_no_wal(self):
        files = SimulatedFiles(Random(0))
        files.make_directory("/wal")
        files.open("/wal/unfinished.tmp", create=True)
        directory = DataDirectory("/d", "/wal", files)
        directory.reject_unfinished_restore(has_wal=True)
        self.assertRaises(MemberError, directory.reject_unfinished_restore, has_wal=False)


class StagingTests(SynchronousTestCase):
    def test_staged_member_directory_is_moved_into_place_despite_a_dangling_symlink(self):
        """A file that an open backend removes between the listing and the sync looks the same."""
        directory = DataDirectory(self.mktemp())
        with directory.staging_member_directory() as staged:
            Path(staged.store.child("lock")).symlink_to("host:1234")
        self.assertTrue(Path(directory.store.child("lock")).is_symlink())
