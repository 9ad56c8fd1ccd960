"""Flags, environment variables and files are parsed into a validated Config or a one-line error."""

import dataclasses
from pathlib import Path

from twisted.trial.unittest import SynchronousTestCase

from tests.config.support import ConfigErrorCase, parsed
from twistedetcd.config import FILE_KEYS, Config, EarlyExit, address, env_var_name, help_text, parse
from twistedetcd.config.flagtable import (
    DEFAULT_LOG_ROTATION_JSON,
    FILE_ONLY_SETTINGS,
    FLAG_BY_NAME,
    SUPPORTED_FLAGS,
)
from twistedetcd.config.kinds import parse_duration
from twistedetcd.config.retention import parse_compaction_retention
from twistedetcd.config.tokens import SignedTokenOptions
from twistedetcd.errors import ConfigError, UsageError


class DefaultsTests(SynchronousTestCase):
    """Default and derived values."""

    def test_defaults_match_etcd(self) -> None:
        expected = Config(
            name="default",
            data_dir="default.etcd",
            wal_dir=None,
            listen_peer_urls=("http://localhost:2380",),
            listen_client_urls=("http://localhost:2379",),
            heartbeat_interval_ms=100,
            election_timeout_ms=1000,
            initial_election_tick_advance=True,
            snapshot_count=10000,
            snapshot_catchup_entries=5000,
            max_snapshots=5,
            max_wals=5,
            max_txn_ops=128,
            max_request_bytes=1572864,
            max_concurrent_streams=4294967295,
            grpc_keepalive_min_time_seconds=5.0,
            grpc_keepalive_interval_seconds=7200.0,
            grpc_keepalive_timeout_seconds=20.0,
            watch_progress_notify_interval_seconds=600.0,
            backend_batch_interval_seconds=0.1,
            backend_batch_limit=10000,
            max_learners=1,
            initial_advertise_peer_urls=("http://localhost:2380",),
            advertise_client_urls=("http://localhost:2379",),
            initial_cluster={"default": ("http://localhost:2380",)},
            discovery_srv="",
            discovery_srv_name="",
            initial_cluster_state="new",
            initial_cluster_token="etcd-cluster",
            force_new_cluster=False,
            strict_reconfig_check=True,
            pre_vote=True,
            cert_file="",
            key_file="",
            client_cert_file="",
            client_key_file="",
            client_cert_auth=False,
            client_crl_file="",
            client_cert_allowed_hostname=(),
            trusted_ca_file="",
            auto_tls=False,
            peer_cert_file="",
            peer_key_file="",
            peer_client_cert_file="",
            peer_client_key_file="",
            peer_client_cert_auth=False,
            peer_crl_file="",
            peer_cert_allowed_cn=(),
            peer_cert_allowed_hostname=(),
            peer_trusted_ca_file="",
            peer_auto_tls=False,
            self_signed_cert_validity=1,
            cipher_suites=(),
            tls_min_version="TLS1.2",
            tls_max_version="",
            log_level="info",
            log_format="json",
            log_outputs=("default",),
            backend="lmdb",
            peer_transport="auto",
            fsync_in="auto",
            unsafe_no_fsync=False,
            compaction_batch_limit=1000,
            compaction_sleep_interval_seconds=0.01,
            feature_gates=(),
            warnings=(),
            listen_metrics_urls=(),
            listen_client_http_urls=(),
            socket_reuse_port=False,
            enable_console=False,
            enable_pprof=False,
            enable_grpc_gateway=True,
            cors=(),
            host_whitelist=("*",),
            enable_log_rotation=False,
            log_rotation_config_json=DEFAULT_LOG_ROTATION_JSON,
            has_explicit_catchup_entries=False,
            v2_deprecation="write-only",
            raft_read_timeout_seconds=5.0,
            raft_write_timeout_seconds=5.0,
            discovery_token="",
            discovery_endpoints=(),
            discovery_dial_timeout_seconds=2.0,
            discovery_request_timeout_seconds=5.0,
            discovery_keepalive_time_seconds=2.0,
            discovery_keepalive_timeout_seconds=6.0,
            discovery_insecure_transport=True,
            discovery_insecure_skip_tls_verify=False,
            discovery_cert="",
            discovery_key="",
            discovery_cacert="",
            discovery_user="",
            discovery_password="",
            downgrade_check_time_seconds=5.0,
            client_cert_allowed_cn=(),
            auth_token="simple",
            auth_token_ttl=300,
            root_password_file="",
            peer_network_is_private=False,
            bcrypt_cost=10,
            audit_log="",
            user_requests_per_second=0,
            peer_skip_client_san_verification="",
            warning_apply_duration_seconds=0.1,
            warning_unary_request_duration_seconds=0.3,
            metrics="basic",
            enable_distributed_tracing=False,
            distributed_tracing_address="localhost:4317",
            distributed_tracing_service_name="etcd",
            distributed_tracing_instance_id="",
            distributed_tracing_sampling_rate=0,
            quota_backend_bytes=0,
            quota_auto_compact_seconds=0.0,
            quota_auto_disarm=False,
            slow_disk_leader_transfer=True,
            avoid_leadership=False,
            auto_defrag_threshold=0,
            checksum_verify_interval_seconds=0.0,
            backup_to="",
            backup_interval_seconds=6 * 3600.0,
            backup_keep=8,
            backup_key_file="",
            restore_if_empty="",
            bootstrap_defrag_threshold_megabytes=0,
            corrupt_check_time_seconds=0.0,
            compact_hash_check_time_seconds=60.0,
            auto_compaction_mode="periodic",
            auto_compaction_retention="0",
            wal="segments",
            applier="",
            advertise_etcd_version="auto",
        )
        self.assertEqual(expected, parsed())

    def test_every_config_field_corresponds_to_a_supported_flag(self) -> None:
        fields = {field.name for field in dataclasses.fields(Config)} - {
            "warnings",
            "config_file",
            "has_explicit_catchup_entries",
            "explicit_flags",
            "has_detected_peer_url",
            "root_password",
            "empty_cluster_refusal",
        }
        groups = (*SUPPORTED_FLAGS.values(), FILE_ONLY_SETTINGS)
        self.assertEqual(fields, {flag.config_field for flags in groups for flag in flags})

    def test_catchup_entries_are_explicit_if_either_flag_is_set_to_other_than_zero(self) -> None:
        for flag in ("--snapshot-catchup-entries", "--experimental-snapshot-catchup-entries"):
            self.assertTrue(parsed(f"{flag}=5000").has_explicit_catchup_entries)
            self.assertFalse(parsed(f"{flag}=0").has_explicit_catchup_entries)
        self.assertFalse(parsed().has_explicit_catchup_entries)

    def test_tick_is_one_heartbeat_and_election_timeout_is_whole_ticks(self) -> None:
        config = parsed("--heartbeat-interval=150", "--election-timeout=1000")
        self.assertEqual((0.15, 6), (config.tick_seconds, config.election_ticks))

    def test_listen_urls_become_host_port_and_tls_tuples(self) -> None:
        config = parsed(
            "--listen-client-urls=https://[::1]:2379,http://0.0.0.0:12379",
            "--advertise-client-urls=http://a:2379",
            "--auto-tls",
        )
        self.assertEqual((("0.0.0.0", 12379, False), ("::1", 2379, True)), config.client_addresses)
        self.assertEqual((("localhost", 2380, False),), config.peer_addresses)
        self.assertEqual(("a", 1, False), address("http://a:1"))

    def test_default_data_dir_is_derived_from_the_member_name(self) -> None:
        self.assertEqual("m1.etcd", parsed("--name=m1").data_dir)
        self.assertEqual("/d", parsed("--name=m1", "--data-dir=/d").data_dir)

    def test_default_initial_cluster_is_this_member_at_its_peer_urls(self) -> None:
        config = parsed("--name=m1", "--initial-advertise-peer-urls=http://10.0.0.1:2380")
        self.assertEqual({"m1": ("http://10.0.0.1:2380",)}, config.initial_cluster)


