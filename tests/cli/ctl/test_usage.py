"""Command lookup, help text and environment variables."""

import io
import json
import os
import shlex

from tests.cli.ctl import CtlCase
from twistedetcd.cli.commands import find_command
from twistedetcd.cli.ctl.commands import CTL_TOOL
from twistedetcd.cli.ctl.globals import GLOBAL_FLAGS
from twistedetcd.cli.utl.commands import UTL_TOOL


class HelpTests(CtlCase):
    """Help and usage screens."""

    def test_help_example_of_every_command_passes_its_argument_checks(self) -> None:

        class AcceptedError(Exception):
            """The command accepted its arguments and tried to connect."""

        def connect(*arguments, **options):
            raise AcceptedError

        self.patch(self.process, "connect", connect)
        directory = self.mktemp()  # "snapshot save" opens its file before connecting
        os.mkdir(directory)
        self.addCleanup(os.chdir, os.getcwd())
        os.chdir(directory)
        for command in CTL_TOOL.commands():
            if command.run is None:
                continue
            self.assertTrue(command.example, f"the command {command.name} needs an example")
            self.assertEqual(command.name, find_command(CTL_TOOL, shlex.split(command.example)).command.name)
            for topic in (command.name, command.name.split()[0]):
                self.assertIn(f"\n  etcdctl {command.example}\n", self.run_ok(f"{topic} --help"))
            if command.name in ("completion", "help", "options", "version"):
                self.run_ok(command.example)
                continue
            stdin = b"\n\n\n" if command.name == "txn" else b"password\npassword\n"
            self.assertRaises(AcceptedError, self.run_line, command.example, stdin)

    def test_help_lists_every_command_and_every_flag(self) -> None:
        output = self.run_ok("--help")
        for command in CTL_TOOL.commands():
            if command.run is not None:
                self.assertIn(f"\n  {command.name}\t", output)
            command_help = self.run_ok(f"{command.name} --help")
            for flag in (*command.flags, *GLOBAL_FLAGS):
                self.assertRegex(command_help, rf"--{flag.name}\W")

    def test_options_lists_every_global_flag(self) -> None:
        output = self.run_ok("options")
        for flag in GLOBAL_FLAGS:
            self.assertRegex(output, rf"--{flag.name}\W")

    def test_endpoint_with_a_password_is_refused_before_any_command_quotes_it(self) -> None:
        for command in ("get a", "endpoint health", "snapshot save a", "--debug defrag"):
            result = self.run_line(f"--endpoints=http://root:secret/,secret@a:1 {command}")
            self.assertEqual(1, result.status)
            self.assertIn("--user", result.errors)
            self.assertNotIn("secret", result.errors)

    def test_version_flag_names_the_command(self) -> None:
        result = self.run_line("--version")
        self.assertEqual(1, result.status)
        self.assertIn("use the command 'version'", result.errors)

    def test_unknown_flag_prints_usage_on_stdout_and_error_on_stderr(self) -> None:
        result = self.run_line("lease grant 5 --nope")
        self.assertEqual((1, "Error: unknown flag: --nope\n\n"), (result.status, result.errors))
        beginning = """\
NAME:
  lease grant - Create a lease with a TTL in seconds

USAGE:
  etcdctl lease grant [flags] <ttl>

OPTIONS:
  -h, --help[=false]\tShow this command's full help

GLOBAL OPTIONS:
      --cacert=""\t\t\t\tPEM file of the CAs trusted to sign server certificates
"""
        self.assertEqual(beginning, result.output[: len(beginning)])
        self.assertNotIn("auth-jwt-token", result.output)

    def test_parent_command_without_a_subcommand_lists_its_subcommands(self) -> None:
        output = self.run_ok("lease")
        self.assertIn("\n  keep-alive\tRenew a lease until interrupted\n", output)
        self.assertEqual(self.run_ok("lease grant -h"), self.run_ok("help lease grant"))

    def test_version_prints_the_name_the_program_was_invoked_by(self) -> None:
        self.assertRegex(self.run_ok("version"), "^etcdctl version: 3[.]6[.][0-9]+\nAPI version: 3.6\n$")


