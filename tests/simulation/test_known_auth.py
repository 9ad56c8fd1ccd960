"""Known failures of users and their rights, in clusters of whole servers."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from google.protobuf.message import Message

from tests.simulation.test_known_snapshots import SnapshotScene
from tests.simulation.test_upgrades import UpgradeScene
from twistedetcd.apply import request as kinds
from twistedetcd.auth.store import AuthStore
from twistedetcd.errors import AuthOldRevisionError, InvalidAuthTokenError
from twistedetcd.pb import rpc_pb2 as pb
from twistedetcd.pb.auth_pb2 import Permission
from twistedetcd.testing.checks import Refused
from twistedetcd.testing.simulation.machine import Machine
from twistedetcd.testing.simulation.operator import Operator

READ_ALL = pb.RangeRequest(key=b"u/", range_end=b"u0", serializable=True)


class UserScene(SnapshotScene):
    """Three members, root, and a user ``u`` with rights below ``u/``."""

    flags = (*SnapshotScene.flags, "--bcrypt-cost=4")

    def setUp(self) -> None:
        super().setUp()
        for name in ("root", "u"):
            self.done(pb.AuthUserAddRequest(name=name, password=name))
            self.done(pb.AuthRoleAddRequest(name=name))
            self.done(pb.AuthUserGrantRoleRequest(user=name, role=name))
        self.grant()
        self.done(pb.AuthEnableRequest())
        self.log_in("root")

    def ask(self, request: Message, machine: Machine | None = None) -> Any:
        """Ask; a client whose token was forgotten in a restart logs in, and asks again."""
        answer = super().ask(request, machine)
        if isinstance(answer, Refused) and answer.text == InvalidAuthTokenError.message:
            self.run_for(0.5)
            answer = super().ask(request, machine)
        return answer

    def done(self, request: Message, machine: Machine | None = None) -> Any:
        """Ask for something that must be done."""
        answer = self.ask(request, machine or self.leader)
        self.assertIsInstance(answer, Message)
        return answer

    def log_in(self, name: str, machine: Machine | None = None) -> None:
        """From now on this one asks."""
        self.caller.user = name
        logged_in = self.caller.log_in(machine or self.leader)
        self.until(lambda: logged_in.called)

    def grant(self) -> None:
        """Give the user its rights."""
        permission = Permission(permType=Permission.READWRITE, key=b"u/", range_end=b"u0")
        self.done(pb.AuthRoleGrantPermissionRequest(name="u", perm=permission))

    def revoke(self) -> None:
        """Take them."""
        self.done(pb.AuthRoleRevokePermissionRequest(role="u", key=b"u/", range_end=b"u0"))

    def state(self) -> set[tuple[bool, int, int]]:
        """Whether authentication is on, with which revision, and all else beside keys, on every member."""
        self.hashes()
        found = set()
        for machine in self.cluster.machines:
            auth: AuthStore = self.assembly(machine).member.auth
            hashed = self.done(pb.HashRequest(), machine)
            found.add((auth.enabled, auth.revision, hashed.hash))
        return found


class RebuiltTests(UserScene):
    """Whatever happened to a member, it decides as the others do."""

    def test_every_way_back(self) -> None:
        """
        A member denied what others allowed, or the reverse, after a restart or a snapshot: its switch, its
        rights or its tokens were those of before, and the stores went apart.
        """
        away = self.fall_behind()
        self.revoke()
        self.heal()
        self.until(lambda: self.caught_up(away), 60.0)
        others = [machine for machine in self.cluster.machines if machine is not away]
        for machine in others:
            machine.crash(0.0)
            self.serve()
            self.log_in("root")
        joined = self.join(self.add())
        self.assertEqual(1, len(self.state()))
        for machine in self.cluster.machines:
            self.log_in("u", machine)
            self.assert_refused("permission denied", READ_ALL, machine)
            self.assert_refused("permission denied", pb.PutRequest(key=b"u/1"), machine)
        self.log_in("root")
        self.grant()
        for machine in (joined, away, *others):
            self.log_in("u", machine)
            self.done(pb.PutRequest(key=b"u/1"), machine)
            self.done(READ_ALL, machine)
        self.log_in("root")
        self.assertEqual(1, len(self.state()))

    def test_killed_after_each_change(self) -> None:
        """
        Changes of users were committed without the index of their entry, and made twice after a restart: one
        member counted more of them, and refused what the others carried out.
        """
        for number in range(3):
            self.done(pb.AuthUserAddRequest(name=f"n{number}", password="x"))
            self.done(pb.AuthUserGrantRoleRequest(user=f"n{number}", role="u"))
            self.followers[number % 2].crash(1.0)
            self.serve()
        self.assertEqual(1, len(self.state()))
        self.log_in("n1")
        for machine in self.cluster.machines:
            self.done(pb.PutRequest(key=b"u/1"), machine)
        self.log_in("root")
        self.assertEqual(1, len(self.state()))

    def test_a_token_from_another_member(self) -> None:
        """One that a member gives is good at the next, even if that has not heard of it yet."""
        behind = self.followers[0]
        self.apart(behind, ways="in")
        self.log_in("u")
        outcome = self.begin(pb.PutRequest(key=b"u/1"), behind)
        self.run_for(0.5)
        self.assertEqual([], outcome)
        self.heal()
        self.until(lambda: bool(outcome))
        self.assertIsInstance(outcome[0], pb.PutResponse)


class TimeTests(UserScene):
    """A right counts when a request is applied."""

    def change_during(self, change: Callable[[], None]) -> Any:
        """Put a key as the user, and change its rights before the request is applied."""
        self.log_in("u")
        member = self.assembly(self.leader).member
        propose = member.propose
        held: list[Any] = []
        self.patch(member, "propose", lambda *request: held.append(request))
        outcome = self.begin(pb.PutRequest(key=b"u/late"), self.leader)
        self.until(lambda: bool(held))
        self.patch(member, "propose", propose)
        self.log_in("root")
        change()
        propose(*held[0])
        self.until(lambda: bool(outcome))
        return outcome[0]

    def test_revoked(self) -> None:
        """The check was made before the request was proposed, and not again: it was carried out."""
        outcome = self.change_during(self.revoke)
        self.assertEqual(Refused(AuthOldRevisionError.code, AuthOldRevisionError.message), outcome)
        self.assertEqual(0, self.done(pb.RangeRequest(key=b"u/late")).count)
        self.assertEqual(1, len(self.state()))

    def test_granted(self) -> None:
        """The reverse is refused as well, by all members, and the client asks again."""
        self.revoke()
        self.grant()
        outcome = self.change_during(self.grant)
        self.assertEqual(Refused(AuthOldRevisionError.code, AuthOldRevisionError.message), outcome)
        self.log_in("u")
        self.done(pb.PutRequest(key=b"u/late"))


class LeaseTests(UserScene):
    """The keys of a lease are nobody's business who may not read them."""

    def test_names_of_keys(self) -> None:
        """TimeToLive told them to everybody; a follower, which asks the leader, does not either."""
        self.done(pb.LeaseGrantRequest(ID=7, TTL=100))
        self.done(pb.PutRequest(key=b"u/1", lease=7))
        self.log_in("u")
        asked = pb.LeaseTimeToLiveRequest(ID=7, keys=True)
        for machine in self.cluster.machines:
            self.assertEqual([b"u/1"], list(self.done(asked, machine).keys))
        self.log_in("root")
        self.done(pb.PutRequest(key=b"other", lease=7))
        self.log_in("u")
        for machine in self.cluster.machines:
            self.assert_refused("permission denied", asked, machine)
            self.assertEqual([], list(self.done(pb.LeaseTimeToLiveRequest(ID=7), machine).keys))

    def test_ends(self) -> None:
        """A lease that nobody renews ends with authentication, too, whoever may write its keys."""
        self.done(pb.LeaseGrantRequest(ID=7, TTL=2))
        self.done(pb.PutRequest(key=b"x", lease=7))
        self.run_for(6.0)
        self.assertEqual(0, self.done(pb.RangeRequest(key=b"x")).count)


