"""The key layout that the recipes share."""

from twistedetcd.client.txn import as_bytes

QUEUE_SEGMENT, SEMAPHORE_SEGMENT = b"/.queue/", b"/.semaphore/"


def recipe_key_prefix(name: str | bytes, segment: bytes) -> bytes:
    """
    Return the prefix of a recipe's keys.  No name may contain a segment, so no prefix starts with another.

    Raises:
        ValueError: The name is empty or contains a reserved segment.
    """
    name = as_bytes(name, "a name")
    if not name or any(reserved in name + b"/" for reserved in (QUEUE_SEGMENT, SEMAPHORE_SEGMENT)):
        raise ValueError(f"a name must not be empty or contain /.queue or /.semaphore, unlike {name!r}")
    return name + segment
