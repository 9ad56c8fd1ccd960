"""Classifies the errors that stop a member, and reports them to its in-process clients."""

from twistedetcd.errors import EtcdError, StoppedError


def is_system_error(error: object) -> bool:
    """Return whether an error comes from the operating system.  Our timeouts are `OSError` too."""
    return isinstance(error, OSError) and not isinstance(error, EtcdError)


def stopped_error(cause: BaseException | None) -> StoppedError:
    """Return the error for a request to a stopped member, naming the failure that stopped it, if any."""
    error = StoppedError(None if cause is None else f"{StoppedError.message}: {cause}")
    error.__cause__ = cause
    return error
