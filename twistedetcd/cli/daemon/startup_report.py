"""Reports the outcome of a daemon's startup to the ``twistd`` command that waits in the foreground."""

from collections.abc import MutableMapping
from contextlib import suppress
from typing import Any

_STATUS_MESSAGE_BYTES_MAX = 100  # twistd reads no more


class StartupStatusReporter:
    """
    The exit status of the foreground command.  Only the first report counts.

    twistd reports success before the reactor runs, but a new member opens its files and ports only after
    contacting its peers.  Twisted has no public way to delay the report, so this class takes the pipe out
    of twistd's options.  If it is not there, as with ``--nodaemon``, reports do nothing.
    """

    def __init__(self, twistd: MutableMapping[str, Any]) -> None:
        self._twistd_options = twistd
        self._status_pipe_fd: int | None = None

    def take_over_status_pipe(self) -> None:
        """Take over reporting from twistd.  Call this after the fork, from ``startService``."""
        self._status_pipe_fd = self._twistd_options.pop("statusPipe", None)

    def succeed(self) -> None:
        """Make the command exit with status 0."""
        self._write_to_status_pipe(b"0")

    def fail(self, reason: str) -> None:
        """Make the command print the beginning of ``reason`` and exit with status 1."""
        self._write_to_status_pipe(b"1 " + reason.encode("ascii", "backslashreplace"))

    def _write_to_status_pipe(self, report: bytes) -> None:
        descriptor, self._status_pipe_fd = self._status_pipe_fd, None
        if descriptor is not None:
            # The command may have been interrupted, which does not concern the daemon.
            with suppress(BrokenPipeError), open(descriptor, "wb") as pipe:
                pipe.write(report[:_STATUS_MESSAGE_BYTES_MAX])
