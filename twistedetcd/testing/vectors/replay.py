"""Replay of a test vector file: run each directive and compare its output with the expected text."""

from itertools import zip_longest
from typing import NamedTuple, Protocol

from twistedetcd.raft.errors import InvariantError
from twistedetcd.testing.vectors import changes, commands, quorums
from twistedetcd.testing.vectors.syntax import SEPARATOR, Directive, VectorError, parse


class OutputMismatch(NamedTuple):
    """The first mismatch between a test file's expected output and the actual output."""

    line: int
    """The 1-based line number of the mismatch."""
    expected: str
    """The expected line; empty if no more output was expected."""
    actual: str
    """The actual output line, or the error that replaced it."""

    def __str__(self) -> str:
        return f"  expected: {self.expected}\n  actual:   {self.actual}"


class DirectiveRunner(Protocol):
    """An object that executes the directives of one test file in order."""

    def run_directive(self, directive: Directive) -> str:
        """Run a directive and return its output."""


def create_directive_runner(directives: list[Directive]) -> DirectiveRunner:
    """Return a new runner for a test file, chosen by its first recognized command."""
    for directive in directives:
        if directive.command in quorums.COMMANDS:
            return quorums.QuorumRunner()
        if directive.command in changes.COMMANDS:
            return changes.ConfChangeRunner()
        if directive.command in commands.COMMANDS:
            break
    return commands.ClusterInteractionRunner()


def replay(text: str) -> OutputMismatch | None:
    """
    Run a test vector file, stopping at the first mismatch.

    Args:
        text: The whole file.

    Returns:
        The first line that differs; ``None`` when all is as expected.

    Raises:
        VectorError: The file is malformed; the message gives the line number.
    """
    directives = parse(text)
    if not directives:
        raise VectorError("there is no directive in the file")
    runner = create_directive_runner(directives)
    for directive in directives:
        actual = _run_directive(runner, directive)
        if actual != directive.expected:
            return _find_first_mismatch(directive, actual)
    return None


def replace_expected_outputs(text: str) -> str:
    """Return a test file's text with each expected output replaced by the actual output."""
    lines = text.split("\n")
    directives = parse(text)
    runner, out, position = create_directive_runner(directives), list[str](), 0
    for directive in directives:
        printed = _run_directive(runner, directive).split("\n")[:-1]
        if not all(line.strip() for line in printed):
            printed = [SEPARATOR, *printed, SEPARATOR, SEPARATOR]
        out += [*lines[position : directive.separator_line_number], *printed]
        position = directive.end_line_number
    return "\n".join(out + lines[position:])


def _run_directive(runner: DirectiveRunner, directive: Directive) -> str:
    try:
        actual = runner.run_directive(directive)
    except VectorError as error:
        raise VectorError(f"line {directive.line}: {error}") from None
    except InvariantError as error:
        actual = f"{directive.command} broke an invariant: {error}"
    return actual if not actual or actual.endswith("\n") else actual + "\n"


def _find_first_mismatch(directive: Directive, actual: str) -> OutputMismatch:
    first = directive.end_line_number - len(directive.expected.split("\n")) + 2
    pairs = zip_longest(directive.expected.split("\n"), actual.split("\n"), fillvalue="")
    for line, (expected_line, actual_line) in enumerate(pairs, first):
        if expected_line != actual_line:
            return OutputMismatch(line, expected_line, actual_line)
    raise AssertionError("no two lines differ between the expected and the actual output")
