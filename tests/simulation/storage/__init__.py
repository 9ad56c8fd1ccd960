"""Commits, snapshots and defragmentation."""
