"""Dumps, and reverts to them."""

import gzip
import json
import lzma
import re
import subprocess
from dataclasses import replace
from pathlib import Path

from tests.client.test_inspection import ALL_KEYS, InspectionCase
from tests.tiers import extended
from twistedetcd.client.inspection import DumpError, parse_dump
from twistedetcd.client.txn import prefix
from twistedetcd.errors import CompactedError
from twistedetcd.pb.rpc_pb2 import LeaseGrantRequest


class DumpTests(InspectionCase):
    def dump(self, *keys, **options):
        pieces = []
        self.wait(self.client.dump(*keys, write=pieces.append, **options))
        return b"".join(pieces)

    def plan(self, dump, keys=ALL_KEYS, **options):
        return self.wait(self.client.plan_revert(*keys, to=dump, **options))

    def test_dump_restores_binary_keys_and_values_after_a_compaction(self):
        self.wait(self.client.put(b"\0", bytes(range(256))))
        self.wait(self.client.put("text", "é\u2028\r\n"))
        state, data = self.state(), self.dump(*ALL_KEYS)
        self.assertIn('{"key":"text","value":"é\\u2028\\r\\n"}'.encode(), data)
        self.wait(self.client.delete(*ALL_KEYS))
        self.wait(self.client.compact(self.write_randomly(20)))
        self.wait(self.client.revert(self.plan(parse_dump(data))))
        self.assertEqual(state, self.state())

    def test_dump_saved_by_an_editor_is_accepted(self):
        self.write_randomly(5)
        data = self.dump(*ALL_KEYS)
        for encoding in ("utf-8-sig", "utf-16"):
            self.assertEqual(
                parse_dump(data), parse_dump(data.decode().replace("\n", "\r\n\r\n").encode(encoding))
            )

    def test_utf16_dump_with_other_text_than_ascii_is_refused(self):
        """PowerShell decodes a command's output with a code page, so the text may be garbled."""
        self.wait(self.client.put("a", "Größe ☃"))
        data = self.dump(*ALL_KEYS)
        for code_page in ("cp437", "cp850", "cp866", "cp1252", "utf-8"):
            error = self.assertRaises(DumpError, parse_dump, data.decode(code_page).encode("utf-16"))
            self.assertIn("PowerShell", str(error))

    @extended
    def test_printed_conversions_of_a_utf16_dump_restore_correct_and_garbled_text(self):
        self.wait(self.client.put("a", "Größe ☃"))
        data = self.dump(*ALL_KEYS)
        directory = Path(self.mktemp())
        directory.mkdir()
        for position, code_page in enumerate(("utf-8", "cp437")):
            saved = data.decode(code_page).replace("\n", "\r\n").encode("utf-16")
            (directory / "FILE").write_bytes(saved)
            error = self.assertRaises(DumpError, parse_dump, saved)
            command = re.findall("`(.*?)`", str(error))[position]
            subprocess.run(command, shell=True, cwd=directory, check=True)
            self.assertEqual(parse_dump(data), parse_dump((directory / "NEW").read_bytes()))

    def test_reformatted_dump_is_refused_with_what_a_dump_must_be(self):
        self.wait(self.client.put("a", "Größe"))
        data = self.dump(*ALL_KEYS)
        objects = list(map(json.loads, data.splitlines()))
        for changed in [
            "\n".join(json.dumps(one, indent=2) for one in objects).encode(),
            json.dumps(objects, indent=2).encode(),
            json.dumps(objects).encode(),
            gzip.compress(data),
            lzma.compress(data),
            data.decode().encode("cp1252"),
            data.decode().encode("utf-16-le"),
            b"\x1b[1;39m" + data,
        ]:
            error = self.assertRaises(DumpError, parse_dump, changed)
            self.assertIn("a dump must be plain, uncompressed UTF-8 text", str(error))

    def test_error_does_not_pass_control_characters_to_the_terminal(self):
        header, end = self.dump(*ALL_KEYS).splitlines()
        line = rb'{"key":"a","value":"","\u001b[2J\u009b":1}'
        error = self.assertRaises(DumpError, parse_dump, b"\n".join([header, line, end]))
        self.assertTrue(str(error).isprintable(), ascii(error))

    def test_compaction_between_plan_and_confirmation_asks_for_a_new_plan(self):
        planned_at = self.write_randomly(3)
        dump = parse_dump(self.dump(*ALL_KEYS))
        self.wait(self.client.compact(self.write_randomly(3)))
        error = self.assertRaises(CompactedError, self.plan, dump, unchanged_since=planned_at)
        self.assertIn("make a new plan", str(error))

    def test_every_truncation_is_refused(self):
        self.write_randomly(3)
        data = self.dump(*ALL_KEYS)
        for length in range(len(data) - 1):
            self.assertRaises(DumpError, parse_dump, data[:length])

    def test_malformed_line_is_named(self):
        self.wait(self.client.put("a", "1"))
        header, record, end = self.dump(*prefix("a")).splitlines()
        for line in (
            record,
            b"[]",
            b"\xff",
            b'{"key":"ab"}',
            b'{"key":"b","value":""}',
            b'{"key":"ab","value":1}',
            b'{"key":"ab","value_base64":"?"}',
            b'{"key":"ab","value":"","leas":"1"}',
            b'{"key":"ab","value":"","lease":"ffffffffffffffff"}',
        ):
            error = self.assertRaises(DumpError, parse_dump, b"\n".join([header, record, line, end]))
            self.assertIn("line 3 ", str(error))
        self.assertRaises(DumpError, parse_dump, b"\n".join([header, end, record]))

    def test_header_error_tells_a_malformed_version_from_an_unknown_one(self):
        header, end = self.dump(*prefix("a")).splitlines()
        for field, message in (
            (b'"version":"1",', '"version" must be a number, without quotes'),
            (b'"version":null,', '"version" must be a number'),
            (b"", '"version" is missing'),
            (b'"version":2,', "the dump has version 2, but this release reads only version 1"),
        ):
            edited = header.replace(b'"version":1,', field)
            error = self.assertRaises(DumpError, parse_dump, b"\n".join([edited, end]))
            self.assertIn(message, str(error))

    def test_header_error_names_the_quotes_around_a_revision(self):
        header, end = self.dump(*prefix("a")).splitlines()
        edited = json.dumps(json.loads(header) | {"revision": "1"}).encode()
        error = self.assertRaises(DumpError, parse_dump, b"\n".join([edited, end]))
        self.assertIn('"revision" must be a positive number, without quotes', str(error))

    def test_dump_of_a_narrower_range_is_refused(self):
        for dumped, reverted in ((("a",), prefix("a")), (prefix("ab"), prefix("a")), (prefix("a"), ALL_KEYS)):
            self.assertRaises(DumpError, self.plan, parse_dump(self.dump(*dumped)), reverted)

    def test_keys_outside_the_range_or_the_pattern_of_the_dump_are_left_alone(self):
        for key in ("a/x", "a/y", "b/x"):
            self.wait(self.client.put(key, "old"))
        dump = parse_dump(self.dump(*ALL_KEYS, match="*/x"))
        for key in ("a/x", "a/y", "b/x"):
            self.wait(self.client.put(key, "new"))
        self.assertEqual([b"a/x"], [write.key for write in self.plan(dump, prefix("a/")).writes])

    def test_lease_is_attached_only_in_the_cluster_that_was_dumped(self):
        lease = self.wait(self.client.lease(60))
        self.wait(self.client.put("a", "1", lease.id))
        dump = parse_dump(self.dump("a"))
        self.wait(self.client.delete("a"))
        self.assertEqual([b"a"], self.plan(dump, ("a",)).reattached)
        # The last two stand for another cluster that has the same ID.
        for other in ({"cluster_id": 1}, {"cluster_id": None}, {"revision": 1}, {"revision": 99}):
            plan = self.plan(replace(dump, **other), ("a",))
            self.assertEqual(([], [b"a"]), (plan.writes, plan.expired))

    def test_chosen_lease_id_is_not_attached_once_the_histories_cannot_be_compared(self):
        """Another cluster with the same cluster ID may use the same lease ID for something else."""
        self.wait(self.client.call("/etcdserverpb.Lease/LeaseGrant", LeaseGrantRequest(ID=7, TTL=60)))
        self.wait(self.client.put("chosen", "1", 7))
        self.wait(self.client.put("generated", "1", self.wait(self.client.lease(60)).id))
        dump = parse_dump(self.dump(*ALL_KEYS))
        self.wait(self.client.delete(*ALL_KEYS))
        self.assertEqual([b"chosen", b"generated"], self.plan(dump).reattached)
        self.wait(self.client.compact(dump.revision + 1))
        plan = self.plan(dump)
        self.assertEqual(([b"generated"], [b"chosen"]), (plan.reattached, plan.expired))
