"""No program repeats a secret key, whichever setting it was pasted into."""

import traceback

from twisted.trial.unittest import SynchronousTestCase

from tests.backup.case import utl
from tests.cli.ctl import CtlCase
from tests.tiers import extended
from twistedetcd.cli.tcp_proxy import parse_gateway_flags
from twistedetcd.config import parse
from twistedetcd.config.flagtable import FLAG_BY_NAME
from twistedetcd.config.settings import env_var_name
from twistedetcd.errors import ConfigError
from twistedetcd.util.secret_keys import hide_secret_keys

BODY = "QPZRY9X8GF2TVDW0S3JN54KHCE6MUA7L"
SECRETS = (
    f"AGE-SECRET-KEY-1{BODY}",
    f"# created: 2026-03-01T12:00:00Z\nAGE-SECRET-KEY-PQ-1{BODY}\n",
    f"age-secret-key-pq-1{BODY.lower()}",
    f"AGE-PLUGIN-FIDO2-HMAC-1{BODY}",
    f"-----BEGIN OPENSSH PRIVATE KEY-----\n{BODY}\n-----END OPENSSH PRIVATE KEY-----",
)


class MemberTests(SynchronousTestCase):
    def assert_hidden(self, arguments=(), environment=None, read_file=open):
        try:
            text = repr(parse(arguments, environment or {}, read_file))
        except ConfigError as error:
            text = "".join(traceback.format_exception(error))
        self.assertNotIn(BODY, text.upper())

    @extended
    def test_key_in_any_flag_or_environment_variable_is_neither_quoted_nor_kept(self):
        for name in FLAG_BY_NAME.keys() - {"discovery-password"}:
            for secret in SECRETS:
                self.assert_hidden([f"--{name}={secret}"])
                self.assert_hidden(environment={env_var_name(name): secret})

    def test_key_as_an_argument_or_in_the_config_file_is_neither_quoted_nor_kept(self):
        for secret in SECRETS:
            self.assert_hidden([secret])
            for text in (secret, f"name: {secret!r}", f"max-wals: {secret!r}", f"{secret!r}: value"):
                self.assert_hidden(["--config-file=etcd.yml"], read_file={"etcd.yml": text}.get)

    def test_gateway_quotes_no_key(self):
        for secret in SECRETS:
            for arguments in ([secret], ["start", f"--trusted-ca-file={secret}"]):
                error = self.assertRaises(ConfigError, parse_gateway_flags, arguments)
                self.assertNotIn(BODY, str(error).upper())

    def test_file_that_is_named_like_a_key_is_accepted(self):
        for path in ("/etc/age-secret-key-1.txt", "/etc/age-secret-key-pq-1", "/etc/age-plugin-x-1/key"):
            config = parse(["--backup-to=/backups", f"--backup-key-file={path}"], {}, open)
            self.assertEqual(path, config.backup_key_file)

    def test_word_that_ends_in_age_does_not_begin_a_key(self):
        for name in ("storage-plugin-1f3a9c0d2b4e6f8a7c5d", "IMAGE-SECRET-KEY-ETCD-1F3A9C0D2B4E6F8A7C5D"):
            self.assertEqual(f"/mnt/{name}", parse([f"--data-dir=/mnt/{name}"], {}, open).data_dir)


@extended
class LongTextTests(SynchronousTestCase):
    def test_repeated_beginnings_of_keys_are_not_searched_again_and_again(self):
        # A quadratic search of any of these takes more than ten minutes.
        for beginning in ("-", "BEGIN ", "AGE-PLUGIN-"):
            text = beginning * (1_000_000 // len(beginning))
            self.assertEqual(f"{text} [secret key]", hide_secret_keys(f"{text} {SECRETS[0]}"))


class CommandTests(CtlCase):
    def test_offline_tool_refuses_a_key_in_any_argument(self):
        for secret in SECRETS:
            for arguments in ([secret], ["/backups", f"--key-file={secret}"], ["/backups", "--to", secret]):
                errors = utl("backup", "restore", *arguments, succeeds=False)
                self.assertIn("not the key itself", errors)
                self.assertNotIn(BODY, errors.upper())

    def test_client_quotes_no_key_in_errors_or_debug_output(self):
        for secret in SECRETS:
            for line in ("'{}'", "get k --debug --key='{}'", "get k --rev='{}'", "revert k --to-dump='{}'"):
                self.assertNotIn(BODY, self.run_line(line.format(secret)).errors.upper(), line)

    def test_client_stores_a_key_as_a_value(self):
        self.run_ok(f"put k {SECRETS[0]}")
        self.assertEqual(f"k\n{SECRETS[0]}\n", self.run_ok("get k"))
