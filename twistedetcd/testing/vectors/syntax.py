"""Parser for test vector files, with Go's error texts for invalid numbers and booleans."""

import re
from collections.abc import Iterator
from dataclasses import dataclass

SEPARATOR = "----"
_UINT64_MAX = 2**64 - 1
_TRUE_SPELLINGS = frozenset({"1", "t", "T", "TRUE", "true", "True"})
_FALSE_SPELLINGS = frozenset({"0", "f", "F", "FALSE", "false", "False"})
_ARGUMENT_KEY_PATTERN = re.compile(r"[^ =]+")


class VectorError(Exception):
    """A test vector file is malformed or has an invalid directive, so its replay is aborted."""


class CommandError(Exception):
    """A test vector command failed; the error text becomes the command's output."""


@dataclass(frozen=True, slots=True)
class Argument:
    """A command argument: ``key``, ``key=value`` or ``key=(value, value)``."""

    key: str
    values: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True)
class Directive:
    """One command in a test file, with its input and expected output."""

    command: str
    arguments: tuple[Argument, ...]
    input: str
    expected: str
    line: int
    """The 1-based line number of the command."""
    separator_line_number: int
    """The line number of the ``----`` separator."""
    end_line_number: int
    """The line number at which the expected output ends."""

    def node_ids(self) -> list[int]:
        """Return the arguments that have no value, parsed as node IDs."""
        return [parse_number_argument(argument.key) for argument in self.arguments if not argument.values]

    def first_node_id(self) -> int:
        """Return the first argument, parsed as a node ID."""
        if not self.arguments or self.arguments[0].values:
            raise VectorError(f"{self.command} needs the id of a node")
        return parse_number_argument(self.arguments[0].key)

    def options(self) -> Iterator[tuple[str, str]]:
        """Yield a ``(key, value)`` pair for every argument value, in order."""
        for argument in self.arguments:
            for value in argument.values:
                yield argument.key, value


def parse_number_argument(text: str) -> int:
    """Parse an unsigned 64-bit decimal integer, or raise `VectorError`."""
    try:
        return parse_uint(text)
    except CommandError as error:
        raise VectorError(str(error)) from None


def parse_boolean_argument(text: str) -> bool:
    """Parse a boolean in any spelling that Go accepts, or raise `VectorError`."""
    try:
        return parse_bool(text)
    except CommandError as error:
        raise VectorError(str(error)) from None


def parse_uint(text: str) -> int:
    """Parse an unsigned 64-bit decimal integer, or raise `CommandError` with Go's error text."""
    if not (text.isascii() and text.isdecimal()):
        raise CommandError(f'strconv.ParseUint: parsing "{text}": invalid syntax')
    value = int(text)
    if value > _UINT64_MAX:
        raise CommandError(f'strconv.ParseUint: parsing "{text}": value out of range')
    return value


def parse_bool(text: str) -> bool:
    """Parse a boolean, or raise `CommandError` with Go's error text."""
    if text not in _TRUE_SPELLINGS | _FALSE_SPELLINGS:
        raise CommandError(f'strconv.ParseBool: parsing "{text}": invalid syntax')
    return text in _TRUE_SPELLINGS


def parse(text: str) -> list[Directive]:
    """
    Parse the text of a test vector file into directives.

    Raises:
        VectorError: A line is malformed; the message gives its number.
    """
    lines = [line.removesuffix("\r") for line in text.split("\n")]
    if lines[-1] == "":
        lines.pop()
    directives, position = [], 0
    while position < len(lines):
        line = lines[position].strip()
        if line and not line.startswith("#"):
            directive = _parse_directive(lines, position)
            directives.append(directive)
            position = directive.end_line_number
        else:
            position += 1
    return directives


def _parse_directive(lines: list[str], start: int) -> Directive:
    line, position = lines[start].strip(), start + 1
    while line.endswith("\\") and position < len(lines):
        line = line[:-1] + " " + lines[position].strip()
        position += 1
    try:
        separator = lines.index(SEPARATOR, position)
    except ValueError:
        raise VectorError(
            f"line {start + 1}: the directive lacks the {SEPARATOR} line that starts its expected output"
        ) from None
    expected, end = _parse_expected_output(lines, separator + 1)
    try:
        command, arguments = _parse_command_and_arguments(line)
    except VectorError as error:
        raise VectorError(f"line {start + 1}: {error}") from None
    return Directive(
        command=command,
        arguments=arguments,
        input="\n".join(lines[position:separator]).strip(),
        expected="".join(line + "\n" for line in expected),
        line=start + 1,
        separator_line_number=separator + 1,
        end_line_number=end,
    )


def _parse_expected_output(lines: list[str], start: int) -> tuple[list[str], int]:
    """Return the expected-output block that begins at ``start``, and the position after it."""
    if start < len(lines) and lines[start] == SEPARATOR:
        for position in range(start + 1, len(lines) - 1):
            if lines[position] == lines[position + 1] == SEPARATOR:
                after = position + 2
                if after < len(lines) and lines[after].strip():
                    raise VectorError(f"line {after + 1}: a blank line must follow the second {SEPARATOR}")
                return lines[start + 1 : position], after
        raise VectorError(f"line {start + 1}: two lines of {SEPARATOR} must end the block")
    end = start
    while end < len(lines) and lines[end].strip():
        end += 1
    return lines[start:end], end


def _parse_command_and_arguments(line: str) -> tuple[str, tuple[Argument, ...]]:
    command, _, rest = line.partition(" ")
    arguments = []
    rest = rest.strip(" ")
    while rest:
        argument, rest = _parse_argument(rest)
        arguments.append(argument)
        rest = rest.lstrip(" ")
    return command, tuple(arguments)


def _parse_argument(text: str) -> tuple[Argument, str]:
    """Parse the first argument of ``text``; return it and the remaining text."""
    key = _ARGUMENT_KEY_PATTERN.match(text)
    if key is None:
        raise VectorError(f"malformed directive argument: no key before {text!r}")
    after = text[key.end() :]
    if not after.startswith("="):
        return Argument(key.group()), after
    after = after[1:]
    if after.startswith("("):
        values, after = _parse_parenthesized_list(after)
        if after and not after.startswith(" "):
            raise VectorError(f"malformed directive argument: no space before {after!r}")
        return Argument(key.group(), values), after
    value, space, after = after.partition(" ")
    return Argument(key.group(), (value,)), space + after


def _parse_parenthesized_list(text: str) -> tuple[tuple[str, ...], str]:
    """Parse a leading parenthesized list; return its values and the remaining text."""
    depth, start, values = 0, 1, []
    for position, character in enumerate(text):
        depth += (character == "(") - (character == ")")
        if (character == "," and depth == 1) or not depth:
            values.append(text[start:position].lstrip(" "))
            start = position + 1
        if not depth:
            return (tuple(values) if values != [""] else ()), text[position + 1 :]
    raise VectorError(f"no closing parenthesis in {text!r}")