class ArgumentsTests(ConfigErrorCase):
    """The command line is read as etcd's parser reads it."""

    def test_flag_accepts_one_or_two_dashes_and_last_value_wins(self) -> None:
        for arguments in (
            ["--name=a"],
            ["-name=a"],
            ["--name", "a"],
            ["-name", "a"],
            ["--name=b", "--name=a"],
        ):
            self.assertEqual("a", parsed(*arguments).name)

    def test_flag_value_may_look_like_a_flag(self) -> None:
        self.assertEqual("--name", parsed("--initial-cluster-token", "--name").initial_cluster_token)

    def test_flag_value_may_contain_an_equals_sign(self) -> None:
        config = parsed("--initial-cluster=default=http://localhost:2380")
        self.assertEqual({"default": ("http://localhost:2380",)}, config.initial_cluster)

    def test_boolean_flag_takes_a_value_only_after_equals_sign(self) -> None:
        self.assertTrue(parsed("--unsafe-no-fsync").unsafe_no_fsync)
        self.assertFalse(parsed("--pre-vote=false").pre_vote)
        self.assertFalse(parsed("-pre-vote=F").pre_vote)
        self.assert_config_error(["--pre-vote", "false"], '"false" is not a valid flag')

    def test_unknown_or_removed_flag_is_a_usage_error(self) -> None:
        self.assert_usage_error(["--nonsense=1"], "flag provided but not defined: -nonsense")
        self.assert_usage_error(["--enable-v2"], "flag provided but not defined: -enable-v2")

    def test_abbreviated_flag_name_is_rejected(self) -> None:
        self.assert_usage_error(["--nam=a"], "flag provided but not defined: -nam; did you mean --name?")

    def test_bad_flag_syntax_or_missing_value_is_a_usage_error(self) -> None:
        self.assert_usage_error(["---name=a"], "bad flag syntax: ---name=a")
        self.assert_usage_error(["--=a"], "bad flag syntax: --=a")
        self.assert_usage_error(["--name"], "flag needs an argument: -name")

    def test_positional_argument_is_rejected_even_after_double_dash(self) -> None:
        self.assert_config_error(["--name=a", "gateway"], '"gateway" is not a valid flag')
        self.assert_config_error(["--", "--name=a"], '"--name=a" is not a valid flag')
        self.assert_config_error(["-"], '"-" is not a valid flag')

    def test_invalid_value_error_names_flag_value_and_reason(self) -> None:
        for argument, reason in {
            "heartbeat-interval=soon": "must be an integer",
            "heartbeat-interval=-1": "must be between 0 and 18446744073709551615",
            "heartbeat-interval=": "must be an integer",
            "max-concurrent-streams=4294967296": "must be between 0 and 4294967295",
            "backend-batch-limit=1.5": "must be an integer",
            "backend-batch-interval=5": "must be a duration, such as 100ms, 5s or 1h",
            "pre-vote=maybe": "must be true or false",
            "initial-cluster-state=old": "must be one of new, existing, auto",
            "log-level=loud": "must be one of debug, info, warn, error, dpanic, panic, fatal",
            "fsync-in=nowhere": "must be one of auto, reactor, thread",
            "v2-deprecation=not-yet": (
                "must be one of write-only, write-only-skip-check, write-only-drop-data, gone"
            ),
            "feature-gates=Nonsense=true": "unrecognized feature gate: Nonsense",
            "listen-peer-urls=ftp://a:1": "URL scheme must be http, https, unix, or unixs: ftp://a:1",
            "listen-peer-urls=http://a": 'URL address does not have the form "host:port": http://a',
            "listen-peer-urls=http://a:99999": (
                'URL address does not have the form "host:port": http://a:99999'
            ),
            "listen-peer-urls=http://a:1/b": "URL must not contain a path: http://a:1/b",
        }.items():
            name, _, text = argument.partition("=")
            self.assert_usage_error([f"--{argument}"], f'invalid value "{text}" for flag -{name}: {reason}')

    def test_integers_accept_go_hexadecimal_octal_and_binary_syntax(self) -> None:
        for text, number in {"0x10": 16, "0b11": 3, "0o17": 15, "017": 15, "08": None}.items():
            if number is None:
                self.assertRaises(UsageError, parsed, f"--max-txn-ops={text}")
            else:
                self.assertEqual(number, parsed(f"--max-txn-ops={text}").max_txn_ops)

    def test_help_and_version_end_parsing_unless_a_usage_error_comes_first(self) -> None:
        """A usage error takes precedence if it comes before --help, or anywhere with --version."""
        for arguments in (["--help"], ["-h"], ["--name=a", "--help", "--nonsense"]):
            self.assertEqual(help_text(), self.assertRaises(EarlyExit, parsed, *arguments).text)
        version_text = self.assertRaises(EarlyExit, parsed, "--version").text
        self.assertTrue(version_text.startswith("etcd Version: 3.6."), version_text)
        self.assertEqual(4, version_text.count("\n"))
        self.assertRaises(UsageError, parsed, "--version", "--nonsense")
        self.assertRaises(UsageError, parsed, "--nonsense", "--help")
        self.assertEqual("default", parsed("--version=false").name)


