"""The read-only commands that etcdctl lacks: ``history``, ``diff``, ``dump``, ``du`` and ``top``."""

import os
import shutil
from collections.abc import Iterator
from typing import Any

from twistedetcd.cli.commands import Command
from twistedetcd.cli.ctl.inspection_common import (
    MATCH_FLAG,
    PREFIX_FLAG,
    REVISION_OR_TIME_HELP,
    connect_inspection_client,
    diff_as_json,
    diff_summary,
    format_json,
    format_key_or_value,
    format_table_or_columns,
    format_timestamp,
    hint_at_prefix_flag,
    key_difference_lines,
    parse_key_range,
    parse_match_flag,
    parse_revision_or_time_flag,
    pluralize,
    print_json_or_lines,
)
from twistedetcd.cli.ctl.invocation import Invocation
from twistedetcd.cli.errors import bad_arguments_error
from twistedetcd.cli.flags import SWITCH_TYPE, TEXT_TYPE, UINT_TYPE, Flag
from twistedetcd.cli.numbers import printable
from twistedetcd.cli.printing import format_size, format_table
from twistedetcd.client.inspection import (
    USAGE_TIMEOUT_SECONDS,
    Change,
    Moment,
)
from twistedetcd.client.inspection.history import ChangeFilter, KeyHistory

COLUMN_WIDTH_MAX = 60


class _HistoryPrinter:
    """Prints batches of changes as they arrive, up to ``--limit``."""

    def __init__(self, invocation: Invocation) -> None:
        self._invocation = invocation
        self._headers = "REVISION TIME TYPE KEY" + ("" if invocation.flags["keys-only"] else " VALUE")
        self._widths = [len(header) for header in self._headers.split()]
        self.count = 0
        self.first_omitted: Change | None = None

    def print_batch(self, changes: list[Change]) -> None:
        limit, output_format = self._invocation.flags["limit"], self._invocation.display.output_format
        if limit and self.count + len(changes) > limit:
            *changes, self.first_omitted = changes
        if not changes:
            return
        if output_format == "json":
            items = ",".join(format_json(self._document(change)) for change in changes)
            self._invocation.output.write(("," if self.count else '{"changes":[') + items)
        elif output_format == "table":
            table = format_table(self._headers.split(), map(self._row, changes))
            self._invocation.output.write_lines([table])
        else:
            rows = ([] if self.count else [self._headers.split()]) + list(map(self._row, changes))
            self._widths = [
                min(max(width, *map(len, column)), COLUMN_WIDTH_MAX)
                for width, *column in zip(self._widths, *rows, strict=True)
            ]
            self._invocation.output.write_lines(
                "  ".join(map(str.ljust, row, self._widths, strict=True)).rstrip() for row in rows
            )
        self.count += len(changes)

    def finish(self) -> None:
        if self._invocation.display.output_format == "json":
            self._invocation.output.write_lines(["]}" if self.count else '{"changes":[]}'])
        elif not self.count:
            self._invocation.output.write_lines(["No retained changes."])

    def _document(self, change: Change) -> dict[str, Any]:
        document = {"type": "DELETE" if change.value is None else "PUT", **change._asdict()}
        if self._invocation.flags["keys-only"]:
            del document["value"]
        return document

    def _row(self, change: Change) -> list[str]:
        revision, time, key, value, _ = change
        row = [str(revision), format_timestamp(time), "DELETE" if value is None else "PUT"]
        row += (format_key_or_value(self._invocation, data) if data else "" for data in (key, value))
        return row[: len(self._widths)]


def _parse_optional_state(invocation: Invocation, flag: str) -> Moment | None:
    return parse_revision_or_time_flag(invocation, flag) if flag in invocation.command_line_flags else None


async def _history_command(invocation: Invocation) -> None:
    keys, flags = parse_key_range(invocation), invocation.flags
    since, to = _parse_optional_state(invocation, "from"), _parse_optional_state(invocation, "to")
    if isinstance(since, int) and isinstance(to, int) and since > to:
        raise bad_arguments_error("--from is after --to")
    # One more than the limit shows whether the list is complete.
    limit = flags["limit"] and flags["limit"] + 1
    wanted = ChangeFilter(since, to, limit, flags["deletes"], flags["keys-only"])
    client, printer = await connect_inspection_client(invocation), _HistoryPrinter(invocation)
    await KeyHistory(client, *keys).stream_changes(wanted, printer.print_batch)
    printer.finish()
    if printer.first_omitted is not None:
        invocation.print_notice(
            f"Stopped at --limit; the next change is at revision {printer.first_omitted.revision}."
        )
    if not printer.count:
        await hint_at_prefix_flag(invocation, client)


async def _dump_command(invocation: Invocation) -> None:
    keys, match = parse_key_range(invocation), parse_match_flag(invocation)
    at = None if invocation.flags["rev"] == "0" else _parse_optional_state(invocation, "rev")
    if invocation.display.output_format == "table":
        raise invocation.display.unsupported_format_error()
    client, lines = await connect_inspection_client(invocation), 0

    def write(data: bytes) -> None:
        nonlocal lines
        lines += data.count(b"\n")
        invocation.output.write(data.decode())

    await client.dump(*keys, write=write, at=at, match=match)
    if lines == 2:  # the header and the end record
        await hint_at_prefix_flag(invocation, client)


