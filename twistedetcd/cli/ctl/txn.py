"""The ``txn`` command, which reads a transaction from stdin and executes it."""

from __future__ import annotations

import re
import sys
from collections.abc import Iterator, Mapping
from typing import Any, NamedTuple

from twistedetcd.cli.commands import Command, complete
from twistedetcd.cli.ctl.display import Display, text
from twistedetcd.cli.ctl.invocation import Invocation
from twistedetcd.cli.ctl.keys import (
    DELETE_FLAGS,
    GET_FLAGS,
    NO_VALUE,
    PUT_FLAGS,
    delete_lines,
    delete_request,
    get_request,
    put_lines,
    put_request,
)
from twistedetcd.cli.ctl.reading import QUOTED, split, unquoted
from twistedetcd.cli.errors import INVALID_INPUT, CommandError, bad_arguments
from twistedetcd.cli.flags import SWITCH, Flag, MisuseError, parse_flags
from twistedetcd.cli.numbers import parse_int, quoted
from twistedetcd.pb.rpc_pb2 import Compare, RequestOp, TxnRequest

_KEY = re.compile(rf"\s*({QUOTED})")
_RESULT = re.compile(r"\)\s+(\S+)")
_VALUE = re.compile(rf"\s+({QUOTED})")
_RESULTS = {"=": Compare.EQUAL, "!=": Compare.NOT_EQUAL, ">": Compare.GREATER, "<": Compare.LESS}


class _Target(NamedTuple):
    """A comparison target: its enum value, its field in ``Compare``, and the operand's numeric base."""

    number: Compare.CompareTarget
    field: str
    base: int = 10


_VERSION = _Target(Compare.VERSION, "version")
_CREATE = _Target(Compare.CREATE, "create_revision")
_MOD = _Target(Compare.MOD, "mod_revision")
_CONTENT = _Target(Compare.VALUE, "value")
_TARGETS: Mapping[str, _Target] = {
    "ver": _VERSION,
    "version": _VERSION,
    "c": _CREATE,
    "create": _CREATE,
    "m": _MOD,
    "mod": _MOD,
    "val": _CONTENT,
    "value": _CONTENT,
    "lease": _Target(Compare.LEASE, "lease", 16),
}


def condition(line: str) -> Compare:
    """
    Parse a transaction comparison, such as ``mod("key") > "0"``.

    Raises:
        CommandError: The comparison is malformed.
    """
    name, opens, rest = line.partition("(")
    if not opens:
        raise _malformed(line)
    found = []
    at = 0
    for pattern in (_KEY, _RESULT, _VALUE):
        match = pattern.match(rest, at)
        if match is None:
            break
        found.append(match[1])
        at = match.end()
    key, result, value = found + [""] * (3 - len(found))
    if not value:
        shown = quoted(text(unquoted(key))) if key else '""'
        raise _malformed(f'{line}; got {name}({shown}) {result} ""')
    target = _TARGETS.get(name)
    if target is None:
        raise _malformed(f"{line} (unknown target {name})")
    if result not in _RESULTS:
        raise _malformed(f"{line} (unknown result {result})")
    compared: Any = unquoted(value)
    if target is not _CONTENT:
        try:
            compared = parse_int(text(compared), target.base)
        except ValueError as error:
            raise CommandError(f"invalid txn compare request: {line}", INVALID_INPUT) from error
    fields = {target.field: compared}
    return Compare(key=unquoted(key), target=target.number, result=_RESULTS[result], **fields)


def _malformed(what: str) -> CommandError:
    return CommandError(f"malformed comparison: {what}", INVALID_INPUT)


def operation(line: str) -> RequestOp:
    """
    Parse a transaction operation, such as ``put key "a value" --prev-kv``.

    Raises:
        CommandError: The operation is malformed.
    """
    words = split(line)
    if len(words) < 2:
        raise CommandError(f"invalid txn compare request: {line}", INVALID_INPUT)
    flags = {"get": GET_FLAGS, "put": PUT_FLAGS, "del": DELETE_FLAGS}
    name = complete(words[0], flags)
    try:
        if name not in flags:
            raise MisuseError(f"unknown transaction operation {name}; use get, put or del")
        words, given = parse_flags(words[1:], flags[name])
    except MisuseError as error:
        raise CommandError(f"invalid txn request: {line}", INVALID_INPUT) from error
    values = {flag.name: given.get(flag.name, flag.initial) for flag in flags[name]}
    if name == "get":
        return RequestOp(request_range=get_request(words, values))
    if name == "del":
        return RequestOp(request_delete_range=delete_request(words, values))
    if len(words) == 1 and not values["ignore-value"]:
        raise bad_arguments(NO_VALUE)
    return RequestOp(request_put=put_request(words, values))


def _lines() -> Iterator[str]:
    """Yield lines from stdin up to the next blank line."""
    while line := sys.stdin.readline():
        if not line.endswith("\n"):
            break
        if not line.strip():
            return
        yield line.strip()
    raise CommandError("EOF", INVALID_INPUT)


async def _txn(ctl: Invocation) -> None:
    if ctl.words:
        raise bad_arguments("txn command does not accept argument")

    def prompt(title: str) -> None:
        if ctl.flags["interactive"]:
            ctl.output.lines([title])

    prompt("compares:")
    conditions = [condition(line) for line in _lines()]
    prompt("success requests (get, put, del):")
    success = [operation(line) for line in _lines()]
    prompt("failure requests (get, put, del):")
    failure = [operation(line) for line in _lines()]
    answer = await ctl.call("KV/Txn", TxnRequest(compare=conditions, success=success, failure=failure))
    ctl.display.show(answer, _shown(answer, ctl.display))


def _shown(answer: Any, display: Display) -> Iterator[str]:
    yield "SUCCESS" if answer.succeeded else "FAILURE"
    for response in answer.responses:
        yield ""
        if response.HasField("response_range"):
            yield from display.records(response.response_range.kvs)
        elif response.HasField("response_put"):
            yield from put_lines(response.response_put, display)
        else:
            yield from delete_lines(response.response_delete_range, display)


COMMANDS = (
    Command(
        "txn",
        "",
        "Run an atomic if/then/else transaction read from standard input",
        _txn,
        (Flag("interactive", SWITCH, "false", "Prompt for each section of the transaction", "i"),),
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