class DurationTests(SynchronousTestCase):
    """Durations are written as in Go."""

    def test_duration_components_add_up_to_whole_nanoseconds(self) -> None:
        for text, nanoseconds in {
            "0": 0,
            "100ms": 100_000_000,
            "1.5s": 1_500_000_000,
            ".5s": 500_000_000,
            "1h1m1s": 3_661_000_000_000,
            "3us": 3_000,
            "3µs": 3_000,
            "1.9ns": 1,
            "-2s": -2_000_000_000,
        }.items():
            self.assertEqual(nanoseconds, parse_duration(text), text)

    def test_malformed_or_overflowing_duration_is_rejected(self) -> None:
        for text in ("", "5", "s", "1 s", "1d", "1s2", "+-1s", "2566680h"):
            self.assertRaises(ValueError, parse_duration, text)


class EnvironmentTests(ConfigErrorCase):
    """Each flag can be set by an environment variable."""

    def test_environment_variable_name_is_etcd_prefix_plus_uppercase_flag(self) -> None:
        self.assertEqual("ETCD_LISTEN_CLIENT_URLS", env_var_name("listen-client-urls"))
        config = parsed(environment={"ETCD_NAME": "m1", "ETCD_PRE_VOTE": "false", "HOME": "/"})
        self.assertEqual(("m1", False, ()), (config.name, config.pre_vote, config.warnings))

    def test_empty_environment_variable_counts_as_unset(self) -> None:
        self.assertEqual("m1", parsed("--name=m1", environment={"ETCD_NAME": "", "ETCD_X": ""}).name)

    def test_flag_and_environment_variable_conflict_even_when_equal(self) -> None:
        self.assert_config_error(
            ["--name=m1"],
            "conflicting environment variable is shadowed by corresponding command-line flag: "
            "ETCD_NAME and --name",
            environment={"ETCD_NAME": "m1"},
        )

    def test_unknown_environment_variable_only_warns(self) -> None:
        config = parsed(environment={"ETCD_NONSENSE": "1", "ETCD_VERSION": "3.6", "ETCDCTL_API": "3"})
        self.assertEqual(
            (
                "unrecognized environment variable ETCD_NONSENSE",
                "ETCD_VERSION is ignored: --version works only on the command line",
            ),
            config.warnings,
        )

    def test_invalid_environment_value_is_a_config_error_not_a_usage_error(self) -> None:
        self.assert_config_error(
            [],
            'invalid value "soon" for ETCD_HEARTBEAT_INTERVAL: must be an integer',
            environment={"ETCD_HEARTBEAT_INTERVAL": "soon"},
        )

    def test_unsupported_setting_error_names_the_environment_variable(self) -> None:
        self.assert_config_error(
            [],
            "ETCD_DISCOVERY_FALLBACK is not supported: the only valid value is exit, as in etcd 3.6",
            environment={"ETCD_DISCOVERY_FALLBACK": "proxy"},
        )


