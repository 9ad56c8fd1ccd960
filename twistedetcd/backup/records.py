"""The records in a backup target that say where each history began, and whose it is.  All of this blocks."""

from __future__ import annotations

import json
from collections.abc import Sequence
from hashlib import sha256
from io import BytesIO
from typing import Any, NamedTuple

from twistedetcd.backup.names import DIGEST_LENGTH
from twistedetcd.backup.targets import Target
from twistedetcd.cluster.urls import are_equivalent_urls
from twistedetcd.errors import BackupError

RESTORES_DIRECTORY = "restores/"
"""Has the record of each automatic restore, written before the restored cluster serves."""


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
    """

    history_id: str
    token: str = ""
    seed_urls: tuple[str, ...] = ()
    ancestor_ids: tuple[str, ...] = ()
    first_revision: int = 0
    time_ms: int = 0
    window_seconds: float = 0
    upload_counts: tuple[tuple[str, int], ...] = ()

    def belongs_to(self, token: str, seed_urls: Sequence[str]) -> bool:
        """Return whether a member with this token and these seeds wrote the record."""
        return self.token == token and are_equivalent_urls(self.seed_urls, seed_urls)


def write_restore_record(target: Target, record: HistoryRecord) -> None:
    """Record an automatic restore, unless an earlier attempt has."""
    if record.history_id not in (one.history_id for one in read_restore_records(target, {})):
        write_record(target, RESTORES_DIRECTORY + record.history_id, record)


def write_record(target: Target, path_prefix: str, record: HistoryRecord) -> None:
    """Write a record to a file whose path is a prefix and the record's digest."""
    fields = {name: one for name, one in record._asdict().items() if one or name != "upload_counts"}
    content = json.dumps(fields).encode() + b"\n"
    target.write(f"{path_prefix}-{sha256(content).hexdigest()[:DIGEST_LENGTH]}.json", BytesIO(content))


def read_restore_records(target: Target, damaged: dict[str, str]) -> list[HistoryRecord]:
    """Return the records of all automatic restores.  ``damaged`` receives each error, by history ID."""
    records = []
    for name in sorted(name for name in target.names(RESTORES_DIRECTORY) if name.endswith(".json")):
        try:
            records.append(read_record(target, RESTORES_DIRECTORY + name))
        except BackupError as error:
            damaged[name.rpartition("-")[0]] = str(error)
    return records


def read_record(target: Target, path: str) -> HistoryRecord:
    """Return the record in a file that `write_record` wrote, or raise `BackupError` if it is damaged."""
    content = b"".join(target.read(path))
    if not path.endswith(f"-{sha256(content).hexdigest()[:DIGEST_LENGTH]}.json"):
        raise BackupError(f"{path} is damaged: its content does not match its name")
    fields = json.loads(content)
    known: dict[str, Any] = {
        name: tuple(one) if isinstance(one, list) else one
        for name, one in fields.items()
        if name in HistoryRecord._fields
    }
    record = HistoryRecord(**known)
    return record._replace(upload_counts=tuple((name, count) for name, count in record.upload_counts))
