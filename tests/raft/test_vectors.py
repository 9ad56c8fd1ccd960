"""Raft test vectors, both this project's and those of etcd-io/raft if available, and their runner."""

import contextlib
import io
import os
import sys
from pathlib import Path

from twisted.trial.unittest import SkipTest, SynchronousTestCase

from tests.tiers import extended
from twistedetcd.testing.vectors.__main__ import check_vector_file, find_test_files, main
from twistedetcd.testing.vectors.environment import ClusterEnvironment, OutputBuffer
from twistedetcd.testing.vectors.replay import OutputMismatch, replace_expected_outputs, replay
from twistedetcd.testing.vectors.syntax import (
    Argument,
    CommandError,
    VectorError,
    parse,
    parse_bool,
    parse_uint,
)

ROOT = Path(__file__).resolve().parents[2]
PROJECT_VECTORS = ROOT / "tests" / "vectors"


class VectorsTests(SynchronousTestCase):
    """Raft produces exactly the output that the vector files expect."""

    def test_raft_output_matches_the_datadriven_test_files_of_this_project(self) -> None:
        """
        The expected output was written or recorded within this project, without human review.  These vectors
        detect changes in behaviour; only the upstream vectors show agreement with etcd's raft.
        """
        self.assertEqual(
            [],
            [problem for path in find_test_files([PROJECT_VECTORS]) if (problem := check_vector_file(path))],
        )

    @extended
    def test_raft_output_matches_the_upstream_etcd_vectors(self) -> None:
        if not (directory := os.environ.get("RAFT_VECTORS")):
            raise SkipTest("needs the raft vectors: set RAFT_VECTORS to their directory")
        paths = list(find_test_files([Path(directory)]))
        self.assertNotEqual([], paths)
        self.assertEqual([], [problem for path in paths if (problem := check_vector_file(path))])


class SyntaxTests(SynchronousTestCase):
    """The format of the files."""

    def arguments(self, line: str) -> tuple[Argument, ...]:
        [directive] = parse(f"{line}\n----\n")
        return directive.arguments

    def test_arguments_parse_as_bare_keys_single_values_or_lists(self) -> None:
        self.assertEqual(
            (
                Argument("1"),
                Argument("a", ("x=y",)),
                Argument("b", ("",)),
                Argument("c", ("1", "2")),
                Argument('"foo"'),
                Argument("d", ("(1)", "f(2,3)")),
                Argument("e", ("",)),
            ),
            self.arguments('cmd 1  a=x=y b= c=(1, 2) "foo" d=((1),f(2,3)) e='),
        )

    def test_malformed_directive_is_rejected_with_its_line_number(self) -> None:
        for text, expected_text in (
            ("cmd a=(1\n----\n", "line 1: no closing parenthesis"),
            ("# c\n\ncmd =x\n----\n", "line 3: malformed directive argument: no key"),
            ("cmd a=(1)b\n----\n", "line 1: malformed directive argument: no space"),
            ("cmd\ninput\n", "line 1: the directive lacks the ----"),
            ("cmd\n----\n----\nx\n\n", "line 3: two lines"),
            ("cmd\n----\n----\nx\n----\n----\nx\n", "line 7: a blank line"),
        ):
            self.assertIn(expected_text, str(self.assertRaises(VectorError, parse, text)))

    def test_parser_splits_command_input_and_expected_output(self) -> None:
        """It skips comments only between directives, joins continuation lines, and accepts CRLF."""
        text = "# no\n\n  cmd \\\n   1\n\n# yes\nin\n----\nout\n more\n\n\nnext\r\n----\r\nlast"
        first, last = parse(text)
        self.assertEqual(("cmd", (Argument("1"),)), (first.command, first.arguments))
        self.assertEqual(("# yes\nin", "out\n more\n"), (first.input, first.expected))
        self.assertEqual(("next", "", "last\n"), (last.command, last.input, last.expected))

    def test_double_separators_allow_blank_lines_in_expected_output(self) -> None:
        first, last = parse("a\n----\n----\nx\n\n----\ny\n----\n----\n\nb\n----\n")
        self.assertEqual("x\n\n----\ny\n", first.expected)
        self.assertEqual(("b", ""), (last.command, last.expected))

    def test_numbers_and_booleans_use_go_syntax_and_error_texts(self) -> None:
        self.assertEqual([True, False], [parse_bool("T"), parse_bool("0")])
        self.assertEqual(2**64 - 1, parse_uint(str(2**64 - 1)))
        for parser, text in ((parse_bool, "yes"), (parse_uint, "-1"), (parse_uint, "1_0")):
            error = self.assertRaises(CommandError, parser, text)
            self.assertIn(f'parsing "{text}": invalid syntax', str(error))
        self.assertIn("out of range", str(self.assertRaises(CommandError, parse_uint, str(2**64))))


