"""Clusters whose members are killed, paused, restarted and replaced under load lose nothing."""

import os
from time import sleep

from tests.interop.clusters import FAST_ELECTIONS, ClusterCase
from tests.tiers import if_long

ROUNDS = int(os.environ.get("CLUSTER_ROUNDS", "1"))
PUTS = 30  # acknowledged before anything else happens
PAUSE_SECONDS = 2.0  # twice the default of an election timeout
SNAPSHOTS = ("--snapshot-count=200", "--snapshot-catchup-entries=50")  # a restarted member needs a snapshot


class FaultTests(ClusterCase):
    """While a quorum is running, the cluster serves clients and keeps acknowledged writes."""

    def test_etcdctl_with_all_endpoints_keeps_working_after_the_leader_is_killed(self) -> None:
        members = self.create_cluster(flags=FAST_ELECTIONS)
        members.start()
        self.assertEqual("OK\n", members.etcdctl("put", "a", "1").stdout)
        self.assertEqual("a\n1\n", members.etcdctl("get", "a").stdout)
        done = members.etcdctl("endpoint", "health")
        self.assertEqual((0, 3), (done.returncode, (done.stdout + done.stderr).count("is healthy")), done)
        members.kill(members.leader())
        members.leader()
        self.assertEqual("OK\n", members.etcdctl("put", "b", "2", endpoints=members.live).stdout)
        done = members.etcdctl("get", "a", "c", "--print-value-only")
        self.assertEqual("1\n2\n", done.stdout, done.stderr)
        members.start(*set(members.servers) - set(members.live))
        self.assertEqual(1, len(set(members.hashes().values())))

    @if_long
    def test_killed_and_restarted_members_lose_no_acknowledged_write(self) -> None:
        members = self.create_cluster(flags=[*FAST_ELECTIONS, *SNAPSHOTS])
        members.start()
        load = self.write()
        for _ in range(ROUNDS):
            load.wait_for_more(PUTS)
            leader = members.leader()
            members.kill(leader)
            load.wait_for_more(3 * PUTS)
            members.start(leader)
            load.wait_for_more(PUTS, *members.servers)
            for name in members.servers:  # a rolling restart
                members.stop(name)
                load.wait_for_more(PUTS)
                members.start(name)
                load.wait_for_more(PUTS, name)
            for name in members.servers:  # all at once
                members.kill(name)
            members.start()
            load.wait_for_more(PUTS, *members.servers)
        self.stop_load_and_verify(load)

    @if_long
    def test_paused_leader_loses_no_write_and_paused_follower_causes_no_election(self) -> None:
        """A stale leader loses no write, and a follower causes no election."""
        members = self.create_cluster()
        members.start()
        load = self.write()
        for _ in range(ROUNDS):
            load.wait_for_more(PUTS)
            leader = members.leader()
            members.pause(leader)
            sleep(PAUSE_SECONDS)
            load.wait_for_more(PUTS)
            members.resume(leader)
            load.wait_for_more(PUTS, *members.servers)
            follower = next(name for name in members.servers if name != members.leader())
            term = members.status(members.leader()).raftTerm
            members.pause(follower)
            sleep(PAUSE_SECONDS)
            members.resume(follower)
            load.wait_for_more(PUTS, *members.servers)
            self.assertEqual(term, members.status(members.leader()).raftTerm)
        self.stop_load_and_verify(load)

    @if_long
    def test_five_members_serve_without_the_leader_and_one_follower(self) -> None:
        members = self.create_cluster(("m1", "m2", "m3", "m4", "m5"), FAST_ELECTIONS)
        members.start()
        load = self.write()
        for _ in range(ROUNDS):
            load.wait_for_more(PUTS)
            leader = members.leader()
            follower = next(name for name in members.servers if name != leader)
            members.kill(follower)
            members.kill(leader)
            load.wait_for_more(PUTS)
            members.start(follower, leader)
            load.wait_for_more(PUTS, *members.servers)
        self.stop_load_and_verify(load)


class ReplacementTests(ClusterCase):
    @if_long
    def test_cluster_survives_replacing_all_of_its_initial_members(self) -> None:
        members = self.create_cluster(flags=[*FAST_ELECTIONS, *SNAPSHOTS])
        members.start()
        load = self.write()
        for number, old in enumerate(list(members.servers)):
            load.wait_for_more(PUTS)
            members.remove(old)
            load.leave(old)
            server = members.drop(old)
            self.addCleanup(server.clean_up)
            process = server.process
            assert process is not None
            self.assertEqual(0, process.wait(30), server.log.read_text())
            new = f"n{number}"
            members.add(new)
            members.start(new)
            load.write_through(new)
            load.wait_for_more(PUTS, new)
        self.assertEqual({"n0", "n1", "n2"}, set(members.members()))
        self.stop_load_and_verify(load)
