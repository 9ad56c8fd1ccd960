"""Conversion of keyword options to command-line arguments, so that one parser validates both."""

from collections.abc import Iterable, Mapping
from datetime import timedelta
from os import PathLike, fsdecode


def options_to_arguments(options: Mapping[str, object]) -> list[str]:
    """Return the command-line arguments for keyword options, omitting those that are ``None``."""
    return [
        f"--{name.replace('_', '-')}={_format_flag_value(value)}"
        for name, value in options.items()
        if value is not None
    ]


def _format_flag_value(value: object) -> str:
    if isinstance(value, str | bytes | PathLike):
        return fsdecode(value)
    if isinstance(value, timedelta):
        return f"{value.total_seconds():f}s"
    if isinstance(value, Iterable) and not isinstance(value, Mapping):  # a mapping would lose its values
        return ",".join(map(_format_flag_value, value))
    if isinstance(value, int | float):
        return str(value).lower()
    raise TypeError(f"an option must be a string, number, boolean, path, timedelta or list, not {value!r}")
