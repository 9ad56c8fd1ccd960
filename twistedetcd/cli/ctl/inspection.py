"""The commands that etcdctl lacks: ``history``, ``diff``, ``revert``, ``du`` and ``top``."""

from __future__ import annotations

import json
import os
import shlex
import shutil
from base64 import b64encode
from collections.abc import Iterable, Iterator, Sequence
from datetime import datetime
from typing import Any

from twisted.internet.defer import Deferred

from twistedetcd.cli.commands import Command
from twistedetcd.cli.ctl.display import text
from twistedetcd.cli.ctl.invocation import Invocation
from twistedetcd.cli.errors import CommandError, bad_arguments_error
from twistedetcd.cli.flags import SWITCH_TYPE, TEXT_TYPE, UINT_TYPE, Flag
from twistedetcd.cli.moments import parse_revision_or_time
from twistedetcd.cli.numbers import quoted
from twistedetcd.cli.printing import format_size, format_table
from twistedetcd.client.inspection import (
    USAGE_TIMEOUT_SECONDS,
    Difference,
    InspectionClient,
    Moment,
    RevertPlan,
)
from twistedetcd.client.txn import prefix
from twistedetcd.interfaces import IChannel

REVERT_PREVIEW_LINES_MAX = 50
_CREDENTIAL_FLAG_NAMES = ("password", "auth-jwt-token")


class _CommandTimeoutClient(InspectionClient):
    """A client that applies ``--command-timeout`` to each RPC."""

    def __init__(self, channel: IChannel, invocation: Invocation) -> None:
        super().__init__(channel, invocation.runtime.reactor)
        self._timeout_seconds = invocation.global_flag_values["command-timeout"]

    def call(self, path: str, request: Any, seconds: float | None = None) -> Deferred[Any]:
        return super().call(path, request, seconds or self._timeout_seconds)


async def _connect_inspection_client(invocation: Invocation) -> _CommandTimeoutClient:
    if invocation.display.output_format not in ("simple", "table", "json"):
        raise invocation.display.unsupported_format_error()
    return _CommandTimeoutClient(await invocation.channel(), invocation)


def _parse_key_range(invocation: Invocation) -> tuple[bytes, bytes | None]:
    if len(invocation.positionals) != 1:
        raise bad_arguments_error('expected one key; use "" --prefix for all keys')
    key = os.fsencode(invocation.positionals[0])
    return prefix(key) if invocation.flags["prefix"] else (key, None)


def _parse_revision_or_time_flag(invocation: Invocation, flag: str) -> Moment:
    return parse_revision_or_time(invocation.flags[flag], flag)


def _format_key_or_value(invocation: Invocation, data: bytes) -> str:
    """Format a key or value on one line, quoting it unless it is plain text."""
    if invocation.display.is_hex_output:
        return "".join(f"\\x{byte:02x}" for byte in data)
    plain = text(data)
    is_plain = plain and plain.isprintable() and plain == plain.strip() and not plain.startswith('"')
    return plain if is_plain else quoted(plain)


def _pluralize(number: int, noun: str) -> str:
    return f"{number} {noun}" if number == 1 else f"{number} {noun}s"


def _print_json_or_lines(invocation: Invocation, document: Any, lines: Iterable[str]) -> None:
    if invocation.display.output_format == "json":
        lines = [json.dumps(document, default=_to_json_value, separators=(",", ":"))]
    invocation.output.write_lines(lines)


def _to_json_value(value: Any) -> Any:
    if isinstance(value, bytes):
        return b64encode(value).decode()
    if isinstance(value, datetime):
        return _format_timestamp(value)
    if hasattr(value, "DESCRIPTOR"):
        return {field.name: getattr(value, field.name) for field in value.DESCRIPTOR.fields}
    return list(value)


def _format_timestamp(time: datetime | None) -> str:
    return "unknown" if time is None else f"{time:%Y-%m-%dT%H:%M:%S}.{time.microsecond // 100_000}Z"


def _format_table_or_columns(
    invocation: Invocation, headers: str, rows: Iterable[Sequence[object]]
) -> Iterator[str]:
    cells = [headers.split(), *([str(cell) for cell in row] for row in rows)]
    if invocation.display.output_format == "table":
        yield from format_table(cells[0], cells[1:]).split("\n")
        return
    widths = [min(max(map(len, column)), 60) for column in zip(*cells, strict=True)]
    for row in cells:
        yield "  ".join(map(str.ljust, row, widths)).rstrip()


def _diff_as_json(differences: list[Difference]) -> Iterator[dict[str, Any]]:
    return ({"kind": difference.kind, **difference._asdict()} for difference in differences)


def _key_difference_lines(invocation: Invocation, differences: list[Difference]) -> Iterator[str]:
    for difference in differences:
        yield f"{difference.kind} {_format_key_or_value(invocation, difference.key)}"
        for sign, record in (("-", difference.before), ("+", difference.after)):
            if record is not None:
                lease = f" (lease {record.lease:016x})" if record.lease else ""
                yield f"  {sign} {_format_key_or_value(invocation, record.value)}{lease}"


