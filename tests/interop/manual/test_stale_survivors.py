"""After the loss of a quorum, the manual's comparison finds the newer of a survivor and the backup."""

import re
import shutil
from pathlib import Path

from tests.interop.backing_up import wait_for_log
from tests.interop.clusters import FAST_ELECTIONS, ClusterCase
from tests.interop.manual.emergency_commands import Operator, recovery_commands
from tests.interop.procedures import DOCS, section
from tests.interop.self_managing import eventually
from tests.interop.servers import wait_until
from tests.tiers import if_long

HEADING = "The quorum is lost"
SURVIVOR, OTHERS = "m3", ("m1", "m2")
WRITES = 10


def quoted(words):
    """Return the one command or message that the section quotes with these words."""
    spans = re.findall(r"`([^`\n]+)`", section(DOCS / "emergencies.md", HEADING))
    [span] = [one for one in spans if words in one]
    return span


def parse_table(text):
    """Return the rows of a printed table, each as a mapping from its column's title."""
    lines = [line.strip("|").split("|") for line in text.splitlines() if line.startswith("|")]
    titles, *rows = ([cell.strip() for cell in line] for line in lines)
    return [dict(zip(titles, row, strict=True)) for row in rows]


class StaleSurvivor(Operator):
    """Three members with backups, of which ``m3`` goes down first, and is the only one to keep its data."""

    def setUp(self):
        self.scratch = Path(self.mktemp()).absolute()
        self.target = self.scratch / "backups"
        self.target.mkdir(parents=True)
        flags = [*FAST_ELECTIONS, f"--backup-to={self.target}"]
        flags += ["--wal-dir=wal"] * self.has_wal_dirs
        self.members = self.create_cluster(flags=flags)
        self.members.start()
        for server in self.members.servers.values():
            wait_for_log(server, "saved backup snapshot")

    def write(self, name):
        """Write through a member, and return the last revision."""
        with self.connect(name) as client:
            for _ in range(WRITES):
                eventually(lambda: client.put("key", "value"), "a put")
            return client.get("key").mod_revision

    def write_and_back_up(self, name):
        revision = self.write(name)
        wait_until(lambda: self.backup_revision() >= revision, "the upload")
        return revision

    def lose_the_others(self):
        for name in OTHERS:
            self.members.kill(name)
        for name in OTHERS:
            shutil.rmtree(self.members[name].data)

    @property
    def survivor_store(self):
        return self.members[SURVIVOR].data / "member/snap/db"

    def kill_before_any_commit(self, name):
        """No flag prevents all commits, because the members also commit when they compare their data."""
        self.members.kill(name)
        shutil.copyfile(self.scratch / "db", self.survivor_store)

    def fail_while_uploads_fail(self, end_survivor):
        """Return the last revisions that the backup and the survivor received."""
        self.write(SURVIVOR)
        self.members.stop(SURVIVOR)  # This commits some keys, because an empty store reports revision 0.
        shutil.copyfile(self.survivor_store, self.scratch / "db")
        self.members.start(SURVIVOR)
        uploaded = self.write_and_back_up(SURVIVOR)
        unmounted = self.target.rename(self.scratch / "unmounted")
        self.target.touch()
        received = self.write(SURVIVOR)
        end_survivor(SURVIVOR)
        self.write("m1")
        self.lose_the_others()
        self.target.unlink()
        unmounted.rename(self.target)
        return uploaded, received

    def backup_revision(self):
        ranges, _, _histories = self.run_command(quoted("backup list")).partition("\n\n")
        rows = parse_table(ranges)
        return max(int(row[quoted("REVISION")]) for row in rows if row.get("RECOMMENDED"))

    def survivor_status(self):
        """Return the revision of the survivor's store, and all that the command printed."""
        output = self.run_command(f"{quoted('snapshot status')} 2>&1", SURVIVOR)
        [row] = parse_table(output)
        return int(row["REVISION"]), output

    def assert_recovery_reaches(self, revision):
        for command in recovery_commands(HEADING):
            self.run_command(command, SURVIVOR)
        with self.connect(SURVIVOR) as client:
            self.assertEqual(revision, client.get("key").mod_revision)


@if_long
class StaleSurvivorTests(StaleSurvivor, ClusterCase):
    def test_backup_is_newer_if_its_uploads_continued(self):
        received = self.write(SURVIVOR)
        self.members.stop(SURVIVOR)
        uploaded = self.write_and_back_up("m1")
        self.lose_the_others()
        revision, output = self.survivor_status()
        self.assertNotIn("WAL", output)
        self.assertEqual((received, uploaded), (revision, self.backup_revision()))
        self.assertGreater(uploaded, received)

    def test_backup_with_a_rival_history_is_recommended_once_it_is_chosen(self):
        self.write_and_back_up("m1")
        for name in (SURVIVOR, *OTHERS):
            self.members.kill(name)
            shutil.rmtree(self.members[name].data)
        # Members that find their own backup refuse to start empty.
        unmounted = self.target.rename(self.scratch / "unmounted")
        self.target.mkdir()
        self.members.start()
        shutil.copytree(unmounted, self.target, dirs_exist_ok=True)
        for server in self.members.servers.values():
            wait_for_log(server, "saved backup snapshot")
        received = self.write(SURVIVOR)
        self.members.stop(SURVIVOR)
        uploaded = self.write("m1")
        keep_pattern = rf"reaches revision {uploaded} at .*\n +(.* backup keep .*)"
        wait_until(lambda: re.search(keep_pattern, self.run_command(quoted("backup list"))), "the upload")
        self.lose_the_others()
        listing = self.run_command(quoted("backup list"))
        self.assertNotIn(" yes |", listing)
        self.assertIn("If no row is marked", section(DOCS / "emergencies.md", HEADING))
        [keep] = re.findall(keep_pattern, listing)
        self.run_command(keep)
        self.assertEqual(uploaded, self.backup_revision())
        self.assert_recovery_reaches(received)  # The choice does not make the survivor wait.

    def test_stopped_survivor_is_newer_if_uploads_failed(self):
        uploaded, received = self.fail_while_uploads_fail(self.members.stop)
        revision, output = self.survivor_status()
        self.assertNotIn("WAL", output)
        self.assertEqual((received, uploaded), (revision, self.backup_revision()))
        self.assert_recovery_reaches(received)

    def test_killed_survivor_is_newer_only_with_the_changes_in_its_wal(self):
        uploaded, received = self.fail_while_uploads_fail(self.kill_before_any_commit)
        self.assertEqual(uploaded, self.backup_revision())
        revision, output = self.survivor_status()
        self.assertLess(revision, uploaded)
        [later] = re.findall(rf"(\d+) {quoted('only in the WAL')}", output)
        self.assertGreaterEqual(revision + int(later), received)
        self.assert_recovery_reaches(received)


@if_long
class SeparateWALTests(StaleSurvivor, ClusterCase):
    has_wal_dirs = True

    def test_killed_survivor_shows_its_revision_after_a_start_without_a_quorum(self):
        uploaded, received = self.fail_while_uploads_fail(self.kill_before_any_commit)
        revision, output = self.survivor_status()
        self.assertLess(revision, uploaded)
        self.assertIn(quoted("no WAL"), output)
        survivor = self.members[SURVIVOR]
        survivor.run()
        wait_for_log(survivor, quoted("no leader"))
        self.members.stop(SURVIVOR)
        revision, _ = self.survivor_status()
        self.assertGreater(revision, uploaded)
        # The two can be equal, because the survivor has uploaded its writes meanwhile.
        self.assertGreaterEqual(revision, self.backup_revision())
        self.assert_recovery_reaches(received)
