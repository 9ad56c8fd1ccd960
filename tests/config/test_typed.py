"""What people type and save is read as etcd reads it, or a sentence names the line and the reason."""

from __future__ import annotations

import codecs

from tests.config.test_parsing import RefusalCase, parsed
from twistedetcd.config import Config, parse
from twistedetcd.errors import ConfigError


class FileTests(RefusalCase):
    """The configuration file, as editors and templates leave it."""

    def of(self, line: str) -> Config:
        """The configuration of one line, which must not be remarked upon."""
        config = parsed(file=line)
        self.assertEqual((), config.warnings, line)
        return config

    def test_text(self) -> None:
        """Text is what is written, though YAML 1.1 has times and dates."""
        for text in (
            "12:30",
            "1:30:00",
            "2024-01-01",
            "2024-01-01T10:00:00Z",
            "1e5",
            "a#b",
            "5",
            "0o17",
            "c\u0301",
        ):
            self.assertEqual(text, self.of(f"initial-cluster-token: {text}").initial_cluster_token)
        for line in ("a\t", "a\t# quiet", "'a' # quiet", '"a"', "&x a", "!!str a"):
            self.assertEqual("a", self.of(f"initial-cluster-token: {line}").initial_cluster_token, line)

    def test_text_that_is_more(self) -> None:
        """What a file has always meant stays so; that it is not what is written is told."""
        for text, said in {"yes": "true", "010": "8", "0x10": "16", "1_000": "1000", "1.50": "1.5"}.items():
            config, source = parsed(file=f"\nname: {text}"), "name in line 2 of the config file"
            reason = f"is read as {said}: put {text} in quotes to use it literally"
            self.assertEqual((said, (f"{source} {reason}",)), (config.name, config.warnings))
            self.assertEqual(text, self.of(f"name: '{text}'").name)

    def test_numbers(self) -> None:
        """Numbers have exponents, underscores and bases, in quotes or not."""
        for text, number in {
            "1e5": 100000,
            "1E+5": 100000,
            "1_000": 1000,
            "0x10": 16,
            "010": 8,
            "0b11": 3,
            "7.0": 7,
            "'7'": 7,
            "7 # seven": 7,
        }.items():
            self.assertEqual(number, self.of(f"snapshot-count: {text}").snapshot_count, text)

    def test_switches(self) -> None:
        """Yes and no, on and off, in any case."""
        for words, expected in (("yes on True TRUE y 'true'", True), ("no off False n 'no' 0", False)):
            for word in words.split():
                self.assertEqual(expected, self.of(f"pre-vote: {word}").pre_vote, word)

    def test_durations(self) -> None:
        """A number counts nanoseconds, as in etcd; with a unit there is no doubt."""
        for text in ("5000000000", "5s", "'5s'", "5000ms"):
            self.assertEqual(5.0, self.of(f"backend-batch-interval: {text}").backend_batch_interval_seconds)

    def test_empty(self) -> None:
        """What a template leaves empty is not set."""
        for key in (
            "log-level",
            "initial-cluster-state",
            "advertise-client-urls",
            "snapshot-count",
            "pre-vote",
        ):
            for nothing in ("''", '""', "", "~", "null", "' '"):
                self.assertEqual(parsed(), self.of(f"{key}: {nothing}"), key)
        self.assertEqual(parsed(), self.of("client-transport-security: ''"))

    def test_letter_case(self) -> None:
        """Keys and words may have capitals."""
        self.assertEqual("x", self.of("Data-Dir: x").data_dir)
        self.assertEqual(parsed(), self.of("Client-Transport-Security:\n  Auto-TLS: False"))
        self.assertEqual("warn", self.of("log-level: WARN").log_level)

    def test_lists(self) -> None:
        """Several URLs are a list or a text with commas; so are words."""
        for text in ("http://a:1,http://b:1", "[http://a:1, http://b:1]", "\n- http://a:1\n- http://b:1"):
            urls = self.of(f"advertise-client-urls: {text}").advertise_client_urls
            self.assertEqual(("http://a:1", "http://b:1"), urls)
            self.assertEqual(("stderr", "stdout"), self.of("log-outputs: [stderr, stdout]").log_outputs)

    def test_encodings(self) -> None:
        """Editors save UTF-8 and UTF-16 with their marks, and end lines as they like."""
        text = "# caf\u00e9\nname: m\u00fc\nlog-level: warn\n"
        for data in (
            text.encode(),
            codecs.BOM_UTF8 + text.encode(),
            codecs.BOM_UTF16_LE + text.encode("utf-16-le"),
            codecs.BOM_UTF16_BE + text.encode("utf-16-be"),
            text.replace("\n", "\r\n").encode(),
            text.replace("\n", "\r").encode(),
        ):
            config = parse(["--config-file=m.yaml"], {}, lambda path, data=data: data)
            self.assertEqual(("m\u00fc", "warn", ()), (config.name, config.log_level, config.warnings))

    def test_not_text(self) -> None:
        """Other encodings are refused with the line, or with what to do."""
        for data, reason in {
            b"name: a\n# caf\xe9\n": "line 2 of the config file m.yaml is not valid UTF-8",
            "name: a".encode("utf-16-le"): "the config file m.yaml is not text: save it in UTF-8",
            b"name: a\0": "the config file m.yaml is not text: save it in UTF-8",
        }.items():
            error = self.assertRaises(
                ConfigError, parse, ["--config-file=m.yaml"], {}, lambda path, data=data: data
            )
            self.assertEqual(reason, str(error))

    def test_not_yaml(self) -> None:
        """What cannot be read is told with its line."""
        broken = {"name: a\nb:\n\tc: d": 3, "name: a\nb:c\n": 3, "a: 'b": 1, "name: *nothing": 1}
        for file, line in broken.items():
            error = str(self.assertRaises(ConfigError, parsed, file=file))
            self.assertTrue(
                error.startswith(f"the config file m.yaml is not valid YAML: line {line}: "), error
            )
            self.assertEqual("\t" in file, error.endswith(": indent with spaces, not tabs"), error)

    def test_several_documents(self) -> None:
        """The first document counts; that another one follows is told, unless it is empty."""
        for file in ("name: a\n---\nname: b", "---\nname: a\n...\nname: b", "name: a\n---\n- x"):
            config = parsed(file=file)
            self.assertEqual("a", config.name)
            several = "the config file m.yaml has several documents: only the first is used"
            self.assertEqual((several,), config.warnings)
        for file in ("name: a\n---\n", "%YAML 1.1\n---\nname: a\n...\n"):
            self.assertEqual("a", self.of(file).name)

    def test_nothing(self) -> None:
        """An empty file, such as a failed export leaves, is no mistake, but told."""
        for file in ("", "\n", "# nothing\n"):
            self.assertEqual(("the config file m.yaml is empty",), parsed(file=file).warnings)

    def test_twice(self) -> None:
        """Of a key that is there twice the last one counts, and both lines are named."""
        config = parsed(file="name: a\nName: b")
        line = "of the config file"
        self.assertEqual(
            ("b", (f"Name in line 2 {line} overrides name in line 1 {line}",)),
            (config.name, config.warnings),
        )

    def test_merged_keys(self) -> None:
        """Anchors and merge keys are YAML, too."""
        file = "client-transport-security: &c {cert-file: a, key-file: b}\npeer-transport-security: {<<: *c}"
        config = parsed(file=file)
        self.assertEqual(("a", "b"), (config.peer_cert_file, config.peer_key_file))


