"""Parsing and execution of the input of ``txn``."""

from tests.cli.ctl import CtlCase
from twistedetcd.cli.ctl.reading import split_quoted_arguments
from twistedetcd.cli.ctl.txn import parse_comparison
from twistedetcd.cli.errors import CommandError
from twistedetcd.pb.rpc_pb2 import Compare


class TxnTests(CtlCase):
    """Transactions."""

    def test_txn_runs_success_branch_only_if_all_comparisons_hold(self) -> None:
        lines = b'value("job") = "x y"\nver("no") = "0"\n\nget job\ndel job --prev-kv\n\nput job "x y"\n\n'
        self.assertEqual("FAILURE\n\nOK\n", self.run_ok("txn", lines))
        self.assertEqual("SUCCESS\n\njob\nx y\n\n1\njob\nx y\n", self.run_ok("txn", lines))
        prompted = self.run_ok("txn -i", b"\n\n\n").splitlines()
        self.assertEqual(["compares:", "success requests (get, put, del):"], prompted[:2])

    def test_escaped_surrogate_or_out_of_range_code_point_is_rejected(self) -> None:
        for escape in (r"\UFFFFFFFF", r"\U00110000", r"\ud800", r"\U0000DFFF"):
            self.assertRaises(CommandError, split_quoted_arguments, f'watch "{escape}"')
            for lines in (f'\nput a "{escape}"\n\n\n', f'value("a") = "{escape}"\n\n\n\n'):
                self.run_failing("txn", 3, lines.encode())
        self.assertEqual(
            ["\U0010ffff\ud7ff\U0001d800"], split_quoted_arguments(r'"\U0010FFFF\ud7ff\U0001d800"')
        )

    def test_txn_json_wraps_each_response_like_etcdctl(self) -> None:
        output = self.run_ok("txn -w json", b"\nput a 1\nget a\n\n\n")
        self.assertIn('"responses":[{"Response":{"response_put":{"header":{"revision":2}}}},', output)
        self.assertIn('{"Response":{"response_range":{"header":{"revision":2},"kvs":[{"key":"YQ==",', output)

    def test_invalid_txn_input_fails_without_writing(self) -> None:
        for lines, status, reason in (
            (b"", 3, "EOF"),
            (b"\nget a\n", 3, "EOF"),
            (b'mod("a") > "x"\n\n\n\n', 3, 'invalid txn compare request: mod("a") > "x"'),
            (b"\nget\n\n\n", 3, "invalid txn compare request: get"),
            (b"\nmove a b\n\n\n", 3, "invalid txn request: move a b"),
            (b"\nget a --nope\n\n\n", 3, "invalid txn request: get a --nope"),
            (b"\nput a\n\n\n", 128, "put command needs 1 argument and input from stdin or 2 arguments"),
            (b"\nput a 1\nput a 2\n\n\n", 1, "etcdserver: duplicate key given in txn request"),
        ):
            self.assertEqual(reason, self.run_failing("txn", status, lines), lines)
        self.assertEqual("", self.run_ok("get a"))

    def test_comparisons_are_parsed_like_etcdctl_including_whitespace(self) -> None:
        """The expected values come from etcdctl 3.6."""
        for line, expected in {
            'value("a") = "x"': "a EQUAL VALUE",
            'val( "a")  !=  "x" more': "a NOT_EQUAL VALUE",
            "val(`a`) < `x y`": "a LESS VALUE",
            'm("a\\x62\\143\\u00e9") > "-1"': "abcé GREATER MOD",
            'c("a") = "5"': "a EQUAL CREATE",
            'version("a") = "5"': "a EQUAL VERSION",
            'lease("a") = "ff"': "a EQUAL LEASE",
            'value("a" = "x"': 'malformed comparison: value("a" = "x"; got value("a")  ""',
            'value("a")="x"': 'malformed comparison: value("a")="x"; got value("a")  ""',
            'value("a") ="x"': 'malformed comparison: value("a") ="x"; got value("a") ="x" ""',
            'value("a") = "\\\'"': 'malformed comparison: value("a") = "\\\'"; got value("a") = ""',
            "value(a) = 'x'": 'malformed comparison: value(a) = \'x\'; got value("")  ""',
            'mod ("a") = "1"': 'malformed comparison: mod ("a") = "1" (unknown target mod )',
            "nothing": "malformed comparison: nothing",
            'ver("a") = "0x5"': 'invalid txn compare request: ver("a") = "0x5"',
        }.items():
            try:
                compare = parse_comparison(line)
            except CommandError as error:
                output = str(error)
            else:
                result = Compare.CompareResult.Name(compare.result)
                output = f"{compare.key.decode()} {result} {Compare.CompareTarget.Name(compare.target)}"
            self.assertEqual(expected, output)

    def test_quoted_arguments_are_split_like_etcdctl(self) -> None:
        for line, words in {
            "put key \"a\\tb\" 'c d'": ["put", "key", "a\tb", "c d"],
            "get \"\" ''": ["get", "", ""],
            'put a\'b c"d"': ["put", "a'b", 'c"d"'],
        }.items():
            self.assertEqual(words, split_quoted_arguments(line))
        self.assertRaises(CommandError, split_quoted_arguments, '"\\q"')
