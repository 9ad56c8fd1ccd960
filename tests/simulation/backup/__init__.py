"""Continuous backups of a cluster."""