def _diff_summary(differences: list[Difference]) -> str:
    kinds = [difference.kind for difference in differences]
    return ", ".join(f"{kinds.count(kind)} {kind}" for kind in ("added", "changed", "deleted"))


async def _history_command(invocation: Invocation) -> None:
    keys = _parse_key_range(invocation)
    changes = await (await _connect_inspection_client(invocation)).history(*keys)
    changes_with_type = [("DELETE" if change.value is None else "PUT", change) for change in changes]
    rows = (
        (
            revision,
            _format_timestamp(time),
            kind,
            _format_key_or_value(invocation, key),
            _format_key_or_value(invocation, value) if value else "",
        )
        for kind, (revision, time, key, value, _) in changes_with_type
    )
    document = {"changes": ({"type": kind, **change._asdict()} for kind, change in changes_with_type)}
    lines = _format_table_or_columns(invocation, "REVISION TIME TYPE KEY VALUE", rows)
    _print_json_or_lines(invocation, document, lines if changes else ["No retained changes."])


async def _diff_command(invocation: Invocation) -> None:
    keys, since = _parse_key_range(invocation), _parse_revision_or_time_flag(invocation, "from")
    to = _parse_revision_or_time_flag(invocation, "to") if invocation.flags["to"] else None
    diff = await (await _connect_inspection_client(invocation)).diff(*keys, since=since, to=to)

    def diff_output_lines() -> Iterator[str]:
        yield from _key_difference_lines(invocation, diff.differences)
        yield f"From revision {diff.since} to {diff.to}: {_diff_summary(diff.differences)}."

    document = {"from": diff.since, "to": diff.to, "differences": _diff_as_json(diff.differences)}
    _print_json_or_lines(invocation, document, diff_output_lines())


def _confirm_revert_command_line(invocation: Invocation, plan: RevertPlan) -> str:
    """Return the ``revert --yes`` command line that executes a previewed revert, omitting passwords."""
    words = [invocation.program]
    for name, value in invocation.command_line_flags.items():
        if name in invocation.global_flag_values and name not in _CREDENTIAL_FLAG_NAMES:
            if isinstance(value, tuple):
                value = ",".join(value)
            elif isinstance(value, float):
                value = f"{value}s"
            words.append(f"--{name}={value.partition(':')[0] if name == 'user' else value}")
    flags = ["--prefix"] if invocation.flags["prefix"] else []
    flags += ["--unchanged-since", str(plan.unchanged_since), "--to", str(plan.to), "--yes"]
    key = invocation.positionals[0]
    return shlex.join([*words, "revert", *([*flags, "--", key] if key.startswith("-") else [key, *flags])])


def _skipped_key_lines(invocation: Invocation, conflicts: list[bytes], expired: list[bytes]) -> Iterator[str]:
    yield from (
        f"conflict {_format_key_or_value(invocation, key)}: modified since the plan was made"
        for key in conflicts
    )
    yield from (f"skipped {_format_key_or_value(invocation, key)}: its lease has expired" for key in expired)


def _atomicity_note(plan: RevertPlan) -> str:
    if (transactions := plan.transactions) > 1:
        return f"This needs {transactions} transactions, so clients can see a partly reverted state."
    return "This needs one transaction."


def _revert_plan_lines(invocation: Invocation, plan: RevertPlan) -> Iterator[str]:
    yield from _key_difference_lines(invocation, plan.writes[:REVERT_PREVIEW_LINES_MAX])
    if len(plan.writes) > REVERT_PREVIEW_LINES_MAX:
        yield f"... and {len(plan.writes) - REVERT_PREVIEW_LINES_MAX} more; -w json lists all"
    yield from _skipped_key_lines(invocation, plan.conflicts, plan.expired)
    if plan.writes:
        yield f"Plan to restore revision {plan.to}: {_diff_summary(plan.writes)}. {_atomicity_note(plan)}"
        yield f"Nothing was written. To confirm, run:\n  {_confirm_revert_command_line(invocation, plan)}"
    else:
        yield f"Nothing to revert to revision {plan.to}."


