"""The examples in docs/internals/simulation.md run as written."""

import contextlib
import io
import re
from pathlib import Path

from twisted.trial.unittest import SynchronousTestCase

from twistedetcd.pb.kv_pb2 import Event, KeyValue
from twistedetcd.pb.rpc_pb2 import PutRequest, PutResponse, ResponseHeader
from twistedetcd.testing.checks import Change, Operation

PAGE = Path(__file__).parents[3] / "docs" / "internals" / "simulation.md"


class DocumentationTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.cluster, self.checks = re.findall(r"```python\n(.*?)```", PAGE.read_text(), re.DOTALL)

    def test_scenario_example_reads_its_key_after_a_leader_crash(self) -> None:
        out = io.StringIO()
        with contextlib.redirect_stdout(out):
            exec(compile(self.cluster, str(PAGE), "exec"), {})
        self.assertIn('value: "1"', out.getvalue())
        self.assertIn("Put", out.getvalue())

    def test_checker_example_fails_only_if_an_acknowledged_put_is_lost(self) -> None:
        program = compile(self.checks, str(PAGE), "exec")
        response = PutResponse(header=ResponseHeader(revision=2))
        put = Operation("me", 0.0, 1.0, PutRequest(key=b"a", value=b"1"), response)
        record = KeyValue(key=b"a", value=b"1", create_revision=2, mod_revision=2, version=1)
        names = {"operations": [put], "watches": [], "changes": [Change(2, [Event(kv=record)])]}
        exec(program, names)
        self.assertEqual([], names["violations"])

        names["changes"] = []
        self.assertRaises(AssertionError, exec, program, names)
        self.assertNotEqual([], names["violations"])
