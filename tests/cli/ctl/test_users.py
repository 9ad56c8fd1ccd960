"""``user``, ``role`` and ``auth``."""

from __future__ import annotations

from tests.cli.ctl import CtlCase


class RoleTests(CtlCase):
    """What roles may do."""

    def test_shown(self) -> None:
        """Ranges are shown as such, with the prefix that they are."""
        self.assertEqual("Role r created\n", self.done("role add r"))
        for line in ("read a/ --prefix", "readwrite k1 k9", "write z --from-key", "read key"):
            self.assertEqual("Role r updated\n", self.done(f"role grant-permission r {line}"))
        shown = (
            "Role r\nKV Read:\n\t[a/, a0) (prefix a/)\n\t[k1, k9)\n\tkey\n"
            "KV Write:\n\t[k1, k9)\n\t[z, <open ended>\n"
        )
        self.assertEqual(shown, self.done("role get r"))
        self.assertEqual(
            "Permission of range [a/, a0) is revoked from role r\n",
            self.done("role revoke-permission r a/ --prefix"),
        )
        self.assertEqual(
            "Permission of range [z, <open ended> is revoked from role r\n",
            self.done("role revoke-permission r z --from-key"),
        )
        self.assertEqual(
            "Permission of key key is revoked from role r\n", self.done("role revoke-permission r key")
        )
        self.assertEqual("r\n", self.done("role list"))
        self.assertEqual("Role r deleted\n", self.done("role delete r"))

    def test_every_key(self) -> None:
        """An empty prefix is every key."""
        self.done("role add r")
        self.done("role grant-permission r read '' --prefix")
        self.assertEqual("Role r\nKV Read:\n\t[\0, <open ended>\nKV Write:\n", self.done("role get r"))

    def test_refused(self) -> None:
        """Keys that cannot be."""
        for line, reason in (
            ("grant-permission r look a", "invalid permission type: look"),
            ("grant-permission r read a b --prefix", "unexpected endkey argument with --prefix flag"),
            (
                "revoke-permission r a --prefix --from-key",
                "--from-key and --prefix flags are mutually exclusive",
            ),
        ):
            self.assertEqual(reason, self.refused(f"role {line}", 128))


class UserTests(CtlCase):
    """Users and their passwords."""

    def test_passwords(self) -> None:
        """One is in the name, in a flag, typed twice, or the first word of the standard input."""
        self.assertEqual("User a created\n", self.done("user add a:x"))
        self.assertEqual("User b created\n", self.done("user add b --new-user-password=x"))
        self.assertEqual("User c created\n", self.done("user add c --no-password"))
        typed = "Password of d: \nType password of d again for confirmation: \nUser d created\n"
        self.assertEqual(typed, self.done("user add d", b"x y\nx y\n"))
        self.assertEqual("Password updated\n", self.done("user passwd d --interactive=false", b"x y\n"))
        self.assertEqual("a\nb\nc\nd\n", self.done("user list"))
        told = self.run_line("user passwd d", b"x\ny\n")
        self.assertEqual((128, "Error: given passwords are different\n"), (told.status, told.errors))
        self.assertEqual("empty user name is not allowed", self.refused("user add :x", 128))

    def test_roles(self) -> None:
        """A user has roles; details show what these may do."""
        for line in ("user add a:x", "role add r", "role grant-permission r read k"):
            self.done(line)
        self.assertEqual("Role r is granted to user a\n", self.done("user grant-role a r"))
        self.assertEqual("User: a\nRoles: r\n", self.done("user get a"))
        details = "User: a\n\nRole r\nKV Read:\n\tk\nKV Write:\n"
        self.assertEqual(details, self.done("user get a --detail"))
        self.assertEqual("Role r is revoked from user a\n", self.done("user revoke-role a r"))

    def test_enabled(self) -> None:
        """Switching authentication on gives the user root the role that it needs."""
        self.assertEqual("etcdserver: root user does not exist", self.refused("auth enable", 1))
        self.done("user add root:x")
        self.assertEqual("Authentication Enabled\n", self.done("auth enable"))
        self.assertIn("Authentication Status: true\n", self.done("auth status"))