async def _diff_command(invocation: Invocation) -> None:
    keys, since = parse_key_range(invocation), parse_revision_or_time_flag(invocation, "from")
    to = parse_revision_or_time_flag(invocation, "to") if invocation.flags["to"] else None
    client = await connect_inspection_client(invocation)
    diff = await client.diff(*keys, since=since, to=to)

    def diff_output_lines() -> Iterator[str]:
        yield from key_difference_lines(invocation, diff.differences)
        yield f"From revision {diff.since} to {diff.to}: {diff_summary(diff.differences)}."

    document = {"from": diff.since, "to": diff.to, "differences": diff_as_json(diff.differences)}
    print_json_or_lines(invocation, document, diff_output_lines())
    if not diff.differences:
        await hint_at_prefix_flag(invocation, client)


async def _du_command(invocation: Invocation) -> None:
    if len(invocation.positionals) > 1:
        raise bad_arguments_error("du takes at most one prefix")
    for flag, maximum in (("depth", 16), ("limit", 1000)):
        if not 1 <= invocation.flags[flag] <= maximum:
            raise bad_arguments_error(f"--{flag} must be between 1 and {maximum}")
    client = await connect_inspection_client(invocation)
    start, flags = os.fsencode("".join(invocation.positionals)), invocation.flags
    seconds = invocation.explicit_flag_values.get("command-timeout", USAGE_TIMEOUT_SECONDS)
    usage = await client.usage(start, flags["depth"], flags["limit"], seconds)
    total = f"(total, with {pluralize(usage.omitted, 'row')} beyond --limit)" if usage.omitted else "(total)"
    named = [
        *((row, format_key_or_value(invocation, row.prefix)) for row in usage.rows),
        (usage.total, total),
    ]
    rows = (
        (row.keys, format_size(row.live_bytes), format_size(row.history_bytes), name) for row, name in named
    )
    print_json_or_lines(
        invocation, usage, format_table_or_columns(invocation, "KEYS LIVE HISTORY PREFIX", rows)
    )


async def _top_command(invocation: Invocation) -> None:
    invocation.require_arguments(0, "top takes no arguments")
    client = await connect_inspection_client(invocation)
    while True:
        sample = await client.top()
        rows = (
            (
                *(
                    row.address,
                    row.last_port or "-",
                    format_key_or_value(invocation, row.user.encode() or b"-"),
                ),
                *(printable(row.member), row.requests_per_second),
                *(format_size(row.received_bytes_per_second), format_size(row.sent_bytes_per_second)),
                *(row.watches, row.requests, format_size(row.received_bytes + row.sent_bytes)),
            )
            for row in sample.clients
        )
        lines = [f"Member {printable(name)} did not report its clients." for name in sample.missing_members]
        lines += format_table_or_columns(
            invocation, "ADDRESS PORT USER MEMBER REQ/S IN/S OUT/S WATCHES REQUESTS BYTES", rows
        )
        if not invocation.output.is_terminal or invocation.display.output_format == "json":
            print_json_or_lines(invocation, sample, lines)
            return
        invocation.output.clear_screen()
        invocation.output.write_lines(lines[: shutil.get_terminal_size().lines - 1])


COMMANDS = (
    Command(
        "history",
        "<key>",
        "List the retained changes of a key or prefix",
        _history_command,
        (
            Flag("deletes", SWITCH_TYPE, "false", "List only deletions"),
            Flag(
                "from", TEXT_TYPE, "", "The first revision to list, or the time after which to list changes"
            ),
            Flag("keys-only", SWITCH_TYPE, "false", "Omit the values"),
            Flag("limit", UINT_TYPE, "0", "List only this many of the oldest changes; 0 for all"),
            PREFIX_FLAG,
            Flag("to", TEXT_TYPE, "", "The last state to list; the current one by default"),
        ),
        REVISION_OR_TIME_HELP,
        example="history jobs/ --prefix",
    ),
    Command(
        "diff",
        "<key>",
        "Compare two states of a key or prefix",
        _diff_command,
        (
            Flag("from", TEXT_TYPE, "", "The first state (required)"),
            PREFIX_FLAG,
            Flag("to", TEXT_TYPE, "", "The second state; the current one by default"),
        ),
        REVISION_OR_TIME_HELP,
        example="diff jobs/ --prefix --from 5m",
    ),
    Command(
        "dump",
        "<key>",
        "Print the keys at one revision as JSON Lines, for revert --to-dump",
        _dump_command,
        (
            MATCH_FLAG,
            PREFIX_FLAG,
            Flag("rev", TEXT_TYPE, "", "The state to dump; the current one by default"),
        ),
        REVISION_OR_TIME_HELP,
        example="dump jobs/ --prefix --rev 5m",
    ),
    Command(
        "du",
        "[prefix]",
        "Show keys, live bytes and history bytes by prefix",
        _du_command,
        (
            Flag("depth", UINT_TYPE, "1", "Number of /-separated levels to list"),
            Flag("limit", UINT_TYPE, "50", "List at most this many of the largest rows"),
        ),
        example="du /registry/ --depth 2",
    ),
    Command(
        "top",
        "",
        "Show the load on all members by client address and user",
        _top_command,
        description="Refreshes every second on a terminal, and prints one sample otherwise. Requires root.",
        example="top",
    ),
)
