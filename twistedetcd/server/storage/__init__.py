"""Maintenance of the backend: commits, snapshots, quota and defragmentation."""
