"""A WAL's type is recorded where its files do not show it, and no record locks out the right plugin."""

import errno
import os
import re
import shutil
import subprocess
from functools import partial
from types import MappingProxyType

from twisted.python.components import proxyForInterface

from tests.disk.test_wal_plugins import PluginCase
from tests.member_data.test_etcd_conversion import ENTRIES, STATE, utl
from tests.tiers import if_long
from twistedetcd.cli.utl.logs import read_wal
from twistedetcd.cli.utl.members import offline_wal_options
from twistedetcd.cli.utl.wal_conversion import rewrite_wal
from twistedetcd.config import parse, plugins
from twistedetcd.errors import MemberError
from twistedetcd.files.data_directory import DataDirectory
from twistedetcd.files.local import LOCAL_FILES
from twistedetcd.files.wal_type import WAL_TYPE_FILE_NAME
from twistedetcd.interfaces import IWAL, IWALFactory
from twistedetcd.member_data import wal_selection
from twistedetcd.member_data.disk import MemberDisk
from twistedetcd.member_data.store.selection import open_backend
from twistedetcd.member_data.wal_selection import has_default_wal, select_wal
from twistedetcd.mvcc.revision import record_key
from twistedetcd.schema import META, SCHEDULED_COMPACTION_KEY


def invert(entries):
    return [one._replace(data=bytes(byte ^ 0xFF for byte in one.data)) for one in entries]


class InvertedWAL(proxyForInterface(IWAL)):
    def save(self, state, entries):
        return self.original.save(state, invert(entries))

    def read_all(self):
        recovered = self.original.read_all()
        return recovered._replace(entries=invert(recovered.entries))


class InvertedFactory(proxyForInterface(IWALFactory)):
    """Encodes entries, and leaves the files to another plugin."""

    name = "inverted"
    options = MappingProxyType({})

    def create(self, *arguments):
        return InvertedWAL(self.original.create(*arguments))

    def open(self, *arguments):
        return InvertedWAL(self.original.open(*arguments))


class ObservingFactory(proxyForInterface(IWALFactory)):
    name = "observing"
    options = MappingProxyType({})