class WordsTests(RefusalCase):
    """Flags and variables."""

    def test_letter_case(self) -> None:
        """Words are known in capitals, too."""
        for argument, field, value in (
            ("--log-level=INFO", "log_level", "info"),
            ("--log-format=JSON", "log_format", "json"),
            ("--initial-cluster-state=New", "initial_cluster_state", "new"),
            ("--fsync-in=Thread", "fsync_in", "thread"),
            ("--pre-vote=FALSE", "pre_vote", False),
            ("--tls-min-version=tls1.3", "tls_min_version", "TLS1.3"),
        ):
            self.assertEqual(value, getattr(parsed(argument), field), argument)
        self.assertEqual("warn", parsed(environment={"ETCD_LOG_LEVEL": "WARN"}).log_level)

    def test_blanks(self) -> None:
        """Blanks around a value are not part of it, unless any text will do."""
        environment = {
            "ETCD_SNAPSHOT_COUNT": " 5 ",
            "ETCD_LOG_LEVEL": "warn ",
            "ETCD_INITIAL_CLUSTER_TOKEN": "a ",
        }
        config = parsed(environment=environment)
        self.assertEqual(
            (5, "warn", "a "), (config.snapshot_count, config.log_level, config.initial_cluster_token)
        )

    def test_quotes(self) -> None:
        """Docker passes on the quotes of a variable, which etcd takes for a part of it: that is told."""
        config = parsed(environment={"ETCD_NAME": '"m1"'})
        told = "the value of ETCD_NAME includes literal quotes; Docker does not strip them"
        self.assertEqual(('"m1"', (told,)), (config.name, config.warnings))

    def test_alike(self) -> None:
        """A name that is nearly one gets that as an answer."""
        for flag, meant in {
            "snapshot-cuont": "snapshot-count",
            "Name": "name",
            "data_dir": "data-dir",
        }.items():
            text = f"flag provided but not defined: -{flag}; did you mean --{meant}?"
            self.assert_usage([f"--{flag}=1"], text)
        [warning] = parsed(environment={"ETCD_DATADIR": "/d"}).warnings
        self.assertEqual(
            "unrecognized environment variable ETCD_DATADIR; did you mean ETCD_DATA_DIR?", warning
        )

    def test_other_commands(self) -> None:
        """What else etcd's program does is refused by name."""
        command = "grpc-proxy"
        for arguments in ([command], [command, "start", "--endpoints=a:1"], [command, "--help"]):
            error = self.assertRaises(ConfigError, parsed, *arguments)
            self.assertIn("is not part of twistedetcd", str(error))
