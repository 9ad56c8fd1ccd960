"""``get``, ``put``, ``del`` and ``compaction``, in all formats."""

from __future__ import annotations

import json

from tests.cli.ctl import RUNS_ON, CtlCase, Terminal
from twistedetcd.pb.rpc_pb2 import RangeResponse


class KeyTests(CtlCase):
    """What they do."""

    def test_simple(self) -> None:
        """Each key and each value has a line; what was there before follows the answer."""
        self.assertEqual("OK\n", self.done("put a 1"))
        self.assertEqual("OK\na\n1\n", self.done("put a 2 --prev-kv"))
        self.assertEqual("OK\n", self.done("put b 3"))
        self.assertEqual("a\n2\nb\n3\n", self.done("get a c"))
        self.assertEqual("2\n3\n", self.done("get '' --prefix --print-value-only"))
        self.assertEqual("b\n\na\n\n", self.done("get a --from-key --keys-only --order=descend"))
        self.assertEqual("a\n1\n", self.done("get a --rev=2"))
        self.assertEqual("\\x61\n\\x32\n", self.done("get a --hex"))
        self.assertEqual("", self.done("get c"))
        self.assertEqual("2\na\n2\nb\n3\n", self.done("del '' --from-key --prev-kv"))
        self.assertEqual("0\n", self.done("del a"))
        self.assertEqual("compacted revision 3\n", self.done("compaction 3 --physical"))
        self.assertIn("has been compacted", self.refused("get a --rev=2", 1))

    def test_standard_input(self) -> None:
        """All of it is the value, if there is none on the command line."""
        self.done("put file", b"two\nlines\n\xff")
        self.assertEqual("file\ntwo\nlines\n\\xff\n", self.done("get file"))
        self.assertIn("input from stdin", self.refused("put file", 128))

    def test_range_delayed(self) -> None:
        """There are two seconds to give up the deletion of a range, unless a flag says that it is meant."""
        self.done("put a 1")
        self.inside.seconds_max = 1.9
        told = self.run_line("del a b")
        self.assertEqual((RUNS_ON, ""), told[:2])
        self.assertIn('Keys between "a" and "b" will be deleted', told.errors)
        self.assertEqual("a\n1\n", self.done("get a"))
        self.assertEqual("1\n", self.done("del a b --range"))

    def test_json(self) -> None:
        """It is that of Go's structures: proto names, numbers as numbers, and without what is zero."""
        self.done("put a 1")
        answer = json.loads(self.done("get a -w json"))
        record = {"key": "YQ==", "create_revision": 2, "mod_revision": 2, "version": 1, "value": "MQ=="}
        self.assertEqual(([record], 1), (answer["kvs"], answer["count"]))
        self.assertEqual(["cluster_id", "member_id", "revision", "raft_term"], list(answer["header"]))
        self.assertEqual(["header"], list(json.loads(self.done("get b -w json"))))

    def test_fields(self) -> None:
        """A line for each field; text is escaped as Go does it."""
        self.done("put a", b"x\ny\x00")
        lines = self.done("get a -w fields").splitlines()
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
        self.assertEqual('"Count" : 1', self.done("get a -w fields --count-only").splitlines()[-1])

    def test_protobuf(self) -> None:
        """The message itself, with nothing around it."""
        self.done("put a 1")
        answer = RangeResponse.FromString(self.done("get a -w protobuf").encode())
        self.assertEqual(b"1", answer.kvs[0].value)

    def test_stream(self) -> None:
        """A range that is sent in pieces is the same range."""
        for number in range(20):
            self.done(f"put k{number}", b"x" * 200_000)
        line = "get k --prefix --limit=15 -w json"
        self.assertEqual(self.done(line), self.done(f"{line} --stream"))

    def test_terminal(self) -> None:
        """Control characters do nothing there, but for ends of lines; a file gets the bytes."""
        self.done("put 'k\x1b[2J'", b"\x9b1m\ttwo\nlines\r")
        self.assertEqual("k\x1b[2J\n\\x9b1m\ttwo\nlines\r\n", self.done("get k --prefix"))
        shown = self.run_line("get k --prefix", stream=Terminal).output
        self.assertEqual("k\\x1b[2J\n\\x9b1m\ttwo\nlines\\r\n", shown)

    def test_refused(self) -> None:
        """What does not go together is refused with etcdctl's words and exit status."""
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
            self.assertIn(reason, self.refused(line, status), line)
