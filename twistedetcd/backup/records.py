"""The JSON records that say where each history began, and in which cluster.  All of this blocks."""

import json
import re
from collections.abc import Sequence
from hashlib import sha256
from io import BytesIO
from typing import Any, NamedTuple

from twistedetcd.backup.names import DIGEST_LENGTH
from twistedetcd.backup.targets import Target
from twistedetcd.cluster.urls import are_equivalent_urls
from twistedetcd.errors import BackupError, MemberError

RESTORES_DIRECTORY = "restores/"
"""Has the record of each automatic restore, written before the restored cluster serves."""
KEEP_PREFIX = "kept-"
"""
``backup keep`` records its choice as if a restore had replaced the rejected histories.

The record's history ID is this prefix and the ID of the kept timeline.  If it were the kept history's ID,
release 0.5.0 would take the rejected histories for ancestors of the kept history.
"""
_PRUNED_PREFIX = "pruned-"
"""``backup prune`` saves the highest deleted revision in a record whose ID is this prefix and that number."""
_OPTIONAL_FIELDS = ("upload_counts", "encrypted_window_seconds")


class HistoryRecord(NamedTuple):
    """
    What a member has recorded about its history.

    Attributes:
        history_id: Equal on all members of the history.
        token: The member's ``--initial-cluster-token``.
        seed_urls: The URLs in its ``--initial-cluster``.
        ancestor_ids: The histories that this one replaces, as far as the member knows, the latest first.
        first_revision: The revision at which a restored history began, or 0.
        time_ms: When this was recorded.
        window_seconds: The member's ``--backup-interval`` times its ``--backup-keep``; 0 if unknown.
        upload_counts: For an automatic restore, each timeline of its ancestors with its number of segments.
        encrypted_window_seconds: Used in an encrypted timeline, where ``window_seconds`` is 0.  Earlier
            releases cannot read such a timeline, and the 0 keeps their retention from deleting it.
    """

    history_id: str
    token: str = ""
    seed_urls: tuple[str, ...] = ()
    ancestor_ids: tuple[str, ...] = ()
    first_revision: int = 0
    time_ms: int = 0
    window_seconds: float = 0
    upload_counts: tuple[tuple[str, int], ...] = ()
    encrypted_window_seconds: float = 0

    @property
    def kept_timeline_id(self) -> str:
        """The argument of ``backup keep``, if that wrote the record; otherwise empty."""
        return self.history_id.removeprefix(KEEP_PREFIX) if self.history_id.startswith(KEEP_PREFIX) else ""

    def belongs_to(self, token: str, seed_urls: Sequence[str]) -> bool:
        """Return whether a member with this token and these seeds wrote the record."""
        return self.token == token and are_equivalent_urls(self.seed_urls, seed_urls)


def write_restore_record(target: Target, record: HistoryRecord) -> None:
    """Record an automatic restore, unless an earlier attempt has."""
    if record.history_id not in (stored.history_id for stored in read_restore_records(target, {})):
        write_record(target, RESTORES_DIRECTORY + record.history_id, record)


def write_pruned_revision(target: Target, root: str, revision: int) -> None:
    """
    Record the highest revision of pruned timelines, so that a later restore still begins above it.

    ``root`` is the directory that members have as their target.  An existing record is not written again.
    """
    record, directory = _pruned_record(revision), root + RESTORES_DIRECTORY
    if not any(name.endswith(".json") for name in target.names(directory, prefix=f"{record.history_id}-")):
        write_record(target, directory + record.history_id, record)


def _pruned_record(revision: int) -> HistoryRecord:
    return HistoryRecord(f"{_PRUNED_PREFIX}{revision}", first_revision=revision)


def replace_keep_record(target: Target, record: HistoryRecord) -> None:
    """
    Remove a cluster's records of ``backup keep``, and write a new one.

    Removing comes first, so that an interruption leaves no record rather than two.  With two records, only
    the clocks could tell which choice is the later one.

    Raises:
        BackupError: An earlier record cannot be removed, or the new one cannot be written.
    """
    for path in _find_keep_records(target, record):
        try:
            target.delete(path)
        except OSError as error:
            raise BackupError(
                f"cannot remove the earlier choice {path}: {error.strerror or error}; "
                "run the command with permission to delete that file"
            ) from error
    if remaining := _find_keep_records(target, record):
        raise BackupError(f"the earlier choice {remaining[0]} still exists after its deletion; try again")
    try:
        write_record(target, RESTORES_DIRECTORY + record.history_id, record)
    except (OSError, MemberError) as error:
        raise BackupError(
            f"cannot record the choice: {error}; any earlier one was removed, so assume that no history is "
            "chosen now, and run the command again"
        ) from error


def _find_keep_records(target: Target, owner: HistoryRecord) -> list[str]:
    """Return the paths of the ``backup keep`` records of ``owner``'s cluster, and of all damaged ones."""

    def may_be_ours(path: str) -> bool:
        try:
            return read_record(target, path).belongs_to(owner.token, owner.seed_urls)
        except BackupError:
            return True  # A damaged record makes every cluster wait, so none loses by its removal.

    paths = [RESTORES_DIRECTORY + name for name in target.names(RESTORES_DIRECTORY, prefix=KEEP_PREFIX)]
    return [path for path in sorted(paths) if path.endswith(".json") and may_be_ours(path)]


def write_record(target: Target, path_prefix: str, record: HistoryRecord) -> None:
    """Write a record to a file whose path is a prefix and the record's digest."""
    fields = {
        name: value for name, value in record._asdict().items() if value or name not in _OPTIONAL_FIELDS
    }
    content = json.dumps(fields).encode() + b"\n"
    target.write(f"{path_prefix}-{sha256(content).hexdigest()[:DIGEST_LENGTH]}.json", BytesIO(content))


def read_restore_records(target: Target, damaged: dict[str, str], root: str = "") -> list[HistoryRecord]:
    """
    Return the intact records in the `RESTORES_DIRECTORY` of ``root``.

    For each damaged record, its history ID and the error message are added to ``damaged``.
    """
    records, directory = [], root + RESTORES_DIRECTORY
    for name in sorted(name for name in target.names(directory) if name.endswith(".json")):
        if match := re.match(f"{_PRUNED_PREFIX}([0-9]+)-", name):  # The name survives damage to the file.
            records.append(_pruned_record(int(match[1])))
            continue
        try:
            records.append(read_record(target, directory + name))
        except BackupError as error:
            damaged[name.rpartition("-")[0]] = str(error)
    return records


def read_record(target: Target, path: str) -> HistoryRecord:
    """Return the record in a file that `write_record` wrote, or raise `BackupError` if it is damaged."""
    content = b"".join(target.read(path))
    if not path.endswith(f"-{sha256(content).hexdigest()[:DIGEST_LENGTH]}.json"):
        raise BackupError(f"{path} is damaged: its content does not match its name")
    fields = json.loads(content)
    # Unknown fields are those of a later release.  JSON has turned the tuples into lists, which are not
    # hashable.
    known: dict[str, Any] = {
        name: tuple(value) if isinstance(value, list) else value
        for name, value in fields.items()
        if name in HistoryRecord._fields
    }
    record = HistoryRecord(**known)
    return record._replace(upload_counts=tuple((name, count) for name, count in record.upload_counts))
