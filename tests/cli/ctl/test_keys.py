"""``get``, ``put``, ``del`` and ``compaction``, in all formats."""

import json

from tests.cli.ctl import STILL_RUNNING, CtlCase, Terminal
from tests.tiers import extended
from twistedetcd.pb.rpc_pb2 import RangeResponse


class KeyTests(CtlCase):
    def test_simple_format_prints_each_key_and_value_on_its_own_line(self) -> None:
        self.assertEqual("OK\n", self.run_ok("put a 1"))
        self.assertEqual("OK\na\n1\n", self.run_ok("put a 2 --prev-kv"))
        self.assertEqual("OK\n", self.run_ok("put b 3"))
        self.assertEqual("a\n2\nb\n3\n", self.run_ok("get a c"))
        self.assertEqual("2\n3\n", self.run_ok("get '' --prefix --print-value-only"))
        self.assertEqual("b\n\na\n\n", self.run_ok("get a --from-key --keys-only --order=descend"))
        self.assertEqual("a\n1\n", self.run_ok("get a --rev=2"))
        self.assertEqual("\\x61\n\\x32\n", self.run_ok("get a --hex"))
        self.assertEqual("", self.run_ok("get c"))
        self.assertEqual("2\na\n2\nb\n3\n", self.run_ok("del '' --from-key --prev-kv"))
        self.assertEqual("0\n", self.run_ok("del a"))
        self.assertEqual("compacted revision 3\n", self.run_ok("compaction 3 --physical"))
        self.assertIn("has been compacted", self.run_failing("get a --rev=2", 1))

    def test_put_reads_missing_value_from_standard_input(self) -> None:
        self.run_ok("put file", b"two\nlines\n\xff")
        self.assertEqual("file\ntwo\nlines\n\\xff\n", self.run_ok("get file"))
        self.assertIn("input from stdin", self.run_failing("put file", 128))

    def test_range_delete_waits_two_seconds_unless_range_flag_is_given(self) -> None:
        self.run_ok("put a 1")
        self.process.seconds_max = 1.9
        result = self.run_line("del a b")
        self.assertEqual((STILL_RUNNING, ""), result[:2])
        self.assertIn('Keys between "a" and "b" will be deleted', result.errors)
        self.assertEqual("a\n1\n", self.run_ok("get a"))
        self.assertEqual("1\n", self.run_ok("del a b --range"))

    def test_json_output_uses_proto_field_names_and_omits_zero_values(self) -> None:
        self.run_ok("put a 1")
        response = json.loads(self.run_ok("get a -w json"))
        record = {"key": "YQ==", "create_revision": 2, "mod_revision": 2, "version": 1, "value": "MQ=="}
        self.assertEqual(([record], 1), (response["kvs"], response["count"]))
        self.assertEqual(["cluster_id", "member_id", "revision", "raft_term"], list(response["header"]))
        self.assertEqual(["header"], list(json.loads(self.run_ok("get b -w json"))))

    def test_fields_format_prints_one_go_quoted_field_per_line(self) -> None:
        self.run_ok("put a", b"x\ny\x00")
        lines = self.run_ok("get a -w fields").splitlines()
        self.assertEqual(
            [
                '"Key" : "a"',
                '"CreateRevision" : 2',
                '"ModRevision" : 2',
                '"Version" : 1',
                '"Value" : "x\\ny\\x00"',
                '"Lease" : 0',
                '"More" : false',
                '"Count" : 1',
            ],
            lines[4:],
        )
        self.assertEqual('"Count" : 1', self.run_ok("get a -w fields --count-only").splitlines()[-1])

    def test_protobuf_format_prints_the_unframed_response(self) -> None:
        self.run_ok("put a 1")
        response = RangeResponse.FromString(self.run_ok("get a -w protobuf").encode())
        self.assertEqual(b"1", response.kvs[0].value)

    @extended
    def test_streamed_get_prints_the_same_as_unary_get(self) -> None:
        for number in range(20):
            self.run_ok(f"put k{number}", b"x" * 200_000)
        line = "get k --prefix --limit=15 -w json"
        self.assertEqual(self.run_ok(line), self.run_ok(f"{line} --stream"))

    def test_control_characters_are_escaped_only_on_a_terminal(self) -> None:
        self.run_ok("put 'k\x1b[2J'", b"\x9b1m\ttwo\nlines\r")
        self.assertEqual("k\x1b[2J\n\\x9b1m\ttwo\nlines\r\n", self.run_ok("get k --prefix"))
        output = self.run_line("get k --prefix", stream=Terminal).output
        self.assertEqual("k\\x1b[2J\n\\x9b1m\ttwo\nlines\\r\n", output)

    def test_invalid_arguments_fail_with_etcdctl_message_and_status(self) -> None:
        for line, status, reason in (
            ("get", 128, "get command needs one argument as key and an optional argument as range_end"),
            ("get a b --prefix", 128, "too many arguments, only accept one argument when"),
            ("get a --prefix --from-key", 128, "`--prefix` and `--from-key` cannot be set at the same time"),
            ("get a --keys-only --count-only", 128, "`--keys-only` and `--count-only` cannot be set"),
            ("get a --count-only", 128, "--count-only is only for `--write-out=fields`"),
            ("get a -w json --print-value-only", 128, "print-value-only is only for"),
            ("get a --consistency=x", 4, 'unknown consistency flag "x"'),
            ("get a --order=up", 4, "bad sort order up"),
            ("get a --sort-by=SIZE", 4, "bad sort target SIZE"),
            ("get a --min-mod-rev=9 --max-mod-rev=3", 4, "getMinModRev(=9) > getMaxModRev(=3)"),
            ("get a -w table", 4, "table not supported as output format"),
            ("get a -w yaml", 4, "unsupported output format"),
            ("put a 1 --ignore-value", 128, "put command needs only 1 argument when 'ignore-value' is set"),
            ("put a 1 --lease=x", 128, 'bad lease ID (strconv.ParseInt: parsing "x": invalid syntax)'),
            ("put a 1 --lease=7", 1, "etcdserver: requested lease not found"),
            ("put '' 1", 1, "etcdserver: key is not provided"),
            ("put a 1 --max-request-bytes=3", 1, "trying to send message larger than max (6 vs. 3)"),
            ("compaction x", 1, 'strconv.ParseInt: parsing "x": invalid syntax'),
        ):
            self.assertIn(reason, self.run_failing(line, status), line)