class CommandTests(CtlCase):
    """Resolving a command line to a command."""

    def test_command_is_found_after_flags_and_by_unambiguous_prefix(self) -> None:
        for line, name, rest in (
            ("get a", "get", ["a"]),
            ("--user=a:b -w json get a --prefix", "get", ["--user=a:b", "-w", "json", "a", "--prefix"]),
            ("--hex get a", "get", ["--hex", "a"]),
            ("le g 5", "lease grant", ["5"]),
            ("endpoint --cluster status", "endpoint status", ["--cluster"]),
            ("lease --hex", "lease", ["--hex"]),
            ("-- get", "", ["--", "get"]),
        ):
            found = find_command(CTL_TOOL, line.split())
            self.assertEqual((name, rest), (found.command.name, list(found.remaining_arguments)), line)

    def test_unknown_command_fails_and_suggests_similar_commands(self) -> None:
        usage = "Run 'etcdctl --help' for usage.\n"
        result = self.run_line("nonsense")
        self.assertEqual((1, "", f'Error: unknown command "nonsense" for "etcdctl"\n{usage}'), result)
        self.assertIn('unknown command "{x}" for', self.run_line("{x}").errors)
        result = self.run_line("gte a")
        self.assertIn(f'"gte" for "etcdctl"\n\nDid you mean this?\n\tget\n\n{usage}', result.errors)

    def test_every_group_fails_for_an_unknown_subcommand(self) -> None:
        for group in (command.name for command in CTL_TOOL.commands() if command.run is None):
            for rest in ("nope", "nope --help", "--hex nope --no-such-flag", "-- nope", "''", "-"):
                result = self.run_line(f"{group} {rest}")
                self.assertEqual((1, ""), (result.status, result.output), (group, rest))
                self.assertIn(f'Error: unknown command "{group} ', result.errors)
        for line in ("lease get", "-- get", "''"):
            self.assertEqual(1, self.run_line(line).status, line)

    def test_mistyped_subcommand_gets_suggestions(self) -> None:
        self.assertIn("Did you mean this?\n\tmember list\n\n", self.run_line("member lsit").errors)

    def test_unknown_command_is_escaped(self) -> None:
        self.assertIn('"lease \\x1b[2J"', self.run_line("lease \x1b[2J").errors)

    def test_every_command_that_only_the_other_tool_has_is_referred_to_it(self) -> None:
        own = {command.name for command in CTL_TOOL.commands()}
        for command in UTL_TOOL.commands():
            if command.run is not None and command.name not in own:
                result = self.run_line(command.example)
                self.assertEqual((1, ""), (result.status, result.output), command.name)
                self.assertIn(f"\nUse 'etcdutl {command.name}' instead.\n", result.errors)


class EnvironmentVariableTests(CtlCase):
    """``ETCDCTL_*`` environment variables set global flags."""

    def test_environment_variable_sets_flag_and_invalid_one_only_warns(self) -> None:
        self.run_ok("put a 1")
        result = self.run_line("get a", environ={"ETCDCTL_WRITE_OUT": "json", "ETCDCTL_API": "3"})
        self.assertEqual((1, ""), (json.loads(result.output)["count"], result.errors))
        result = self.run_line("get a", environ={"ETCDCTL_HEX": "maybe", "ETCDCTL_NOPE": "1"})
        self.assertEqual((0, "a\n1\n"), result[:2])
        warnings = [json.loads(line) for line in result.errors.splitlines()]
        named = [warning["environment-variable"] for warning in warnings]
        self.assertEqual(["ETCDCTL_HEX", "ETCDCTL_NOPE=1"], named)

    def test_debug_flag_prints_effective_settings_without_the_password(self) -> None:
        result = self.run_line("get a --debug --user=ann:hidden", environ={"ETCDCTL_DIAL_TIMEOUT": "90s"})
        output = result.errors.splitlines()
        self.assertIn("ETCDCTL_DIAL_TIMEOUT=1m30s", output)
        self.assertIn("ETCDCTL_ENDPOINTS=[127.0.0.1:2379]", output)
        self.assertIn("ETCDCTL_USER=ann", output)
        self.assertNotIn("hidden", result.errors)

    def test_setting_both_flag_and_environment_variable_is_fatal(self) -> None:
        result = self.run_line("get a --user=b:c", environ={"ETCDCTL_USER": "a:b"})
        self.assertEqual((1, ""), result[:2])
        line = json.loads(result.errors)
        self.assertEqual(("fatal", "ETCDCTL_USER"), (line["level"], line["environment-variable"]))


class CompletionTests(CtlCase):
    """Scripts for shells."""

    def test_completion_scripts_include_subcommands_and_flags(self) -> None:
        for shell in ("bash", "zsh", "fish"):
            script = self.run_ok(f"completion {shell}")
            for word in ("keep-alive", "make-mirror", "dest-prefix", "auth-jwt-token"):
                self.assertIn(word, script)

    def test_completion_rejects_missing_or_unsupported_shell(self) -> None:
        for line, reason in (
            ("completion", "accepts 1 arg(s), received 0"),
            ("completion ksh", 'invalid argument "ksh" for "etcdctl completion"'),
        ):
            result = self.run_line(line)
            self.assertEqual((1, f"Error: {reason}\n\n"), (result.status, result.errors))
        self.assertIn("PowerShell", self.run_failing("completion powershell", 1))


class StreamTests(CtlCase):
    """Output streams."""

    def test_broken_pipe_propagates_instead_of_being_reported(self) -> None:
        """The program must exit with SIGPIPE."""

        class Closed(io.BytesIO):
            def write(self, data: object) -> int:
                raise BrokenPipeError

        self.run_ok("put a 1")
        self.assertRaises(BrokenPipeError, self.run_line, "get a", stream=Closed)
