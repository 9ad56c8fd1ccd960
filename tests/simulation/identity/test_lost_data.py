"""A member that has lost its data cannot vote, whatever its flags."""

from tests.simulation.members import MembershipScenario
from twistedetcd.errors import DataDamagedError
from twistedetcd.files.data_directory import DataDirectory
from twistedetcd.files.identity import read_identity
from twistedetcd.files.small import read_file, replace_file
from twistedetcd.pb.rpc_pb2 import PutRequest, PutResponse
from twistedetcd.server.identity.directories import PeerDirectories


def directory(machine):
    return DataDirectory(machine.config.data_dir, files=machine.files)


class LostDataTests(MembershipScenario):
    def lose_one_of_two_copies(self, erase):
        """Let an emptied member meet a lagging one while the only member with a write is down."""
        leader, (emptied, lagging) = self.leader, self.followers
        self.run_for(1)
        self.crash_and_hold(lagging)
        self.assertIsInstance(self.request_and_wait(PutRequest(key=b"acknowledged"), leader), PutResponse)
        self.crash_and_hold(leader)
        emptied.crash()
        erase(directory(emptied))
        lagging.is_restart_disabled = False
        self.run_for(20)
        return leader, emptied, lagging

    def test_emptied_member_does_not_help_a_lagging_one_to_win(self):
        leader, emptied, lagging = self.lose_one_of_two_copies(
            lambda data: data.files.remove_directory(data.path)
        )
        self.assertIsNone(self.cluster.leader())
        leader.is_restart_disabled = False
        self.wait_until(lambda: lagging.is_serving and leader.is_serving)
        self.assertEqual([b"acknowledged"], self.keys(lagging))
        self.assertFalse(emptied.is_serving)

    def test_identity_does_not_outlive_the_wal(self):
        def erase(data):
            data.files.remove_directory(data.wal)
            data.files.remove_directory(data.store.path)

        self.lose_one_of_two_copies(erase)
        self.assertIsNone(self.cluster.leader())

    def test_write_is_lost_without_the_check(self):
        self.patch(PeerDirectories, "check", lambda self, peer, presented: "")
        _, _, lagging = self.lose_one_of_two_copies(lambda data: data.files.remove_directory(data.path))
        self.assertEqual([], self.keys(lagging))
        self.assertIn("ready while behind", self.world.problems[0])
        self.world.problems.clear()

    def test_identities_survive_a_power_failure(self):
        self.run_for(1)
        before = [read_identity(directory(machine)) for machine in self.cluster.machines]
        self.assertEqual([2, 2, 2], [len(record.peers) for record in before])
        for machine in self.cluster.machines:
            machine.crash(0.0)
        self.wait_until_serving()
        self.assertEqual(before, [read_identity(directory(machine)) for machine in self.cluster.machines])

    def test_changed_identity_file_is_reported_as_damage(self):
        data = directory(self.machine)
        replace_file(
            data.files, data.identity_path, read_file(data.files, data.identity_path).replace(b": ", b":", 1)
        )
        self.assertIn(data.identity_path, str(self.assertRaises(DataDamagedError, read_identity, data)))
