"""Members are added, promoted and removed as in etcd; one that does not belong to the cluster exits."""

import re
import subprocess
from collections.abc import Callable

import grpc  # type: ignore[import-untyped]
from twisted.trial.unittest import SkipTest

from tests.interop.clusters import FAST_ELECTIONS, PUT, QUICK_CHANGES, ClusterCase, Members
from tests.interop.comparisons.test_etcdctl import NORMALISERS
from tests.interop.servers import ID, etcdctls, free_ports, reference_etcd, wait_until
from tests.tiers import if_long
from twistedetcd.pb.rpc_pb2 import MemberListRequest, MemberPromoteRequest, PutRequest

MEMBER_LIST = "/etcdserverpb.Cluster/MemberList"
PROMOTE = "/etcdserverpb.Cluster/MemberPromote"
NOT_IN_SYNC = "etcdserver: can only promote a learner member which is in sync with leader"
REMOVED = "the member has been permanently removed from the cluster"

# {four} is a learner, then a voter, and never started; {...url} are free, {leader} and others are ids.
# A learner is not updated: etcd before 3.6.12 forgets that it is one.
SCRIPT = """
member list
member list -w table
member list -w json
endpoint status --cluster
endpoint health --cluster
endpoint hashkv --cluster
put a 1
endpoint hashkv --cluster
member add four --peer-urls={fourth_url} --learner
member list
member list -w json
member list -w fields
endpoint status
member add five --peer-urls={fifth_url} --learner
member add five --peer-urls={leader_url}
member add five --peer-urls={fourth_url},{fifth_url} --learner
member add five --peer-urls=nonsense
member add five
member promote {four}
member promote {follower}
member promote abc
member promote
member remove {four}
member remove {four}
member remove abc
member remove nonsense
member add four --peer-urls={sixth_url} -w json
member list
member update {four} --peer-urls={fifth_url}
member list
member update {four} --peer-urls={leader_url}
member update abc --peer-urls={fifth_url}
member update {four}
member remove {four}
member list
move-leader {follower}
move-leader abc
move-leader
endpoint health
"""
RULES = [
    (rf" *{ID}", " *"),
    (r'"(?:raft_term|raftTerm|raftIndex|raftAppliedIndex|revision)":\d+', "*"),
    (r'^"(?:RaftTerm|RaftIndex|RaftAppliedIndex|Revision)" : \d+', "*"),
    (r", \d+, \d+, \d+, $", ", *"),
    (r"\bm[123]\b", "m*"),
    (r"ID:\d+", "ID:*"),
]


class LearnerTests(ClusterCase):
    def test_learner_is_promoted_only_once_caught_up_and_then_votes(self) -> None:
        """After the leader is killed, the quorum depends on the promoted member."""
        members = self.create_cluster(("m1", "m2"), (*FAST_ELECTIONS, *QUICK_CHANGES))
        members.start()
        load = self.write()
        load.wait_for_more(10)
        learner = members.add("l", learner=True)
        with self.assertRaises(grpc.RpcError) as caught:
            members[members.leader()].call(PROMOTE, MemberPromoteRequest(ID=members.id("l")))
        self.assertEqual(
            (grpc.StatusCode.FAILED_PRECONDITION, NOT_IN_SYNC),
            (caught.exception.code(), caught.exception.details()),
        )
        members.start("l")
        self.assertTrue(members.status("l").isLearner)
        with self.assertRaises(grpc.RpcError) as caught:
            learner.call(PUT, PutRequest(key=b"a"))
        self.assertEqual("etcdserver: rpc not supported for learner", caught.exception.details())
        number = members.id("l")

        def promoted() -> bool:
            try:
                members[members.leader()].call(PROMOTE, MemberPromoteRequest(ID=number))
            except grpc.RpcError as error:
                self.assertEqual(NOT_IN_SYNC, error.details())
                return False
            return True

        wait_until(promoted, "the learner to be promoted")
        load.write_through("l")
        load.wait_for_more(10, "l")
        self.assertFalse(members.status("l").isLearner)
        members.kill(members.leader(["m1", "m2"]))
        load.wait_for_more(10, "l")
        self.stop_load_and_verify(load)


class RemovedTests(ClusterCase):
    def test_removed_member_exits_with_status_0_at_every_start(self) -> None:
        """This holds for a stopped voter, a stopped learner and the running leader."""
        members = self.create_cluster(flags=(*FAST_ELECTIONS, *QUICK_CHANGES))
        members.start()
        leader = members.leader()
        running, down = (name for name in members.servers if name != leader)
        members.stop(down)
        members.remove(down)
        self.check_removed(down)
        members.add("l", learner=True)
        members.start("l")
        members.stop("l")
        members.remove("l")
        self.check_removed("l")
        members.remove(leader)
        self.check_removed(leader)  # while it runs, and if it is started again
        self.check_removed(leader)
        members.leader([running])  # as in etcd, a write forwarded to an exiting leader is lost
        members[running].call(PUT, PutRequest(key=b"a"))
        self.assertEqual([running], list(members.members()))

    def check_removed(self, name: str) -> None:
        """Assert that a member exits successfully and logs its removal."""
        status, log = self.wait_for_exit(self.members[name])
        self.assertEqual(0, status, log)
        self.assertIn(REMOVED, log)


