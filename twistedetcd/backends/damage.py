"""The error by which a backend reports that its files are damaged."""

from twistedetcd.errors import StoreDamagedError


def store_damaged_error(path: str, finding: object) -> StoreDamagedError:
    """Return the error for the store at ``path``, with the next step for the operator."""
    return StoreDamagedError(
        f"the store in {path} is damaged: {finding}; "
        "check the disk, then replace this member or restore a backup"
    )
