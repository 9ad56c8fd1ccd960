"""Snapshots, continuous backups and restores."""
