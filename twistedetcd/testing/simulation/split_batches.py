"""Counts how often a Watch stream gets a merged batch in one response per revision."""

from collections import Counter
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from unittest.mock import patch

from twistedetcd.api.rpc.watch import WatchStream
from twistedetcd.api.rpc.watchbytes import EncodedEvents


@contextmanager
def count_split_batches(counts: Counter[str]) -> Iterator[None]:
    """Count the splits of all members as ``split_batches``, until the block ends."""
    try_send_parts = WatchStream._try_send_parts

    def send_and_count(stream: WatchStream, encoded: EncodedEvents, ids: Sequence[bytes]) -> bool:
        is_sent = try_send_parts(stream, encoded, ids)
        if is_sent:
            counts["split_batches"] += 1
        return is_sent

    with patch.object(WatchStream, "_try_send_parts", send_and_count):
        yield
