"""The ``txn`` command, which reads a transaction from stdin and executes it."""

import re
from collections.abc import Iterator, Mapping
from typing import Any, NamedTuple

from twistedetcd.cli.commands import Command, expand_abbreviation
from twistedetcd.cli.ctl.display import ResponsePrinter, text
from twistedetcd.cli.ctl.invocation import Invocation
from twistedetcd.cli.ctl.keyboard import read_line
from twistedetcd.cli.ctl.keys import (
    DELETE_FLAGS,
    GET_FLAGS,
    MISSING_PUT_VALUE_MESSAGE,
    PUT_FLAGS,
    build_delete_request,
    build_put_request,
    build_range_request,
    delete_response_lines,
    put_response_lines,
)
from twistedetcd.cli.ctl.reading import (
    QUOTED_STRING_PATTERN,
    decode_go_string,
    split_quoted_arguments,
    trim_space,
)
from twistedetcd.cli.errors import EXIT_INVALID_INPUT, CommandError, bad_arguments_error
from twistedetcd.cli.flags import SWITCH_TYPE, CommandLineError, Flag, parse_flags
from twistedetcd.cli.numbers import parse_int, quoted
from twistedetcd.pb.rpc_pb2 import Compare, RequestOp, TxnRequest

_COMPARE_KEY_PATTERN = re.compile(rf"\s*({QUOTED_STRING_PATTERN})")
_COMPARE_OPERATOR_PATTERN = re.compile(r"\)\s+(\S+)")
_COMPARE_VALUE_PATTERN = re.compile(rf"\s+({QUOTED_STRING_PATTERN})")
_COMPARE_OPERATORS = {"=": Compare.EQUAL, "!=": Compare.NOT_EQUAL, ">": Compare.GREATER, "<": Compare.LESS}


class _CompareTarget(NamedTuple):
    """A comparison target: its enum value, its field in ``Compare``, and the operand's numeric base."""

    enum_value: Compare.CompareTarget
    operand_field: str
    operand_radix: int = 10


_VERSION_TARGET = _CompareTarget(Compare.VERSION, "version")
_CREATE_REVISION_TARGET = _CompareTarget(Compare.CREATE, "create_revision")
_MOD_REVISION_TARGET = _CompareTarget(Compare.MOD, "mod_revision")
_VALUE_TARGET = _CompareTarget(Compare.VALUE, "value")
_COMPARE_TARGETS: Mapping[str, _CompareTarget] = {
    "ver": _VERSION_TARGET,
    "version": _VERSION_TARGET,
    "c": _CREATE_REVISION_TARGET,
    "create": _CREATE_REVISION_TARGET,
    "m": _MOD_REVISION_TARGET,
    "mod": _MOD_REVISION_TARGET,
    "val": _VALUE_TARGET,
    "value": _VALUE_TARGET,
    "lease": _CompareTarget(Compare.LEASE, "lease", 16),
}


def parse_comparison(line: str) -> Compare:
    """
    Parse a transaction comparison, such as ``mod("key") > "0"``.

    Raises:
        CommandError: The comparison is malformed.
    """
    name, parenthesis, rest = line.partition("(")
    if not parenthesis:
        raise _malformed_comparison_error(line)
    parts = []
    position = 0
    for pattern in (_COMPARE_KEY_PATTERN, _COMPARE_OPERATOR_PATTERN, _COMPARE_VALUE_PATTERN):
        match = pattern.match(rest, position)
        if match is None:
            break
        parts.append(match[1])
        position = match.end()
    key, result, value = parts + [""] * (3 - len(parts))
    if not value:
        quoted_key = quoted(text(decode_go_string(key))) if key else '""'
        raise _malformed_comparison_error(f'{line}; got {name}({quoted_key}) {result} ""')
    target = _COMPARE_TARGETS.get(name)
    if target is None:
        raise _malformed_comparison_error(f"{line} (unknown target {name})")
    if result not in _COMPARE_OPERATORS:
        raise _malformed_comparison_error(f"{line} (unknown result {result})")
    operand: Any = decode_go_string(value)
    if target is not _VALUE_TARGET:
        try:
            operand = parse_int(text(operand), target.operand_radix)
        except ValueError as error:
            raise CommandError(f"invalid txn compare request: {line}", EXIT_INVALID_INPUT) from error
    fields = {target.operand_field: operand}
    return Compare(
        key=decode_go_string(key), target=target.enum_value, result=_COMPARE_OPERATORS[result], **fields
    )


