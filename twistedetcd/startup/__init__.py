"""
Member startup: cluster bootstrap and discovery, plugin selection, recovery from disk, and wiring.

``disk`` opens the data directory with the plugins from ``wal_selection`` and ``store.selection``, and
``assembly`` builds the member, with ``coordination``. ``open_member`` adds real threads and sockets.
The order in which resources are opened matters, and missing data is an error: startup never guesses at it.
``conversion`` first converts a directory that Go etcd wrote.
"""