class FileTests(ConfigErrorCase):
    """A configuration file replaces everything else."""

    def test_file_keys_set_flags_and_other_fields_keep_their_defaults(self) -> None:
        config = parsed(
            file="""
            name: m1
            listen-client-urls: http://127.0.0.1:1,http://127.0.0.1:2
            backend-batch-interval: 2000000000
            heartbeat-interval: 50
            pre-vote: false
            log-outputs: [stderr, stdout]
            initial-cluster-token: 5
            wal-dir:
            """
        )
        self.assertEqual("m1", config.name)
        self.assertEqual(("http://127.0.0.1:1", "http://127.0.0.1:2"), config.listen_client_urls)
        self.assertEqual(2.0, config.backend_batch_interval_seconds)
        self.assertEqual((50, 1000), (config.heartbeat_interval_ms, config.election_timeout_ms))
        self.assertEqual((False, ("stderr", "stdout")), (config.pre_vote, config.log_outputs))
        self.assertEqual(("5", None), (config.initial_cluster_token, config.wal_dir))

    def test_config_file_may_be_json_with_tabs(self) -> None:
        self.assertEqual("m1", parsed(file='{\n\t"name": "m1"\n}').name)
        self.assertEqual("m1", parsed(file="{name: m1}").name)

    def test_config_file_on_disk_is_read_as_utf8_with_or_without_bom_or_as_utf16(self) -> None:
        for text in ("name: m\u00fc", '{\n\t"name": "m\u00fc"\n}'):
            for encoding in ("utf-8", "utf-8-sig", "utf-16"):
                path = self.mktemp()
                Path(path).write_text(text, encoding)
                self.assertEqual("m\u00fc", parse([f"--config-file={path}"], {}, open).name)

    def test_config_file_overrides_all_flags_and_environment_variables(self) -> None:
        config = parsed(
            "--name=a", "--auto-tls", environment={"ETCD_NAME": "b", "ETCD_X": "1"}, file="log-level: warn"
        )
        self.assertEqual(("default", "warn"), (config.name, config.log_level))
        self.assert_usage_error(
            ["--config-file=m.yaml", "--nonsense"], "flag provided but not defined: -nonsense"
        )

    def test_one_warning_names_the_flags_beside_a_config_file_without_their_values(self) -> None:
        config = parsed("--backend=memory", "--discovery-password", "hunter2", file="name: a")
        warning = (
            "flags beside --config-file are ignored: --backend, --discovery-password; "
            "move these settings to m.yaml"
        )
        self.assertEqual((warning,), config.warnings)

    def test_variables_and_root_password_file_beside_a_config_file_cause_no_warning(self) -> None:
        """The image and the systemd unit set variables of their own."""
        config = parsed("--root-password-file=p", environment={"ETCD_DATA_DIR": "d"}, file="name: a")
        self.assertEqual((), config.warnings)

    def test_backup_flags_and_variables_apply_beside_a_config_file(self) -> None:
        environment = {"ETCD_BACKUP_TO": "/b", "ETCD_BACKUP_KEY_FILE": "/k", "ETCD_RESTORE_IF_EMPTY": "true"}
        flags = "--backup-keep=3", "--backup-interval=1m"
        config = parsed(*flags, environment=environment | {"ETCD_DATA_DIR": "ignored"}, file="name: a")
        expected = parsed(*flags, "--name=a", environment=environment)
        self.assertEqual(("/b", ()), (config.backup_to, config.warnings))
        for field in (
            "backup_key_file",
            "restore_if_empty",
            "backup_keep",
            "backup_interval_seconds",
            "data_dir",
        ):
            self.assertEqual(getattr(expected, field), getattr(config, field), field)

    def test_config_file_overrides_a_backup_variable_with_a_warning_if_they_differ(self) -> None:
        environment = {"ETCD_BACKUP_TO": "/b", "ETCD_RESTORE_IF_EMPTY": "42"}
        config = parsed(environment=environment, file="backup-to: /b\nrestore-if-empty: latest")
        warning = "restore-if-empty in line 2 of the config file overrides ETCD_RESTORE_IF_EMPTY"
        self.assertEqual(("latest", (warning,)), (config.restore_if_empty, config.warnings))

    def test_warning_for_the_config_flag_suggests_config_file(self) -> None:
        warning = "--config is no longer supported, and ignored; did you mean --config-file?"
        self.assertEqual((warning,), parsed("--config=etcd.yaml").warnings)

    def test_config_file_flag_takes_precedence_over_its_environment_variable(self) -> None:
        files = {"a.yaml": b"name: a", "b.yaml": b"name: b"}
        environment = {"ETCD_CONFIG_FILE": "a.yaml"}
        self.assertEqual("a", parse([], environment, files.__getitem__).name)
        self.assertEqual("b", parse(["--config-file", "b.yaml"], environment, files.__getitem__).name)

    def test_file_value_of_wrong_type_is_rejected_with_key_and_line(self) -> None:
        for line, reason in {
            "backend-batch-interval: soon": "must be a duration, such as 100ms, 5s or 1h",
            "heartbeat-interval: 1:30": "must be an integer",
            "heartbeat-interval: true": "must be an integer",
            "heartbeat-interval: [1]": "must be one value, not a list",
            "heartbeat-interval: -1": "must be between 0 and 18446744073709551615",
            "snapshot-count: 1,000": "must be an integer",
            "snapshot-count: 7.5": "must be an integer",
            "pre-vote: maybe": "must be true or false",
            "name: [a]": "must be a string",
            "log-level: loud": "must be one of debug, info, warn, error, dpanic, panic, fatal",
        }.items():
            key = line.partition(":")[0]
            text = f"invalid value for {key} in line 3 of the config file: {reason}"
            self.assert_config_error([], text, file=f"# two lines\n\n{line}")

    def test_unknown_file_key_warns_and_suggests_a_similar_key(self) -> None:
        config = parsed(file="nonsense: 1\ncert-file: a\nversion: true\nsnapshot_count: 5\nname: {a: b}")
        self.assertEqual(
            [
                f"{key} in line {line} of the config file is an unknown key and is ignored{hint}"
                for line, (key, hint) in enumerate(
                    (
                        ("nonsense", ""),
                        ("cert-file", "; did you mean client-transport-security.cert-file?"),
                        ("version", ""),
                        ("snapshot_count", "; did you mean snapshot-count?"),
                        ("name.a", "; did you mean name?"),
                    ),
                    1,
                )
            ],
            list(config.warnings),
        )

    def test_socket_and_discovery_settings_are_read_from_nested_sections(self) -> None:
        self.assertTrue(parsed(file="socket-options: {reuse-port: true}").socket_reuse_port)
        config = parsed(file="discovery-config: {client: {auth: {username: a}, dial-timeout: 3000000000}}")
        self.assertEqual(("a", 3.0), (config.discovery_user, config.discovery_dial_timeout_seconds))
        accepted = (
            "client-transport-security: {cert-file: '', auto-tls: false}\nsocket-options: {reuse-port: false}"
        )
        self.assertEqual(parsed(), parsed(file=accepted))

    def test_every_flag_has_one_file_key_apart_from_known_exceptions(self) -> None:
        flags = [flag.name for flag in FILE_KEYS.values()]
        duplicated = {name for name in flags if flags.count(name) > 1}
        self.assertEqual({"experimental-snapshot-catchup-entries"}, duplicated)
        self.assertEqual(
            {"config-file", "discovery-fallback", "raft-read-timeout", "raft-write-timeout", "version"},
            {name for name, flag in FLAG_BY_NAME.items() if not flag.ignored} - set(flags),
        )

    def test_missing_or_malformed_config_file_error_names_the_path(self) -> None:
        self.assert_config_error(
            ["--config-file=m.yaml"], "cannot read the config file m.yaml: No such file or directory"
        )
        self.assert_config_error([], "the config file m.yaml must be a mapping of keys to values", file="- a")
        error = self.assertRaises(ConfigError, parsed, file="a: [")
        self.assertTrue(str(error).startswith("the config file m.yaml is not valid YAML: "), error)
        self.assertNotIn("\n", str(error))

    def test_config_file_may_omit_advertised_client_urls(self) -> None:
        config = parsed(file="listen-client-urls: http://127.0.0.1:1")
        self.assertEqual(("http://localhost:2379",), config.advertise_client_urls)


