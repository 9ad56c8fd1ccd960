"""A default that ``--help`` and ``docs/flags.md`` print can be copied into a command line without effect."""

import re
from inspect import getmembers

from twisted.trial.unittest import SynchronousTestCase

from docs._tools.flags_page import flags_markdown
from scripts.generate_options import options_source
from tests.tiers import extended
from twistedetcd.config import Config, help_text, parse
from twistedetcd.config.flagtable import FLAG_BY_NAME

PROPERTY_NAMES = [name for name, member in getmembers(Config) if isinstance(member, property)]
UNSET_FLAGS = [flag for flag in FLAG_BY_NAME.values() if flag.if_unset]


def behavior(*arguments):
    """Return all settings, including derived ones, of a drop-in member and of one without an operator."""
    # As in etcd, --listen-client-urls needs this flag, whatever its value.
    drop_in = parse(["--advertise-client-urls=http://localhost:2379", *arguments], {}, open)
    return [
        (config, {name: getattr(config, name) for name in PROPERTY_NAMES})
        for config in (drop_in, drop_in.with_unattended_defaults())
    ]


class PrintedDefaultTests(SynchronousTestCase):
    @extended
    def test_passing_a_printed_default_changes_nothing(self):
        printed = re.findall(r"^\| `(--[\w-]+)` \| `(.*?)` \| ", flags_markdown(), re.MULTILINE)
        self.assertIn(("--max-wals", "5"), printed)
        expected = behavior()
        self.assertEqual([], [flag for flag, value in printed if behavior(f"{flag}={value}") != expected])

    def test_a_flag_is_printed_as_unset_only_if_its_nominal_default_would_change_something(self):
        for flag in UNSET_FLAGS:
            self.assertNotEqual(behavior(), behavior(f"--{flag.name}={flag.default or 0}"), flag.name)

    def test_the_page_the_help_and_the_options_say_what_unset_means(self):
        for flag in UNSET_FLAGS:
            self.assertRegex(flags_markdown(), rf"`--{flag.name}` \| unset \| .* If unset, ")
            self.assertIn(f"If unset, {flag.if_unset} (default unset)", " ".join(help_text().split()))
            self.assertIn(f"If unset, {flag.if_unset}", " ".join(options_source().split()))
