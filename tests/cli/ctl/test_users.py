"""``user``, ``role`` and ``auth``."""

from tests.cli.ctl import CtlCase
from tests.tiers import extended


class RoleTests(CtlCase):
    """Roles and their permissions."""

    def test_role_commands_print_key_ranges_and_prefixes_like_etcdctl(self) -> None:
        self.assertEqual("Role r created\n", self.run_ok("role add r"))
        for line in ("read a/ --prefix", "readwrite k1 k9", "write z --from-key", "read key"):
            self.assertEqual("Role r updated\n", self.run_ok(f"role grant-permission r {line}"))
        expected = (
            "Role r\nKV Read:\n\t[a/, a0) (prefix a/)\n\t[k1, k9)\n\tkey\n"
            "KV Write:\n\t[k1, k9)\n\t[z, <open ended>\n"
        )
        self.assertEqual(expected, self.run_ok("role get r"))
        self.assertEqual(
            "Permission of range [a/, a0) is revoked from role r\n",
            self.run_ok("role revoke-permission r a/ --prefix"),
        )
        self.assertEqual(
            "Permission of range [z, <open ended> is revoked from role r\n",
            self.run_ok("role revoke-permission r z --from-key"),
        )
        self.assertEqual(
            "Permission of key key is revoked from role r\n", self.run_ok("role revoke-permission r key")
        )
        self.assertEqual("r\n", self.run_ok("role list"))
        self.assertEqual("Role r deleted\n", self.run_ok("role delete r"))

    def test_permission_on_empty_prefix_covers_every_key(self) -> None:
        self.run_ok("role add r")
        self.run_ok("role grant-permission r read '' --prefix")
        self.assertEqual("Role r\nKV Read:\n\t[\0, <open ended>\nKV Write:\n", self.run_ok("role get r"))

    def test_invalid_permission_type_or_conflicting_range_flags_are_rejected(self) -> None:
        for line, reason in (
            ("grant-permission r look a", "invalid permission type: look"),
            ("grant-permission r read a b --prefix", "unexpected endkey argument with --prefix flag"),
            (
                "revoke-permission r a --prefix --from-key",
                "--from-key and --prefix flags are mutually exclusive",
            ),
        ):
            self.assertEqual(reason, self.run_failing(f"role {line}", 128))


@extended
class UserTests(CtlCase):
    """Users and their passwords."""

    def test_password_comes_from_argument_flag_prompt_or_standard_input(self) -> None:
        self.assertEqual("User a created\n", self.run_ok("user add a:x"))
        self.assertEqual("User b created\n", self.run_ok("user add b --new-user-password=x"))
        self.assertEqual("User c created\n", self.run_ok("user add c --no-password"))
        typed = "Password of d: \nType password of d again for confirmation: \nUser d created\n"
        self.assertEqual(typed, self.run_ok("user add d", b"x y\nx y\n"))
        self.assertEqual("Password updated\n", self.run_ok("user passwd d --interactive=false", b"x y\n"))
        self.assertEqual("a\nb\nc\nd\n", self.run_ok("user list"))
        result = self.run_line("user passwd d", b"x\ny\n")
        self.assertEqual((128, "Error: given passwords are different\n"), (result.status, result.errors))
        self.assertEqual("empty user name is not allowed", self.run_failing("user add :x", 128))

    def test_user_get_lists_roles_and_detail_flag_adds_permissions(self) -> None:
        for line in ("user add a:x", "role add r", "role grant-permission r read k"):
            self.run_ok(line)
        self.assertEqual("Role r is granted to user a\n", self.run_ok("user grant-role a r"))
        self.assertEqual("User: a\nRoles: r\n", self.run_ok("user get a"))
        details = "User: a\n\nRole r\nKV Read:\n\tk\nKV Write:\n"
        self.assertEqual(details, self.run_ok("user get a --detail"))
        self.assertEqual("Role r is revoked from user a\n", self.run_ok("user revoke-role a r"))

    def test_auth_enable_needs_root_user_and_grants_it_the_root_role(self) -> None:
        self.assertEqual("etcdserver: root user does not exist", self.run_failing("auth enable", 1))
        self.run_ok("user add root:x")
        self.assertEqual("Authentication Enabled\n", self.run_ok("auth enable"))
        self.assertIn("Authentication Status: true\n", self.run_ok("auth status"))
