"""The key-value commands: ``get``, ``put``, ``del`` and ``compaction``."""

import os
from collections.abc import Iterator, Mapping, Sequence
from typing import Any

from twistedetcd.cli.commands import Command
from twistedetcd.cli.ctl.display import ResponsePrinter
from twistedetcd.cli.ctl.invocation import Invocation
from twistedetcd.cli.ctl.keyboard import read_all
from twistedetcd.cli.errors import EXIT_UNSUPPORTED_OPTION, CommandError, bad_arguments_error
from twistedetcd.cli.flags import INT_TYPE, SWITCH_TYPE, TEXT_TYPE, Flag
from twistedetcd.cli.numbers import parse_int, quoted
from twistedetcd.client.txn import prefix, range_of
from twistedetcd.pb.rpc_pb2 import (
    CompactionRequest,
    DeleteRangeRequest,
    PutRequest,
    RangeRequest,
    RangeResponse,
)

RANGE_DELETE_PAUSE_SECONDS = 2.0
MISSING_PUT_VALUE_MESSAGE = "put command needs 1 argument and input from stdin or 2 arguments"
_SORT_TARGET_BY_NAME = {
    "": RangeRequest.KEY,
    "CREATE": RangeRequest.CREATE,
    "KEY": RangeRequest.KEY,
    "MODIFY": RangeRequest.MOD,
    "VALUE": RangeRequest.VALUE,
    "VERSION": RangeRequest.VERSION,
}
_SORT_ORDER_BY_NAME = {"": RangeRequest.NONE, "ASCEND": RangeRequest.ASCEND, "DESCEND": RangeRequest.DESCEND}
_FLAG_CONFLICT_TEMPLATE = "`--{}` and `--{}` cannot be set at the same time, choose one"


def is_serializable_consistency(consistency: str) -> bool:
    """
    Return whether a ``--consistency`` value selects a serializable read.

    Raises:
        CommandError: The value is neither ``l`` nor ``s``.
    """
    if consistency not in ("l", "s"):
        raise CommandError(f"unknown consistency flag {quoted(consistency)}", EXIT_UNSUPPORTED_OPTION)
    return consistency == "s"


def _parse_key_range(words: Sequence[str], flags: Mapping[str, Any]) -> dict[str, Any]:
    """Return the key range selected by the arguments, ``--prefix`` and ``--from-key``."""
    key = os.fsencode(words[0])
    if len(words) > 1:
        if flags["prefix"] or flags["from-key"]:
            raise bad_arguments_error(
                "too many arguments, only accept one argument when `--prefix` or `--from-key` is set"
            )
        return {"key": key, "range_end": os.fsencode(words[1])}
    if flags["prefix"]:
        return range_of(*prefix(key))
    return range_of(key or b"\0", b"") if flags["from-key"] else {"key": key}


def build_range_request(words: Sequence[str], flags: Mapping[str, Any]) -> RangeRequest:
    """
    Build a range request from the arguments and flags of ``get``.

    Raises:
        CommandError: The arguments or flags are invalid or conflict.
    """
    if not words:
        raise bad_arguments_error(
            "get command needs one argument as key and an optional argument as range_end"
        )
    for flag, other in (("prefix", "from-key"), ("keys-only", "count-only")):
        if flags[flag] and flags[other]:
            raise bad_arguments_error(_FLAG_CONFLICT_TEMPLATE.format(flag, other))
    serializable = is_serializable_consistency(flags["consistency"])
    keys = _parse_key_range(words, flags)
    order, target = flags["order"].upper(), flags["sort-by"].upper()
    if order not in _SORT_ORDER_BY_NAME:
        raise CommandError(f"bad sort order {flags['order']}", EXIT_UNSUPPORTED_OPTION)
    if target not in _SORT_TARGET_BY_NAME:
        raise CommandError(f"bad sort target {flags['sort-by']}", EXIT_UNSUPPORTED_OPTION)
    revisions: dict[str, Any] = {}
    for kind, name in (("Create", "create"), ("Mod", "mod")):
        minimum, maximum = flags[f"min-{name}-rev"], flags[f"max-{name}-rev"]
        if minimum > maximum > 0:
            reason = f"getMin{kind}Rev(={minimum}) > getMax{kind}Rev(={maximum})"
            raise CommandError(reason, EXIT_UNSUPPORTED_OPTION)
        revisions |= {f"min_{name}_revision": max(minimum, 0), f"max_{name}_revision": max(maximum, 0)}
    if _SORT_TARGET_BY_NAME[target] == RangeRequest.KEY and _SORT_ORDER_BY_NAME[order] == RangeRequest.ASCEND:
        order = ""  # already the default order; an explicit sort makes the member read the whole range
    return RangeRequest(
        **keys,
        **revisions,
        limit=flags["limit"],
        revision=max(flags["rev"], 0),
        sort_order=_SORT_ORDER_BY_NAME[order],
        sort_target=_SORT_TARGET_BY_NAME[target],
        serializable=serializable,
        keys_only=flags["keys-only"],
        count_only=flags["count-only"],
    )


