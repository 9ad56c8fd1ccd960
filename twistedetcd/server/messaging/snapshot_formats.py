"""How two members agree to transfer a snapshot as a record stream instead of a bbolt file."""

from twistedetcd.errors import UnsupportedError

RECORD_STREAM_FORMAT = b"records"

_SIZE_DIGITS_MAX = 20


def encode_record_stream_notice(store_bytes: int) -> bytes:
    """Return the context of a snapshot message that is followed by the record stream of a store."""
    return b"%s %d" % (RECORD_STREAM_FORMAT, store_bytes)


def decode_record_stream_notice(context: bytes) -> int | None:
    """
    Return the store size in a snapshot message's context, or ``None`` if a bbolt file follows.

    Raises:
        UnsupportedError: The context names another format.
    """
    if not context:
        return None
    name, _, size = context.partition(b" ")
    if name != RECORD_STREAM_FORMAT or not size.isdigit() or len(size) > _SIZE_DIGITS_MAX:
        raise UnsupportedError("this member does not support the format of the snapshot")
    return int(size)
