"""The defaults of a member that has no operator."""

from datetime import timedelta

from twisted.trial.unittest import SynchronousTestCase

from twistedetcd.config import Config, parse
from twistedetcd.errors import ConfigError

SELF_MANAGING = {"address": "10.0.0.1", "peers": "10.0.0.1"}


def intervals(config):
    return config.quota_auto_compact_seconds, config.checksum_verify_interval_seconds


def unattended(**options):
    """Return the configuration of a self-managing member, and that of ``serve()``."""
    return (
        Config.from_options(**SELF_MANAGING, **options),
        Config.from_options(**options).with_unattended_defaults(),
    )


class UnattendedDefaultTests(SynchronousTestCase):
    def assert_unattended_intervals(self, expected, **options):
        self.assertEqual([intervals(config) for config in unattended(**options)], [expected] * 2)

    def test_a_drop_in_member_does_what_etcd_does(self):
        config = Config.from_options()
        self.assertEqual(intervals(config), (0, 0))
        self.assertFalse(config.disarms_nospace or config.defragments_unused_space)

    def test_an_unattended_member_compacts_and_verifies(self):
        self.assert_unattended_intervals((300, 86400))
        self.assert_unattended_intervals((300, 86400), quota_auto_compact="", auto_compaction_retention="")

    def test_explicit_values_prevail(self):
        self.assert_unattended_intervals((0, 86400), quota_auto_compact="off")
        self.assert_unattended_intervals((0, 86400), quota_auto_compact="0")
        self.assert_unattended_intervals((300, 0), checksum_verify_interval="OFF")
        self.assert_unattended_intervals(
            (2, 3600), quota_auto_compact="2s", checksum_verify_interval=timedelta(hours=1)
        )

    def test_an_explicit_retention_of_zero_changes_the_default_to_off(self):
        for zero in "0", "0s", "0h":
            self.assert_unattended_intervals((0, 86400), auto_compaction_retention=zero)
        self.assert_unattended_intervals((300, 86400), auto_compaction_retention="8h")
        self.assert_unattended_intervals((60, 86400), auto_compaction_retention="0", quota_auto_compact="1m")

    def test_the_file_and_the_environment_are_explicit_too(self):
        for config in (
            parse(["--config-file=f"], {}, lambda path: "quota-auto-compact: off"),
            parse([], {"ETCD_AUTO_COMPACTION_RETENTION": "0"}, open),
        ):
            self.assertEqual(intervals(config.with_unattended_defaults()), (0, 86400))

    def test_it_disarms_and_defragments_unless_those_flags_are_set(self):
        config = Config.from_options(quota_auto_compact="5m")
        self.assertTrue(config.disarms_nospace and config.defragments_unused_space)
        for threshold in 0, 30:
            config = Config.from_options(
                quota_auto_compact="5m", quota_auto_disarm=False, auto_defrag_threshold=threshold
            )
            self.assertFalse(config.disarms_nospace or config.defragments_unused_space)

    def test_a_mistyped_value_is_rejected(self):
        for text in "5", "5min", "on", "-1s":
            error = self.assertRaises(ConfigError, Config.from_options, quota_auto_compact=text)
            self.assertIn("quota-auto-compact", str(error))