class RefusedStartTests(ClusterCase):
    @if_long
    def test_member_with_lost_data_or_mismatched_flags_exits_with_the_reason(self) -> None:
        """The other members are not disturbed."""
        members = self.create_cluster(flags=FAST_ELECTIONS)
        members.start()
        load = self.write()
        load.wait_for_more(10, *members.servers)
        name = next(name for name in members.servers if name != members.leader())
        term = members.status(name).raftTerm
        server = members[name]
        load.leave(name)
        members.stop(name)
        kept = server.directory / "kept"
        server.data.rename(kept)

        # It has lost its data.
        self.check_refused(name, "has already been bootstrapped")
        others = [other for other in members.servers if other != name]
        # It joins with an incomplete member list.
        existing = "--initial-cluster-state=existing"
        self.check_refused(
            name, "member count is unequal", existing, members.initial_cluster([name, others[0]])
        )
        [port] = free_ports(1)
        wrong = f"{members.initial_cluster([name, others[0]])},{others[1]}=https://127.0.0.1:{port}"
        self.check_refused(name, "no match found for existing member", existing, wrong)
        # None of its peers is reachable.
        [port] = free_ports(1)
        unreachable = f"{members.initial_cluster([name])},m9=https://127.0.0.1:{port}"
        self.check_refused(name, "cannot fetch cluster info from peer urls", existing, unreachable)

        # Its data is back, but it advertises another member's URL, so one member could vote twice.
        kept.rename(server.data)
        other_url = f"--initial-advertise-peer-urls={members.peer_url(others[0])}"
        status, log = self.wait_for_exit(server, other_url)
        self.assertEqual(1, status, log)
        self.assertIn("is it the data of another member?", log)

        members.start(name)
        load.write_through(name)
        load.wait_for_more(10, name)
        self.assertEqual(term, members.status(name).raftTerm)
        self.stop_load_and_verify(load)

    def check_refused(self, name: str, reason: str, *flags: str) -> None:
        """Assert that a member exits with status 1, logs the reason and leaves no WAL."""
        server = self.members[name]
        status, log = self.wait_for_exit(server, *flags)
        self.assertEqual(1, status, log)
        self.assertIn(reason, log)
        self.assertNotIn("Traceback", log)
        self.assertFalse((server.data / "member" / "wal").exists(), log)


class EtcdctlTests(ClusterCase):
    @if_long
    def test_etcdctl_member_commands_print_the_same_as_with_etcd(self) -> None:
        if not etcdctls():
            raise SkipTest("needs etcdctl")
        theirs = self.create_cluster(flags=["--logger=zap"], program=[reference_etcd()])
        ours = self.create_cluster()
        for members in (theirs, ours):
            for server in members.servers.values():
                server.run()
        for members in (theirs, ours):
            for name in members.servers:
                members.wait_ready(name)
        for members in (theirs, ours):
            members.wait_until_healthy()
        for version in sorted(etcdctls()):
            scripts = [Script(members, version) for members in (theirs, ours)]
            for number, line in enumerate(SCRIPT.strip().splitlines()):
                running = [script.begin(line) for script in scripts]
                expected, actual = (end() for end in running)
                if expected != actual:
                    self.fail(f"{version}, command {number}: {line}\netcd:\n{expected}\nours:\n{actual}")


class Script:
    """Runs commands against one cluster with one version of etcdctl."""

    def __init__(self, members: Members, version: str) -> None:
        self._members = members
        self._version = version
        ports = free_ports(3)
        self._placeholders = {
            f"{name}_url": f"http://127.0.0.1:{port}"
            for name, port in zip(("fourth", "fifth", "sixth"), ports, strict=True)
        }

    def begin(self, line: str) -> Callable[[], str]:
        """Start a command; return a function that waits for its output."""
        if "{" in line:
            self._update_placeholders()
            line = line.format(**self._placeholders)
        process = self._members.start_etcdctl(*line.split(), version=self._version)
        return lambda: self._output(process)

    def _update_placeholders(self) -> None:
        """Update the placeholders for the leader, a follower and the added member."""
        leader = self._members.leader()
        listed = self._members[leader].call(MEMBER_LIST, MemberListRequest(linearizable=True)).members
        self._placeholders["leader_url"] = self._members.peer_url(leader)
        for member in listed:
            if member.name == leader:
                self._placeholders["leader"] = f"{member.ID:x}"
            elif member.name:
                self._placeholders["follower"] = f"{member.ID:x}"
            else:
                self._placeholders["four"] = f"{member.ID:x}"

    def _output(self, process: subprocess.Popen[str]) -> str:
        """Return a command's output, without cluster-specific values and the order of members."""
        stdout, stderr = process.communicate(timeout=30)
        text = f"{stdout}\n--- stderr\n{stderr}\n--- exit status {process.returncode}"
        for pattern, replacement in NORMALISERS.values():
            text = pattern.sub(replacement, text)
        for rule, replacement in RULES:
            text = re.sub(rule, replacement, text, flags=re.MULTILINE)
        lines = (
            ",".join(sorted(re.split("[,=]", re.sub(r'["{}\[\]]', "", line)))) for line in text.splitlines()
        )
        return "\n".join(sorted(lines))
