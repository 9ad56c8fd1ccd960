"""``--root-password-file`` gives a usable password or an error, and is never ignored."""

from dataclasses import replace
from pathlib import Path

from twisted.trial.unittest import SynchronousTestCase

from tests.config.support import parsed
from twistedetcd.config import Config, parse
from twistedetcd.config.parsing import find_open_peer_urls
from twistedetcd.config.root_password import with_root_password
from twistedetcd.errors import ConfigError

VARIABLE = "ETCD_ROOT_PASSWORD_FILE"
PRIVATE_FLAG = "--peer-network-is-private"
PRIVATE_VARIABLE = "ETCD_PEER_NETWORK_IS_PRIVATE"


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


class OpenPeerPortTests(SynchronousTestCase):
    def test_peer_url_is_open_if_another_host_can_use_it_without_a_certificate(self) -> None:
        certificate = ("--peer-cert-file=c", "--peer-key-file=k")
        ca = "--peer-trusted-ca-file=t"
        http, https = "http://10.0.0.1:2380", "https://10.0.0.1:2381"
        for urls, flags, expected in (
            ("http://localhost:2380", [], []),
            ("http://LOCALHOST:2380", [], []),
            ("http://127.0.0.1:2380,http://127.8.9.10:2380", [], []),
            ("http://[::1]:2380", [], []),
            ("http://[::ffff:127.0.0.1]:2380", [], []),
            ("https://127.0.0.1:2380", ["--peer-auto-tls"], []),
            # Only the listener decides who can connect.
            ("http://localhost:2380", [f"--initial-advertise-peer-urls={http}"], []),
            ("http://0.0.0.0:2380", [], ["http://0.0.0.0:2380"]),
            ("http://[::]:2380", [], ["http://[::]:2380"]),
            ("http://[fd00::1]:2380", [], ["http://[fd00::1]:2380"]),
            ("http://[::ffff:10.0.0.1]:2380", [], ["http://[::ffff:10.0.0.1]:2380"]),
            (f"http://127.0.0.1:2380,{http}", [], [http]),
            ("unix://peer:2380,unix:///run/peer", [], []),
            ("unixs://peer:2380", ["--peer-auto-tls"], []),
            (https, certificate, [https]),
            (https, ["--peer-auto-tls"], [https]),
            (https, [*certificate, "--trusted-ca-file=t"], [https]),
            (https, [*certificate, ca], []),
            (https, [*certificate, ca, "--peer-client-cert-auth"], []),
            (https, [*certificate, ca, "--peer-auto-tls"], []),  # The given certificate prevails.
            (http, [ca], [http]),
            (f"{http},{https}", [*certificate, ca, "--peer-client-cert-auth"], [http]),
            (http, ["--peer-transport=none"], []),
            (http, ["--peer-transport=none:"], []),
            (http, ["--peer-transport=tcp"], [http]),
            (http, ["--peer-transport=plugin:option=none"], [http]),
            (https, ["--peer-transport=plugin", *certificate, ca], []),
            (http, [PRIVATE_FLAG], []),
            (http, [f"{PRIVATE_FLAG}=false"], [http]),
        ):
            config = parsed(f"--listen-peer-urls={urls}", *flags)
            self.assertEqual(expected, find_open_peer_urls(config), (urls, flags))

    def test_only_a_member_with_a_password_is_refused_and_the_message_names_both_remedies(self) -> None:
        config = Config.from_options(address="a:2380", peers="a:2380,b:2380,c:2380")
        self.assertEqual(config, with_root_password(config))
        # The container image passes the password itself.
        for with_password in (replace(config, root_password_file="p"), replace(config, root_password="p")):
            message = str(self.assertRaises(ConfigError, with_root_password, with_password))
            for text in ("http://0.0.0.0:2380", "--peer-trusted-ca-file", PRIVATE_FLAG, PRIVATE_VARIABLE):
                self.assertIn(text, message)

    def test_peers_option_forms_no_cluster_that_any_host_can_join(self) -> None:
        def refusal(address: str = "a:2380", **options: object) -> str:
            return Config.from_options(address=address, peers=[address], **options).empty_cluster_refusal

        key_pair = {"peer_cert_file": "c", "peer_key_file": "k"}
        for options in ({}, {"peer_auto_tls": True}, key_pair):
            self.assertRegex(refusal(**options), "peer_trusted_ca_file.*peer_network_is_private=True")
        self.assertEqual("", refusal(peer_network_is_private=True))
        self.assertEqual("", refusal(peer_trusted_ca_file="ca", **key_pair))
        self.assertEqual("", refusal("localhost:2380"))

    def test_refusal_names_the_keyword_argument_because_python_programs_ignore_the_variable(self) -> None:
        config = Config.from_options(address="a:2380", peers="a:2380", root_password_file="p")
        message = str(self.assertRaises(ConfigError, with_root_password, config))
        self.assertIn("in Python, pass peer_network_is_private=True", message)

    def test_private_network_is_declared_in_every_way_and_also_beside_a_configuration_file(self) -> None:
        for config in (
            parsed(PRIVATE_FLAG),
            parsed(environment={PRIVATE_VARIABLE: "true"}),
            parsed(file="peer-network-is-private: true"),
            parsed(PRIVATE_FLAG, file="name: a"),
            parsed(environment={PRIVATE_VARIABLE: "true"}, file="name: a"),
            Config.from_options(peer_network_is_private=True),
        ):
            self.assertEqual((True, ()), (config.peer_network_is_private, config.warnings))

    def test_empty_variable_declares_nothing_and_the_configuration_file_prevails(self) -> None:
        for config in (
            parsed(environment={PRIVATE_VARIABLE: ""}),
            parsed(environment={PRIVATE_VARIABLE: ""}, file="name: a"),
            parsed(PRIVATE_FLAG, file="peer-network-is-private: false"),
        ):
            self.assertFalse(config.peer_network_is_private)

    def test_options_that_apply_beside_a_configuration_file_are_not_reported_as_ignored(self) -> None:
        path = Path(self.mktemp())
        path.write_text("name: a")
        config = Config.from_options(config_file=path, root_password_file="p", peer_network_is_private=True)
        self.assertEqual(("p", True), (config.root_password_file, config.peer_network_is_private))
        self.assertEqual((), config.warnings)
