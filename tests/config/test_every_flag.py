"""Every flag, with typical and unusual values, set by command line, environment and config file."""

import json
import os
import re
import subprocess
import sys
from pathlib import Path
from typing import Any

from twisted.trial.unittest import SynchronousTestCase

import twistedetcd
from docs._tools.flags_page import flags_markdown
from tests.tiers import extended
from twistedetcd.config import FILE_KEYS, Config, env_var_name, parse
from twistedetcd.config.flagtable import FLAG_BY_NAME, FLAGS_WITHOUT_CONFIG_FIELD, SUPPORTED_FLAGS, Flag
from twistedetcd.config.kinds import BOOL_TYPE, LIST_TYPE, PATH_TYPE, STRING_TYPE, URLS_TYPE
from twistedetcd.errors import ConfigError, UsageError

UNUSUAL_VALUES = (
    "",
    " ",
    "x\ny",
    "\x1b[31m",
    "é",
    "-1",
    "99999999999999999999999",
    "1e400",
    "{}",
    "%s",
    "=",
    ",,",
    "NaN",
)
KEY_FLAG_BY_CERT_FLAG = {"cert-file": "key-file", "client-cert-file": "client-key-file"}
KEY_FLAG_BY_CERT_FLAG = {
    **KEY_FLAG_BY_CERT_FLAG,
    **{f"peer-{cert}": f"peer-{key}" for cert, key in KEY_FLAG_BY_CERT_FLAG.items()},
}
REQUIRED_FLAGS = {
    **{cert: {key: "k"} for cert, key in KEY_FLAG_BY_CERT_FLAG.items()},
    **{key: {cert: "c"} for cert, key in KEY_FLAG_BY_CERT_FLAG.items()},
    "restore-if-empty": {"backup-to": "a"},
    "backup-key-file": {"backup-to": "a"},
    "client-cert-auth": {
        "trusted-ca-file": "a",
        "cert-file": "c",
        "key-file": "k",
        "listen-client-http-urls": "https://127.0.0.1:1",
    },
    "peer-client-cert-auth": {"peer-trusted-ca-file": "a"},
    "client-crl-file": {"trusted-ca-file": "a"},
    "peer-crl-file": {"peer-trusted-ca-file": "a"},
    "client-cert-allowed-hostname": {"trusted-ca-file": "a"},
    "peer-cert-allowed-cn": {"peer-trusted-ca-file": "a"},
    "peer-cert-allowed-hostname": {"peer-trusted-ca-file": "a"},
    "discovery-token": {"discovery-endpoints": "a:1"},
    "discovery-endpoints": {"discovery-token": "a"},
    "discovery-srv-name": {"discovery-srv": "a"},
    "enable-log-rotation": {"log-outputs": "file"},
    "log-rotation-config-json": {"enable-log-rotation": "true", "log-outputs": "file"},
    "auto-compaction-mode": {"auto-compaction-retention": "5"},
}
"""The other flags that each flag requires."""
TYPICAL_VALUES = {
    "initial-cluster": "default=http://localhost:2380,b=http://b:2380",
    "cors": "https://a:1",
    "tls-min-version": "TLS1.3",
    "tls-max-version": "TLS1.2",
    "cipher-suites": "TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256",
    "log-level": "error",
    "log-format": "console",
    "log-rotation-config-json": '{"maxsize": 5}',
    "initial-cluster-state": "existing",
    "auto-compaction-mode": "revision",
    "auto-compaction-retention": "8h",
    "auth-token": "jwt,pub-key=a,sign-method=RS256",
    "advertise-etcd-version": "3.7",
    "fsync-in": "thread",
    "v2-deprecation": "gone",
    "feature-gates": "InitialCorruptCheck=true",
    "election-timeout": "2000",
    "bcrypt-cost": "5",
    "peer-skip-client-san-verification": "true",
}

FLAGS_ACCEPTING_EMPTY = """
    advertise-client-urls auth-token auto-compaction-retention backend-bbolt-freelist-type cert-file
    client-cert-allowed-hostname client-cert-file client-crl-file client-key-file
    cluster-active-size cluster-remove-delay cluster-sync-interval config config-file data-dir
    discovery discovery-cacert discovery-cert discovery-key discovery-password discovery-proxy
    discovery-srv discovery-srv-name discovery-token discovery-user distributed-tracing-address
    distributed-tracing-instance-id distributed-tracing-service-name
    experimental-distributed-tracing-address experimental-distributed-tracing-instance-id
    experimental-distributed-tracing-service-name feature-gates force host-whitelist
    initial-advertise-peer-urls initial-cluster-token key-file listen-client-http-urls
    listen-metrics-urls listen-peer-urls log-format log-level log-rotation-config-json
    max-result-buffer max-retry-attempts metrics peer-cert-allowed-cn peer-cert-allowed-hostname
    peer-cert-file peer-client-cert-file peer-client-key-file peer-crl-file peer-election-timeout
    peer-heartbeat-interval peer-key-file peer-trusted-ca-file retry-interval snapshot
    test.coverprofile test.outputdir tls-max-version tls-min-version trusted-ca-file v vv wal-dir
"""
"""The flags that etcd 3.6 accepts with an empty value, as ``--flag=``."""


