"""Go-compatible parsing of command-line flags, numbers and durations."""

from twisted.trial.unittest import SynchronousTestCase

from twistedetcd.cli.flags import (
    DURATION_TYPE,
    INT_TYPE,
    LIST_TYPE,
    SWITCH_TYPE,
    TEXT_TYPE,
    UINT_TYPE,
    CommandLineError,
    Flag,
    parse_flags,
    parse_list,
)
from twistedetcd.cli.numbers import format_duration, parse_duration, parse_int

FLAGS = (
    Flag("endpoints", LIST_TYPE, "127.0.0.1:2379", ""),
    Flag("interactive", SWITCH_TYPE, "false", "", "i"),
    Flag("limit", INT_TYPE, "0", ""),
    Flag("listen", SWITCH_TYPE, "false", "", "l"),
    Flag("ops", UINT_TYPE, "0", ""),
    Flag("timeout", DURATION_TYPE, "5s", ""),
    Flag("write-out", TEXT_TYPE, "simple", "", "w"),
)


class FlagTests(SynchronousTestCase):
    """The rules of pflag, which etcd's tools use."""

    def test_long_short_and_combined_flags_are_parsed_in_any_position(self) -> None:
        for line, words, given in (
            ("get a --limit=5 b", ["get", "a", "b"], {"limit": 5}),
            ("--limit 0x10 a", ["a"], {"limit": 16}),
            ("-w json a", ["a"], {"write-out": "json"}),
            ("-wjson -w=table", [], {"write-out": "table"}),
            ("-ilw json", [], {"interactive": True, "listen": True, "write-out": "json"}),
            ("--interactive false", ["false"], {"interactive": True}),
            ("--interactive=F", [], {"interactive": False}),
            ("--limit -1 -- --limit -w", ["--limit", "-w"], {"limit": -1}),
            ("- a", ["-", "a"], {}),
            ("--endpoints=a,b --endpoints=c", [], {"endpoints": ("a", "b", "c")}),
            ("--limit=1 --limit=2", [], {"limit": 2}),
            ("--timeout=1m30s --write-out=", [], {"timeout": 90.0, "write-out": ""}),
        ):
            self.assertEqual((words, given), parse_flags(line.split(), FLAGS), line)

    def test_invalid_flags_are_reported_with_pflag_messages(self) -> None:
        syntax = 'strconv.{}: parsing "{}": invalid syntax'
        for line, reason in {
            "--nope=1": "unknown flag: --nope",
            "-ix": "unknown shorthand flag: 'x' in -x",
            "--limit": "flag needs an argument: --limit",
            "-iw": "flag needs an argument: 'w' in -w",
            "--=a": "bad flag syntax: --=a",
            "---limit": "bad flag syntax: ---limit",
            "--limit=a": f'invalid argument "a" for "--limit" flag: {syntax.format("ParseInt", "a")}',
            "--ops=-1": f'invalid argument "-1" for "--ops" flag: {syntax.format("ParseUint", "-1")}',
            "-i=maybe": (
                'invalid argument "maybe" for "-i, --interactive" flag: '
                + syntax.format("ParseBool", "maybe")
            ),
            "--timeout=5": ('invalid argument "5" for "--timeout" flag: time: missing unit in duration "5"'),
        }.items():
            with self.assertRaises(CommandLineError) as caught:
                parse_flags(line.split(), FLAGS)
            self.assertEqual(reason, str(caught.exception))


class NumberTests(SynchronousTestCase):
    """Parsing and formatting of numbers and durations."""

    def test_integer_parser_rejects_overflow_and_allows_0x_only_when_detecting_the_base(self) -> None:
        self.assertEqual([8, 255, 2, 1000], [parse_int(text, 0) for text in ("010", "0xff", "0b10", "1_000")])
        self.assertEqual([10, -10, 255], [parse_int("010"), parse_int("-10"), parse_int("fF", 16)])
        for text, base, reason in (
            ("0x1", 16, "invalid syntax"),
            ("1_0", 10, "invalid syntax"),
            (" 1", 10, "invalid syntax"),
            ("٣", 10, "invalid syntax"),
            ("", 0, "invalid syntax"),
            (str(1 << 63), 10, "value out of range"),
        ):
            self.assertRaisesRegex(ValueError, reason, parse_int, text, base)

    def test_valid_durations_round_trip_and_invalid_ones_are_rejected(self) -> None:
        for text in ("0s", "1ns", "1.5µs", "3.70328ms", "2.5s", "1m30s", "1h0m0.25s"):
            self.assertEqual(text, format_duration(parse_duration(text)))
        self.assertEqual([0.0, -1.5, 0.5], [parse_duration(text) for text in ("0", "-1.5s", ".5s")])
        for text, reason in (
            ("", "invalid duration"),
            ("s", "invalid duration"),
            ("5", "missing unit"),
            ("5parsecs", 'unknown unit "parsecs"'),
            ("1e9h", 'unknown unit "e"'),
            ("9999999999h", "invalid duration"),
        ):
            self.assertRaisesRegex(ValueError, reason, parse_duration, text)


class ListTests(SynchronousTestCase):
    def test_quotes_and_empty_items_are_removed(self) -> None:
        for text in ("a:1,b:2,", '"a:1","b:2"', ",a:1,, b:2\n"):
            self.assertEqual(("a:1", "b:2"), parse_list(text))

    def test_unbalanced_quote_is_kept_so_that_the_item_is_rejected(self) -> None:
        self.assertEqual(('"a:1',), parse_list('"a:1'))