class WALTypeTests(PluginCase):
    """The member begins with segments that have no record, as after an earlier release."""

    def setUp(self):
        super().setUp()
        self.installed = plugins.installed_plugins(IWALFactory)
        self.installed["inverted"] = InvertedFactory(self.installed["segments"])
        self.record = self.wal / WAL_TYPE_FILE_NAME
        self.record.unlink()

    def start_with(self, name):
        """Open the member's data as a start with this ``--wal`` does, and return the WAL's entries."""
        config, closers = parse([f"--data-dir={self.data}", f"--wal={name}"], {}, open), []
        backend = partial(open_backend, "lmdb")
        try:
            disk = MemberDisk(config, LOCAL_FILES, backend, lambda path: offline_wal_options(), closers)
            return None if disk.consistent_index.index == 0 else disk.recovered.entries
        finally:
            while closers:
                closers.pop()()

    def create_member(self, name):
        shutil.rmtree(self.data)
        self.start_with(name)

    def refusal(self, name):
        return str(self.assertRaises(MemberError, self.start_with, name))

    def convert_to_inverted(self):
        self.record.write_text("segments")
        self.convert("inverted")

    def test_new_wal_of_a_wrapping_plugin_refuses_the_segments_after_restarts(self):
        self.create_member("inverted")
        self.start_with("inverted")
        self.assertIn("set wal to inverted (flag or config file)", self.refusal("segments"))

    def test_plugin_that_accepts_recorded_segments_is_refused_until_the_conversion_that_it_names(self):
        """Nothing shows whether the plugin only observes the entries, or would decode the plain ones."""
        self.record.write_text("segments")
        self.assertIn("twistedetcdutl convert --wal=inverted", self.refusal("inverted"))
        self.convert("inverted")
        self.assertEqual(ENTRIES, self.start_with("inverted"))

    def test_plugin_that_only_observes_can_be_added_to_segments_without_a_record_and_removed(self):
        self.installed["observing"] = ObservingFactory(self.installed["segments"])
        for name in "observing", "observing", "segments":
            self.assertEqual(ENTRIES, self.start_with(name))

    def test_conversion_does_not_end_the_excuse_for_a_compaction_that_an_early_release_continued(self):
        del self.installed["inverted"]
        with self.open() as disk:
            disk.backend.write({b"other": {b"key": b""}, META: {SCHEDULED_COMPACTION_KEY: record_key(1, 0)}})
            disk.backend.target.write({b"other": {b"key": None}})
        self.convert("sqlite")
        self.convert("segments")
        self.assertTrue(self.record.exists())
        self.assertEqual(ENTRIES, self.start_with("segments"))

    def test_remedy_for_a_different_type_fits_in_what_twistd_prints_for_a_daemon(self):
        printed_bytes = 98
        self.assertIn("twistedetcdutl convert --wal=sqlite", self.refusal("sqlite")[:printed_bytes])

    def test_recorded_segments_refuse_a_plugin_with_other_files(self):
        self.record.write_text("segments")
        self.assertIn("set wal to segments (flag or config file)", self.refusal("sqlite"))

    def test_conversion_rewrites_the_entries_in_both_directions(self):
        self.convert_to_inverted()
        self.assertEqual(ENTRIES, self.start_with("inverted"))
        self.assertEqual(ENTRIES, read_wal(str(self.wal), 0).entries)
        self.assertIn("already has", utl("convert", f"--data-dir={self.data}", "--wal=inverted"))
        self.convert("segments")
        self.assertEqual(ENTRIES, self.start_with("segments"))

    def test_restore_records_the_type(self):
        utl("export", self.root / "db", f"--data-dir={self.data}")
        shutil.rmtree(self.data)
        utl("snapshot", "restore", self.root / "db", f"--data-dir={self.data}", "--wal=inverted")
        self.assertIn("set wal to inverted", self.refusal("segments"))

    def test_without_a_record_the_flag_decides_and_nothing_is_recorded(self):
        self.convert_to_inverted()
        self.record.unlink()
        self.assertEqual(ENTRIES, self.start_with("inverted"))
        self.assertEqual("segments", self.find().factory.name)
        self.assertFalse(self.record.exists())

    def test_without_a_record_conversion_is_refused_with_a_command_that_helps(self):
        for name in ("inverted", "segments", "sqlite"):
            message = str(self.assertRaises(MemberError, self.convert, name))
            self.assertIn("segments and inverted claim", message)
        [command] = re.findall("`(.*)`", message)
        subprocess.run(["sh", "-c", command.replace("echo TYPE", "echo segments")], check=True)
        self.record.chmod(0o444)  # as if root had run the command
        self.convert("inverted")
        self.assertEqual(ENTRIES, self.start_with("inverted"))

    def test_rewriting_a_wal_keeps_its_record_but_does_not_record_a_guess(self):
        rewrite_wal(DataDirectory(str(self.data)), "segments")
        self.assertFalse(self.record.exists())
        self.convert_to_inverted()
        rewrite_wal(DataDirectory(str(self.data)), "inverted")
        self.assertEqual("inverted\n", self.record.read_text())

    def test_record_that_the_files_contradict_is_ignored(self):
        self.record.write_text("sqlite")
        self.assertEqual(ENTRIES, self.start_with("segments"))

    def test_record_of_a_deleted_wal_is_ignored_and_removed(self):
        shutil.rmtree(self.data)
        self.wal.mkdir(parents=True)
        self.record.write_text("uninstalled")
        self.start_with("sqlite")
        self.assertFalse(self.record.exists())

    def test_recorded_plugin_that_is_not_installed_is_named(self):
        self.convert_to_inverted()
        del self.installed["inverted"]
        for message in (self.refusal("segments"), self.refusal("sqlite"), utl("wal", "verify", self.data)):
            self.assertIn("'inverted', which is not installed", message)
        self.assertTrue(has_default_wal(DataDirectory(str(self.data), "elsewhere")))

    def test_plugin_gets_a_foreign_file_only_if_another_plugin_claims_its_wal(self):
        self.create_member("sqlite")
        self.assertEqual(["log.sqlite"], os.listdir(self.wal))
        self.installed["inverted"] = InvertedFactory(self.installed["sqlite"])
        self.create_member("inverted")
        self.assertIn("set wal to inverted", self.refusal("sqlite"))

    def test_wal_is_closed_if_its_type_cannot_be_recorded(self):
        def fail(*arguments):
            raise OSError(errno.ENOSPC, "No space left on device")

        self.patch(wal_selection, "write_wal_type", fail)
        wal = select_wal("segments", LOCAL_FILES, str(self.root / "new"))
        self.assertRaises(OSError, wal.create, b"", offline_wal_options())
        wal.factory.check_free(LOCAL_FILES, wal.directory)

    @if_long
    def test_power_loss_during_a_conversion_leaves_the_record_of_the_right_type(self):
        def after_restart(is_finished):
            outcomes.add(self.find().factory.name)
            self.assertEqual((STATE, ENTRIES), read_wal(str(self.wal), 0)[1:3])

        outcomes = set()
        self.record.write_text("segments")
        self.check(partial(self.convert, "inverted"), after_restart)
        self.assertEqual({"segments", "inverted"}, outcomes)
