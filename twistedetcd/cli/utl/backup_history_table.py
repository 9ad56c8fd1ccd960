"""The part of ``backup list`` that compares the histories, and gives the commands that choose one."""

from collections.abc import Iterator, Sequence
from typing import NamedTuple

from twistedetcd.backup.coverage import format_time
from twistedetcd.backup.histories import BackupHistory
from twistedetcd.backup.restore_advice import ask_for_key, describe_end, format_backup_command
from twistedetcd.backup.restore_decision import HistoryFacts, TargetFacts
from twistedetcd.backup.survey import describe_history, with_size
from twistedetcd.cli.printing import format_table
from twistedetcd.cli.utl.backup_source import BackupSource
from twistedetcd.cli.utl.backup_standing import Standing, State

_HEADERS = ("history of timeline", "state", "began", "last active", "revision", "snapshot", "later entries")


class _Row(NamedTuple):
    facts: HistoryFacts
    standing: Standing
    has_snapshot: bool

    @property
    def start_ms(self) -> int:
        return self.facts.start.time_ms if self.facts.start else 0

    @property
    def has_ancestors(self) -> bool:
        return not self.facts.ids.issuperset(self.facts.lineage_ids)


def format_histories(source: BackupSource) -> Iterator[str]:
    """Yield the lines of the table and the commands, unless there is nothing to choose."""
    if len(source.histories) == 1 and not source.standings[0].timeline_to_keep:
        return
    rows = sorted((_read_row(source, history) for history in source.histories), key=lambda row: row.start_ms)
    yield ""
    yield format_table(_HEADERS, map(_format_cells, rows))
    yield "To restore a history by hand, give its timeline to `backup restore` with --timeline."
    if not (choices := [row for row in rows if row.standing.timeline_to_keep and row.has_snapshot]):
        return
    if not source.is_top_of_target:
        yield "To choose one for an automatic restore, give the value of --backup-to as the source."
    elif missing_key := next(filter(None, (row.standing.missing_key for row in choices)), ""):
        yield f"No history can be chosen yet: {ask_for_key(missing_key, 'give that key with --key-file')}."
    else:
        yield from _format_choices(source, choices)


def _format_choices(source: BackupSource, choices: Sequence[_Row]) -> Iterator[str]:
    is_reversal = all(row.standing.state is State.REJECTED for row in choices)
    yield ""
    yield f"To {'change' if is_reversal else 'choose'} the history that an automatic restore gives:"
    yield "1. If members run on another history, stop them and move their data aside."
    yield "2. Run the command for the history that you want. It deletes no backup, and can be reversed."
    # An operator in a hurry runs the first command, so an accidental empty start must not come first.
    # Such a history has no ancestors, and begins after the one that was lost.
    for row in sorted(choices, key=lambda row: (not row.has_ancestors, row.start_ms)):
        flag = f"--timeline={row.standing.timeline_to_keep}"
        yield f"   For the one that {describe_end(row.facts)}:"
        yield f"     {format_backup_command('keep', source.location, source.key_file, flag)}"
    yield "3. Start the members that you have stopped."


def _read_row(source: BackupSource, history: BackupHistory) -> _Row:
    facts = describe_history(lambda record: False, history, TargetFacts())
    return _Row(with_size(facts, history), source.standing_of(history), history.has_snapshot)


def _format_cells(row: _Row) -> list[str]:
    facts, standing = row.facts, row.standing
    state = standing.state.value if row.has_snapshot else "no snapshot"
    if standing.successor_id:
        state = f"{standing.state} {'to' if standing.state is State.MOVED else 'by'} {standing.successor_id}"
    size = (f"{facts.snapshot_bytes / 1000:,.0f} kB", str(facts.later_entry_count))
    return [
        standing.timeline_to_keep or facts.timeline_ids[0],
        state,
        format_time(row.start_ms) if row.start_ms else "",
        format_time(facts.last_activity_ms),
        str(facts.highest_revision),
        *(size if facts.snapshot_bytes else ("", "")),
    ]
