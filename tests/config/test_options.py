"""Configurations from keyword arguments and from a file."""

from datetime import timedelta
from pathlib import Path

from twisted.trial.unittest import SynchronousTestCase

from twistedetcd.config import Config, parse
from twistedetcd.config.flagtable import SUPPORTED_FLAGS
from twistedetcd.config.options import Options
from twistedetcd.errors import ConfigError


class OptionTests(SynchronousTestCase):
    def test_options_declares_exactly_the_supported_flags(self):
        names = {flag.name.replace("-", "_") for flags in SUPPORTED_FLAGS.values() for flag in flags}
        self.assertEqual(names | {"address", "peers"}, set(Options.__annotations__))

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
