"""Tools for contributors, which the Makefile runs. They are not in the wheel."""
