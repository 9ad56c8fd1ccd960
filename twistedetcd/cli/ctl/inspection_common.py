"""The arguments and output that the inspection and revert commands share."""

import json
import os
from base64 import b64encode
from collections.abc import Iterable, Iterator, Sequence
from datetime import datetime
from typing import Any

from twisted.internet.defer import Deferred

from twistedetcd.cli.ctl.display import text
from twistedetcd.cli.ctl.invocation import Invocation
from twistedetcd.cli.ctl.line_matcher import BoundedLineMatcher, common_prefix_length
from twistedetcd.cli.errors import bad_arguments_error
from twistedetcd.cli.flags import SWITCH_TYPE, TEXT_TYPE, Flag
from twistedetcd.cli.moments import parse_revision_or_time
from twistedetcd.cli.numbers import quoted
from twistedetcd.cli.printing import format_size, format_table
from twistedetcd.client.inspection import (
    Difference,
    InspectionClient,
    Moment,
)
from twistedetcd.client.inspection.history import RANGE_PATH, ChangeFilter, KeyHistory
from twistedetcd.client.txn import prefix
from twistedetcd.errors import PermissionDeniedError, UnsupportedError
from twistedetcd.interfaces import IChannel

PAGE_RESPONSE_BYTES_MAX = 12 * 1024 * 1024
SHORT_VALUE_CHARACTERS_MAX = 200
DIFF_CONTEXT_LINES = 2
DIFF_CONTEXT_CHARACTERS = 40

PREFIX_FLAG = Flag("prefix", SWITCH_TYPE, "false", "Select every key that starts with <key>")
MATCH_FLAG = Flag("match", TEXT_TYPE, "", "Select only keys that match this shell pattern; * also matches /")
REVISION_OR_TIME_HELP = (
    "A state is a revision (42), an age (5m, 1d) or a time (14:30, 2026-03-01T12:00:00Z; local time\n"
    "without a zone). Times are accurate to about a second, and are not available from Go etcd."
)


class _CommandClient(InspectionClient):
    """
    A client that applies ``--command-timeout`` to each RPC, and reads pages of keys on their own channel.

    The API limits a page only in keys.  Where large values follow small ones, ``page_channel`` rejects the
    response by its size, and the scan repeats it with fewer keys.  A single value is read whatever its size.
    """

    def __init__(self, channel: IChannel, page_channel: IChannel, invocation: Invocation) -> None:
        super().__init__(channel, invocation.runtime.reactor)
        self._page_channel = page_channel
        self._timeout_seconds = invocation.global_flag_values["command-timeout"]

    def call(self, path: str, request: Any, seconds: float | None = None) -> Deferred[Any]:
        if path == RANGE_PATH and request.limit > 1:
            return self._page_channel.call(path, request, seconds or self._timeout_seconds)
        return super().call(path, request, seconds or self._timeout_seconds)


async def connect_inspection_client(invocation: Invocation) -> InspectionClient:
    """Check the output format, and return a client."""
    if invocation.display.output_format not in ("simple", "table", "json"):
        raise invocation.display.unsupported_format_error()
    settings, endpoints = invocation.global_flag_values, await invocation.endpoints()
    page_settings = {**settings, "max-recv-bytes": settings["max-recv-bytes"] or PAGE_RESPONSE_BYTES_MAX}
    connect = invocation.runtime.connect
    return _CommandClient(connect(settings, endpoints), connect(page_settings, endpoints), invocation)


def parse_key_range(invocation: Invocation) -> tuple[bytes, bytes | None]:
    """Return the range that the only argument and ``--prefix`` select."""
    [word] = invocation.require_arguments(1, 'expected one key; use "" --prefix for all keys')
    key = os.fsencode(word)
    return prefix(key) if invocation.flags["prefix"] else (key, None)


def parse_revision_or_time_flag(invocation: Invocation, flag: str) -> Moment:
    """Parse a flag that names a state."""
    return parse_revision_or_time(invocation.flags[flag], flag)


def format_key_or_value(invocation: Invocation, data: bytes) -> str:
    """Format a key or value on one line, quoting it unless it is plain text."""
    if invocation.display.is_hex_output:
        return "".join(f"\\x{byte:02x}" for byte in data)
    plain = text(data)
    is_plain = plain and plain.isprintable() and plain == plain.strip() and not plain.startswith('"')
    return plain if is_plain else quoted(plain)


def pluralize(number: int, noun: str) -> str:
    """Format a count and its noun."""
    return f"{number} {noun}" if number == 1 else f"{number} {noun}s"


def print_json_or_lines(invocation: Invocation, document: Any, lines: Iterable[str]) -> None:
    """Print ``document`` for ``-w json``, and ``lines`` otherwise."""
    if invocation.display.output_format == "json":
        lines = [format_json(document)]
    invocation.output.write_lines(lines)


def format_json(document: Any) -> str:
    """Format a document on one line, with bytes in base64."""
    return json.dumps(document, default=_to_json_value, separators=(",", ":"))


def _to_json_value(value: Any) -> Any:
    if isinstance(value, bytes):
        return b64encode(value).decode()
    if isinstance(value, datetime):
        return format_timestamp(value)
    if hasattr(value, "DESCRIPTOR"):
        return {field.name: getattr(value, field.name) for field in value.DESCRIPTOR.fields}
    return list(value)


def format_timestamp(time: datetime | None) -> str:
    """Format a time in UTC, to a tenth of a second."""
    return "unknown" if time is None else f"{time:%Y-%m-%dT%H:%M:%S}.{time.microsecond // 100_000}Z"