async def _get_command(ctl: Invocation) -> None:
    request = build_range_request(ctl.positionals, ctl.flags)
    if ctl.flags["stream"]:
        response = RangeResponse()
        await ctl.stream(
            "KV/RangeStream",
            request,
            lambda chunk: response.MergeFrom(chunk.range_response),
            ctl.global_flag_values["command-timeout"],
        )
    else:
        response = await ctl.call("KV/Range", request)
    output_format, value_only = ctl.display.output_format, ctl.flags["print-value-only"]
    if ctl.flags["count-only"] and output_format != "fields":
        raise bad_arguments_error("--count-only is only for `--write-out=fields`")
    if value_only and output_format != "simple":
        raise bad_arguments_error("print-value-only is only for `--write-out=simple`")
    ctl.display.print_response(response, ctl.display.key_value_lines(response.kvs, value_only))


def build_put_request(words: Sequence[str], flags: Mapping[str, Any]) -> PutRequest:
    """
    Build a request from the arguments and flags of ``put``, reading a missing value from stdin.

    Raises:
        CommandError: The arguments or flags are invalid, or no value was supplied.
    """
    if not words:
        raise bad_arguments_error(MISSING_PUT_VALUE_MESSAGE)
    value = b""
    if flags["ignore-value"]:
        if len(words) > 1:
            raise bad_arguments_error("put command needs only 1 argument when 'ignore-value' is set")
    elif len(words) > 1:
        value = os.fsencode(words[1])
    else:
        value = read_all()
        if not value:
            raise bad_arguments_error(MISSING_PUT_VALUE_MESSAGE)
    try:
        lease = parse_int(flags["lease"], 16)
    except ValueError as error:
        raise bad_arguments_error(f"bad lease ID ({error}), expecting ID in Hex") from error
    return PutRequest(
        key=os.fsencode(words[0]),
        value=value,
        lease=lease,
        prev_kv=flags["prev-kv"],
        ignore_value=flags["ignore-value"],
        ignore_lease=flags["ignore-lease"],
    )


async def _put_command(ctl: Invocation) -> None:
    response = await ctl.call("KV/Put", build_put_request(ctl.positionals, ctl.flags))
    ctl.display.print_response(response, put_response_lines(response, ctl.display))


def put_response_lines(response: Any, display: ResponsePrinter) -> Iterator[str]:
    """Yield the ``simple`` output for a put response."""
    yield "OK"
    if response.HasField("prev_kv"):
        yield from display.key_value_lines([response.prev_kv])


def build_delete_request(words: Sequence[str], flags: Mapping[str, Any]) -> DeleteRangeRequest:
    """
    Build a delete request from the arguments and flags of ``del``.

    Raises:
        CommandError: The arguments or flags are invalid or conflict.
    """
    if not 1 <= len(words) <= 2:
        raise bad_arguments_error(
            "del command needs one argument as key and an optional argument as range_end"
        )
    if flags["prefix"] and flags["from-key"]:
        raise bad_arguments_error(_FLAG_CONFLICT_TEMPLATE.format("prefix", "from-key"))
    return DeleteRangeRequest(**_parse_key_range(words, flags), prev_kv=flags["prev-kv"])


async def _delete_command(ctl: Invocation) -> None:
    request = build_delete_request(ctl.positionals, ctl.flags)
    if len(ctl.positionals) > 1 and not ctl.flags["range"]:
        first, end = map(quoted, ctl.positionals)
        ctl.print_notice(
            f"Warning: Keys between {first} and {end} will be deleted. Please interrupt the command "
            "within next 2 seconds to cancel. You can provide `--range` flag to avoid the delay."
        )
        await ctl.pause(RANGE_DELETE_PAUSE_SECONDS)
    response = await ctl.call("KV/DeleteRange", request)
    ctl.display.print_response(response, delete_response_lines(response, ctl.display))


def delete_response_lines(response: Any, display: ResponsePrinter) -> Iterator[str]:
    """Yield the ``simple`` output for a delete response."""
    yield str(response.deleted)
    yield from display.key_value_lines(response.prev_kvs)


