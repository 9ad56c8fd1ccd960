"""The two-way index between leases and their attached keys."""

from itertools import islice

from twistedetcd.util.trees import OOTreeSet


class KeyAttachments:
    """Maps leases to keys, and keys to leases.  A key has one lease at most."""

    def __init__(self) -> None:
        self.lease_of: dict[bytes, int] = {}
        # The sets are ordered, to avoid sorting a large lease's keys.
        self._keys_by_lease: dict[int, OOTreeSet[bytes]] = {}

    def attach(self, key: bytes, lease_id: int) -> None:
        """Attach a key to a lease, detaching it from its previous lease."""
        previous_lease = self.lease_of.get(key)
        if previous_lease == lease_id:
            return
        if previous_lease is not None:
            self._remove_key_from_lease(key, previous_lease)
        self.lease_of[key] = lease_id
        keys = self._keys_by_lease.get(lease_id)
        if keys is None:
            keys = self._keys_by_lease[lease_id] = OOTreeSet()
        keys.add(key)

    def detach(self, key: bytes) -> None:
        """Detach a key from its lease; no error if it has none."""
        previous_lease = self.lease_of.pop(key, None)
        if previous_lease is not None:
            self._remove_key_from_lease(key, previous_lease)

    def _remove_key_from_lease(self, key: bytes, lease_id: int) -> None:
        keys = self._keys_by_lease[lease_id]
        keys.remove(key)
        if not keys:
            del self._keys_by_lease[lease_id]

    def keys(self, lease_id: int, limit: int, after: bytes | None = None) -> list[bytes]:
        """Return up to ``limit`` of a lease's keys in ascending order, starting after ``after`` if given."""
        keys = self._keys_by_lease.get(lease_id)
        return [] if keys is None else list(islice(keys.keys(after, excludemin=after is not None), limit))

    def has_key(self, lease_id: int, start: bytes, end: bytes | None) -> bool:
        """Return whether a lease has a key in [``start``, ``end``); an ``end`` of ``None`` is unbounded."""
        keys = self._keys_by_lease.get(lease_id)
        # Without an upper bound, `excludemax` would drop the set's last key.
        return keys is not None and any(True for _ in keys.keys(start, end, False, end is not None))