def format_table_or_columns(
    invocation: Invocation, headers: str, rows: Iterable[Sequence[object]]
) -> Iterator[str]:
    """Format rows under space-separated ``headers``."""
    cells = [headers.split(), *([str(cell) for cell in row] for row in rows)]
    if invocation.display.output_format == "table":
        yield from format_table(cells[0], cells[1:]).split("\n")
        return
    widths = [min(max(map(len, column)), 60) for column in zip(*cells, strict=True)]
    for row in cells:
        yield "  ".join(map(str.ljust, row, widths, strict=True)).rstrip()


def diff_as_json(differences: list[Difference]) -> Iterator[dict[str, Any]]:
    """Convert differences for `print_json_or_lines`."""
    return ({"kind": difference.kind, **difference._asdict()} for difference in differences)


def diff_summary(differences: list[Difference]) -> str:
    """Count the differences of each kind."""
    kinds = [difference.kind for difference in differences]
    return ", ".join(f"{kinds.count(kind)} {kind}" for kind in ("added", "changed", "deleted"))


def parse_match_flag(invocation: Invocation) -> bytes | None:
    """Return the ``--match`` pattern.  An empty one is refused, because it must not select every key."""
    if "match" in invocation.command_line_flags and not invocation.flags["match"]:
        raise bad_arguments_error("--match is empty; omit it to select all keys")
    return os.fsencode(invocation.flags["match"]) or None


async def hint_at_prefix_flag(
    invocation: Invocation, client: InspectionClient, dumped: Iterable[bytes] = ()
) -> None:
    """After an empty result for one key, suggest ``--prefix`` if the store or a dump has longer keys."""
    key, end = parse_key_range(invocation)
    if end is not None:
        return
    if not key.endswith(b"/") and not any(other.startswith(key) and other != key for other in dumped):
        try:
            longer_keys = KeyHistory(client, key + b"\0", prefix(key)[1])
            exists_now = await anext(longer_keys.scan(0, keys_only=True), None) is not None
            if not exists_now and not await longer_keys.changes(ChangeFilter(limit=1, deletes=True)):
                return
        except PermissionDeniedError:  # then --prefix would not help
            return
        except UnsupportedError:  # A proxy has sent no deletion.  The command's result is complete anyway.
            return
    name = format_key_or_value(invocation, key)
    invocation.print_notice(
        f"Only the key {name} was selected. Add --prefix for the keys that start with it."
    )


def key_difference_lines(
    invocation: Invocation, differences: list[Difference], is_shortened: bool = False
) -> Iterator[str]:
    """Name each key, and show its values, or only what changed in them if they are long."""
    for difference in differences:
        key, before, after = difference
        yield f"{difference.kind} {format_key_or_value(invocation, key)}"
        if before and after and (lines := _changed_lines(invocation, before.value, after.value)) is not None:
            yield from lines
            if before.lease != after.lease:
                old, new = (f"{record.lease:016x}" if record.lease else "none" for record in (before, after))
                yield f"  lease {old} -> {new}"
            continue
        for sign, record in (("-", before), ("+", after)):
            if record is not None:
                value = format_key_or_value(invocation, record.value)
                if is_shortened and len(value) > SHORT_VALUE_CHARACTERS_MAX:
                    value = f"{value[:SHORT_VALUE_CHARACTERS_MAX]}... ({format_size(len(record.value))})"
                lease = f" (lease {record.lease:016x})" if record.lease else ""
                yield f"  {sign} {value}{lease}"


def _changed_lines(invocation: Invocation, before: bytes, after: bytes) -> list[str] | None:
    """Compare two texts by line.  Return ``None`` for binary values and for short single lines."""
    try:
        old, new = before.decode().split("\n"), after.decode().split("\n")
    except UnicodeDecodeError:
        return None
    is_short = len(old) == len(new) == 1 and max(len(before), len(after)) <= SHORT_VALUE_CHARACTERS_MAX
    if is_short or invocation.display.is_hex_output:
        return None
    if old[-1] == new[-1] == "":
        del old[-1], new[-1]
    lines, matcher = [], BoundedLineMatcher(old, new)
    for group in matcher.get_grouped_opcodes(DIFF_CONTEXT_LINES):
        lines.append(f"  @@ line {group[0][1] + 1}")
        for tag, old_start, old_end, new_start, new_end in group:
            removed, added = old[old_start:old_end], new[new_start:new_end]
            if tag == "equal":
                lines += (f"    {_format_line(_shorten(line, SHORT_VALUE_CHARACTERS_MAX))}" for line in added)
                continue
            if len(removed) == len(added) == 1:
                removed, added = ([line] for line in _without_common_ends(removed[0], added[0]))
            lines += (f"  - {_format_line(line)}" for line in removed)
            lines += (f"  + {_format_line(line)}" for line in added)
    if matcher.is_shortened:
        lines.append(
            "  (the comparison was shortened, so some unchanged lines may show as removed and added)"
        )
    return lines


def _without_common_ends(old: str, new: str) -> list[str]:
    """Shorten two long lines to the part that differs, with some context."""
    if max(len(old), len(new)) <= SHORT_VALUE_CHARACTERS_MAX:
        return [old, new]
    head = common_prefix_length(old, new)
    tail = common_prefix_length(old[head:][::-1], new[head:][::-1])
    start = max(0, head - DIFF_CONTEXT_CHARACTERS)
    return [
        ("..." if start else "") + _shorten(line[start:], len(line) - tail + DIFF_CONTEXT_CHARACTERS - start)
        for line in (old, new)
    ]


def _shorten(line: str, length: int) -> str:
    return line if len(line) <= length else f"{line[:length]}..."


def _format_line(line: str) -> str:
    """Quote a line if it has characters that would be invisible, such as a trailing space or CR."""
    return line if line.replace("\t", " ").isprintable() and line == line.rstrip() else quoted(line)