class EtcdFlagCompatibilityTests(ConfigErrorCase):
    """Every etcd flag either works or is rejected with an explanation."""

    def test_unsupported_flag_is_rejected_with_an_alternative(self) -> None:
        for argument, alternative in {
            "--discovery=https://discovery.example/1": "use discovery-token and discovery-endpoints",
            "--discovery-fallback=proxy": "the only valid value is exit",
        }.items():
            error = str(self.assertRaises(ConfigError, parsed, argument))
            self.assertTrue(error.startswith(f"{argument.partition('=')[0]} is not supported: "), error)
            self.assertIn(alternative, error)

    def test_flag_or_gate_without_effect_is_accepted_with_a_warning(self) -> None:
        for argument in (
            "--feature-gates=TxnModeWriteWithSharedBuffer=false",
            "--feature-gates=FastLeaseKeepAlive=false",
            "--feature-gates=PriorityRequest=true",
            "--experimental-stop-grpc-service-on-defrag",
            "--experimental-txn-mode-write-with-shared-buffer=false",
            "--backend-bbolt-freelist-type=array",
            "--memory-mlock",
        ):
            self.assertIn(" has no effect: ", parsed(argument).warnings[-1])

    def test_all_alpha_feature_gate_enables_alpha_gates_that_are_not_set_explicitly(self) -> None:
        gates = parsed("--feature-gates=AllAlpha=true,LeaseCheckpointPersist=false").feature_gates
        self.assertIn("InitialCorruptCheck=true", gates)
        self.assertNotIn("LeaseCheckpointPersist=true", gates)
        self.assertEqual((), parsed("--feature-gates=AllAlpha=false,AllBeta=true").feature_gates[1:])

    def test_unsupported_flag_is_accepted_with_its_default_value(self) -> None:
        for flag in FLAG_BY_NAME.values():
            if not (flag.help or flag.ignored or flag.replacement_flag):
                for text in {flag.default, flag.value_used_if_zero or flag.default}:
                    self.assertEqual(parsed(), parsed(f"--{flag.name}={text}"), flag.name)

    def test_retention_is_parsed_as_hours_duration_or_revisions_by_mode(self) -> None:
        for mode, text, expected in (
            ("periodic", "0", (0.0, 0)),
            ("periodic", "1", (3600.0, 0)),
            ("periodic", "10m", (600.0, 0)),
            ("revision", "1000", (0.0, 1000)),
        ):
            config = parsed(f"--auto-compaction-mode={mode}", f"--auto-compaction-retention={text}")
            retention = parse_compaction_retention(
                config.auto_compaction_mode, config.auto_compaction_retention
            )
            self.assertEqual(expected, retention)
        for arguments in (["--auto-compaction-retention=x"], ["--auto-compaction-retention=-1h"]):
            self.assertRaises(ConfigError, parsed, *arguments)
        self.assertRaises(
            ConfigError, parsed, "--auto-compaction-mode=revision", "--auto-compaction-retention=1h"
        )

    def test_zero_quota_snapshot_count_batch_limit_or_stream_limit_means_the_default(self) -> None:
        self.assertEqual(parsed(), parsed("--quota-backend-bytes=0", "--snapshot-count=0"))
        self.assertEqual(parsed(), parsed("--backend-batch-limit=0", "--max-concurrent-streams=0"))
        self.assertEqual(parsed(), parsed("--feature-gates=TxnModeWriteWithSharedBuffer=true,AllAlpha=0"))

    def test_lease_checkpoint_is_enabled_by_gate_or_deprecated_flag(self) -> None:
        self.assertFalse(parsed().lease_checkpoint)
        for text in ("LeaseCheckpoint=true", "LeaseCheckpoint=1,LeaseCheckpointPersist=T"):
            config = parsed(f"--feature-gates={text}")
            self.assertEqual((True, ()), (config.lease_checkpoint, config.warnings), text)
        old = "experimental-enable-lease-checkpoint"
        config = parsed(f"--{old}", f"--{old}-persist=true")
        self.assertEqual(("LeaseCheckpoint=true", "LeaseCheckpointPersist=true"), config.feature_gates)
        self.assertEqual(
            {
                f"--{old} is deprecated: use feature-gates=LeaseCheckpoint=true",
                f"--{old}-persist is deprecated: use feature-gates=LeaseCheckpointPersist=true",
            },
            set(config.warnings),
        )
        self.assertFalse(parsed(f"--{old}=false").lease_checkpoint)

    def test_contradictory_lease_checkpoint_settings_are_rejected(self) -> None:
        old = "experimental-enable-lease-checkpoint"
        message = (
            "enabling feature gate LeaseCheckpointPersist requires enabling feature gate LeaseCheckpoint"
        )
        self.assert_config_error(["--feature-gates=LeaseCheckpointPersist=true"], message)
        self.assert_config_error([f"--{old}-persist"], message)
        self.assert_config_error(
            [f"--{old}", "--feature-gates=LeaseCheckpoint=true"],
            f"cannot set --{old} and --feature-gates=LeaseCheckpoint at the same time, "
            "please use --feature-gates only",
        )

    def test_corruption_check_gates_and_intervals_accept_experimental_names(self) -> None:
        """The compaction hash check interval must be positive."""
        config = parsed("--experimental-initial-corrupt-check", "--feature-gates=LeaseCheckpoint=true")
        self.assertEqual(("InitialCorruptCheck=true", "LeaseCheckpoint=true"), config.feature_gates)
        self.assertEqual((0, 60), (config.corrupt_check_time_seconds, config.compact_hash_check_time_seconds))
        self.assertEqual(90, parsed("--experimental-corrupt-check-time=1m30s").corrupt_check_time_seconds)
        self.assert_config_error(
            ["--compact-hash-check-time=0"], "--compact-hash-check-time must be >0 (set to 0s)"
        )

    def test_quota_accepts_any_integer_including_negative(self) -> None:
        """In etcd a negative value disables the quota."""
        for text, quota in (("-1", -1), ("0", 0), ("1e9", 10**9), ("0x10", 16)):
            self.assertEqual(quota, parsed(f"--quota-backend-bytes={text}").quota_backend_bytes)

    def test_invalid_bcrypt_cost_falls_back_to_default_with_a_warning(self) -> None:
        self.assertEqual((4, ()), (parsed("--bcrypt-cost=4").bcrypt_cost, parsed("--bcrypt-cost=4").warnings))
        config = parsed("--bcrypt-cost=32")
        self.assertEqual(10, config.bcrypt_cost)
        self.assertIn("use default bcrypt cost instead of the invalid given cost 32", config.warnings)

    def test_auth_token_accepts_only_simple_or_valid_jwt_options(self) -> None:
        for text in ("simple", "Simple", ""):
            self.assertIsNone(parsed(f"--auth-token={text}").signed_tokens)
        text = "jwt, priv-key=a.pem,pub-key=b.pem,sign-method=rs256,ttl=10m"
        self.assertEqual(
            SignedTokenOptions("RS256", "a.pem", "b.pem", 600.0), parsed(f"--auth-token={text}").signed_tokens
        )
        for text, reason in (
            ("jwt", "needs a sign-method"),
            ("jwt,sign-method=none", "needs a sign-method"),
            ("jwt,sign-method=ES256,key=a", "available: sign-method, priv-key, pub-key, ttl"),
            ("jwt,sign-method=ES256,ttl", "needs one value for ttl"),
            ("jwt,sign-method=ES256,ttl=5m,ttl=6m", "needs one value for ttl"),
            ("jwt,sign-method=ES256,ttl=0", "needs a ttl above zero"),
            ("ldap", "must be simple, or begin with jwt"),
        ):
            error = self.assertRaises(UsageError, parsed, f"--auth-token={text}")
            self.assertIn(reason, str(error))

    def test_minimum_lease_ttl_is_one_and_a_half_election_timeouts(self) -> None:
        """It is rounded down to ticks, then up to seconds."""
        for heartbeat, election, seconds in (
            (100, 1000, 2),
            (100, 500, 1),
            (300, 1500, 3),
            (1000, 11_000, 16),
        ):
            config = parsed(f"--heartbeat-interval={heartbeat}", f"--election-timeout={election}")
            self.assertEqual(seconds, config.lease_ttl_min_seconds, (heartbeat, election))

    def test_flags_that_etcd_ignores_are_accepted_with_a_warning(self) -> None:
        config = parsed("--snapshot", "--max-retry-attempts=9")
        self.assertEqual(
            [f"--{name} is no longer supported, and ignored" for name in ("snapshot", "max-retry-attempts")],
            list(config.warnings),
        )

    def test_experimental_flag_name_warns_and_conflicts_with_the_stable_name(self) -> None:
        config = parsed("--experimental-compaction-batch-limit=7")
        self.assertEqual(7, config.compaction_batch_limit)
        self.assertEqual(
            ("--experimental-compaction-batch-limit is deprecated: use compaction-batch-limit",),
            config.warnings,
        )
        self.assert_config_error(
            ["--experimental-compaction-batch-limit=7", "--compaction-batch-limit=7"],
            "cannot set --experimental-compaction-batch-limit and --compaction-batch-limit at the same time, "
            "please use --compaction-batch-limit only",
        )

    def test_help_quotes_default_values(self) -> None:
        self.assertIn("Name of this member, unique in the cluster. (default 'default')\n", help_text())

    def test_help_lists_every_flag_except_ignored_ones(self) -> None:
        words = {word.partition("=")[0] for word in help_text().split() if word.startswith("--")}
        for flag in FLAG_BY_NAME.values():
            self.assertEqual(not flag.ignored, f"--{flag.name}" in words, flag.name)


