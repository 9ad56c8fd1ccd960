"""Turns a backup into a new member: for the restore commands, and for ``--restore-if-empty``."""
