"""Users and roles, and what they add up to."""

from __future__ import annotations

from twisted.trial.unittest import SynchronousTestCase

from twistedetcd.auth.permissions import Access
from twistedetcd.auth.store import NAME_BYTES_MAX, NOBODY, AuthStore, Caller
from twistedetcd.backends.memory import MemoryBackend
from twistedetcd.errors import (
    AuthOldRevisionError,
    EtcdError,
    InvalidAuthManagementError,
    NameTooLongError,
    PermissionDeniedError,
    UserEmptyError,
)
from twistedetcd.mvcc.pending import Pending
from twistedetcd.pb.auth_pb2 import Permission

READ, WRITE = Access.READ, Access.WRITE


class StoreCase(SynchronousTestCase):
    """A store with root, and a user ``ann`` whose role has her name; authentication is on."""

    def setUp(self) -> None:
        self.pending = Pending(MemoryBackend())
        self.auth = AuthStore(self.pending)
        self.auth.restore()
        self.auth.add_user("root", b"hash", False)
        self.auth.grant_role("root", "root")
        self.auth.add_user("ann", b"hash", False)
        self.auth.add_role("ann")
        self.auth.grant_role("ann", "ann")
        self.auth.enable()

    def grant(self, key: bytes, end: bytes = b"", kind: int = Permission.READWRITE) -> None:
        """Let Ann do more."""
        self.auth.grant_permission("ann", Permission(permType=kind, key=key, range_end=end))  # type: ignore[arg-type]

    def may(self, access: Access, key: bytes, end: bytes = b"", user: str = "ann") -> bool:
        """Whether a user may."""
        try:
            self.auth.check(Caller(user, self.auth.revision), access, key, end)
        except PermissionDeniedError:
            return False
        return True


class RightsTests(StoreCase):
    """Ranges are sets of keys, whatever they were made of."""

    def test_union(self) -> None:
        """Permissions side by side allow what crosses from one to the other; a gap between them does not."""
        self.grant(b"a", b"b")
        self.grant(b"b", b"c")
        self.assertTrue(self.may(READ, b"a", b"c"))
        self.auth.revoke_permission("ann", b"b", b"c")
        self.grant(b"ba", b"c")
        self.assertFalse(self.may(READ, b"a", b"c"))
        self.assertTrue(self.may(READ, b"a", b"b") and self.may(WRITE, b"ba", b"c"))

    def test_one_key(self) -> None:
        """One key is that key and the range of it alone, nothing more."""
        self.grant(b"k")
        self.assertTrue(self.may(READ, b"k") and self.may(READ, b"k", b"k\0"))
        for key, end in ((b"k", b"k\0\0"), (b"k\0", b""), (b"k", b"\0"), (b"j", b"k\0"), (b"", b"\0")):
            self.assertFalse(self.may(READ, key, end), (key, end))

    def test_open_end(self) -> None:
        """Only a permission without an end allows a request without one."""
        self.grant(b"a", b"\xff")
        self.assertFalse(self.may(READ, b"a", b"\0"))
        self.grant(b"b", b"\0")
        self.assertTrue(self.may(READ, b"a", b"\0") and self.may(READ, b"zz"))
        self.assertFalse(self.may(READ, b"\0", b"\0"))

    def test_read_and_write(self) -> None:
        """To write does not mean to read, nor the other way round; a later grant of the range replaces it."""
        self.grant(b"a", b"b", Permission.WRITE)
        self.assertEqual((False, True), (self.may(READ, b"a"), self.may(WRITE, b"a")))
        self.grant(b"a", b"b", Permission.READ)
        self.assertEqual((True, False), (self.may(READ, b"a"), self.may(WRITE, b"a")))

    def test_invalid(self) -> None:
        """A permission for no key, or for a range that ends before it begins, cannot be had."""
        for key, end in ((b"", b""), (b"", b"\0"), (b"b", b"a"), (b"b", b"b")):
            self.assertRaises(InvalidAuthManagementError, self.grant, key, end)
        self.assertEqual([], list(self.auth.role("ann").keyPermission))

    def test_roles(self) -> None:
        """All roles of a user count, and one that is deleted is taken from everybody; root needs none."""
        self.auth.add_role("more")
        self.auth.grant_permission("more", Permission(permType=Permission.READ, key=b"m"))
        self.assertFalse(self.may(READ, b"m"))
        self.auth.grant_role("ann", "more")
        self.assertTrue(self.may(READ, b"m"))
        self.auth.delete_role("more")
        self.assertFalse(self.may(READ, b"m"))
        self.assertEqual(["ann"], list(self.auth.user("ann").roles))
        self.assertTrue(self.may(WRITE, b"\0", b"\0", "root"))

    def test_who(self) -> None:
        """Nobody, and somebody who was known before the last change, are told apart from who may not."""
        known = Caller("root", self.auth.revision)
        self.grant(b"a")
        self.assertRaises(UserEmptyError, self.auth.check, NOBODY, READ, b"a")
        self.assertRaises(AuthOldRevisionError, self.auth.check, known, READ, b"a")
        gone = Caller("gone", self.auth.revision)
        self.assertRaises(PermissionDeniedError, self.auth.check, gone, READ, b"a")


class KeptTests(StoreCase):
    """What is on the disk."""

    def test_restored(self) -> None:
        """Another reading has the same users, rights, switch and revision; sessions have ended."""
        self.grant(b"a", b"c")
        self.auth.sessions.begin("token", "ann")
        told: list[bool] = []
        self.auth.on_changed.append(lambda: told.append(self.auth.enabled))
        revision, users, roles = self.auth.revision, self.auth.users(), self.auth.roles()
        self.auth.restore()
        self.assertEqual((revision, users, roles), (self.auth.revision, self.auth.users(), self.auth.roles()))
        self.assertEqual([True], told)
        self.assertTrue(self.may(WRITE, b"b"))
        self.assertEqual({}, self.auth.sessions.user_of)

    def test_revision(self) -> None:
        """Every change counts, and what changes nothing does not; nor does switching it on."""
        before = self.auth.revision
        self.auth.enable()
        self.auth.grant_role("ann", "ann")
        for refused in (
            lambda: self.auth.add_user("ann", b"", True),
            lambda: self.auth.delete_user("root"),
            lambda: self.auth.revoke_role("root", "root"),
            lambda: self.auth.delete_role("root"),
            lambda: self.auth.revoke_permission("ann", b"?", b""),
        ):
            self.assertRaises(EtcdError, refused)
        self.assertEqual(before, self.auth.revision)
        self.auth.change_password("ann", b"other")
        self.auth.disable()
        self.auth.disable()
        self.assertEqual(before + 2, self.auth.revision)

    def test_long_names(self) -> None:
        """Names are keys of the engine: those that not every engine takes are refused, and hurt no member."""
        self.auth.add_user("n" * NAME_BYTES_MAX, b"", True)
        self.auth.add_role("n" * NAME_BYTES_MAX)
        for add in (lambda name: self.auth.add_user(name, b"", True), self.auth.add_role):
            self.assertRaises(NameTooLongError, add, "é" * (NAME_BYTES_MAX // 2 + 1))

    def test_sessions(self) -> None:
        """They end with the password and with the user, and no others do; all end with authentication."""
        begin, user_of = self.auth.sessions.begin, self.auth.sessions.user_of
        for end in (lambda: self.auth.change_password("ann", b"x"), lambda: self.auth.delete_user("ann")):
            begin("a1", "ann")
            begin("a2", "ann")
            begin("r", "root")
            end()
            self.assertEqual({"r": "root"}, user_of)
        self.auth.disable()
        self.assertEqual({}, user_of)