class ReplayTests(SynchronousTestCase):
    """Replaying a file reports the first mismatch and its line."""

    def test_commands_in_a_vector_file_select_the_quorum_confchange_or_interaction_runner(self) -> None:
        self.assertIsNone(replay("vote cfg=(1) votes=(y)\n----\nVoteWon\n"))
        self.assertIsNone(replay("simple\nv1\n----\nvoters=(1)\n1: StateProbe match=0 next=1\n"))
        self.assertIsNone(replay("add-nodes 1\n----\n" + _STARTED + "\nraft-log 1\n----\n" + _EMPTY))

    def test_mismatch_reports_the_first_differing_line(self) -> None:
        self.assertEqual(OutputMismatch(3, "VoteLost", "VoteWon"), replay("vote\n----\nVoteLost\n"))
        self.assertEqual(OutputMismatch(3, "", "VoteWon"), replay("vote\n----\n\n"))
        text = "add-nodes 1\n----\n" + _STARTED + "more\n"
        self.assertEqual(OutputMismatch(6, "more", ""), replay(text))
        text = "# c\nsimple\nr1\n----\nb\n"
        self.assertEqual(OutputMismatch(5, "b", "removed all voters"), replay(text))

    def test_command_error_is_printed_after_the_preceding_output(self) -> None:
        """With log level NONE, only the error is printed."""
        start = "add-nodes 1\n----\n" + _STARTED
        self.assertIsNone(replay(start + "\npropose 1 x\n----\n" + _DROPPED))
        self.assertIsNone(
            replay(start + "\nlog-level none\n----\nok\n\npropose 1 x\n----\nraft proposal dropped\n")
        )
        self.assertIsNone(replay("log-level x\n----\n" + _LEVELS + "\nfoo\n----\nunknown command\n"))

    def test_invalid_command_aborts_the_replay_with_its_line_number(self) -> None:
        for text in (
            "campaign 1",
            "raft-log x",
            "add-nodes 1 foo=1",
            "add-nodes 1 read-only=lease-based",
            "deliver-msgs 1 drop=(1)",
            "deliver-msgs type=X",
        ):
            self.assertIn("line 1: ", str(self.assertRaises(VectorError, replay, text + "\n----\n")))
        self.assertRaises(VectorError, replay, "# nothing\n")

    def test_invariant_violation_is_reported_as_a_mismatch(self) -> None:
        failure = replay("add-nodes 1 voters=(1) index=5\n----\n" + _VOTER + "\ncompact 1 9\n----\nok\n")
        assert failure is not None, "compacting past the end must fail"
        self.assertIn("broke an invariant", failure.actual)

    def test_regenerating_a_vector_file_replaces_only_its_expected_output(self) -> None:
        text = "# c\n\nvote\n----\nwrong\n\n# d\nvote cfg=(1) votes=(n)\n----\n"
        self.assertEqual(
            "# c\n\nvote\n----\nVoteWon\n\n# d\nvote cfg=(1) votes=(n)\n----\nVoteLost\n",
            replace_expected_outputs(text),
        )
        self.assertIsNone(replay(replace_expected_outputs(text)))


