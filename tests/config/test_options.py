"""Configurations from keyword arguments and from a file."""

import copy
import pickle
from dataclasses import asdict
from datetime import timedelta
from pathlib import Path

from twisted.trial.unittest import SynchronousTestCase

from scripts.generate_options import OPTIONS_PATH, options_source
from twistedetcd.config import Config, parse
from twistedetcd.config.flagtable import SUPPORTED_FLAGS
from twistedetcd.config.options import Options
from twistedetcd.errors import ConfigError


class OptionTests(SynchronousTestCase):
    def test_options_declares_exactly_the_supported_flags(self):
        names = {flag.name.replace("-", "_") for flags in SUPPORTED_FLAGS.values() for flag in flags}
        self.assertEqual(names | {"address", "peers"}, set(Options.__annotations__))

    def test_config_can_be_pickled_and_copied(self):
        for options in ({}, {"address": "a", "peers": "a,b"}, {"feature_gates": "InitialCorruptCheck=true"}):
            config = Config.from_options(data_dir="mine", **options)
            self.assertEqual([config] * 2, [pickle.loads(pickle.dumps(config)), copy.deepcopy(config)])
            self.assertEqual("mine", asdict(config)["data_dir"])

    def test_options_module_matches_the_flag_table(self):
        self.assertEqual(options_source(), OPTIONS_PATH.read_text(encoding="utf-8"), "run `make flags`")

    def test_keyword_options_are_parsed_and_validated_like_flags(self):
        flags = "--data-dir=d --pre-vote=false --max-wals=3 --host-whitelist=a,b --corrupt-check-time=90s"
        config = Config.from_options(
            data_dir=Path("d"),
            pre_vote=False,
            max_wals=3,
            host_whitelist=["a", "b"],
            corrupt_check_time=timedelta(seconds=90),
        )
        self.assertEqual(parse(flags.split(), {}, open), config)
        for wrong in ({"data_dri": "d"}, {"max_wals": "many"}, {"election_timeout": 1}):
            self.assertRaises(ConfigError, Config.from_options, **wrong)

    def test_list_options_accept_any_iterable_except_a_mapping(self):
        expected = Config.from_options(host_whitelist=["a"])
        for hosts in ({"a"}, iter(["a"])):
            self.assertEqual(expected, Config.from_options(host_whitelist=hosts))
        self.assertRaises(TypeError, Config.from_options, feature_gates={"LeaseCheckpoint": True})

    def test_address_and_peers_derive_the_name_urls_and_mode(self):
        for peers in (["b:2380", "a:2380"], " A , b:2380/,", iter(["http://a:2380", "b"])):
            config = Config.from_options(data_dir="d", address="a:2380", peers=peers)
            self.assertEqual(
                {"a:2380": ("http://a:2380",), "b:2380": ("http://b:2380",)}, dict(config.initial_cluster)
            )
        self.assertEqual(("a:2380", "auto"), (config.name, config.initial_cluster_state))
        self.assertEqual(("http://0.0.0.0:2380",), config.listen_peer_urls)
        self.assertEqual(("http://127.0.0.1:0",), config.listen_client_urls)
        self.assertIn("is unauthenticated", config.warnings[0])

    def test_address_follows_peer_tls_and_explicit_options_prevail(self):
        config = Config.from_options(
            address="[::1]:7", peers=["[::1]:7"], name="one", peer_cert_file="c", peer_key_file="k",
            peer_trusted_ca_file="ca", listen_client_urls=iter(["http://127.0.0.1:9"]),
        )  # fmt: skip
        self.assertEqual(
            ("one", ("https://[::1]:7",), ()), (config.name, config.listen_peer_urls, config.warnings)
        )
        self.assertEqual(("http://127.0.0.1:9",), config.advertise_client_urls)

    def test_auto_mode_without_seeds_is_refused(self):
        for options in ({}, {"initial_cluster": ""}):
            with self.assertRaisesRegex(ConfigError, "needs its seeds"):
                Config.from_options(initial_cluster_state="auto", **options)

    def test_incomplete_or_conflicting_address_and_peers_are_refused(self):
        for options in (
            {"address": "a:1"},
            {"peers": ["a:1"]},
            {"address": "", "peers": ["a:1"]},
            {"address": "a:1", "peers": ""},
            {"address": "0.0.0.0:1", "peers": ["a:1"]},
            {"address": "a:0", "peers": ["a:1"]},
            {"address": "a:1", "peers": ["a:x"]},
            {"address": "a:1", "peers": ["a:1"], "initial_cluster_state": "new"},
            {"address": "a:1", "peers": ["a:1"], "max_learners": 0},
        ):
            self.assertRaises(ConfigError, Config.from_options, **options)

    def test_options_beside_a_config_file_are_ignored_with_a_warning(self):
        path = Path(self.mktemp())
        path.write_text("max-wals: 3")
        self.assertEqual((), Config.from_options(config_file=path, name=None).warnings)
        config = Config.from_options(config_file=path, max_wals=4, data_dir="d")
        self.assertEqual(3, config.max_wals)
        [warning] = config.warnings
        self.assertIn("max_wals, data_dir", warning)

    def test_from_file_reads_a_config_file_and_fails_if_it_is_missing(self):
        path = Path(self.mktemp())
        self.assertRaises(ConfigError, Config.from_file, path)
        path.write_text("max-wals: 3")
        self.assertEqual(3, Config.from_file(path).max_wals)