async def _revert_command(invocation: Invocation) -> None:
    keys, to, since = (
        _parse_key_range(invocation),
        _parse_revision_or_time_flag(invocation, "to"),
        invocation.flags["unchanged-since"],
    )
    client = await _connect_inspection_client(invocation)
    plan = await client.plan_revert(*keys, to=to, unchanged_since=min(since, 2**63 - 1))
    command = _confirm_revert_command_line(invocation, plan)
    document = {"applied": invocation.flags["yes"], "to": plan.to, "command": command}
    if not invocation.flags["yes"]:
        document |= vars(plan) | {"writes": _diff_as_json(plan.writes), "transactions": plan.transactions}
        _print_json_or_lines(invocation, document, _revert_plan_lines(invocation, plan))
        return
    if plan.writes:
        invocation.print_notice(f"{_atomicity_note(plan)} If interrupted, resume with:\n  {command}")
    reported_at = client.clock.seconds()

    def report_revert_progress(handled: int) -> None:
        nonlocal reported_at
        if client.clock.seconds() - reported_at >= 1:
            reported_at = client.clock.seconds()
            invocation.print_notice(
                f"{handled} of {len(plan.writes)} keys ({handled / len(plan.writes):.0%})"
            )

    result = await client.revert(plan, report_revert_progress)
    reverted, transactions = (
        _pluralize(result.reverted, "key"),
        _pluralize(result.transactions, "transaction"),
    )
    lines = [*_skipped_key_lines(invocation, result.conflicts, result.expired)]
    lines.append(f"Reverted {reverted} to revision {plan.to} in {transactions}.")
    _print_json_or_lines(invocation, document | vars(result), lines)
    if result.conflicts:
        conflicts = _pluralize(len(result.conflicts), "conflicting key")
        raise CommandError(f"{conflicts} not reverted; to overwrite, repeat without --unchanged-since")


async def _du_command(invocation: Invocation) -> None:
    if len(invocation.positionals) > 1:
        raise bad_arguments_error("du takes at most one prefix")
    for flag, maximum in (("depth", 16), ("limit", 1000)):
        if not 1 <= invocation.flags[flag] <= maximum:
            raise bad_arguments_error(f"--{flag} must be between 1 and {maximum}")
    client = await _connect_inspection_client(invocation)
    start, flags = os.fsencode("".join(invocation.positionals)), invocation.flags
    seconds = invocation.explicit_flag_values.get("command-timeout", USAGE_TIMEOUT_SECONDS)
    usage = await client.usage(start, flags["depth"], flags["limit"], seconds)
    total = f"(total, with {_pluralize(usage.omitted, 'row')} beyond --limit)" if usage.omitted else "(total)"
    named = [
        *((row, _format_key_or_value(invocation, row.prefix)) for row in usage.rows),
        (usage.total, total),
    ]
    rows = (
        (row.keys, format_size(row.live_bytes), format_size(row.history_bytes), name) for row, name in named
    )
    _print_json_or_lines(
        invocation, usage, _format_table_or_columns(invocation, "KEYS LIVE HISTORY PREFIX", rows)
    )


async def _top_command(invocation: Invocation) -> None:
    if invocation.positionals:
        raise bad_arguments_error("top takes no arguments")
    client = await _connect_inspection_client(invocation)
    while True:
        sample = await client.top()
        rows = (
            (
                *(
                    row.address,
                    row.last_port or "-",
                    _format_key_or_value(invocation, row.user.encode() or b"-"),
                ),
                *(row.member, row.requests_per_second),
                *(format_size(row.received_bytes_per_second), format_size(row.sent_bytes_per_second)),
                *(row.watches, row.requests, format_size(row.received_bytes + row.sent_bytes)),
            )
            for row in sample.clients
        )
        lines = [f"Member {name} did not report its clients." for name in sample.missing_members]
        lines += _format_table_or_columns(
            invocation, "ADDRESS PORT USER MEMBER REQ/S IN/S OUT/S WATCHES REQUESTS BYTES", rows
        )
        if not invocation.output.is_terminal or invocation.display.output_format == "json":
            _print_json_or_lines(invocation, sample, lines)
            return
        invocation.output.clear_screen()
        invocation.output.write_lines(lines[: shutil.get_terminal_size().lines - 1])


_PREFIX_FLAG = Flag("prefix", SWITCH_TYPE, "false", "Select every key that starts with <key>")
_REVISION_OR_TIME_HELP = (
    "A state is a revision (42), an age (5m, 1h30m) or a timestamp (2026-03-01T12:00:00Z; local time\n"
    "without a zone). Times are accurate to about a second, and are not available from Go etcd."
)
COMMANDS = (
    Command(
        "history",
        "<key>",
        "List the retained changes of a key or prefix",
        _history_command,
        (_PREFIX_FLAG,),
        example="history jobs/ --prefix",
    ),
    Command(
        "diff",
        "<key>",
        "Compare two states of a key or prefix",
        _diff_command,
        (
            Flag("from", TEXT_TYPE, "", "The first state (required)"),
            _PREFIX_FLAG,
            Flag("to", TEXT_TYPE, "", "The second state; the current one by default"),
        ),
        _REVISION_OR_TIME_HELP,
        example="diff jobs/ --prefix --from 5m",
    ),
    Command(
        "revert",
        "<key>",
        "Restore an earlier state of a key or prefix",
        _revert_command,
        (
            _PREFIX_FLAG,
            Flag("to", TEXT_TYPE, "", "The state to restore (required)"),
            Flag("unchanged-since", UINT_TYPE, "0", "Report keys changed after this revision as conflicts"),
            Flag("yes", SWITCH_TYPE, "false", "Make the writes instead of printing the plan"),
        ),
        _REVISION_OR_TIME_HELP,
        example="revert jobs/ --prefix --to 5m",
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
