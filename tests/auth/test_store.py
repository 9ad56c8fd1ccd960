"""Users, roles and the permissions that result from them."""

from twisted.trial.unittest import SynchronousTestCase

from twistedetcd.auth.caller import NAME_BYTES_MAX, Caller
from twistedetcd.auth.permissions import Access
from twistedetcd.auth.store import ANONYMOUS, AuthStore
from twistedetcd.backends.memory import MemoryBackend
from twistedetcd.errors import (
    AuthOldRevisionError,
    EtcdError,
    InvalidAuthManagementError,
    NameTooLongError,
    PermissionDeniedError,
    UserEmptyError,
)
from twistedetcd.mvcc.write_buffer import WriteBuffer
from twistedetcd.pb.auth_pb2 import Permission

READ, WRITE = Access.READ, Access.WRITE


class StoreCase(SynchronousTestCase):
    """An auth store with authentication enabled, root, and a user ``ann`` with a role of the same name."""

    def setUp(self) -> None:
        self.write_buffer = WriteBuffer(MemoryBackend())
        self.auth = AuthStore(self.write_buffer)
        self.auth.restore()
        self.auth.add_user("root", b"hash", False)
        self.auth.grant_role("root", "root")
        self.auth.add_user("ann", b"hash", False)
        self.auth.add_role("ann")
        self.auth.grant_role("ann", "ann")
        self.auth.enable()

    def grant(self, key: bytes, end: bytes = b"", kind: int = Permission.READWRITE) -> None:
        """Grant a permission to the role ``ann``."""
        self.auth.grant_permission("ann", Permission(permType=kind, key=key, range_end=end))  # type: ignore[arg-type]

    def is_allowed(self, access: Access, key: bytes, end: bytes = b"", user: str = "ann") -> bool:
        try:
            self.auth.check(Caller(user, self.auth.revision), access, key, end)
        except PermissionDeniedError:
            return False
        return True


class PermissionTests(StoreCase):
    """A user's permissions are the union of the granted key ranges."""

    def test_adjacent_permissions_merge_but_a_gap_is_denied(self) -> None:
        self.grant(b"a", b"b")
        self.grant(b"b", b"c")
        self.assertTrue(self.is_allowed(READ, b"a", b"c"))
        self.auth.revoke_permission("ann", b"b", b"c")
        self.grant(b"ba", b"c")
        self.assertFalse(self.is_allowed(READ, b"a", b"c"))
        self.assertTrue(self.is_allowed(READ, b"a", b"b") and self.is_allowed(WRITE, b"ba", b"c"))

    def test_single_key_permission_covers_only_that_key(self) -> None:
        self.grant(b"k")
        self.assertTrue(self.is_allowed(READ, b"k") and self.is_allowed(READ, b"k", b"k\0"))
        for key, end in ((b"k", b"k\0\0"), (b"k\0", b""), (b"k", b"\0"), (b"j", b"k\0"), (b"", b"\0")):
            self.assertFalse(self.is_allowed(READ, key, end), (key, end))

    def test_open_ended_request_needs_an_open_ended_permission(self) -> None:
        self.grant(b"a", b"\xff")
        self.assertFalse(self.is_allowed(READ, b"a", b"\0"))
        self.grant(b"b", b"\0")
        self.assertTrue(self.is_allowed(READ, b"a", b"\0") and self.is_allowed(READ, b"zz"))
        self.assertFalse(self.is_allowed(READ, b"\0", b"\0"))

    def test_read_and_write_permissions_are_independent(self) -> None:
        """A later grant of the same range replaces the earlier one."""
        self.grant(b"a", b"b", Permission.WRITE)
        self.assertEqual((False, True), (self.is_allowed(READ, b"a"), self.is_allowed(WRITE, b"a")))
        self.grant(b"a", b"b", Permission.READ)
        self.assertEqual((True, False), (self.is_allowed(READ, b"a"), self.is_allowed(WRITE, b"a")))

    def test_permission_with_empty_key_or_range_is_rejected(self) -> None:
        for key, end in ((b"", b""), (b"", b"\0"), (b"b", b"a"), (b"b", b"b")):
            self.assertRaises(InvalidAuthManagementError, self.grant, key, end)
        self.assertEqual([], list(self.auth.role("ann").keyPermission))

    def test_user_has_the_permissions_of_all_its_current_roles(self) -> None:
        """Root needs no permissions."""
        self.auth.add_role("more")
        self.auth.grant_permission("more", Permission(permType=Permission.READ, key=b"m"))
        self.assertFalse(self.is_allowed(READ, b"m"))
        self.auth.grant_role("ann", "more")
        self.assertTrue(self.is_allowed(READ, b"m"))
        self.auth.delete_role("more")
        self.assertFalse(self.is_allowed(READ, b"m"))
        self.assertEqual(["ann"], list(self.auth.user("ann").roles))
        self.assertTrue(self.is_allowed(WRITE, b"\0", b"\0", "root"))

    def test_anonymous_stale_and_unknown_callers_get_distinct_errors(self) -> None:
        stale_caller = Caller("root", self.auth.revision)
        self.grant(b"a")
        self.assertRaises(UserEmptyError, self.auth.check, ANONYMOUS, READ, b"a")
        self.assertRaises(AuthOldRevisionError, self.auth.check, stale_caller, READ, b"a")
        unknown_caller = Caller("gone", self.auth.revision)
        self.assertRaises(PermissionDeniedError, self.auth.check, unknown_caller, READ, b"a")


