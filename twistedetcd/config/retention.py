"""Parsing of ``--auto-compaction-retention``, whose unit depends on ``--auto-compaction-mode``."""

from twistedetcd.config.kinds import parse_duration
from twistedetcd.errors import ConfigError

PERIODIC_COMPACTION_MODE, REVISION_COMPACTION_MODE = "periodic", "revision"


def parse_compaction_retention(mode: str, text: str) -> tuple[float, int]:
    """
    Parse how much history automatic compaction retains.

    Args:
        mode: `PERIODIC_COMPACTION_MODE` or `REVISION_COMPACTION_MODE`.
        text: A number of revisions or, in periodic mode, a number of hours or a duration such as ``30m``.

    Returns:
        ``(seconds, revisions)``.  Both are 0 if automatic compaction is disabled.

    Raises:
        ConfigError: The text is invalid for the mode.
    """
    if text.isascii() and text.isdigit():
        return (int(text) * 3600.0, 0) if mode == PERIODIC_COMPACTION_MODE else (0.0, int(text))
    try:
        if mode == REVISION_COMPACTION_MODE:
            raise ValueError("must be a number of revisions")
        nanoseconds = parse_duration(text)
        if nanoseconds < 0:
            raise ValueError("must not be negative")
    except ValueError as error:
        raise ConfigError(f"--auto-compaction-retention={text}: {error}") from error
    return nanoseconds / 1e9, 0