class MixedTests(UpgradeScene):
    """Members of two releases, one of which knows nothing of users."""

    flags = (*UpgradeScene.flags, "--bcrypt-cost=4")

    def make_old(self, machine: Machine) -> None:
        """It stops if it has to carry out anything about users, and takes every alarm for a question."""
        super().make_old(machine)
        store: Any = self.assembly(machine).member.apply_loop._applier
        handlers = store._store._handlers
        for kind in [kind for kind in handlers if kind.startswith("auth")]:
            del handlers[kind]
        alarms = self.assembly(machine).member.alarms
        handlers[kinds.ALARM] = lambda request, entry: b""
        self.assertEqual([], alarms.active())

    def test_one_is_old(self) -> None:
        """Until the last member is upgraded, users and alarms are refused with its name, and all go on."""
        old = self.followers[0]
        self.make_old(old)
        alarm = pb.AlarmRequest(action=pb.AlarmRequest.ACTIVATE, alarm=pb.NOSPACE, memberID=1)
        add = pb.AuthUserAddRequest(name="root", password="x")
        requests = (add, pb.AuthRoleAddRequest(name="x"), pb.AuthEnableRequest(), alarm)
        for request in requests:
            for machine in (self.leader, self.followers[1]):
                self.assert_refused(f"member {old.name} runs an earlier release", request, machine)
        for machine in (self.leader, self.followers[1]):
            self.assembly(machine).member.quota.bytes_max = 1
        self.writes(3)
        self.run_for(2.0)
        self.assert_refused("database space exceeded", pb.PutRequest(key=b"k"), self.leader)
        self.assertEqual([], list(self.ask(pb.AlarmRequest(), self.leader).alarms))
        self.assert_hashes()
        self.upgrade(old)
        self.assertIsInstance(self.ask(add, self.leader), pb.AuthUserAddResponse)
        self.run_for(6.0)
        self.assert_refused("database space exceeded", pb.PutRequest(key=b"k"), self.leader)
        self.run_for(2.0)
        self.assertNotEqual([], list(self.ask(pb.AlarmRequest(), self.leader).alarms))
        Operator(self.caller, self.cluster).settle()
        self.assert_hashes()

    def test_one_is_away(self) -> None:
        """A member that is down is no reason to refuse, once it has said what it can."""
        self.assertIsInstance(self.ask(pb.AuthRoleAddRequest(name="a"), self.leader), pb.AuthRoleAddResponse)
        away = self.followers[0]
        self.down(away)
        for name in ("b", "c"):
            answer = self.ask(pb.AuthRoleAddRequest(name=name), self.leader)
            self.assertIsInstance(answer, pb.AuthRoleAddResponse)
        self.up(away)
        self.assert_hashes()