class ValidationTests(ConfigErrorCase):
    """Validation of flag combinations, with etcd's messages where etcd has one."""

    def test_listen_client_urls_requires_advertise_client_urls(self) -> None:
        text = "--advertise-client-urls is required when --listen-client-urls is set explicitly"
        self.assert_config_error(["--listen-client-urls=http://127.0.0.1:1"], text)
        self.assert_config_error([], text, environment={"ETCD_LISTEN_CLIENT_URLS": "http://127.0.0.1:1"})

    def test_election_timeout_must_be_between_five_heartbeats_and_50_seconds(self) -> None:
        """The heartbeat interval must be positive."""
        for arguments, text in (
            (["--heartbeat-interval=0"], "--heartbeat-interval must be >0 (set to 0ms)"),
            (
                ["--heartbeat-interval=300"],
                "--election-timeout[1000ms] should be at least as 5 times as --heartbeat-interval[300ms]",
            ),
            (
                ["--election-timeout=60000"],
                "--election-timeout[60000ms] is too long, and should be set less than 50000ms",
            ),
        ):
            self.assert_config_error(arguments, text)
        config = parsed("--heartbeat-interval=10000", "--election-timeout=50000")
        self.assertEqual(5, config.election_ticks)

    def test_progress_interval_below_100ms_is_raised_with_a_warning(self) -> None:
        for text, seconds, warned in (("50ms", 0.1, 1), ("100ms", 0.1, 0), ("1s", 1.0, 0), ("0", 600.0, 0)):
            config = parsed(f"--watch-progress-notify-interval={text}")
            self.assertEqual(seconds, config.watch_progress_notify_interval_seconds)
            self.assertEqual(warned, len(config.warnings))
        config = parsed("--experimental-watch-progress-notify-interval=5s")
        self.assertEqual(5.0, config.watch_progress_notify_interval_seconds)

    def test_listen_host_must_be_an_ip_address_or_localhost(self) -> None:
        for url in ("http://example.com:1", "http://:1", "http://1.2.3:1"):
            self.assert_config_error([f"--listen-peer-urls={url}"], f"expected IP in URL for binding ({url})")
        for url in ("http://localhost:1", "http://0.0.0.0:0", "http://[::]:1"):
            self.assertEqual((url,), parsed(f"--listen-peer-urls={url}").listen_peer_urls)

    def test_unix_listen_urls_give_socket_paths_and_unixs_needs_a_certificate(self) -> None:
        for url, path in (("unix:///run/etcd.sock", "/run/etcd.sock"), ("unix://Local:1", "./Local:1")):
            [address] = parsed(f"--listen-peer-urls={url}").peer_addresses
            self.assertEqual((path, False), (address.path, address.tls))
        with_tls = ["--listen-metrics-urls=unixs:///m", "--cert-file=a", "--key-file=b"]
        self.assertEqual([("/m", 0, True)], list(parsed(*with_tls).metrics_addresses))
        self.assertRaises(UsageError, parsed, "--listen-peer-urls=unix://")
        peer_url = "--listen-peer-urls=unixs:///m"
        self.assertEqual([("/m", 0, True)], list(parsed(peer_url, "--peer-auto-tls").peer_addresses))
        self.assertRaisesRegex(ConfigError, "cannot listen on TLS for", parsed, peer_url)
        self.assertEqual(
            ("https://a:1",), parsed("--advertise-client-urls=https://a:1").advertise_client_urls
        )

    def test_urls_are_sorted_deduplicated_and_stripped(self) -> None:
        config = parsed("--advertise-client-urls=http://b:1, http://a:1,http://b:1")
        self.assertEqual(("http://a:1", "http://b:1"), config.advertise_client_urls)

    def test_initial_cluster_groups_urls_by_name_and_skips_empty_items(self) -> None:
        config = parsed("--initial-cluster= b=http://b:2 ,,default=http://b:1,default=http://a:1, ")
        expected = {"b": ("http://b:2",), "default": ("http://a:1", "http://b:1")}
        self.assertEqual(expected, config.initial_cluster)
        self.assertEqual(["b", "default"], list(config.initial_cluster))

    def test_discovery_srv_leaves_the_initial_cluster_empty(self) -> None:
        flags = parsed("--discovery-srv=example.com", "--discovery-srv-name=blue")
        self.assertEqual({}, flags.initial_cluster)
        self.assertEqual(("example.com", "blue"), (flags.discovery_srv, flags.discovery_srv_name))
        self.assertEqual(flags, parsed(file="{discovery-srv: example.com, discovery-srv-name: blue}"))

    def test_discovery_token_and_endpoints_must_be_set_together(self) -> None:
        both = "both --discovery-token and --discovery-endpoints must be set"
        cluster = "--initial-cluster=default=http://localhost:2380"
        for others in ([], [cluster], ["--discovery-srv=a.b"]):
            self.assert_config_error(["--discovery-token=x", *others], both)
        self.assert_config_error(["--discovery-endpoints=a:1"], both)
        with self.assertRaisesRegex(ConfigError, "^multiple discovery or bootstrap flags"):
            parsed("--discovery-endpoints=a:1", cluster)

    def test_discovery_srv_conflicts_with_initial_cluster_and_srv_name_alone_warns(self) -> None:
        self.assert_config_error(
            ["--discovery-srv=example.com", "--initial-cluster=default=http://localhost:2380"],
            "multiple discovery or bootstrap flags are set. Choose one of "
            '"initial-cluster", "discovery", "discovery-endpoints" or "discovery-srv"',
        )
        [warning] = parsed("--discovery-srv-name=blue").warnings
        self.assertEqual("--discovery-srv-name is ignored because --discovery-srv is not set", warning)

    def test_initial_cluster_entry_without_valid_url_is_rejected(self) -> None:
        for text, reason in {
            "default": "URL scheme must be http, https, unix, or unixs: ",
            "default=http://a:1,b=": "URL scheme must be http, https, unix, or unixs: ",
            "default=ftp://a:1": "URL scheme must be http, https, unix, or unixs: ftp://a:1",
            "default=http://a": 'URL address does not have the form "host:port": http://a',
        }.items():
            self.assert_config_error(
                [f"--initial-cluster={text}"], f"error setting up initial cluster: {reason}"
            )

    def test_initial_cluster_without_this_member_is_accepted(self) -> None:
        """Membership is checked only when the cluster is bootstrapped, not at every start."""
        self.assertEqual({"b": ("http://b:2",)}, parsed("--initial-cluster=b=http://b:2").initial_cluster)

    def test_clustering_flags_set_their_config_fields(self) -> None:
        config = parsed(
            "--initial-cluster-state=existing",
            "--force-new-cluster",
            "--strict-reconfig-check=false",
            "--max-learners=2",
        )
        self.assertEqual("existing", config.initial_cluster_state)
        self.assertEqual((True, False), (config.force_new_cluster, config.strict_reconfig_check))
        self.assertEqual(2, config.max_learners)

    def test_logger_must_be_zap_and_log_rotation_allows_only_one_file(self) -> None:
        self.assertEqual(parsed(), parsed("--logger=zap"))
        self.assert_config_error(["--logger=capnslog"], 'unknown logger option "capnslog"')
        self.assertEqual(("/var/log/etcd",), parsed("--log-outputs=/var/log/etcd").log_outputs)
        for arguments in (
            ["--enable-log-rotation"],
            ["--enable-log-rotation", "--log-outputs=a,b,stderr"],
            ["--enable-log-rotation", "--log-outputs=a", "--log-rotation-config-json={}x"],
        ):
            self.assertRaises(ConfigError, parsed, *arguments)
        for outputs in ("a", "a,stderr", "stdout,a", "stderr,stdout"):
            parsed("--enable-log-rotation", f"--log-outputs={outputs}")

    def test_negative_batch_limit_or_interval_is_rejected(self) -> None:
        self.assert_config_error(["--backend-batch-limit=-1"], "--backend-batch-limit must not be negative")
        self.assert_config_error(
            ["--backend-batch-interval=-1s"], "--backend-batch-interval must not be negative"
        )

    def test_empty_member_name_is_rejected(self) -> None:
        self.assert_config_error(["--name="], "--name must not be empty")

    def test_request_limit_above_10_mib_is_accepted_with_a_warning(self) -> None:
        self.assertEqual((), parsed("--max-request-bytes=10485760").warnings)
        config = parsed("--max-request-bytes=10485761")
        self.assertEqual(("--max-request-bytes is above the 10485760 that etcd recommends",), config.warnings)
