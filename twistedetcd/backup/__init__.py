"""
Continuous backups and point-in-time restore.  ``docs/internals/backup-format.md`` describes the files.

In a member, `service` passes database snapshots and the entries from `recorder` to `writer`, which stores
them in one of the `targets` and applies `retention`.  `time_spans` records which times a quorum confirmed.

To restore, `catalog` finds the files, `coverage` tells which points they can give, `planning` chooses the
snapshots for one point, and `replay` applies the entries.  `histories` groups timelines by their `records`.

`encryption` is an optional layer around a target.  ``docs/how-it-works.md`` explains the terms.
"""
