"""``--root-password-file`` gives a usable password or an error, and is never ignored."""

from pathlib import Path

from twisted.trial.unittest import SynchronousTestCase

from twistedetcd.config import Config, parse
from twistedetcd.config.root_password import with_root_password
from twistedetcd.errors import ConfigError

VARIABLE = "ETCD_ROOT_PASSWORD_FILE"


class FileTests(SynchronousTestCase):
    def read(self, content: bytes) -> Config:
        path = Path(self.mktemp())
        path.write_bytes(content)
        return with_root_password(Config.from_options(root_password_file=path))

    def test_only_a_byte_order_mark_and_a_final_line_ending_are_ignored(self) -> None:
        for password in ("hunter2", " a b ", "pässword", "x" * 72):
            for form in ("{}", "{}\n", "{}\r\n", "{}\r", "\ufeff{}\r\n"):
                self.assertEqual(password, self.read(form.format(password).encode()).root_password)

    def test_unusable_content_is_refused_without_being_quoted(self) -> None:
        for content, reason in (
            (b"", "is empty"),
            (b"\xef\xbb\xbf \r\n", "is empty"),
            (b"hunter2\n\n", "more than one line"),
            (b"hunter2\nhunter3", "more than one line"),
            (b"hunter2\xe4", "not UTF-8"),
            ("hunter2\r\n".encode("utf-16"), "not UTF-8"),
            ("hunter2".encode("utf-16-le"), "not UTF-8"),
            (b"hunter2".ljust(73, b"x"), "more than 72 bytes"),
        ):
            message = str(self.assertRaises(ConfigError, self.read, content))
            self.assertIn(reason, message)
            self.assertNotIn("hunter2", message)

    def test_unreadable_file_is_named_unless_its_name_may_be_the_password(self) -> None:
        for path, text in (("/absent/file", "'/absent/file'"), (".", "'.'"), ("hunter2", "the file")):
            config = Config.from_options(root_password_file=path)
            self.assertIn(f"read {text}: ", str(self.assertRaises(ConfigError, with_root_password, config)))

    def test_configuration_does_not_show_the_password(self) -> None:
        self.assertNotIn("hunter2", repr(self.read(b"hunter2")))


class SettingTests(SynchronousTestCase):
    def test_flag_and_variable_apply_beside_a_configuration_file_that_lacks_the_key(self) -> None:
        for flags, environment in ((["--root-password-file=a"], {}), ([], {VARIABLE: "a"})):
            for text, expected in (("name: m1", "a"), ("root-password-file: b", "b")):
                config = parse(["--config-file=f", *flags], environment, lambda _, text=text: text)
                self.assertEqual(expected, config.root_password_file)

    def test_empty_path_is_refused(self) -> None:
        for flags, environment, text in (
            (["--root-password-file="], {}, ""),
            ([], {VARIABLE: ""}, ""),
            (["--config-file=f"], {VARIABLE: ""}, "name: m1"),
            (["--config-file=f"], {}, "root-password-file:"),
        ):
            error = self.assertRaises(ConfigError, parse, flags, environment, lambda _, text=text: text)
            self.assertIn("empty", str(error))

    def test_password_variable_outside_the_image_gets_a_warning_that_names_ours(self) -> None:
        [warning] = parse([], {"ETCD_ROOT_PASSWORD": "hunter2"}, open).warnings
        self.assertEqual(
            f"unrecognized environment variable ETCD_ROOT_PASSWORD; did you mean {VARIABLE}?", warning
        )