class OutputTests(SynchronousTestCase):
    """Capturing of command output."""

    def test_log_level_suppresses_less_severe_output(self) -> None:
        """Level NONE suppresses everything."""
        output = OutputBuffer()
        output.set_log_level("warn")
        output.trace("INFO", "no")
        output.trace("WARN", "{id:x} yes", id=10)
        output.write("text\n")
        output.set_log_level("None")
        output.write("no")
        self.assertEqual("WARN a yes\ntext\n", output.take_text())

    def test_indented_output_prefixes_and_terminates_every_line(self) -> None:
        output = OutputBuffer()
        with output.indent_output():
            output.write("a\n\nb")
        with output.indent_output():
            pass
        self.assertEqual("  a\n  \n  b\n", output.take_text())

    def test_looking_up_node_zero_raises_vector_error(self) -> None:
        self.assertRaises(VectorError, ClusterEnvironment().node, 0)


class CommandLineTests(SynchronousTestCase):
    """``python -m twistedetcd.testing.vectors``"""

    def run_main(self, *arguments: str) -> tuple[int, str, str]:
        out, errors = io.StringIO(), io.StringIO()
        self.patch(sys, "stderr", errors)
        with contextlib.redirect_stdout(out):
            status = main(arguments)
        return status, out.getvalue(), errors.getvalue()

    def test_failed_run_prints_each_result_and_exits_with_status_1(self) -> None:
        directory = Path(self.mktemp())
        directory.mkdir()
        (directory / "a.txt").write_text("vote\n----\nVoteWon\n")
        (directory / "b.txt").write_text("vote\n----\nVoteLost\n")
        (directory / "c.txt").write_text("vote\n")
        status, out, _ = self.run_main(str(directory))
        lines = out.splitlines()
        self.assertEqual((1, "1 passed, 2 failed"), (status, lines[-1]))
        self.assertEqual(f"ok      {directory}/a.txt", lines[0])
        self.assertEqual(f"FAILED  {directory}/b.txt:3", lines[1])
        self.assertEqual(["  expected: VoteLost", "  actual:   VoteWon"], lines[2:4])
        self.assertEqual(
            f"FAILED  {directory}/c.txt: line 1: "
            "the directive lacks the ---- line that starts its expected output",
            lines[4],
        )

    def test_missing_or_empty_directory_exits_with_status_2(self) -> None:
        empty = Path(self.mktemp())
        empty.mkdir()
        for directory in (empty, empty / "missing"):
            status, out, errors = self.run_main(str(PROJECT_VECTORS), str(directory))
            self.assertEqual((2, ""), (status, out))
            self.assertIn(str(directory), errors)

    def test_exit_status_is_zero_when_all_vectors_pass(self) -> None:
        status, out, _ = self.run_main(str(PROJECT_VECTORS))
        self.assertEqual(
            (0, f"{len(find_test_files([PROJECT_VECTORS]))} passed, 0 failed"), (status, out.splitlines()[-1])
        )


_STARTED = """\
INFO 1 switched to configuration voters=()
INFO 1 became follower at term 0
INFO newRaft 1 [peers: [], term: 0, commit: 0, applied: 0, lastindex: 0, lastterm: 0]
"""
_VOTER = """\
INFO 1 switched to configuration voters=(1)
INFO 1 became follower at term 0
INFO newRaft 1 [peers: [1], term: 0, commit: 5, applied: 5, lastindex: 5, lastterm: 1]
"""
_EMPTY = "log is empty: first index=1, last index=0\n"
_DROPPED = "INFO 1 no leader at term 0; dropping proposal\nraft proposal dropped\n"
_LEVELS = "log levels must be either of [DEBUG INFO WARN ERROR FATAL NONE]\n"
