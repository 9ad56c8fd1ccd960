"""Maintenance of the backend: commits, snapshots, quota, compaction and defragmentation."""
