"""
Member startup: cluster bootstrap and discovery, plugin selection, recovery from disk, and wiring.

``disk`` opens the data directory through ``member_wal`` and ``store.selection``, and ``membership_repair``
corrects it. ``assembly`` builds the member, with ``coordination``, and ``open_member`` adds real threads and
sockets. ``conversion`` first converts a directory that Go etcd wrote. The order in which resources are opened
matters, and missing data is an error: startup never guesses at it.
"""
