"""
Continuous backups and point-in-time restore.  ``docs/backup.md`` describes the file format.

In a member, `service` passes database snapshots and the entries from `recorder` to `writer`, which stores
them in one of the `targets`.  To restore, `catalog` finds the files and `replay` applies the entries.
"""