def typical_value(flag: Flag) -> str:
    """Return a typical value for the flag that differs from its default."""
    if flag.name in TYPICAL_VALUES:
        return TYPICAL_VALUES[flag.name]
    if flag.kind is BOOL_TYPE:
        return "false" if flag.default == "true" else "true"
    if flag.kind.config_field_suffix == "_seconds":
        return "7s"
    if flag.kind is URLS_TYPE or "urls" in flag.name:
        return "http://127.0.0.1:7379"
    if flag.kind in (STRING_TYPE, PATH_TYPE, LIST_TYPE):
        return "a"
    return "7" if flag.default != "7" else "8"


def parse_as_flags(values: dict[str, str]) -> Config:
    """Set flags on the command line."""
    return parse([f"--{name}={value}" for name, value in values.items()], {}, _no_file)


def parse_as_environment(values: dict[str, str]) -> Config:
    """Set flags through environment variables."""
    return parse([], {env_var_name(name): value for name, value in values.items()}, _no_file)


def parse_as_file(values: dict[str, str]) -> Config:
    """Set flags in the configuration file."""
    keys = {flag.name: key for key, flag in FILE_KEYS.items()}
    sections: dict[str, Any] = {}
    for name, value in values.items():
        *path, last = keys[name].split(".")
        section = sections
        for section_name in path:
            section = section.setdefault(section_name, {})
        section[last] = value
    return parse(["--config-file=f"], {}, lambda path: json.dumps(sections))


def _no_file(path: str) -> str:
    raise AssertionError(f"{path} is read")


class EveryFlagTests(SynchronousTestCase):
    """Rules that hold for every flag."""

    def setUp(self) -> None:
        self.flags = [flag for flags in SUPPORTED_FLAGS.values() for flag in flags]

    def setters_for(self, names: set[str]) -> list[Any]:
        """Return the setters (command line, environment, file) that support all of these flags."""
        in_file = names <= {flag.name for flag in FILE_KEYS.values()}
        return [parse_as_flags, parse_as_environment, *([parse_as_file] if in_file else [])]

    @extended
    def test_every_flag_has_the_same_effect_from_command_line_environment_and_file(self) -> None:
        for flag in self.flags:
            others = REQUIRED_FLAGS.get(flag.name, {})
            if flag.name == "listen-client-urls":
                others = {"advertise-client-urls": "http://a:1"}
            given = {flag.name: typical_value(flag), **others}
            before = (
                parse_as_flags(others) if others and not {*others} & {*REQUIRED_FLAGS} else parse_as_flags({})
            )
            configs = [setter(given) for setter in self.setters_for({*given})]
            self.assertNotEqual(
                getattr(before, flag.config_field), getattr(configs[0], flag.config_field), flag.name
            )
            for config in configs[1:]:
                self.assertEqual(configs[0], config, flag.name)

    def test_enumerated_values_are_case_insensitive_in_every_source(self) -> None:
        for name, text in (("tls-min-version", "tls1.3"), ("log-level", "WARN"), ("fsync-in", "Thread")):
            for setter in self.setters_for({name}):
                self.assertIn(text.lower(), str(setter({name: text})).lower())

    def test_empty_values_are_accepted_where_etcd_accepts_them(self) -> None:
        """Empty URL and log flags count as unset."""
        for name in FLAGS_ACCEPTING_EMPTY.split():
            parse_as_flags({name: ""})
        unset = "listen-client-urls advertise-client-urls listen-peer-urls initial-advertise-peer-urls"
        unset += " log-level log-format log-outputs"
        self.assertEqual(parse_as_flags({}), parse_as_flags(dict.fromkeys(unset.split(), "")))
        self.assertEqual(parse_as_flags({}), parse(["--config-file=f"], {}, lambda path: "log-outputs: []"))

    @extended
    def test_any_error_for_an_unusual_flag_value_is_one_line_that_names_the_flag(self) -> None:
        special = {flag.name for flag in FLAGS_WITHOUT_CONFIG_FIELD}
        for flag in FLAG_BY_NAME.values():
            if flag.name in special:
                continue
            for text in UNUSUAL_VALUES:
                for setter in self.setters_for({flag.name}):
                    try:
                        setter({flag.name: text})
                    except (ConfigError, UsageError) as error:
                        message = str(error)
                        keys = {key for key, known in FILE_KEYS.items() if known is flag}
                        named = {
                            flag.name,
                            env_var_name(flag.name),
                            flag.replacement_flag or flag.name,
                            *keys,
                        }
                        named |= {flag.name.replace("-", " "), "TLS ", "KeyFile"}  # etcd's messages
                        self.assertTrue(any(name in message for name in named), (flag.name, message))
                        self.assertTrue(message.isprintable(), (flag.name, message))

    def test_deprecated_flags_follow_the_rule_of_the_flags_page(self) -> None:
        replacements = {name: flag.replacement_flag for name, flag in FLAG_BY_NAME.items()}
        for name, replacement in replacements.items():
            if replacement:
                self.assertEqual(f"experimental-{replacement}", name)

    def test_flags_page_matches_the_flag_table(self) -> None:
        path = os.path.join(os.path.dirname(twistedetcd.__file__), "..", "docs", "flags.md")
        with open(path, encoding="utf-8") as page:
            self.assertEqual(flags_markdown(), page.read())

    @extended
    def test_make_flags_prints_the_flags_page(self) -> None:
        makefile = Path(twistedetcd.__file__).parents[1] / "Makefile"
        [module] = re.findall(r"python -m (.*) > docs/flags.md", makefile.read_text())
        self.assertEqual(
            flags_markdown(),
            subprocess.check_output([sys.executable, "-m", module], cwd=makefile.parent, text=True),
        )
