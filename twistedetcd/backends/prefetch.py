"""Lets a caller that will look up many keys have a backend read them from disk in parallel."""

from collections.abc import Iterable

from zope.interface import Interface

from twistedetcd.interfaces import IReadTransaction


class IPrefetchingReadTransaction(Interface):
    """Optional interface of a read transaction.  A scan with ``range`` needs no such help."""

    def prefetching(bucket: bytes, keys: Iterable[bytes]) -> Iterable[bytes]:
        """Return ``keys`` in any order.  Iterating over them starts the disk reads for the next ones."""


def prefetching(view: IReadTransaction, bucket: bytes, keys: Iterable[bytes]) -> Iterable[bytes]:
    """Return ``keys`` in the order in which to look them up, prefetching if the view can."""
    prefetcher = IPrefetchingReadTransaction(view, None)
    return keys if prefetcher is None else prefetcher.prefetching(bucket, keys)