class StateTests(StoreCase):
    """Persistence, the auth revision and sessions."""

    def test_restore_keeps_users_and_permissions_but_ends_sessions(self) -> None:
        self.grant(b"a", b"c")
        self.auth.sessions.begin("token", "ann")
        notifications: list[bool] = []
        self.auth.on_changed.append(lambda: notifications.append(self.auth.enabled))
        revision, users, roles = self.auth.revision, self.auth.users(), self.auth.roles()
        self.auth.restore()
        self.assertEqual((revision, users, roles), (self.auth.revision, self.auth.users(), self.auth.roles()))
        self.assertEqual([True], notifications)
        self.assertTrue(self.is_allowed(WRITE, b"b"))
        self.assertEqual({}, self.auth.sessions.user_by_token)

    def test_auth_revision_counts_only_effective_changes(self) -> None:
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

    def test_overlong_user_and_role_names_are_rejected(self) -> None:
        """Names are backend keys, and some backends limit the key length."""
        self.auth.add_user("n" * NAME_BYTES_MAX, b"", True)
        self.auth.add_role("n" * NAME_BYTES_MAX)
        for add in (lambda name: self.auth.add_user(name, b"", True), self.auth.add_role):
            self.assertRaises(NameTooLongError, add, "é" * (NAME_BYTES_MAX // 2 + 1))

    def test_sessions_end_on_password_change_user_deletion_or_auth_disable(self) -> None:
        begin, user_of = self.auth.sessions.begin, self.auth.sessions.user_by_token
        for end in (lambda: self.auth.change_password("ann", b"x"), lambda: self.auth.delete_user("ann")):
            begin("a1", "ann")
            begin("a2", "ann")
            begin("r", "root")
            end()
            self.assertEqual({"r": "root"}, user_of)
        self.auth.disable()
        self.assertEqual({}, user_of)


class RenewalTests(StoreCase):
    def test_caller_from_a_member_that_is_ahead_keeps_its_revision(self):
        caller = Caller("ann", self.auth.revision + 1)
        self.assertEqual(caller, self.auth.renew(caller))

    def test_reloading_the_same_state_does_not_prevent_a_renewal(self):
        caller = Caller("ann", self.auth.revision)
        self.auth.add_role("other")
        self.auth.restore()
        self.assertEqual(Caller("ann", self.auth.revision), self.auth.renew(caller))

    def test_snapshot_that_skips_changes_prevents_the_renewal_of_earlier_callers_only(self):
        follower = AuthStore(self.write_buffer)
        follower.restore()
        earlier = Caller("ann", follower.revision)
        self.auth.delete_user("ann")
        self.auth.add_user("ann", b"hash", False)
        follower.restore()
        later = Caller("ann", follower.revision)
        follower.add_role("other")
        self.assertEqual(earlier, follower.renew(earlier))
        self.assertEqual(Caller("ann", follower.revision), follower.renew(later))
