"""How commands are found and described, and what the environment sets."""

from __future__ import annotations

import io
import json
import os
import shlex

from tests.cli.ctl import CtlCase
from twistedetcd.cli.commands import find
from twistedetcd.cli.ctl.commands import CTL
from twistedetcd.cli.ctl.globals import GLOBAL_FLAGS


class HelpTests(CtlCase):
    """Help and usage screens."""

    def test_examples(self) -> None:
        """Every command's help shows an example that selects that command and passes its argument checks."""

        class AcceptedError(Exception):
            """The command accepted its arguments and tried to connect."""

        def connect(*arguments, **options):
            raise AcceptedError

        self.patch(self.inside, "connect", connect)
        directory = self.mktemp()  # "snapshot save" opens its file before connecting
        os.mkdir(directory)
        self.addCleanup(os.chdir, os.getcwd())
        os.chdir(directory)
        for command in CTL.commands():
            if command.run is None:
                continue
            self.assertEqual(command.name, find(CTL, shlex.split(command.example)).command.name)
            for topic in (command.name, command.name.split()[0]):
                self.assertIn(f"\n  etcdctl {command.example}\n", self.done(f"{topic} --help"))
            if command.name in ("completion", "help", "version"):
                self.done(command.example)
                continue
            stdin = b"\n\n\n" if command.name == "txn" else b"password\npassword\n"
            self.assertRaises(AcceptedError, self.run_line, command.example, stdin)

    def test_complete(self) -> None:
        """Help names every command, and that of a command every flag; those of etcd 3.7, too."""
        shown = self.done("--help")
        for command in CTL.commands():
            if command.run is not None:
                self.assertIn(f"\n  {command.name}\t", shown)
            own = self.done(f"{command.name} --help")
            for flag in (*command.flags, *GLOBAL_FLAGS):
                self.assertRegex(own, rf"--{flag.name}\W")

    def test_after_mistake(self) -> None:
        """An unknown flag prints the short usage screen on stdout, and the error on stderr."""
        told = self.run_line("lease grant 5 --nope")
        self.assertEqual((1, "Error: unknown flag: --nope\n\n"), (told.status, told.errors))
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
        self.assertEqual(beginning, told.output[: len(beginning)])
        self.assertNotIn("auth-jwt-token", told.output)

    def test_groups(self) -> None:
        """A group alone, or with a command that it does not have, shows what it has."""
        shown = self.done("lease")
        self.assertIn("\n  keep-alive\tRenew a lease until interrupted\n", shown)
        self.assertEqual(shown, self.done("lease nope"))
        self.assertEqual(self.done("lease grant -h"), self.done("help lease grant"))

    def test_version(self) -> None:
        """The program goes by the name that it was called by."""
        self.assertRegex(self.done("version"), "^etcdctl version: 3[.]6[.][0-9]+\nAPI version: 3.6\n$")


class CommandTests(CtlCase):
    """Which command a line means."""

    def test_found(self) -> None:
        """Flags may come first, and names may be cut as long as they are clear."""
        for line, name, rest in (
            ("get a", "get", ["a"]),
            ("--user=a:b -w json get a --prefix", "get", ["--user=a:b", "-w", "json", "a", "--prefix"]),
            ("--hex get a", "get", ["--hex", "a"]),
            ("le g 5", "lease grant", ["5"]),
            ("endpoint --cluster status", "endpoint status", ["--cluster"]),
            ("lease get", "lease", ["get"]),
            ("-- get", "", ["--", "get"]),
        ):
            found = find(CTL, line.split())
            self.assertEqual((name, rest), (found.command.name, list(found.rest)), line)

    def test_unknown(self) -> None:
        """Commands that are near are proposed."""
        usage = "Run 'etcdctl --help' for usage.\n"
        told = self.run_line("nonsense")
        self.assertEqual((1, "", f'Error: unknown command "nonsense" for "etcdctl"\n{usage}'), told)
        self.assertIn('unknown command "{x}" for', self.run_line("{x}").errors)
        told = self.run_line("gte a")
        self.assertIn(f'"gte" for "etcdctl"\n\nDid you mean this?\n\tget\n\n{usage}', told.errors)


class VariableTests(CtlCase):
    """``ETCDCTL_*`` stands for a global flag."""

    def test_set(self) -> None:
        """It counts like the flag; one that says nothing new, or cannot be read, changes nothing."""
        self.done("put a 1")
        told = self.run_line("get a", environ={"ETCDCTL_WRITE_OUT": "json", "ETCDCTL_API": "3"})
        self.assertEqual((1, ""), (json.loads(told.output)["count"], told.errors))
        told = self.run_line("get a", environ={"ETCDCTL_HEX": "maybe", "ETCDCTL_NOPE": "1"})
        self.assertEqual((0, "a\n1\n"), told[:2])
        warnings = [json.loads(line) for line in told.errors.splitlines()]
        named = [warning["environment-variable"] for warning in warnings]
        self.assertEqual(["ETCDCTL_HEX", "ETCDCTL_NOPE=1"], named)

    def test_shown(self) -> None:
        """For a look at what counts there is a flag; it tells no secret."""
        told = self.run_line("get a --debug --user=ann:hidden", environ={"ETCDCTL_DIAL_TIMEOUT": "90s"})
        shown = told.errors.splitlines()
        self.assertIn("ETCDCTL_DIAL_TIMEOUT=1m30s", shown)
        self.assertIn("ETCDCTL_ENDPOINTS=[127.0.0.1:2379]", shown)
        self.assertIn("ETCDCTL_USER=ann", shown)
        self.assertNotIn("hidden", told.errors)

    def test_both(self) -> None:
        """Both is a mistake, as with etcdctl: nobody could tell which one counts."""
        told = self.run_line("get a --user=b:c", environ={"ETCDCTL_USER": "a:b"})
        self.assertEqual((1, ""), told[:2])
        line = json.loads(told.errors)
        self.assertEqual(("fatal", "ETCDCTL_USER"), (line["level"], line["environment-variable"]))


class CompletionTests(CtlCase):
    """Scripts for shells."""

    def test_scripts(self) -> None:
        """Each knows all commands and flags."""
        for shell in ("bash", "zsh", "fish"):
            script = self.done(f"completion {shell}")
            for word in ("keep-alive", "make-mirror", "dest-prefix", "auth-jwt-token"):
                self.assertIn(word, script)

    def test_refused(self) -> None:
        """There must be one shell, and it must be known."""
        for line, reason in (
            ("completion", "accepts 1 arg(s), received 0"),
            ("completion ksh", 'invalid argument "ksh" for "etcdctl completion"'),
        ):
            told = self.run_line(line)
            self.assertEqual((1, f"Error: {reason}\n\n"), (told.status, told.errors))
        self.assertIn("PowerShell", self.refused("completion powershell", 1))


class StreamTests(CtlCase):
    """Where output goes."""

    def test_reader_gone(self) -> None:
        """Nobody who reads is no error to be told: the program must end by the signal that says so."""

        class Closed(io.BytesIO):
            def write(self, data: object) -> int:
                raise BrokenPipeError

        self.done("put a 1")
        self.assertRaises(BrokenPipeError, self.run_line, "get a", stream=Closed)
