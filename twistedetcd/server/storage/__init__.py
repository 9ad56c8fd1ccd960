"""Maintenance of the backend: commits, compactions, hashes, snapshots, quota and defragmentation."""