async def _compact_command(ctl: Invocation) -> None:
    [word] = ctl.require_arguments(1, "compaction command needs 1 argument")
    try:
        revision = parse_int(word)
    except ValueError as error:
        raise CommandError(str(error)) from error
    await ctl.call("KV/Compact", CompactionRequest(revision=revision, physical=ctl.flags["physical"]))
    ctl.output.write_lines([f"compacted revision {revision}"])


CONSISTENCY_FLAG = Flag(
    "consistency", TEXT_TYPE, "l", "Read mode: l (linearizable) or s (serializable, may be stale)"
)
GET_FLAGS = (
    CONSISTENCY_FLAG,
    Flag("count-only", SWITCH_TYPE, "false", "Count the matching keys; requires --write-out=fields"),
    Flag("from-key", SWITCH_TYPE, "false", "Read <key> and every key that sorts after it"),
    Flag("keys-only", SWITCH_TYPE, "false", "Print keys without their values"),
    Flag("limit", INT_TYPE, "0", "Return at most this many keys; 0 means no limit"),
    Flag("max-create-rev", INT_TYPE, "0", "Skip keys created after this revision"),
    Flag("max-mod-rev", INT_TYPE, "0", "Skip keys last modified after this revision"),
    Flag("min-create-rev", INT_TYPE, "0", "Skip keys created before this revision"),
    Flag("min-mod-rev", INT_TYPE, "0", "Skip keys last modified before this revision"),
    Flag("order", TEXT_TYPE, "", "Sort direction: ASCEND (the default) or DESCEND"),
    Flag("prefix", SWITCH_TYPE, "false", "Read every key that starts with <key>"),
    Flag(
        "print-value-only",
        SWITCH_TYPE,
        "false",
        "Print values without their keys; requires --write-out=simple",
    ),
    Flag("rev", INT_TYPE, "0", "Read the keys as of this revision; 0 means the current one"),
    Flag("sort-by", TEXT_TYPE, "", "Field to sort on: KEY (the default), VALUE, VERSION, CREATE or MODIFY"),
    Flag(
        "stream",
        SWITCH_TYPE,
        "false",
        "Fetch a large range in chunks instead of one response",
        is_newer_than_etcd_3_6=True,
    ),
)
PUT_FLAGS = (
    Flag("ignore-lease", SWITCH_TYPE, "false", "Leave the existing key's lease unchanged"),
    Flag("ignore-value", SWITCH_TYPE, "false", "Leave the existing key's value unchanged"),
    Flag("lease", TEXT_TYPE, "0", "Expire the key with the lease that has this hexadecimal ID"),
    Flag("prev-kv", SWITCH_TYPE, "false", "Also print the key and the value that was replaced"),
)
DELETE_FLAGS = (
    Flag("from-key", SWITCH_TYPE, "false", "Delete <key> and every key that sorts after it"),
    Flag("prefix", SWITCH_TYPE, "false", "Delete every key that starts with <key>"),
    Flag("prev-kv", SWITCH_TYPE, "false", "Also print the keys and values that were deleted"),
    Flag("range", SWITCH_TYPE, "false", "Delete up to [range-end] without the two-second warning"),
)
_KEY_RANGE_HELP_TEXT = "With [range-end], selects the keys from <key> up to, but not including, [range-end]."
COMMANDS = (
    Command(
        "get",
        "<key> [range-end]",
        "Read one key, a prefix or a key range",
        _get_command,
        GET_FLAGS,
        _KEY_RANGE_HELP_TEXT,
        example="get jobs/ --prefix --limit=10",
    ),
    Command(
        "put",
        "<key> [value]",
        "Create a key or replace its value",
        _put_command,
        PUT_FLAGS,
        "If [value] is omitted, it is read from standard input.\n"
        "Put -- before a key or value that starts with a hyphen:\n"
        "  {program} put -- -key -value",
        example='put greeting "hello world"',
    ),
    Command(
        "del",
        "<key> [range-end]",
        "Delete one key, a prefix or a key range",
        _delete_command,
        DELETE_FLAGS,
        _KEY_RANGE_HELP_TEXT,
        example="del jobs/ --prefix",
    ),
    Command(
        "compaction",
        "<revision>",
        "Discard the key history older than a revision",
        _compact_command,
        (
            Flag(
                "physical", SWITCH_TYPE, "false", "Return only once the history is deleted from the database"
            ),
        ),
        example="compaction 1200 --physical",
    ),
)