def _malformed_comparison_error(detail: str) -> CommandError:
    return CommandError(f"malformed comparison: {detail}", EXIT_INVALID_INPUT)


def parse_txn_operation(line: str) -> RequestOp:
    """
    Parse a transaction operation, such as ``put key "a value" --prev-kv``.

    Raises:
        CommandError: The operation is malformed.
    """
    words = split_quoted_arguments(line)
    if len(words) < 2:
        raise CommandError(f"invalid txn compare request: {line}", EXIT_INVALID_INPUT)
    flags = {"get": GET_FLAGS, "put": PUT_FLAGS, "del": DELETE_FLAGS}
    name = expand_abbreviation(words[0], flags)
    try:
        if name not in flags:
            raise CommandLineError(f"unknown transaction operation {name}; use get, put or del")
        words, given = parse_flags(words[1:], flags[name])
    except CommandLineError as error:
        raise CommandError(f"invalid txn request: {line}", EXIT_INVALID_INPUT) from error
    values = {flag.name: given.get(flag.name, flag.default_value) for flag in flags[name]}
    if name == "get":
        return RequestOp(request_range=build_range_request(words, values))
    if name == "del":
        return RequestOp(request_delete_range=build_delete_request(words, values))
    if len(words) == 1 and not values["ignore-value"]:
        raise bad_arguments_error(MISSING_PUT_VALUE_MESSAGE)
    return RequestOp(request_put=build_put_request(words, values))


def _read_until_blank_line() -> Iterator[str]:
    """Yield lines from stdin up to the next blank line."""
    while line := read_line():
        if not line.endswith("\n"):
            break
        trimmed = trim_space(line)
        if not trimmed:
            return
        yield trimmed
    raise CommandError("EOF", EXIT_INVALID_INPUT)


async def _txn_command(ctl: Invocation) -> None:
    ctl.require_arguments(0, "txn command does not accept argument")

    def prompt_if_interactive(title: str) -> None:
        if ctl.flags["interactive"]:
            ctl.output.write_lines([title])

    prompt_if_interactive("compares:")
    conditions = [parse_comparison(line) for line in _read_until_blank_line()]
    prompt_if_interactive("success requests (get, put, del):")
    success = [parse_txn_operation(line) for line in _read_until_blank_line()]
    prompt_if_interactive("failure requests (get, put, del):")
    failure = [parse_txn_operation(line) for line in _read_until_blank_line()]
    response = await ctl.call("KV/Txn", TxnRequest(compare=conditions, success=success, failure=failure))
    ctl.display.print_response(response, _txn_response_lines(response, ctl.display))


def _txn_response_lines(response: Any, display: ResponsePrinter) -> Iterator[str]:
    yield "SUCCESS" if response.succeeded else "FAILURE"
    for operation_response in response.responses:
        yield ""
        if operation_response.HasField("response_range"):
            yield from display.key_value_lines(operation_response.response_range.kvs)
        elif operation_response.HasField("response_put"):
            yield from put_response_lines(operation_response.response_put, display)
        else:
            yield from delete_response_lines(operation_response.response_delete_range, display)


COMMANDS = (
    Command(
        "txn",
        "",
        "Run an atomic if/then/else transaction read from standard input",
        _txn_command,
        (Flag("interactive", SWITCH_TYPE, "false", "Prompt for each section of the transaction", "i"),),
        "The input has three sections, each ended by a blank line: comparisons, operations to run\n"
        "if all comparisons are true, and operations to run otherwise.\n"
        "\n"
        '  version("job") = "0"\n'
        "\n"
        '  put job "claimed by host-1"\n'
        "\n"
        "  get job\n"
        "\n"
        "A comparison tests a key's version, create (revision), mod (revision), value or lease\n"
        "with =, !=, < or >. The operations are get, put and del, with their usual flags.",
        example="txn --interactive",
    ),
)
