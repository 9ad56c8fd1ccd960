"""The command line of ``twistedetcd run``, and the environment of its command."""

import io
import os
import sys
from pathlib import Path

from twisted.trial.unittest import SynchronousTestCase

from twistedetcd.cli.daemon import image
from twistedetcd.config import Config
from twistedetcd.run import command_environment, parse_arguments


class ArgumentTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.out, self.err = io.StringIO(), io.StringIO()
        self.patch(sys, "stdout", self.out)
        self.patch(sys, "stderr", self.err)
        self.programs = Path(self.mktemp()).absolute()
        self.programs.mkdir()
        (self.programs / "server").touch(0o755)
        (self.programs / "text").touch(0o644)
        self.patch(os, "environ", {"PATH": str(self.programs)})

    def config(self, *flags: str) -> Config:
        return parse_arguments([*flags, "--", "server"])[0]

    def exit_status(self, *arguments: str) -> object:
        return self.assertRaises(SystemExit, parse_arguments, arguments).code

    def test_everything_after_the_first_two_dashes_is_the_command(self) -> None:
        config, words = parse_arguments(["--name", "m1", "--", "server", "--help", "--", "--name=x"])
        self.assertEqual(("m1", ["server", "--help", "--", "--name=x"]), (config.name, words))

    def test_member_has_the_defaults_of_serve_unless_a_flag_overrides_them(self) -> None:
        self.assertEqual(300, self.config().quota_auto_compact_seconds)
        self.assertEqual(0, self.config("--quota-auto-compact=off").quota_auto_compact_seconds)

    def test_log_level_is_warn_unless_a_flag_a_variable_or_a_file_sets_it(self) -> None:
        self.assertEqual("warn", self.config().log_level)
        self.assertEqual("info", self.config("--log-level=info").log_level)
        (self.programs / "etcd.yaml").write_text("log-level: info\n")
        self.assertEqual("info", self.config(f"--config-file={self.programs}/etcd.yaml").log_level)
        os.environ["ETCD_LOG_LEVEL"] = "info"
        self.assertEqual("info", self.config().log_level)

    def test_line_without_a_command_or_with_a_stray_word_prints_the_usage(self) -> None:
        lines = ([], ["--"], ["server"], ["--name=m1", "server"], ["gateway", "start", "--", "server"])
        self.assertEqual([2] * len(lines), [self.exit_status(*line) for line in lines])
        self.assertEqual(len(lines), self.err.getvalue().count("Usage: twistedetcd run "))

    def test_unknown_flag_exits_with_2(self) -> None:
        self.assertEqual(2, self.exit_status("--nonsense", "--", "server"))

    def test_help_fits_on_a_screen_and_points_to_the_flags_of_the_member(self) -> None:
        self.assertEqual(0, self.exit_status("--help"))
        text = self.out.getvalue()
        self.assertIn("Usage: twistedetcd run ", text)
        self.assertIn("'twistedetcd --help'", text)
        self.assertLess(text.count("\n"), 24)
        self.assertEqual(0, self.exit_status("-h", "--", "server"))
        self.assertEqual(2 * text, self.out.getvalue())

    def test_missing_or_unusable_command_has_the_status_that_a_shell_gives(self) -> None:
        status_by_program = {
            "": 127,
            "absent": 127,
            f"{self.programs}/absent": 127,
            "text": 126,
            f"{self.programs}/text": 126,
            str(self.programs): 126,
        }
        for program, status in status_by_program.items():
            self.assertEqual(status, self.exit_status("--", program), program)
            self.assertIn(f"cannot run {program}: ", self.err.getvalue())


class EnvironmentTests(SynchronousTestCase):
    def test_command_gets_no_variable_of_the_members_flags_or_of_systemd(self) -> None:
        callers = {"ETCD_USER_OF_APP": "a", "ETCDCTL_CACERT": "ca.pem", "AWS_REGION": "b"}
        members = dict.fromkeys(
            ("ETCD_ROOT_PASSWORD_FILE", "NOTIFY_SOCKET", "WATCHDOG_USEC", "WATCHDOG_PID"), "1"
        )
        self.assertEqual(callers, command_environment(callers | members))

    def test_command_in_the_image_does_not_get_roots_password(self) -> None:
        in_image = {image.DATA_DIRS_VARIABLE: "data"}
        self.assertEqual(in_image, command_environment(in_image | {image.PASSWORD_VARIABLE: "secret"}))
